//! The endpoints that the controllers have written for a Service, and can no longer compute from its selector.
//!
//! Upstream leaves those endpoints as they are. A pod's address is later given to another pod, so whoever may edit a
//! Service could keep endpoints that lead to the pods of other namespaces. A hardened cluster prunes them.
//!
//! Invariant: an endpoint that names a pod of its namespace ends when that pod gives up the address.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::pod::is_terminal;
use corten_api::validation::addresses::meant_ip;
use corten_client::cache::{Cache, Change};
use corten_client::runner::Action;
use corten_client::{Object, ObjectName};
use k8s_openapi::api::core::v1::{ObjectReference, Pod, Service};
use serde::Serialize;

use super::{addresses, selects_pods};

/// The index of the Services that select no pods, by namespace.
const WITHOUT_SELECTOR: &str = "without-selector";
/// The size in bytes up to which an Endpoints object or an EndpointSlice surely fits into the store.
const STORABLE_BYTES: usize = 1280 << 10;

/// The Services without a selector that may have an endpoint for an address which the changed pod has given up.
pub(crate) fn of_pod(services: &Cache<Service>, change: &Change<Pod>) -> Vec<ObjectName> {
    let pod = change.object();
    let before = change.old().unwrap_or(pod);
    let is_released = change.is_removed()
        || before.metadata.uid != pod.metadata.uid
        || is_terminal(before) != is_terminal(pod)
        || addresses(before).ne(addresses(pod));
    if !is_released || addresses(before).next().is_none() {
        return Vec::new();
    }
    let services = services.indexed(WITHOUT_SELECTOR, |service| {
        let namespace = service.metadata.namespace();
        Vec::from_iter((!selects_pods(service)).then(|| namespace.to_owned()))
    });
    let found = services.by_index(WITHOUT_SELECTOR, pod.metadata.namespace());
    Vec::from_iter(found.iter().map(|service| ObjectName::of(&**service)))
}

/// The name of the pod that `target` refers to. `None` if it refers to anything but a pod of `namespace`.
pub(crate) fn pod_name<'a>(target: &'a ObjectReference, namespace: &str) -> Option<&'a str> {
    let is_own_pod =
        target.kind.as_deref() == Some("Pod") && target.namespace.as_deref() == Some(namespace);
    target.name.as_deref().filter(|_| is_own_pod)
}

/// The existing pods of `namespace` that any of `targets` refers to.
pub(crate) fn named_pods<'a>(
    targets: impl Iterator<Item = &'a ObjectReference>,
    namespace: &str,
    pods: &Cache<Pod>,
) -> Vec<Arc<Pod>> {
    let names = targets.filter_map(|target| pod_name(target, namespace));
    names.filter_map(|name| pods.get(namespace, name)).collect()
}

/// The pods of one namespace that still hold their addresses.
pub(crate) struct Holders<'a> {
    namespace: &'a str,
    by_name: BTreeMap<&'a str, &'a Pod>,
}

impl<'a> Holders<'a> {
    pub(crate) fn new(namespace: &'a str, pods: &'a [Arc<Pod>]) -> Self {
        let running = pods.iter().filter(|pod| !is_terminal(pod));
        Self {
            namespace,
            by_name: running.map(|pod| (pod.metadata.name(), &**pod)).collect(),
        }
    }

    /// Whether an endpoint with `address` names a pod of the namespace that does not have that address. An endpoint
    /// that names no such pod was written by somebody else, and is never stale.
    pub(crate) fn is_stale(&self, address: &str, target: Option<&ObjectReference>) -> bool {
        let Some(name) = target.and_then(|target| pod_name(target, self.namespace)) else {
            return false;
        };
        let mut held = (self.by_name.get(name).into_iter()).flat_map(|pod| addresses(pod));
        !held.any(|own| meant_ip(own) == meant_ip(address))
    }
}

/// Updates an Endpoints object or an EndpointSlice, or deletes it if `wanted` may be too large for the store. A Service
/// decides the size of both, and an update that always fails would keep the old endpoints for ever.
pub(crate) fn update_or_delete<K: Object + Serialize>(wanted: &K) -> Action {
    let whole = serde_json::to_vec(wanted).map_or(0, |text| text.len());
    // The API server repeats the keys of labels and annotations in `managedFields`.
    let metadata = serde_json::to_vec(wanted.metadata()).map_or(0, |text| text.len());
    if whole + 2 * metadata > STORABLE_BYTES {
        Action::delete(wanted)
    } else {
        Action::update(wanted)
    }
}
