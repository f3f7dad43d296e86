//! Explains a host name that is meant for something in the cluster, but does not have the form that cluster DNS knows.

use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::selector::LabelMap;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Service};
use serde_json::json;

use super::{Caller, ClusterName};
use crate::finding::{Cause, Command, ObjectRef, kubectl};
use crate::owner::Workload;
use crate::reason::Reason;
use crate::text::{or_empty, quote};

impl Caller<'_> {
    /// Returns a cause if `host` names a pod or a workload, which cluster DNS does not know.
    pub(super) fn without_name_in_dns(&self, host: &str, name: &ClusterName<'_>) -> Option<Cause> {
        let snapshot = self.case.snapshot;
        let ClusterName {
            service: wanted,
            namespace,
            ..
        } = *name;
        let pod = snapshot.quietly(|| snapshot.get::<Pod>(namespace, wanted));
        let (object, labels) = match &pod {
            Some(pod) => (ObjectRef::of(&**pod), pod.metadata.labels.clone()),
            None => {
                let all = snapshot.quietly(|| Workload::topmost(snapshot, namespace));
                let workload = all.iter().find(|it| it.meta().name() == wanted)?;
                (
                    workload.object(),
                    workload.template()?.metadata.clone()?.labels,
                )
            }
        };
        let summary = format!(
            "the name {host} does not resolve, because it is that of {object}, and of no Service"
        );
        let cause = Cause::new(Reason::UnknownHostName, &object, summary);
        let selects_it = |service: &&Arc<Service>| {
            let selector = service.spec.as_ref().and_then(|it| it.selector.as_ref());
            selector.is_some_and(|it| corten_api::rules::selector::selects_map(it, labels.as_ref()))
        };
        let services = snapshot.list::<Service>(namespace)?;
        let subdomain = pod
            .as_ref()
            .and_then(|it| it.spec.as_ref()?.subdomain.as_ref());
        let selecting = services.iter().filter(selects_it);
        let Some(service) = selecting.min_by_key(|it| it.metadata.name.as_ref() != subdomain)
        else {
            return Some(expose(cause, &object, labels));
        };
        let right = service.metadata.name();
        let is_headless = or_empty(&service.spec.as_ref()?.cluster_ip) == "None";
        let Some(pod) = pod.filter(|_| is_headless) else {
            let advice = format!("Use the name of its Service, {right}.");
            return Some(self.replace(cause, &advice, host, &host.replacen(wanted, right, 1)));
        };
        let advice = if or_empty(&pod.spec.as_ref()?.subdomain) == right {
            format!("Use the name {wanted}.{right}.")
        } else {
            format!(
                "Give the pod the hostname {wanted} and the subdomain {right}. Its name is then {wanted}.{right}."
            )
        };
        Some(cause.inspect(advice, object.kubectl("get", "-o yaml")))
    }

    /// Returns a cause if `host` begins with a Service and its namespace, but in the wrong order or with a wrong ending.
    pub(super) fn misspelled(&self, host: &str) -> Option<Cause> {
        let snapshot = self.case.snapshot;
        let own = self.case.object.namespace.as_str();
        let all = Vec::from_iter(host.split('.'));
        let [first, second, ..] = all[..] else {
            return None;
        };
        let is_of_cluster = all.contains(&"svc") || all.last() == Some(&"local") || first == own;
        let candidates = [(first, second), (second, first), (first, own)].into_iter();
        let exists = |(service, namespace): &(&str, &str)| {
            snapshot
                .quietly(|| snapshot.get::<Service>(namespace, service))
                .is_some()
        };
        let (service, namespace) = candidates.filter(|_| is_of_cluster).find(exists)?;
        let right = format!("{service}.{namespace}.svc");
        if [right.clone(), format!("{right}.cluster.local")]
            .iter()
            .any(|it| it == host)
        {
            return None;
        }
        let summary = format!(
            "the name {host} does not resolve, because its form is not SERVICE.NAMESPACE.svc.DOMAIN"
        );
        let cause = Cause::new(Reason::UnknownHostName, &self.case.owner.object, summary);
        Some(self.replace(
            cause,
            &format!("Use the name {right}, which works in any domain."),
            host,
            &right,
        ))
    }
}

/// Adds a fix to `cause` that creates a Service with the name of `object`, a pod or a workload whose pods have `labels`.
fn expose(cause: Cause, object: &ObjectRef, labels: Option<LabelMap>) -> Cause {
    let advice = "Only Services have names in DNS. Create one for it.";
    let short = object.kubectl("expose", "--port=<PORT>");
    let mut selector = labels.unwrap_or_default();
    if object.is::<Deployment>() {
        return cause.fix(advice, short);
    }
    if object.is::<Pod>() && selector.is_empty() {
        let label = quote(&format!("app.kubernetes.io/instance={}", object.name));
        return cause.fix(advice, object.change("label", &label).then(short));
    }
    // `kubectl expose` refuses StatefulSets, DaemonSets and Jobs. For a pod, it would select the hash of one revision.
    selector.retain(|key, _| !key.ends_with("hash"));
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": object.name},
        "spec": {"selector": selector, "ports": [{"port": "<PORT>"}]}});
    let create = format!(
        "echo {} | {} create -f -",
        quote(&service.to_string()),
        kubectl(&object.namespace)
    );
    cause.fix(advice, Command::from(create).with_number("<PORT>"))
}
