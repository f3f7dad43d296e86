//! Explains why a pod cannot resolve a host name, or cannot connect to it, if the name is meant for a Service.

mod mistaken;

use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::pod::is_ready;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ConfigMap, Container, Namespace, Node, Pod, Service};
use serde_json::json;

use crate::environment::{self, Variable};
use crate::finding::{Cause, Command, Finding, ObjectRef, Severity, kubectl, under};
use crate::owner::{Case, Owner, Workload};
use crate::reason::Reason;
use crate::request::Resource;
use crate::service::{self, Access, Client};
use crate::snapshot::Lookup;
use crate::text::{is_name, list, nearest, or_empty, quote, words};

/// A container that uses host names.
pub(crate) struct Caller<'a> {
    pub(crate) case: &'a Case<'a>,
    pub(crate) container: &'a Container,
}

/// A name of cluster DNS, taken apart.
struct ClusterName<'a> {
    /// The host name of one pod behind the Service. Empty for the name of the Service itself.
    pod: &'a str,
    service: &'a str,
    namespace: &'a str,
}

impl<'a> Caller<'a> {
    /// The container of the pod whose variables name `host`, or else the first.
    pub(crate) fn of_host(case: &'a Case<'a>, host: &str) -> Option<Self> {
        let callers = || {
            case.spec
                .containers
                .iter()
                .map(|container| Self { case, container })
        };
        let mut naming = callers().filter(|it| it.variable_with(host).is_some());
        naming.next().or_else(|| callers().next())
    }

    /// Whether `host` is meant for a Service, or for one of its pods.
    pub(crate) fn is_in_cluster(&self, host: &'a str) -> bool {
        self.parse(host).is_some()
    }

    /// The Service that `host` names, with the host name of one of its pods or else an empty string.
    pub(crate) fn service(&self, host: &'a str) -> Option<(Arc<Service>, &'a str)> {
        let name = self.parse(host)?;
        Some((
            self.case.snapshot.get(name.namespace, name.service)?,
            name.pod,
        ))
    }

    /// The cause for a name outside the cluster that does not resolve. If it `is_unknown`, the resolvers have said so, and
    /// otherwise they have not answered.
    pub(crate) fn outside(&self, host: &str, is_unknown: bool) -> Cause {
        let owner = &self.case.owner.object;
        let origin = self.variable_with(host).map(|it| it.origin(host));
        if let Some(cause) = self.without_cluster_dns().filter(|_| !is_unknown) {
            return cause;
        }
        if let Some(cause) = self.misspelled(host).filter(|_| is_unknown) {
            return cause;
        }
        if is_unknown {
            let summary =
                format!("the name {host} does not exist, according to the resolvers of its node");
            let advice =
                "Correct the name. A private zone needs a stub domain in the ConfigMap kube-dns.";
            return Cause::new(Reason::UnknownHostName, owner, summary)
                .lines(origin)
                .inspect(advice, owner.kubectl("get", "-o yaml"));
        }
        let node = ObjectRef::named::<Node>("", or_empty(&self.case.spec.node_name));
        let summary = format!(
            "the resolvers of the node {} give no answer for {host}",
            node.name
        );
        let cause = Cause::new(Reason::ResolverFails, &node, summary).lines(origin);
        match self.dns_settings_for(host) {
            Some(settings) => cause.inspect(
                "Check the upstream servers and stub domains of cluster DNS.",
                settings.kubectl("get", "-o yaml"),
            ),
            None => cause.inspect(
                "Check the node's name servers.",
                format!("ssh {} cat /etc/resolv.conf", quote(&node.name)),
            ),
        }
    }

    /// The ConfigMap of cluster DNS, if it names other servers for `host` than those of the node.
    fn dns_settings_for(&self, host: &str) -> Option<ObjectRef> {
        let snapshot = self.case.snapshot;
        let settings = snapshot.quietly(|| {
            snapshot.get::<ConfigMap>("kube-system", corten_proxy_core::dns::OBJECT_NAME)
        })?;
        let data = settings.data.as_ref()?;
        let dotted = format!(".{host}");
        let covers_host = |(_, domain): (usize, &str)| {
            dotted.ends_with(&format!(".{}", domain.trim_matches('.')))
        };
        let stubs = data.get("stubDomains");
        let has_stub = stubs.is_some_and(|text| words(text).any(covers_host));
        (has_stub || data.contains_key("upstreamNameservers")).then(|| ObjectRef::of(&*settings))
    }

