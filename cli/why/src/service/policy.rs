//! Checks whether NetworkPolicies keep clients from a Service's pods. It evaluates the policies with the proxy's own
//! code.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::selector::LabelMap;
use corten_proxy_core::policy::{
    Connection, Direction, Party, PodInfo, Verdict, evaluate, explain,
};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{Value, json};

use crate::finding::{Cause, Finding, ObjectRef, kubectl, under};
use crate::reason::Reason;
use crate::snapshot::Snapshot;
use crate::text::{labels, list, quote};

const NAMESPACE_LABEL: &str = "kubernetes.io/metadata.name";
/// The suffixes of label keys whose values differ between the pods or revisions of one workload.
const UNSTABLE_LABELS: [&str; 5] = [
    "hash",
    "controller-uid",
    "pod-name",
    "-index",
    "pod-template-generation",
];

/// A client of a Service.
pub(crate) enum Client {
    Pod(Arc<Pod>),
    /// The client is Corten's built-in ingress controller.
    Ingress,
}

impl Client {
    pub(crate) fn node(&self) -> Option<&str> {
        match self {
            Self::Pod(pod) => pod.spec.as_ref()?.node_name.as_deref(),
            Self::Ingress => None,
        }
    }

    fn info(&self) -> PodInfo {
        match self {
            Self::Pod(pod) => PodInfo::from(Pod::clone(pod)),
            Self::Ingress => PodInfo::ingress(Vec::new()),
        }
    }
}

/// Returns a cause if NetworkPolicies refuse `client` at all `servers`, each of which is a pod and its port. Without a
/// client, returns a cause if the policies open the port to nobody.
pub(crate) fn refusal(
    snapshot: &Snapshot,
    servers: &[(&Pod, i32)],
    protocol: &str,
    client: Option<&Client>,
) -> Option<Cause> {
    let client = client.map(Client::info);
    let policies = between(snapshot, client.as_ref(), servers.first()?.0)?;
    if policies.is_empty() {
        return None;
    }
    let mut causes = servers.iter().map(|(pod, port)| {
        let server = PodInfo::from(Pod::clone(pod));
        let check = Check {
            snapshot,
            policies: &policies,
            server: &server,
            protocol: &protocol.to_lowercase(),
            port: u16::try_from(*port).ok()?,
        };
        match &client {
            Some(client) => check.client(client),
            None => check.anybody(),
        }
    });
    causes.next()?.filter(|_| causes.all(|it| it.is_some()))
}

/// The policies that can apply to a connection from `client` to `server`.
fn between(
    snapshot: &Snapshot,
    client: Option<&PodInfo>,
    server: &Pod,
) -> Option<Vec<Arc<NetworkPolicy>>> {
    let namespace = server.metadata.namespace();
    let mut policies = snapshot.list::<NetworkPolicy>(namespace)?;
    if let Some(from) = client.filter(|it| it.namespace() != namespace && !it.node.is_empty()) {
        policies.extend(snapshot.list::<NetworkPolicy>(from.namespace())?);
    }
    Some(policies)
}

/// Says which rules let `client` connect to the TCP `port` of `server`. `None` if that cannot be computed, or is refused.
pub(crate) fn allowance(
    snapshot: &Snapshot,
    client: &Client,
    server: &Pod,
    port: i32,
) -> Option<String> {
    let client = client.info();
    let policies = between(snapshot, Some(&client), server)?;
    let check = Check {
        snapshot,
        policies: &policies,
        server: &PodInfo::from(server.clone()),
        protocol: "tcp",
        port: u16::try_from(port).ok()?,
    };
    check.with_connection(&client, |connection| {
        let mut rules = Vec::new();
        for direction in Direction::ALL {
            match evaluate(&policies, connection, direction) {
                Verdict::Unrestricted => {}
                Verdict::Allowed(policy, index) => {
                    let name = policy.metadata.name();
                    rules.push(format!("{name}, {} rule {}", direction.name(), index + 1));
                }
                Verdict::Refused(_) => return None,
            }
        }
        Some(if rules.is_empty() {
            "no NetworkPolicy restricts this connection".to_owned()
        } else {
            format!("allowed by {}", rules.join(" and by "))
        })
    })
}

