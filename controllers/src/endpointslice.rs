//! The EndpointSlice controller, which maintains the EndpointSlices of Services with a selector. Watches Services,
//! pods, nodes and slices. Writes as few slices as possible: an endpoint stays in its current slice, and new endpoints
//! go first into slices that change anyway.
//!
//! ```text
//!  pods ── endpoints, grouped by address family and ports ── place into the slices there are ── updates, creates, deletes
//! ```

mod endpoint;
pub mod mirror;
mod place;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::keys::{LABEL_HEADLESS, LABEL_SERVICE_NAME, LABEL_SLICE_MANAGED_BY};
use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches, Change};
use corten_client::events::EventKind;
use corten_client::object::controller_reference;
use corten_client::runner::{Action, Controller, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::names::truncated;
use crate::node::{BY_NODE, node_of};
use crate::pods;
use crate::selection::may_select;
use crate::services::{self, leftovers};
use crate::starter::{SUMMARY_PERIOD, Starter};

/// The value of the managed-by label on the EndpointSlices that this controller writes. Clients expect upstream's value
/// (`pkg/controller/endpointslice/endpointslice_controller.go`).
pub const MANAGED_BY: &str = "endpointslice-controller.k8s.io";
/// Index of slices by namespace and Service.
pub const BY_SERVICE: &str = "service";

/// The name of the index that finds the Services with `topology-mode: Auto`. All of them are stored under the empty
/// key.
const TOPOLOGY_AWARE: &str = "topology-aware";

/// The EndpointSlice controller and the caches that it reads.
pub struct EndpointSlices {
    /// All Services.
    pub services: Cache<Service>,
    /// All pods.
    pub pods: Cache<Pod>,
    /// All nodes, for their existence and their zones.
    pub nodes: Cache<Node>,
    /// All slices, indexed by [`BY_SERVICE`].
    pub slices: Cache<EndpointSlice>,
    /// Whether endpoints that no selector keeps up to date end when their pods give up their addresses.
    pub prunes_leftovers: bool,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let controller = EndpointSlices {
        services: caches.of(),
        pods: caches.of(),
        nodes: caches.of(),
        slices: caches.of().with_index(BY_SERVICE, service_of),
        prunes_leftovers: starter.config.prune_leftover_endpoints,
    };
    let runner = starter
        .runner(controller)
        .coalesce(SUMMARY_PERIOD)
        .watch(&caches.of::<Service>(), EndpointSlices::of_service)
        .watch(&caches.of::<Pod>(), EndpointSlices::of_pod)
        .watch(&caches.of::<Node>(), EndpointSlices::of_node)
        .watch(&caches.of::<EndpointSlice>(), EndpointSlices::of_slice);
    starter.spawn(runner);
}

/// Returns the slice's keys in the [`BY_SERVICE`] index: the namespace and name of its Service, or no key if the
/// EndpointSlice controller does not manage the slice.
pub fn service_of(slice: &EndpointSlice) -> Vec<String> {
    owner(slice)
        .map(|name| name.to_string())
        .into_iter()
        .collect()
}

fn owner(slice: &EndpointSlice) -> Option<ObjectName> {
    managed_by(slice, MANAGED_BY)
}

/// The namespace and name of the Service that `slice` belongs to. `None` unless the slice's managed-by label is
/// `manager`.
fn managed_by(slice: &EndpointSlice, manager: &str) -> Option<ObjectName> {
    let labels = slice.metadata.labels.as_ref()?;
    let ours = labels
        .get(LABEL_SLICE_MANAGED_BY)
        .is_some_and(|by| by == manager);
    let service = labels.get(LABEL_SERVICE_NAME).filter(|_| ours)?;
    Some(ObjectName::new(
        slice.metadata.namespace().to_owned(),
        service.clone(),
    ))
}

/// The cached objects from which the plan for one Service's EndpointSlices is computed.
#[derive(Default)]
pub struct View {
    /// The Service; `None` if it is deleted.
    pub service: Option<Arc<Service>>,
    /// The pods that the Service selects or, if it has no selector, the pods that its slices name.
    pub pods: Vec<Arc<Pod>>,
    /// The zones of the nodes on which the Service's pods run, by node name.
    pub zones: BTreeMap<String, String>,
    /// Allocatable millicores by zone, if the Service has `topology-mode: Auto`.
    pub capacity: Option<topology::Capacity>,
    /// The Service's existing EndpointSlices that this controller manages.
    pub slices: Vec<Arc<EndpointSlice>>,
}

impl EndpointSlices {
    /// Keys to enqueue for a changed Service.
    pub fn of_service(&self, change: &Change<Service>) -> Vec<ObjectName> {
        vec![ObjectName::of(&**change.object())]
    }

    /// Keys to enqueue for a changed pod.
    pub fn of_pod(&self, change: &Change<Pod>) -> Vec<ObjectName> {
        if !self.prunes_leftovers {
            return services::of_pod(&self.services, change);
        }
        let mut keys = leftovers::of_pod(&self.services, change);
        keys.retain(|key| self.slices.count_by_index(BY_SERVICE, &key.to_string()) > 0);
        keys.extend(services::of_pod(&self.services, change));
        keys
    }

    /// Returns the Services to reconcile when a node changes. A new Node or zone affects the Services of the node's
    /// pods. A new zone or CPU capacity affects all Services with `topology-mode: Auto`.
    ///
    /// The deletion of a Node does not reconcile its pods' Services, because a host that still runs registers again at once.
    pub fn of_node(&self, change: &Change<Node>) -> Vec<ObjectName> {
        let node = change.object();
        let old = change.old().filter(|_| !change.is_removed());
        let moved = old.map_or(!change.is_removed(), |old| {
            topology::zone(old) != topology::zone(node)
        });
        if !moved && old.and_then(|old| topology::cpu(old)) == topology::cpu(node) {
            return Vec::new();
        }
        let auto = self.services.indexed(TOPOLOGY_AWARE, |service| {
            Vec::from_iter(topology::is_auto(service).then(String::new))
        });
        let mut services = auto.by_index(TOPOLOGY_AWARE, "");
        if moved {
            let pods = self.pods.indexed(BY_NODE, node_of);
            for pod in pods.by_index(BY_NODE, node.metadata.name()) {
                services.extend(may_select(&self.services, &pod.metadata));
            }
        }
        services
            .iter()
            .map(|service| ObjectName::of(&**service))
            .collect()
    }

    /// The Services to reconcile when an EndpointSlice changes. This repairs slices that another client has modified or
    /// deleted.
    pub fn of_slice(&self, change: &Change<EndpointSlice>) -> Vec<ObjectName> {
        change
            .old()
            .map(|slice| &**slice)
            .into_iter()
            .chain([&**change.object()])
            .filter_map(owner)
            .collect()
    }
}

impl Controller for EndpointSlices {
    type Key = ObjectName;
    type View = View;

    fn name(&self) -> &'static str {
        "endpointslice-controller"
    }

    fn view(&self, key: &ObjectName) -> View {
        let slices = self.slices.by_index(BY_SERVICE, &key.to_string());
        let service = self.services.get_named(key);
        let Some(service) = service
            .clone()
            .filter(|found| services::selects_pods(found))
        else {
            let named = slices.iter().flat_map(|slice| targets(slice));
            return View {
                service,
                pods: leftovers::named_pods(named, &key.namespace, &self.pods),
                slices,
                ..View::default()
            };
        };
        let mut pods = services::pods_of(&service, &self.pods);
        // A pod whose Node is gone has nobody to report that it has stopped. Upstream leaves it out too.
        if !services::publishes_unready(&service) {
            let has_node = |name: &String| self.nodes.get("", name).is_some();
            pods.retain(|pod| {
                pod.spec
                    .as_ref()
                    .and_then(|it| it.node_name.as_ref())
                    .is_none_or(has_node)
            });
        }
        let mut zones = BTreeMap::new();
        for name in pods
            .iter()
            .filter_map(|pod| pod.spec.as_ref()?.node_name.clone())
        {
            let node = self.nodes.get("", &name);
            let zone = node.and_then(|node| topology::zone(&node).cloned());
            zones.extend(zone.map(|zone| (name, zone)));
        }
        View {
            capacity: topology::is_auto(&service).then(|| topology::capacity(&self.nodes)),
            service: Some(service),
            pods,
            zones,
            slices,
        }
    }

    fn plan(&self, view: &View, _now: Timestamp) -> Plan {
        let live = view
            .slices
            .iter()
            .filter(|slice| slice.metadata.deletion_timestamp.is_none());
        // The garbage collector removes the slices of a deleted Service through their owner reference, unless the
        // deletion has orphaned them.
        let Some(service) = &view.service else {
            let orphans = live.filter(|slice| self.prunes_leftovers && is_orphan_with_pods(slice));
            return Plan::of(orphans.map(|slice| Action::delete(&**slice)));
        };
        let external =
            service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("ExternalName");
        if external {
            return Plan::of(live.map(|slice| Action::delete(&**slice)));
        }
        if !services::selects_pods(service) {
            let holders = leftovers::Holders::new(service.metadata.namespace(), &view.pods);
            let pruned = live.filter(|_| self.prunes_leftovers);
            return Plan::of(pruned.filter_map(|slice| remove_stale(slice, &holders)));
        }
        let mut plan = Plan::nothing();
        let (mut groups, is_truncated) = endpoint::groups(service, &view.pods, &view.zones);
        plan.extend(is_truncated.then(|| truncation_event(&**service)));
        if let Some(capacity) = &view.capacity {
            plan.extend(assign_zones(service, &mut groups, capacity));
        }
        let placed = place::place(groups, live.map(|slice| (**slice).clone()).collect());
        let label = |meta: &mut ObjectMeta| set_metadata(service, meta);
        write(placed, &view.slices, &service.metadata, label, &mut plan);
        plan
    }
}

