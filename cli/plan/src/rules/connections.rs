//! Finds the connections between workloads that NetworkPolicies allow before the change and refuse after it.
//!
//! Refusing connections is what a policy is for. So a refusal is a problem only if something shows that the connection
//! is used: the client names the server's Service, or the server is the cluster's DNS or stands behind an Ingress.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use corten_api::json::Get;
use corten_proxy_core::dns;
use corten_proxy_core::policy::{Connection, Direction, Party, PodInfo, Verdict, evaluate, rule};
use corten_why::{ObjectRef, count, list};
use k8s_openapi::api::core::v1::{Namespace, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;

use super::clients::{self, Settings};
use super::outcome::Outcome;
use crate::report::{Effect, Finding};
use crate::rights::Rights;
use crate::state::{Object, State};

/// An address outside the cluster. It is reserved for documentation.
const OUTSIDE: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));
/// Parts of the names of workloads that pass requests from Ingresses and routes on.
const INGRESS_CONTROLLERS: [&str; 5] = ["ingress", "traefik", "gateway", "envoy", "contour"];

/// A protocol and a port.
type Port = (&'static str, u16);

/// One pod of a workload at one moment, with what decides about its connections.
struct Moment {
    pod: PodInfo,
    namespace: Arc<Namespace>,
    policies: Vec<Arc<NetworkPolicy>>,
}

/// A workload as one end of connections.
struct End<'a> {
    workload: ObjectRef,
    /// One of its pods at the end. `None` for Corten's own ingress.
    object: Option<&'a Arc<Object>>,
    /// `None` if the change creates the workload.
    before: Option<Moment>,
    after: Moment,
}

/// The end of a connection that is no pod.
fn host(ip: IpAddr) -> Party<'static> {
    Party {
        ip,
        pod: None,
        namespace_labels: None,
    }
}

impl Moment {
    fn new(state: &State, pod: PodInfo) -> Self {
        let namespace = state.named::<Namespace>("", pod.namespace());
        Self {
            namespace: namespace.map(|it| it.typed()).unwrap_or_default(),
            policies: state
                .within::<NetworkPolicy>(pod.namespace())
                .map(|it| it.typed())
                .collect(),
            pod,
        }
    }

    /// `None` for a pod in its node's network, to which no policy applies.
    fn party(&self) -> Option<Party<'_>> {
        Some(Party {
            ip: *self.pod.ips.first()?,
            pod: Some(&self.pod),
            namespace_labels: self.namespace.metadata.labels.as_ref(),
        })
    }

    /// The policies that refuse a connection from this pod to `server`, or else to an address outside the cluster.
    fn refusing(&self, server: Option<&Self>, port: Port) -> Option<Vec<String>> {
        let to = server.map_or(Some(host(OUTSIDE)), Self::party)?;
        self.refusing_to(to, server, port)
    }

    /// The policies that refuse a connection from this pod to `to`, which is `server` if it is a pod.
    fn refusing_to(
        &self,
        to: Party<'_>,
        server: Option<&Self>,
        (protocol, port): Port,
    ) -> Option<Vec<String>> {
        let connection = Connection {
            from: self.party()?,
            to,
            protocol,
            port,
        };
        let ends = [
            (Some(self), Direction::Egress),
            (server, Direction::Ingress),
        ];
        ends.into_iter().find_map(|(end, direction)| {
            match evaluate(&end?.policies, &connection, direction) {
                Verdict::Refused(policies) => Some(
                    policies
                        .iter()
                        .filter_map(|it| it.metadata.name.clone())
                        .collect(),
                ),
                _ => None,
            }
        })
    }
}

impl End<'_> {
    /// Whether anything that policies look at differs after the change.
    fn has_changed(&self) -> bool {
        self.before.as_ref().is_none_or(|before| {
            before.policies != self.after.policies
                || before.pod.metadata.labels != self.after.pod.metadata.labels
                || before.namespace.metadata.labels != self.after.namespace.metadata.labels
        })
    }

    /// The policies that refuse a connection to `server` only after the change.
    fn newly_refusing(&self, server: &Self, port: Port) -> Option<Vec<String>> {
        let before = self.before.as_ref().zip(server.before.as_ref());
        let was_refused =
            || before.is_some_and(|(client, server)| client.refusing(Some(server), port).is_some());
        self.after
            .refusing(Some(&server.after), port)
            .filter(|_| !was_refused())
    }
}

