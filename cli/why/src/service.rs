//! Explains why a Service does not answer.

mod external_name;
pub(crate) mod policy;
pub(crate) mod port;
mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::messages::load_balancer::NoAddress;
use corten_api::rules::keys::LABEL_SERVICE_NAME;
use corten_api::rules::keys::POOLS_CONFIG_MAP;
use corten_api::rules::pod::{is_active, is_ready};
use corten_api::rules::selector::{LabelMap, requiring, selects_map};
use corten_api::rules::{ConditionStatus, MetaExt, node};
use corten_api::selector::LabelSelector;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use serde_json::json;

use crate::finding::{Cause, FINDINGS_MAX, Finding, KUBECTL, ObjectRef, Severity, kubectl, under};
use crate::owner::Workload;
use crate::reason::Reason;
use crate::request::Resource;
use crate::snapshot::{Lookup, Snapshot};
use crate::text::{self, list, or_empty, quote};
use crate::{deletion, workload};

pub(crate) use external_name::external_name;
pub(crate) use policy::Client;
pub(crate) use selection::is_named_after;

/// Which access to a Service is diagnosed: from which client, on which port, and how thoroughly.
#[derive(Clone, Copy, Default)]
pub(crate) struct Access<'a> {
    /// The client whose connections the NetworkPolicies must admit. `None` checks only that they admit some client.
    pub(crate) client: Option<&'a Client>,
    /// The only `port` of the Service to check. `None` checks all ports.
    pub(crate) port: Option<i32>,
    /// Whether to test a connection to one of the Service's pods even if nothing looks suspicious.
    pub(crate) is_thorough: bool,
}

struct Subject<'a> {
    snapshot: &'a Snapshot,
    object: ObjectRef,
    spec: &'a ServiceSpec,
    access: Access<'a>,
}

pub(crate) fn findings(snapshot: &Snapshot, service: &Service, access: Access<'_>) -> Vec<Finding> {
    let object = ObjectRef::of(service);
    if service.metadata.deletion_timestamp.is_some() {
        return deletion::findings(snapshot, &object, &service.metadata);
    }
    let Some(spec) = &service.spec else {
        return Vec::new();
    };
    if or_empty(&spec.type_) == "ExternalName" {
        return under(
            &object,
            "does not resolve",
            external_name(snapshot, service),
        );
    }
    let subject = Subject {
        snapshot,
        object,
        spec,
        access,
    };
    let mut found = match spec.selector.as_ref().filter(|it| !it.is_empty()) {
        Some(selector) => subject.with_selector(selector),
        None => subject.without_selector(),
    }
    .unwrap_or_default();
    // For two kinds of Service, having no pods is reported as expected and not as a problem. One is a Service that a
    // controller owns, because operators keep Services for roles that no pod has at present. The other is a headless
    // Service without a selector, which may exist only to carry annotations.
    let is_reserve = ObjectRef::controller_of(&service.metadata).is_some()
        || (spec.selector.is_none() && or_empty(&spec.cluster_ip) == "None");
    for finding in found.iter_mut().filter(|finding| {
        is_reserve
            && matches!(
                finding.cause.reason,
                Reason::SelectorMatchesNothing | Reason::NoSelector
            )
    }) {
        finding.cause.severity = Severity::Expected;
    }
    // A missing external address is reported only if the question names no client, because a client inside the cluster
    // does not use that address.
    found.extend(under(
        &subject.object,
        "has no external address",
        subject.address(service).filter(|_| access.client.is_none()),
    ));
    found
}