/// The objects that the endpoints of `slice` refer to.
fn targets(slice: &EndpointSlice) -> impl Iterator<Item = &ObjectReference> {
    let endpoints = slice.endpoints.iter().flatten();
    endpoints.filter_map(|endpoint| endpoint.target_ref.as_ref())
}

/// Whether `slice` has no owner, and lists a pod of its namespace.
fn is_orphan_with_pods(slice: &EndpointSlice) -> bool {
    let namespace = slice.metadata.namespace();
    let mut owners = slice.metadata.owner_references.iter().flatten();
    owners.next().is_none()
        && targets(slice).any(|target| leftovers::pod_name(target, namespace).is_some())
}

/// The update that removes from `slice` the endpoints whose pods have given up their addresses. `None` if it has none.
fn remove_stale(slice: &EndpointSlice, holders: &leftovers::Holders<'_>) -> Option<Action> {
    let mut wanted = slice.clone();
    wanted.endpoints.as_mut()?.retain(|endpoint| {
        let mut addresses = endpoint.addresses.iter();
        !addresses.any(|address| holders.is_stale(address, endpoint.target_ref.as_ref()))
    });
    (wanted != *slice).then(|| Action::update(&wanted))
}

/// A warning event for the `owner` of EndpointSlices, which says that some endpoints were left out of the slices.
fn truncation_event(owner: &impl corten_client::Object) -> Action {
    let message = "Some endpoints are in no EndpointSlice: use fewer different sets of port numbers, or smaller metadata";
    Action::event(owner, EventKind::Warning, "TooManyPortSets", message)
}