/// Returns a cause if the NetworkPolicies of `pod` refuse its connection with a peer that is no pod. `direction` is that
/// of the connection as the pod sees it, and `port` is the server's.
pub(crate) fn outside_refusal(
    snapshot: &Snapshot,
    pod: &Pod,
    direction: Direction,
    (peer, port): (IpAddr, u16),
    protocol: &str,
) -> Option<Cause> {
    let policies = snapshot.list::<NetworkPolicy>(pod.metadata.namespace())?;
    let info = PodInfo::from(pod.clone());
    let own = Party {
        ip: *info.ips.iter().find(|it| it.is_ipv4() == peer.is_ipv4())?,
        pod: Some(&info),
        namespace_labels: None,
    };
    let other = Party {
        ip: peer,
        pod: None,
        namespace_labels: None,
    };
    let check = Check {
        snapshot,
        policies: &policies,
        server: &info,
        protocol: &protocol.to_lowercase(),
        port,
    };
    let (from, to, what) = match direction {
        Direction::Egress => (
            own,
            other,
            format!("its pods from {}", SocketAddr::new(peer, port)),
        ),
        Direction::Ingress => (other, own, format!("{peer} from port {port}")),
    };
    let connection = Connection {
        from,
        to,
        protocol: check.protocol,
        port,
    };
    let Verdict::Refused(refusing) = evaluate(&policies, &connection, direction) else {
        return None;
    };
    let names = list(refusing.iter().map(|it| it.metadata.name()));
    let summary = format!("the NetworkPolicy {names} keeps {what}");
    let cause = Cause::new(
        Reason::NetworkPolicy,
        &ObjectRef::of(*refusing.first()?),
        summary,
    );
    let prefix = if peer.is_ipv4() { 32 } else { 128 };
    let peers = json!([{"ipBlock": {"cidr": format!("{peer}/{prefix}")}}]);
    Some(cause.fix(
        "If this traffic is wanted, allow it.",
        check.allow(&info, refusing.first()?, direction, peers),
    ))
}

struct Check<'a> {
    snapshot: &'a Snapshot,
    policies: &'a [Arc<NetworkPolicy>],
    server: &'a PodInfo,
    protocol: &'a str,
    port: u16,
}

impl Check<'_> {
    fn connection<'a>(
        &'a self,
        from: Party<'a>,
        labels: Option<&'a LabelMap>,
    ) -> Option<Connection<'a>> {
        let to = Party {
            ip: *self.server.ips.first()?,
            pod: Some(self.server),
            namespace_labels: labels,
        };
        Some(Connection {
            from,
            to,
            protocol: self.protocol,
            port: self.port,
        })
    }

    /// The labels of a namespace, for evaluating policies. The Namespace is read only if a policy selects by a label
    /// other than its name. `None` if it cannot be read.
    fn labels(&self, namespace: &str) -> Option<LabelMap> {
        let text = json!(Vec::from_iter(self.policies.iter().map(|it| &it.spec)));
        if !needs_labels(&text, false) {
            return Some([(NAMESPACE_LABEL.to_owned(), namespace.to_owned())].into());
        }
        self.snapshot
            .get::<Namespace>("", namespace)?
            .metadata
            .labels
            .clone()
    }

    /// Calls `judge` with the connection from `client` to the server. `None` if the connection cannot be evaluated.
    fn with_connection<T>(
        &self,
        client: &PodInfo,
        judge: impl FnOnce(&Connection<'_>) -> Option<T>,
    ) -> Option<T> {
        let own = self.labels(self.server.namespace())?;
        let other = self.labels(client.namespace())?;
        let family = self.server.ips.first()?.is_ipv4();
        let ip = client.ips.iter().copied().find(|ip| ip.is_ipv4() == family);
        // A NetworkPolicy rule with an `ipBlock` cannot be evaluated without the client's IP address. If the client is
        // the built-in ingress and has no known address, a placeholder address is used, but only if no policy has such
        // a rule.
        let has_blocks = || {
            self.policies
                .iter()
                .any(|it| json!(it.spec).to_string().contains("\"ipBlock\""))
        };
        let is_ingress = client.node.is_empty();
        let ip = ip.or((is_ingress && !has_blocks()).then_some(IpAddr::from([0; 4])))?;
        let connection = self.connection(
            Party {
                ip,
                pod: Some(client),
                namespace_labels: Some(&other),
            },
            Some(&own),
        )?;
        judge(&connection)
    }

    fn client(&self, client: &PodInfo) -> Option<Cause> {
        self.with_connection(client, |connection| self.refused(client, connection))
    }

    fn refused(&self, client: &PodInfo, connection: &Connection<'_>) -> Option<Cause> {
        let is_ingress = client.node.is_empty();
        let mut refusing = Vec::new();
        let mut commands = Vec::new();
        for (direction, subject, peer) in [
            (Direction::Egress, client, self.server),
            (Direction::Ingress, self.server, client),
        ] {
            let Verdict::Refused(by) = evaluate(self.policies, connection, direction) else {
                continue;
            };
            let peers = json!([{"namespaceSelector": {"matchLabels": {NAMESPACE_LABEL: peer.namespace()}},
                "podSelector": {"matchLabels": stable_labels(peer)}}]);
            commands.push(self.allow(subject, by.first()?, direction, peers));
            if refusing.is_empty() {
                refusing = by;
            }
        }
        let who = if is_ingress {
            "the ingress".to_owned()
        } else {
            format!("pod/{}", client.metadata.name())
        };
        let names = list(refusing.iter().map(|it| it.metadata.name()));
        let cause = Cause::new(
            Reason::NetworkPolicy,
            &ObjectRef::of(*refusing.first()?),
            format!(
                "the NetworkPolicy {names} keeps {who} from port {}",
                self.port
            ),
        );
        Some(cause.lines(explain(self.policies, connection).1).fix(
            "If this traffic is wanted, allow it.",
            commands.join(" && "),
        ))
    }

    fn anybody(&self) -> Option<Cause> {
        let for_all = |policy: &Arc<NetworkPolicy>| {
            let mut policy = NetworkPolicy::clone(policy);
            policy
                .spec
                .iter_mut()
                .flat_map(|it| it.ingress.iter_mut().flatten())
                .for_each(|rule| rule.from = None);
            Arc::new(policy)
        };
        let policies = Vec::from_iter(self.policies.iter().map(for_all));
        let connection = self.connection(
            Party {
                ip: IpAddr::from([0; 4]),
                pod: None,
                namespace_labels: None,
            },
            None,
        )?;
        let Verdict::Refused(refusing) = evaluate(&policies, &connection, Direction::Ingress)
        else {
            return None;
        };
        let names = list(refusing.iter().map(|it| it.metadata.name()));
        let cause = Cause::new(
            Reason::NetworkPolicy,
            &ObjectRef::of(*refusing.first()?),
            format!(
                "the NetworkPolicy {names} admits nobody to port {}",
                self.port
            ),
        )
        .evidence(format!(
            "It isolates the pods with {}. Rules name the pod's port, not the Service's.",
            labels(&stable_labels(self.server))
        ));
        Some(cause.fix(
            "Allow the clients. This admits the pods of the namespace.",
            self.allow(
                self.server,
                refusing.first()?,
                Direction::Ingress,
                json!([{"podSelector": {}}]),
            ),
        ))
    }

    /// A command that creates a NetworkPolicy for the pod `subject`, with one rule that allows `peers` on the checked
    /// port in `direction`. A policy isolates each pod that it selects, so the new one selects only pods that the policy
    /// `refusing` isolates already.
    fn allow(
        &self,
        subject: &PodInfo,
        refusing: &NetworkPolicy,
        direction: Direction,
        peers: Value,
    ) -> String {
        let isolated = refusing
            .spec
            .as_ref()
            .and_then(|spec| spec.pod_selector.clone());
        let mut selector = isolated.unwrap_or_default();
        selector
            .match_labels
            .get_or_insert_default()
            .extend(stable_labels(subject));
        let (type_, rules, side) = if direction == Direction::Ingress {
            ("Ingress", "ingress", "from")
        } else {
            ("Egress", "egress", "to")
        };
        let rule = json!({side: peers, "ports": [{"port": self.port, "protocol": self.protocol.to_uppercase()}]});
        let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"generateName": format!("allow-{}-", self.port)},
            "spec": {"podSelector": selector, "policyTypes": [type_], rules: [rule]}});
        format!(
            "echo {} | {} create -f -",
            quote(&policy.to_string()),
            kubectl(subject.namespace())
        )
    }
}