impl Subject<'_> {
    fn cause(&self, reason: Reason, summary: impl Into<String>) -> Cause {
        Cause::new(reason, &self.object, summary)
    }

    fn without_selector(&self) -> Option<Vec<Finding>> {
        // The cluster DNS Service needs no endpoints, because the proxy on each node answers at its address.
        if self.object
            == ObjectRef::named::<Service>("kube-system", corten_proxy_core::dns::OBJECT_NAME)
        {
            return None;
        }
        let of_service = LabelSelector::exactly([(LABEL_SERVICE_NAME, self.object.name.as_str())]);
        let slices = self
            .snapshot
            .select::<EndpointSlice>(&self.object.namespace, &of_service)?;
        if let Some(cause) = self.port_without_endpoints(&slices) {
            return Some(under(&self.object, "has no endpoints", [cause]));
        }
        let cause = self.cause(
            Reason::NoSelector,
            "it has no selector, and nobody has written endpoints for it",
        );
        let cause = cause.fix(
            "Select its pods.",
            self.object.change("set selector", "<LABEL>=<VALUE>"),
        );
        Some(under(
            &self.object,
            "has no endpoints",
            slices
                .iter()
                .all(|it| it.endpoints.as_ref().is_none_or(Vec::is_empty))
                .then_some(cause),
        ))
    }

    /// Returns a cause if `slices` have ports, but none with the name of any port of the Service.
    fn port_without_endpoints(&self, slices: &[Arc<EndpointSlice>]) -> Option<Cause> {
        let theirs = slices.iter().flat_map(|it| it.ports.iter().flatten());
        let theirs = BTreeSet::from_iter(theirs.map(|it| or_empty(&it.name)));
        let own = Vec::from_iter(
            self.spec
                .ports
                .iter()
                .flatten()
                .map(|it| or_empty(&it.name)),
        );
        let first = own
            .first()
            .filter(|_| !theirs.is_empty() && !own.iter().any(|it| theirs.contains(it)))?;
        let summary =
            format!("its port has the name {first:?}, and its endpoints have no port of that name");
        let evidence = format!(
            "Their ports' names: {}.",
            list(theirs.iter().map(|it| format!("{it:?}")))
        );
        let cause = self
            .cause(Reason::UnknownPortName, summary)
            .evidence(evidence);
        Some(cause.inspect(
            "Give the port the same name on both sides.",
            self.object.kubectl("get", "-o yaml"),
        ))
    }

    fn with_selector(&self, selector: &LabelMap) -> Option<Vec<Finding>> {
        let mut pods = self
            .snapshot
            .select::<Pod>(&self.object.namespace, &requiring(selector))?;
        pods.retain(|it| is_active(it));
        if pods.is_empty() {
            return Some(under(&self.object, "has no pods", self.no_pods(selector)?));
        }
        let serves =
            |it: &&Arc<Pod>| is_ready(it) || self.spec.publish_not_ready_addresses == Some(true);
        let ready = Vec::from_iter(pods.iter().filter(serves).cloned());
        if ready.is_empty() {
            return Some(under(
                &self.object,
                "has no pod that is ready",
                workload::of_owners(self.snapshot, &pods),
            ));
        }
        let mut found = Vec::new();
        for port in self
            .spec
            .ports
            .iter()
            .flatten()
            .filter(|it| self.access.port.is_none_or(|number| number == it.port))
        {
            if found.len() >= FINDINGS_MAX {
                break;
            }
            let cause = port::cause(self, port, &ready);
            found.extend(under(
                &self.object,
                format!("does not answer on port {}", port.port),
                cause,
            ));
        }
        if found.is_empty() && self.access.is_thorough {
            let cause = selection::doubtful(self, &ready);
            found = under(&self.object, "may lead to the wrong pods", cause);
        }
        found.extend(under(
            &self.object,
            "does not answer on every node",
            self.local_policy(&ready),
        ));
        found.extend(under(
            &self.object,
            "has pods on a node that is down",
            self.of_nodes(&ready),
        ));
        if let Some(client) = self.access.client.and_then(Client::node) {
            found.extend(under(
                &self.object,
                format!("has pods that cannot be reached from {client}"),
                crate::wireguard::between(self.snapshot, client, &ready),
            ));
        }
        Some(found)
    }

    /// The findings of those nodes of `pods` that are gone or not ready.
    fn of_nodes(&self, pods: &[Arc<Pod>]) -> Vec<Finding> {
        let snapshot = self.snapshot;
        let names = pods
            .iter()
            .filter_map(|it| it.spec.as_ref()?.node_name.as_deref());
        let names = BTreeSet::from_iter(names.filter(|_| self.access.is_thorough));
        let names = names.into_iter().take(FINDINGS_MAX);
        names
            .flat_map(|name| crate::node::of_ready_pod(snapshot, name))
            .collect()
    }

    fn no_pods(&self, selector: &LabelMap) -> Option<Vec<Finding>> {
        let snapshot = self.snapshot;
        let namespace = &self.object.namespace;
        let workloads = Workload::topmost(snapshot, namespace);
        let labels = |it: &Workload| it.template()?.metadata.as_ref()?.labels.clone();
        let own = Vec::from_iter(
            workloads
                .iter()
                .filter(|it| selects_map(selector, labels(it).as_ref())),
        );
        if !own.is_empty() {
            return Some(
                own.into_iter()
                    .flat_map(|it| workload::findings(snapshot, it))
                    .collect(),
            );
        }
        // Collects the label sets that the Service's selector may have been meant to match. For workloads they come
        // from the pod template and not from the pods. Pods also have labels that their controller adds, and a selector
        // that included those would stop matching after a rollout.
        let mut candidates = Vec::from_iter(
            workloads
                .iter()
                .filter_map(|it| Some((it.object(), labels(it)?))),
        );
        let pods = snapshot.metadata(&Resource::of::<Pod>(), namespace)?;
        let bare = pods.iter().filter(|it| it.owner_references.is_none());
        candidates.extend(bare.filter_map(|pod| {
            Some((
                ObjectRef::named::<Pod>(namespace, pod.name()),
                pod.labels.clone()?,
            ))
        }));
        let summary = format!(
            "no pod in its namespace has the labels {}",
            text::labels(selector)
        );
        let deleted = self.deleted_workload(selector, &workloads);
        let cause = Cause::new(
            Reason::SelectorMatchesNothing,
            deleted.as_ref().unwrap_or(&self.object),
            summary,
        );
        let scored = candidates
            .iter()
            .map(|(object, labels)| (object, closest_labels(selector, labels)));
        let best = scored
            .filter(|(_, (score, _))| *score > 0.5)
            .max_by(|a, b| a.1.0.total_cmp(&b.1.0));
        let cause = match best {
            Some((object, (_, labels))) => cause
                .evidence(format!(
                    "The pods of {object} come closest, with {}.",
                    text::labels(&labels)
                ))
                .fix(
                    "Select those.",
                    self.object.json_patch(
                        &json!([{"op": "replace", "path": "/spec/selector", "value": labels}]),
                    ),
                ),
            None if deleted.is_some() => cause,
            None => self.without_close_labels(selector, &candidates, cause),
        };
        Some(vec![cause.into()])
    }

    /// Adds to `cause` which pods have only a part of the labels of `selector`, or have them in another namespace.
    fn without_close_labels(
        &self,
        selector: &LabelMap,
        candidates: &[(ObjectRef, LabelMap)],
        cause: Cause,
    ) -> Cause {
        let shared = |labels: &LabelMap| {
            let pairs = selector
                .iter()
                .filter(|(key, value)| labels.get(*key) == Some(value));
            LabelMap::from_iter(pairs.map(|(key, value)| (key.clone(), value.clone())))
        };
        // Pods that have one of the selector's keys with another value are another part of the application.
        let fitting = candidates.iter().filter(|(_, labels)| {
            selector
                .iter()
                .all(|(key, value)| labels.get(key).is_none_or(|it| it == value))
        });
        let partial = Vec::from_iter(fitting.map(|(object, labels)| (object, shared(labels))));
        let most = partial
            .iter()
            .map(|(_, shared)| shared.len())
            .max()
            .unwrap_or(0);
        let closest = Vec::from_iter(
            partial
                .iter()
                .filter(|(_, shared)| most > 0 && shared.len() == most),
        );
        let show = format!("{} get pods --show-labels", kubectl(&self.object.namespace));
        if let Some((object, shared)) = closest.first() {
            let mut lacking = selector.clone();
            lacking.retain(|key, _| !shared.contains_key(key));
            let cause = cause.evidence(format!(
                "The pods of {object} come closest, but lack {}.",
                text::labels(&lacking)
            ));
            // With fewer labels, the Service must not begin to select the pods of a second workload.
            return match closest[..] {
                [_] => cause.fix(
                    "If those pods are meant, select them by the labels that they have.",
                    self.object.json_patch(
                        &json!([{"op": "replace", "path": "/spec/selector", "value": shared}]),
                    ),
                ),
                _ => cause.inspect("Select labels that only the right pods have.", show),
            };
        }
        let snapshot = self.snapshot;
        let anywhere = snapshot
            .quietly(|| snapshot.select_metadata(&Resource::of::<Pod>(), "", &requiring(selector)));
        let mut others = BTreeSet::from_iter(anywhere.iter().flatten().map(|it| it.namespace()));
        others.remove(self.object.namespace.as_str());
        if others.is_empty() {
            return cause.inspect("Compare the selector with the pods' labels.", show);
        }
        cause
            .evidence(format!(
                "There are such pods in namespace {}.",
                list(others)
            ))
            .inspect(
                "A Service selects only in its own namespace.",
                format!(
                    "{KUBECTL} get pods -A -l {}",
                    quote(&requiring(selector).to_string())
                ),
            )
    }

    /// The most recently deleted workload whose pods matched `selector`. Workloads whose name is in use again are
    /// ignored.
    fn deleted_workload(&self, selector: &LabelMap, existing: &[Workload]) -> Option<ObjectRef> {
        let namespace = &self.object.namespace;
        let deletions = ["deployments.apps", "statefulsets.apps", "daemonsets.apps"]
            .map(|it| self.snapshot.changes(it, namespace, ""));
        let selected = deletions
            .iter()
            .flatten()
            .flat_map(|changes| changes.iter())
            .filter_map(|change| {
                let labels = &change.before.as_ref()?["spec"]["template"]["metadata"]["labels"];
                let object =
                    ObjectRef::new("apps", &change.object.kind, namespace, &change.object.name);
                let had_pods = selector
                    .iter()
                    .all(|(key, value)| labels[key.as_str()] == value.as_str());
                (had_pods && existing.iter().all(|owner| owner.object() != object))
                    .then_some((change.revision(), object))
            });
        selected.max().map(|(_, object)| object)
    }

    fn local_policy(&self, pods: &[Arc<Pod>]) -> Option<Cause> {
        let policies = [
            ("internalTrafficPolicy", &self.spec.internal_traffic_policy),
            ("externalTrafficPolicy", &self.spec.external_traffic_policy),
        ];
        let (field, _) = policies
            .into_iter()
            .find(|(_, policy)| or_empty(policy) == "Local")
            .filter(|_| self.access.is_thorough)?;
        let served = BTreeSet::from_iter(
            pods.iter()
                .filter_map(|it| it.spec.as_ref()?.node_name.as_deref()),
        );
        let nodes = self.snapshot.list::<Node>("")?;
        let others = Vec::from_iter(
            nodes
                .iter()
                .filter(|it| node::is_ready(it))
                .map(|it| it.metadata.name())
                .filter(|it| !served.contains(it)),
        );
        let is_in_the_way = match self.access.client {
            Some(client) => {
                field.starts_with("internal")
                    && client.node().is_some_and(|it| others.contains(&it))
            }
            // A load balancer avoids the nodes without a pod, so `externalTrafficPolicy: Local` is no problem for a
            // LoadBalancer Service.
            None => {
                !others.is_empty()
                    && (field.starts_with("internal")
                        || or_empty(&self.spec.type_) != "LoadBalancer")
            }
        };
        let cause = self.cause(
            Reason::LocalTrafficPolicy,
            format!(
                "its {field} is Local, and {} has none of its pods",
                list(others)
            ),
        );
        let cause = cause.fix(
            "Run a pod on each node, or let traffic cross nodes.",
            self.object.patch(&json!({"spec": {field: "Cluster"}})),
        );
        is_in_the_way.then(|| cause.expected_if(self.access.client.is_none()))
    }

    fn address(&self, service: &Service) -> Option<Cause> {
        let status = service.status.clone().unwrap_or_default();
        let has_address = status.load_balancer.is_some_and(|balancer| {
            balancer
                .ingress
                .is_some_and(|addresses| !addresses.is_empty())
        });
        if or_empty(&self.spec.type_) != "LoadBalancer" || has_address {
            return None;
        }
        let refused = status.conditions.iter().flatten().find(|it| {
            it.type_.ends_with("LoadBalancerReady") && it.status == ConditionStatus::False
        });
        let Some(message) = refused.map(|it| it.message.as_str()) else {
            if self.spec.load_balancer_class.is_none()
                && let Some(cause) = crate::cloud::no_load_balancer(self.snapshot, service)
            {
                return Some(cause);
            }
            let class = self
                .spec
                .load_balancer_class
                .as_deref()
                .map(|it| format!("Is a controller for the class {it} running?"));
            let cause = self
                .cause(
                    Reason::LoadBalancerSilent,
                    "no controller has given it an address",
                )
                .lines(class)
                .describe(&self.object);
            return Some(
                cause.expected_if(
                    self.snapshot
                        .is_recent(service.metadata.creation_timestamp.as_ref()),
                ),
            );
        };
        Some(self.refused_address(message))
    }

    /// The cause for a Service whose load balancer has refused it an address with `message`.
    fn refused_address(&self, message: &str) -> Cause {
        let cause = self.cause(Reason::NoLoadBalancerAddress, message);
        let taken = NoAddress::taken_port(message);
        if let Some(position) = self
            .spec
            .ports
            .iter()
            .flatten()
            .position(|it| Some(it.port) == taken)
        {
            let patch = json!([{"op": "replace", "path": format!("/spec/ports/{position}/port"), "value": "<PORT>"}]);
            cause.fix(
                "Choose another port.",
                self.object.json_patch(&patch).with_number("<PORT>"),
            )
        } else if NoAddress::is_about_requested(message) {
            cause.fix(
                "Let the controller choose the address.",
                self.object
                    .patch(&json!({"spec": {"loadBalancerIP": null}})),
            )
        } else if message == NoAddress::Contested.to_string() {
            cause.fix(
                "On a server, leave the Services without a class to the other load balancer.",
                "corten config set roles.controllers.load_balancer_require_class=true".to_owned(),
            )
        } else if let Some(pool) = NoAddress::pool(message) {
            self.without_pool_address(cause, pool)
        } else {
            cause.describe(&self.object)
        }
    }

    /// Adds a fix to `cause`, in which the load balancers' `pool` is missing, invalid or used up.
    fn without_pool_address(&self, cause: Cause, pool: &str) -> Cause {
        let snapshot = self.snapshot;
        let pools = ObjectRef::named::<ConfigMap>("kube-system", POOLS_CONFIG_MAP);
        let found =
            snapshot.quietly(|| snapshot.lookup::<ConfigMap>(&pools.namespace, &pools.name));
        if let Some(Lookup::Absent) = found {
            let create = format!(
                "{} create configmap {POOLS_CONFIG_MAP} --from-literal={}",
                kubectl(&pools.namespace),
                quote(&format!("{pool}=<ADDRESSES>"))
            );
            return cause.fix(
                "Define that pool with unused addresses of the nodes' subnet.",
                create,
            );
        }
        cause.fix(
            format!("Give the pool {pool} enough addresses."),
            pools.change("edit", ""),
        )
    }
}