    /// The findings for a name that does not resolve. `None` if it is no name of a Service, or should resolve.
    pub(crate) fn unresolved(&self, host: &'a str) -> Option<Vec<Finding>> {
        let Some(name) = self.parse(host) else {
            return Some(vec![self.misspelled(host)?.into()]);
        };
        let Lookup::Found(service) = self
            .case
            .snapshot
            .lookup::<Service>(name.namespace, name.service)?
        else {
            return Some(vec![self.missing_service(host, &name).into()]);
        };
        if let Some(cause) = self.without_cluster_dns() {
            return Some(vec![cause.into()]);
        }
        if let Some(cause) = service::external_name(self.case.snapshot, &service) {
            return Some(vec![cause.into()]);
        }
        if !name.pod.is_empty() {
            return Some(vec![self.missing_pod(host, &name, &service)?.into()]);
        }
        let is_headless = or_empty(&service.spec.as_ref()?.cluster_ip) == "None";
        self.of_service(&service, None).filter(|_| is_headless)
    }

    /// The findings for a failed connection to `host`, which is a name or a cluster IP. `None` if no cause is found.
    pub(crate) fn unreachable(&self, host: &'a str, port: Option<i32>) -> Option<Vec<Finding>> {
        let snapshot = self.case.snapshot;
        let namespace = &self.case.object.namespace;
        let service = if matches!(host, "localhost" | "127.0.0.1" | "::1") {
            return Some(vec![self.on_loopback(host, port?)?.into()]);
        } else if host.parse::<std::net::IpAddr>().is_ok() {
            let has_it = |it: &Arc<Service>| {
                it.spec
                    .as_ref()
                    .is_some_and(|spec| or_empty(&spec.cluster_ip) == host)
            };
            let near = snapshot
                .list::<Service>(namespace)?
                .into_iter()
                .find(has_it);
            near.or_else(|| {
                snapshot
                    .quietly(|| snapshot.list::<Service>(""))?
                    .into_iter()
                    .find(has_it)
            })?
        } else {
            let name = self.parse(host)?;
            snapshot.get::<Service>(name.namespace, name.service)?
        };
        let spec = service.spec.as_ref()?;
        let ports = spec.ports.as_deref().unwrap_or_default();
        let has_address = !matches!(or_empty(&spec.cluster_ip), "" | "None");
        match port.filter(|number| has_address && ports.iter().all(|it| it.port != *number)) {
            Some(number) => {
                let object = ObjectRef::of(&*service);
                let summary = format!("the Service {} has no port {number}", object.name);
                let cause =
                    Cause::new(Reason::MissingServicePort, &object, summary).evidence(format!(
                        "Its ports: {}. A client names the Service's port, not the pod's.",
                        list(ports.iter().map(|it| it.port))
                    ));
                let right = service::port::meant(ports, Some(number))?.port.to_string();
                Some(vec![
                    self.replace(
                        cause,
                        "Connect to a port of the Service.",
                        &number.to_string(),
                        &right,
                    )
                    .into(),
                ])
            }
            None => self.of_service(&service, port.filter(|_| has_address)),
        }
    }