fn stable_labels(pod: &PodInfo) -> LabelMap {
    let mut labels = pod.metadata.labels.clone().unwrap_or_default();
    labels.retain(|key, _| !UNSTABLE_LABELS.iter().any(|suffix| key.ends_with(suffix)));
    labels
}

/// Whether any `namespaceSelector` in this JSON uses a label other than the namespace's name.
fn needs_labels(value: &Value, is_selector: bool) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|it| needs_labels(it, false)),
        Value::Object(_) if is_selector => {
            let labels = value["matchLabels"]
                .as_object()
                .into_iter()
                .flat_map(|it| it.keys().map(String::as_str));
            let expressions = value["matchExpressions"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|it| it["key"].as_str());
            labels.chain(expressions).any(|key| key != NAMESPACE_LABEL)
        }
        Value::Object(fields) => fields
            .iter()
            .any(|(key, it)| needs_labels(it, key == "namespaceSelector")),
        _ => false,
    }
}

/// The findings for a NetworkPolicy that selects no pod of its namespace.
pub(crate) fn without_pods(snapshot: &Snapshot, policy: &NetworkPolicy) -> Vec<Finding> {
    let object = ObjectRef::of(policy);
    let selector = policy.spec.as_ref().and_then(|it| it.pod_selector.as_ref());
    let Some(selector) = selector.map(|it| corten_api::rules::selector::compile(Some(it))) else {
        return Vec::new();
    };
    let selected = snapshot.select::<Pod>(&object.namespace, &selector);
    let summary = format!("no pod in its namespace has the labels {selector}");
    let cause = Cause::new(Reason::PolicySelectsNothing, &object, summary).inspect(
        "Compare podSelector with the pods' own labels.",
        format!(
            "{} get pods --show-labels",
            crate::finding::kubectl(&object.namespace)
        ),
    );
    let is_idle = selected.is_some_and(|it| it.is_empty());
    under(&object, "has no effect", is_idle.then_some(cause))
}