fn ends<'a>(outcome: &'a Outcome<'_>) -> Vec<End<'a>> {
    let earlier = outcome.before.running_pods();
    let info = |object: &Object| PodInfo::from(Pod::clone(&object.pod()));
    let mut all = Vec::new();
    for (workload, object) in outcome.after.running_pods() {
        let before = earlier
            .get(workload)
            .map(|it| Moment::new(&outcome.before, info(it)));
        let mut pod = info(object);
        // The address of a new pod is made up, and must not decide about a rule with an `ipBlock`.
        if let Some(before) = &before {
            pod.ips.clone_from(&before.pod.ips);
        }
        all.push(End {
            workload: workload.clone(),
            object: Some(object),
            before,
            after: Moment::new(&outcome.after, pod),
        });
    }
    if outcome.contents.is_corten() {
        let ingress = |state| Moment::new(state, PodInfo::ingress(vec![OUTSIDE]));
        all.push(End {
            workload: ObjectRef::new("networking.k8s.io", "IngressClass", "", "corten"),
            object: None,
            before: Some(ingress(&outcome.before)),
            after: ingress(&outcome.after),
        });
    }
    all
}

/// The ports on which `server` takes connections, each with the Services that lead there.
fn ports<'a>(state: &'a State, server: &End<'_>) -> BTreeMap<Port, Vec<&'a ObjectRef>> {
    let mut all = BTreeMap::<Port, Vec<&ObjectRef>>::new();
    let pod = &server.after.pod;
    let containers = server
        .object
        .iter()
        .flat_map(|it| it.value()["spec"].list("containers"));
    for port in containers.flat_map(|it| it.list("ports")) {
        let number = port.int("containerPort").and_then(|it| it.try_into().ok());
        all.extend(
            rule::protocol(port.opt_text("protocol"))
                .zip(number)
                .map(|it| (it, Vec::new())),
        );
    }
    let services = state.within::<Service>(pod.namespace());
    for service in services.filter(|it| server.object.is_some_and(|pod| it.selects(&pod.pod()))) {
        for port in service.value()["spec"].list("ports") {
            let protocol = rule::protocol(port.opt_text("protocol")).unwrap_or("tcp");
            let number = match port.opt_text("targetPort") {
                Some(name) => pod.port(name, protocol),
                None => port.int("targetPort").and_then(|it| it.try_into().ok()),
            };
            if let Some(number) = number {
                all.entry((protocol, number)).or_default().push(&service.id);
            }
        }
    }
    all
}

pub(super) fn findings(outcome: &Outcome<'_>) -> Vec<Finding> {
    let may_matter =
        |id: &ObjectRef| id.is::<NetworkPolicy>() || id.is::<Namespace>() || id.is::<Pod>();
    if outcome.after.all::<NetworkPolicy>().next().is_none()
        || !outcome.events.iter().any(|it| may_matter(&it.object.id))
    {
        return Vec::new();
    }
    let ends = ends(outcome);
    let changed = Vec::from_iter(ends.iter().filter(|it| it.has_changed()));
    let all = Vec::from_iter(&ends);
    let mut found = Vec::new();
    for server in ends.iter().filter(|_| !changed.is_empty()) {
        found.extend(of_server(
            outcome,
            server,
            if server.has_changed() { &all } else { &changed },
        ));
    }
    let rights = LazyCell::new(|| Rights::of(&outcome.after));
    for client in changed.into_iter().filter(|it| it.object.is_some()) {
        let uses_api = || {
            client
                .object
                .is_some_and(|it| !rights.of_pod(it, &it.id.namespace).is_empty())
        };
        found.extend(cut_off_from_api(outcome, client).filter(|_| uses_api()));
        let https = ("tcp", 443);
        let was_open = client
            .before
            .as_ref()
            .is_some_and(|it| it.refusing(None, https).is_none());
        if let Some(policies) = client.after.refusing(None, https).filter(|_| was_open) {
            let summary = format!(
                "{} can no longer connect to hosts outside the cluster",
                outcome.name(&client.workload)
            );
            let finding = Finding::new(Effect::ConnectionRefused, &client.workload, summary);
            found.push(finding.problem_if(false).because([cause(policies)]));
        }
    }
    found
}