    /// Takes `host` apart as the search list of the pod's resolver would complete it. `None` for a name outside.
    fn parse(&self, host: &'a str) -> Option<ClusterName<'a>> {
        let snapshot = self.case.snapshot;
        let own = self.case.pod.metadata.namespace();
        let all = Vec::from_iter(host.split('.'));
        let end = all.iter().position(|it| *it == "svc");
        let exists = |namespace: &str| {
            end.is_some()
                || snapshot
                    .quietly(|| snapshot.get::<Namespace>("", namespace))
                    .is_some()
        };
        let is_service = |name: &str| snapshot.get::<Service>(own, name).is_some();
        let (pod, service, namespace) = match all[..end.unwrap_or(all.len())] {
            [service] => ("", service, own),
            [pod, service] if end.is_none() && is_service(service) => (pod, service, own),
            [service, namespace] if exists(namespace) => ("", service, namespace),
            [pod, service, namespace] if exists(namespace) => (pod, service, namespace),
            _ => return None,
        };
        (is_name(service) && is_name(namespace) && service != "localhost").then_some(ClusterName {
            pod,
            service,
            namespace,
        })
    }

    fn missing_service(&self, host: &str, name: &ClusterName<'_>) -> Cause {
        let snapshot = self.case.snapshot;
        let ClusterName {
            service, namespace, ..
        } = *name;
        let resource = Resource::of::<Service>();
        let object = ObjectRef::named::<Service>(namespace, service);
        let cause = |summary: String| Cause::new(Reason::UnknownHostName, &object, summary);
        if let [other] = snapshot.elsewhere(&resource, namespace, service)[..] {
            let summary = format!(
                "the name {host} does not resolve, because the Service {service} is in namespace {other}"
            );
            let right = format!("{}.{service}.{other}", name.pod);
            let right = right.trim_start_matches('.');
            return self.replace(
                cause(summary),
                &format!("Use the name {right}."),
                host,
                right,
            );
        }
        if let Some(cause) = self.without_name_in_dns(host, name) {
            return cause;
        }
        let summary = format!(
            "the name {host} does not resolve, because namespace {namespace} has no Service {service}"
        );
        let cause = cause(summary).lines(snapshot.similar(&resource, namespace, service));
        let services = snapshot.metadata(&resource, namespace).unwrap_or_default();
        match nearest(service, services.iter().map(|it| it.name()))[..] {
            [meant] => self.replace(
                cause,
                "Correct the name, or create that Service.",
                host,
                &host.replacen(service, meant, 1),
            ),
            _ => cause.inspect(
                "Correct the name, or create that Service.",
                format!("{} get services", kubectl(namespace)),
            ),
        }
    }

    /// Returns a cause if the pod's resolver does not ask the cluster's DNS.
    pub(crate) fn without_cluster_dns(&self) -> Option<Cause> {
        let Case { spec, owner, .. } = self.case;
        let (summary, policy) = match spec.dns_policy.as_deref().unwrap_or("ClusterFirst") {
            "ClusterFirst" if spec.host_network == Some(true) => (
                "a pod in the host's network uses the host's DNS".to_owned(),
                "ClusterFirstWithHostNet",
            ),
            policy @ ("Default" | "None") => (
                format!("with the dnsPolicy {policy}, it does not use the cluster's DNS"),
                "ClusterFirstWithHostNet",
            ),
            _ => return None,
        };
        let cause = Cause::new(Reason::ClusterDNSUnused, &owner.object, summary);
        Some(cause.fix(
            "Let it use the cluster's DNS.",
            owner.patch(json!({"dnsPolicy": policy})),
        ))
    }

    /// Finds why cluster DNS has no record for one pod of `service`.
    fn missing_pod(&self, host: &str, name: &ClusterName<'_>, service: &Service) -> Option<Cause> {
        let snapshot = self.case.snapshot;
        let object = ObjectRef::of(service);
        let cause = |why: &str| {
            Cause::new(
                Reason::UnknownHostName,
                &object,
                format!("the name {host} does not resolve, because {why}"),
            )
        };
        let Lookup::Found(pod) = snapshot.lookup::<Pod>(name.namespace, name.pod)? else {
            if let Some(set) = self.waiting_set(name) {
                let why = format!(
                    "{set} creates {} only after the pods before it are ready",
                    name.pod
                );
                let advice = "If they need each other to become ready, create the StatefulSet again with podManagementPolicy: Parallel.";
                return Some(cause(&why).inspect(advice, set.kubectl("get", "-o yaml")));
            }
            let pods = format!("{} get pods", kubectl(name.namespace));
            return Some(
                cause(&format!("there is no pod {}", name.pod))
                    .inspect("Check the name and the number of replicas.", pods),
            );
        };
        let subdomain = or_empty(&pod.spec.as_ref()?.subdomain);
        if subdomain != name.service {
            let owner =
                ObjectRef::controller_of(&pod.metadata).filter(ObjectRef::is::<StatefulSet>);
            let field = if owner.is_some() {
                "serviceName of its StatefulSet"
            } else {
                "subdomain of the pod"
            };
            let cause = cause(&format!(
                "the {field} is {subdomain:?}, and not {:?}",
                name.service
            ));
            return Some(
                cause.inspect(
                    "The two names must be equal.",
                    owner
                        .unwrap_or(ObjectRef::of(&*pod))
                        .kubectl("get", "-o yaml"),
                ),
            );
        }
        let is_hidden =
            !is_ready(&pod) && service.spec.as_ref()?.publish_not_ready_addresses != Some(true);
        let patch = json!({"spec": {"publishNotReadyAddresses": true}});
        let advice =
            "If the pods must find each other in order to become ready, publish them before that.";
        is_hidden.then(|| {
            cause("a pod gets its name only once it is ready").fix(advice, object.patch(&patch))
        })
    }

    /// The caller's own StatefulSet, if that would create the pod `name` once the caller is ready.
    fn waiting_set(&self, name: &ClusterName<'_>) -> Option<ObjectRef> {
        let Some(Workload::StatefulSet(set)) = &self.case.owner.workload else {
            return None;
        };
        let ordinal = name
            .pod
            .strip_prefix(set.metadata.name())?
            .strip_prefix('-')?;
        let is_wanted = ordinal.parse::<i32>().ok()? < set.spec.replicas.unwrap_or(1);
        let is_ordered = or_empty(&set.spec.pod_management_policy) != "Parallel";
        (is_wanted && is_ordered && !is_ready(self.case.pod)).then(|| ObjectRef::of(&**set))
    }

    /// Returns a cause if a server behind `service` gives its clients `localhost` as the address to connect to.
    fn advertised_loopback(&self, service: &Service) -> Option<Cause> {
        let snapshot = self.case.snapshot;
        let namespace = service.metadata.namespace();
        let selector =
            corten_api::rules::selector::requiring(service.spec.as_ref()?.selector.as_ref()?);
        let server = snapshot.select::<Pod>(namespace, &selector)?.pop()?;
        let containers = server.spec.iter().flat_map(|it| &it.containers);
        let mut variables =
            containers.flat_map(|it| environment::variables(snapshot, namespace, it));
        let variable = variables.find(|it| {
            (it.name.contains("ADVERTISE") || it.name.contains("ANNOUNCE"))
                && words(&it.value).any(|(_, word)| matches!(word, "localhost" | "127.0.0.1"))
        })?;
        let owner = Owner::of_pod(snapshot, &server).object;
        let summary =
            format!("{owner} tells its clients to connect to localhost, which is their own pod");
        let advice = format!("Let it advertise the name {}.", service.metadata.name());
        let cause = Cause::new(Reason::ConnectsToLoopback, &owner, summary)
            .evidence(variable.origin("That address"));
        Some(cause.inspect(advice, owner.kubectl("get", "-o yaml")))
    }

    /// Returns a cause if the container connects to its own pod on a port that belongs to a Service of other pods.
    fn on_loopback(&self, host: &str, port: i32) -> Option<Cause> {
        let Case {
            snapshot,
            pod,
            spec,
            owner,
            ..
        } = self.case;
        let declared = spec
            .containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
            .flat_map(|it| it.ports.iter().flatten());
        if declared.into_iter().any(|it| it.container_port == port)
            || spec.host_network == Some(true)
        {
            return None;
        }
        let services = snapshot.list::<Service>(pod.metadata.namespace())?;
        let has_port = |service: &&Arc<Service>| {
            service.spec.as_ref().is_some_and(|spec| {
                let is_own = spec.selector.as_ref().is_some_and(|it| {
                    corten_api::rules::selector::selects_map(it, pod.metadata.labels.as_ref())
                });
                !is_own && spec.ports.iter().flatten().any(|it| it.port == port)
            })
        };
        let service = services.iter().find(has_port)?;
        if let Some(cause) = self.advertised_loopback(service) {
            return Some(cause);
        }
        let name = service.metadata.name();
        let summary = format!(
            "{} connects to {host}, which is its own pod",
            self.container.name
        );
        let cause = Cause::new(Reason::ConnectsToLoopback, &owner.object, summary)
            .evidence(format!("The Service {name} has the port {port}."));
        let configured = ["localhost", "127.0.0.1"]
            .into_iter()
            .find(|it| self.variable_with(it).is_some());
        Some(self.replace(
            cause,
            &format!("Let it connect to {name}."),
            configured.unwrap_or(host),
            name,
        ))
    }

    /// The problems that keep the pod from `service`.
    fn of_service(&self, service: &Service, port: Option<i32>) -> Option<Vec<Finding>> {
        let client = Client::Pod(Arc::new(self.case.pod.clone()));
        let access = Access {
            client: Some(&client),
            port,
            is_thorough: true,
        };
        let mut found = service::findings(self.case.snapshot, service, access);
        for finding in found
            .iter_mut()
            .filter(|it| it.cause.reason == Reason::ScaledToZero)
        {
            finding.cause.severity = Severity::Problem;
        }
        // A program that waits for its own Service to answer would otherwise be its own cause.
        found.retain(|it| {
            it.cause.severity < Severity::Past
                && it
                    .symptoms
                    .iter()
                    .all(|(object, _)| *object != self.case.object)
        });
        let symptom = format!("cannot reach {}", ObjectRef::of(service));
        (!found.is_empty()).then(|| under(&self.case.object, symptom, found))
    }

    fn variable_with(&self, word: &str) -> Option<Variable> {
        let variables = environment::variables(
            self.case.snapshot,
            &self.case.object.namespace,
            self.container,
        );
        variables
            .into_iter()
            .find(|it| words(&it.value).any(|(_, other)| other == word))
    }

    /// Adds to `cause` where the word `wrong` is configured, and a fix that puts `right` in its place.
    fn replace(&self, cause: Cause, advice: &str, wrong: &str, right: &str) -> Cause {
        let owner = &self.case.owner;
        let Some(variable) = self.variable_with(wrong) else {
            return cause.inspect(advice, owner.object.kubectl("get", "-o yaml"));
        };
        let mut value = variable.value.clone();
        // In a URL such as `postgres://postgres@postgres/postgres`, the host is the word after the last `@` or `//`.
        let host_start = value.rfind('@').or(value.find("//")).unwrap_or(0);
        let mut places = words(&variable.value)
            .filter(|(_, word)| *word == wrong)
            .map(|(at, _)| at);
        if let Some(at) = places.find(|at| *at >= host_start) {
            value.replace_range(at..at + wrong.len(), right);
        }
        let cause = cause.evidence(variable.origin(wrong));
        // A URL with a password is not printed, even if it is in no Secret.
        let is_by_hand = value.contains('@') || value == variable.value;
        if is_by_hand {
            "<VALUE>".clone_into(&mut value);
        }
        let command: Command = match &variable.source {
            Some((object, key)) if object.is::<ConfigMap>() => {
                let change = if is_by_hand {
                    object.change("edit", "")
                } else {
                    object.patch(&json!({"data": {key: value}}))
                };
                owner.restart().into_iter().fold(change, Command::then)
            }
            // An edit is refused for a pod or a Job, and does not replace the broken pod of a StatefulSet.
            None if is_by_hand && owner.object.is::<Deployment>() => {
                owner.object.change("edit", "").replacing(&owner.object)
            }
            _ => {
                let short = owner.set(
                    "env",
                    &format!(
                        "-c {} {}",
                        quote(&self.container.name),
                        quote(&format!("{}={value}", variable.name))
                    ),
                );
                let env = json!({"env": [{"name": variable.name, "value": value}]});
                short.unwrap_or_else(|| owner.patch_container(self.case.spec, self.container, env))
            }
        };
        cause.fix(advice, command)
    }
}