/// Finds, for each key and value in `selector`, the most similar label in `labels`. Returns the average similarity,
/// from 0 to 1, and the labels that were chosen. The similarity is 0 unless every entry of the selector has a match,
/// because a suggested selector with fewer labels could select the pods of other workloads too.
fn closest_labels(selector: &LabelMap, labels: &LabelMap) -> (f64, LabelMap) {
    /// The maximum number of label pairs that are compared. Each comparison costs two edit distances.
    const PAIRS_MAX: usize = 1_000;
    let mut sum = 0.0;
    let mut chosen = BTreeMap::new();
    if selector.len() * labels.len() > PAIRS_MAX {
        return (sum, chosen);
    }
    for (key, value) in selector {
        // Most workloads use the same label keys, so the similarity of the value counts more than that of the key.
        let scored = labels.iter().map(|pair| {
            (
                0.3 * text::similarity(key, pair.0) + 0.7 * text::similarity(value, pair.1),
                pair,
            )
        });
        if let Some((score, (key, value))) = scored
            .max_by(|a, b| a.0.total_cmp(&b.0))
            .filter(|it| it.0 > 0.5)
        {
            sum += score;
            chosen.insert(key.clone(), value.clone());
        }
    }
    (
        if chosen.len() == selector.len() {
            sum / selector.len() as f64
        } else {
            0.0
        },
        chosen,
    )
}

/// Removes the findings about past problems. Only current problems matter for a Service and for the objects that route
/// to it.
pub(crate) fn without_past(mut found: Vec<Finding>) -> Vec<Finding> {
    found.retain(|it| it.cause.severity != Severity::Past);
    found
}