/// The finding for a workload that can no longer connect to an API server. A policy sees the server's own address and
/// port, and not those of the Service `kubernetes`.
fn cut_off_from_api(outcome: &Outcome<'_>, client: &End<'_>) -> Option<Finding> {
    let slice = outcome
        .contents
        .state
        .named::<EndpointSlice>("default", "kubernetes")?;
    let address: IpAddr = slice.value()["endpoints"][0]["addresses"][0]
        .as_str()?
        .parse()
        .ok()?;
    let port = u16::try_from(slice.value()["ports"][0].int("port")?).ok()?;
    let refusing = |moment: &Moment| moment.refusing_to(host(address), None, ("tcp", port));
    let was_open = client
        .before
        .as_ref()
        .is_none_or(|it| refusing(it).is_none());
    let policies = refusing(&client.after).filter(|_| was_open)?;
    let summary = format!(
        "{} has rights in the API, and cannot connect to the API server at {}",
        outcome.name(&client.workload),
        SocketAddr::new(address, port)
    );
    // Some network plugins let a pod reach its own node in spite of a policy.
    let finding = Finding::new(Effect::ConnectionRefused, &client.workload, summary);
    Some(finding.because([cause(policies)]).uncertain_if(true))
}

fn of_server(outcome: &Outcome<'_>, server: &End<'_>, candidates: &[&End<'_>]) -> Option<Finding> {
    let mut users = BTreeSet::new();
    let mut others = BTreeSet::new();
    let mut refused_ports = BTreeSet::new();
    let mut policies = BTreeSet::new();
    for (port, services) in ports(&outcome.after, server) {
        for client in candidates
            .iter()
            .filter(|it| it.workload != server.workload)
        {
            let Some(refusing) = client.newly_refusing(server, port) else {
                continue;
            };
            if services
                .iter()
                .any(|service| uses(&outcome.after, client, service, port))
            {
                users.insert(outcome.name(&client.workload));
            } else if client.object.is_some() && client.before.is_some() && server.before.is_some()
            {
                others.insert(outcome.name(&client.workload));
            } else {
                continue;
            }
            refused_ports.insert(format!("{}/{}", port.1, port.0));
            policies.extend(refusing);
        }
    }
    others.retain(|it| !users.contains(it));
    let clients = match (users.is_empty(), others.len()) {
        (true, 0) => return None,
        (true, 1) => list(&others),
        (true, number) => count(number, "workload"),
        (false, _) => list(&users),
    };
    let summary = format!(
        "{} is closed to {clients} on {}",
        outcome.name(&server.workload),
        list(refused_ports)
    );
    let detail = if users.is_empty() {
        "No variable, argument or configuration of these pods names it."
    } else {
        "These clients use it, by their configuration or by their role in the cluster."
    };
    let finding = Finding::new(Effect::ConnectionRefused, &server.workload, summary);
    Some(
        finding
            .problem_if(!users.is_empty())
            .because([cause(policies)])
            .with_details([detail.to_owned()]),
    )
}

/// Whether something shows that `client` connects to `service` on `port`.
fn uses(state: &State, client: &End<'_>, service: &ObjectRef, port: Port) -> bool {
    let is_dns = service.namespace == "kube-system" && service.name == dns::OBJECT_NAME;
    let name = &client.workload.name;
    let is_ingress =
        client.object.is_none() || INGRESS_CONTROLLERS.iter().any(|part| name.contains(part));
    (is_ingress && !clients::entrances(state, service).is_empty())
        || client.object.is_some_and(|pod| {
            if is_dns {
                port == ("udp", 53)
            } else {
                Settings::of(state, pod).name(service)
            }
        })
}

fn cause(policies: impl IntoIterator<Item = String>) -> String {
    format!(
        "no rule of {} allows that",
        list(
            policies
                .into_iter()
                .map(|name| format!("networkpolicy/{name}"))
        )
    )
}