/// Sets the zone hints on the endpoints of a Service with `topology-mode: Auto`. Returns a warning event for each IP
/// family that gets no hints.
fn assign_zones(
    service: &Service,
    groups: &mut [endpoint::Group],
    capacity: &topology::Capacity,
) -> Vec<Action> {
    let families = groups.chunk_by_mut(|a, b| a.family == b.family);
    let events = families.filter_map(|groups| {
        let endpoints = groups.iter_mut().flat_map(|group| &mut group.endpoints);
        let reason = topology::assign(endpoints.collect(), capacity).err()?;
        let message = format!("No zone hints for {}: {reason}", groups[0].family);
        Some(Action::event(
            service,
            EventKind::Warning,
            "TopologyAwareHintsDisabled",
            message,
        ))
    });
    events.collect()
}

/// Plans the writes that turn the `existing` slices of `owner` into the `placed` ones. `label` sets their metadata.
fn write(
    placed: place::Placed,
    existing: &[Arc<EndpointSlice>],
    owner: &ObjectMeta,
    label: impl Fn(&mut ObjectMeta),
    plan: &mut Plan,
) {
    let by_name: BTreeMap<&str, &EndpointSlice> = existing
        .iter()
        .map(|slice| (slice.metadata.name(), &**slice))
        .collect();
    plan.extend(placed.updates.into_iter().filter_map(|mut slice| {
        label(&mut slice.metadata);
        let before = by_name.get(slice.metadata.name()).copied();
        (before != Some(&slice)).then(|| leftovers::update_or_delete(&slice))
    }));
    plan.extend(placed.deletes.iter().map(Action::delete));
    // Create no EndpointSlices for an owner that is being deleted, because that would race with the garbage collector's
    // deletion of its slices.
    if owner.deletion_timestamp.is_some() {
        return;
    }
    let mut given = BTreeSet::new();
    let unused = (0..u32::MAX)
        .map(|index| slice_name(owner, index))
        .filter(|name| !by_name.contains_key(name.as_str()) && given.insert(name.clone()));
    let named = placed.creates.into_iter().zip(unused);
    plan.extend(named.map(|(mut slice, name)| {
        slice.metadata.generate_name = Some(format!("{}-", owner.name()));
        slice.metadata.name = Some(name);
        label(&mut slice.metadata);
        Action::create(&slice)
    }));
}

/// The name of the EndpointSlice number `index` of `owner`. Names are deterministic, so a repeated create fails instead
/// of adding a second slice.
fn slice_name(owner: &ObjectMeta, index: u32) -> String {
    let seed = format!("{}/{index}", owner.uid());
    let suffix = pods::short_name(seed.as_bytes(), 5);
    format!("{}-{suffix}", truncated(owner.name(), 57))
}

/// Sets an EndpointSlice's namespace, labels and owner reference. The slice gets the Service's labels, overridden by
/// the labels that this controller manages.
fn set_metadata(service: &Service, meta: &mut ObjectMeta) {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(LABEL_HEADLESS);
    if services::is_headless(service) {
        labels.insert(LABEL_HEADLESS.to_owned(), String::new());
    }
    labels.insert(
        LABEL_SERVICE_NAME.to_owned(),
        service.metadata.name().to_owned(),
    );
    labels.insert(LABEL_SLICE_MANAGED_BY.to_owned(), MANAGED_BY.to_owned());
    meta.labels = Some(labels);
    meta.namespace.clone_from(&service.metadata.namespace);
    let owner = controller_reference(service);
    let owners = meta.owner_references.get_or_insert_default();
    if !owners.contains(&owner) {
        owners.retain(|other| other.uid != owner.uid && other.controller != Some(true));
        owners.push(owner);
    }
}

#[cfg(test)]
mod tests;
