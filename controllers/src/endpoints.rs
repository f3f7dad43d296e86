//! Endpoints: owns the legacy core/v1 Endpoints of Services with a selector, for clients that do not read slices. Watches
//! Services, pods and Endpoints; writes one object per Service, of the Service's name.

mod subsets;

use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::keys::{LABEL_ENDPOINTS_MANAGED_BY, LABEL_HEADLESS};
use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches, Change};
use corten_client::runner::{Action, Controller, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointSubset, Endpoints, Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::services::{self, leftovers};
use crate::starter::{SUMMARY_PERIOD, Starter};

/// The value of the managed-by label on the Endpoints that this controller writes. The value is upstream's
/// (`pkg/controller/endpoint/endpoints_controller.go`).
pub const MANAGED_BY: &str = "endpoint-controller";
/// Annotation that marks a truncated address list.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// The Endpoints controller and the caches that it reads.
pub struct EndpointsController {
    /// All Services.
    pub services: Cache<Service>,
    /// All pods.
    pub pods: Cache<Pod>,
    /// All Endpoints.
    pub endpoints: Cache<Endpoints>,
    /// Whether endpoints that no selector keeps up to date end when their pods give up their addresses.
    pub prunes_leftovers: bool,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let controller = EndpointsController {
        services: caches.of(),
        pods: caches.of(),
        endpoints: caches.of(),
        prunes_leftovers: starter.config.prune_leftover_endpoints,
    };
    let runner = starter
        .runner(controller)
        .coalesce(SUMMARY_PERIOD)
        .watch(&caches.of::<Service>(), EndpointsController::of_service)
        .watch(&caches.of::<Pod>(), EndpointsController::of_pod)
        .watch(&caches.of::<Endpoints>(), EndpointsController::of_endpoints);
    starter.spawn(runner);
}

/// The cached objects from which the plan for one Service's Endpoints is computed.
#[derive(Default)]
pub struct View {
    /// The Service; `None` if it is deleted.
    pub service: Option<Arc<Service>>,
    /// The pods that the Service selects or, if it has no selector, the pods that its Endpoints name.
    pub pods: Vec<Arc<Pod>>,
    /// The existing Endpoints object that has the Service's name, if any.
    pub endpoints: Option<Arc<Endpoints>>,
}

impl EndpointsController {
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
        keys.retain(|key| (self.endpoints.get_named(key)).is_some_and(|found| is_ours(&found)));
        keys.extend(services::of_pod(&self.services, change));
        keys
    }

    /// Keys to enqueue for changed Endpoints.
    pub fn of_endpoints(&self, change: &Change<Endpoints>) -> Vec<ObjectName> {
        vec![ObjectName::of(&**change.object())]
    }
}

impl Controller for EndpointsController {
    type Key = ObjectName;
    type View = View;

    fn name(&self) -> &'static str {
        "endpoints-controller"
    }

    fn view(&self, key: &ObjectName) -> View {
        let endpoints = self.endpoints.get_named(key);
        match self.services.get_named(key) {
            Some(service) => {
                let pods = if services::selects_pods(&service) {
                    services::pods_of(&service, &self.pods)
                } else {
                    let subsets = endpoints
                        .iter()
                        .flat_map(|found| found.subsets.iter().flatten());
                    let named = subsets.flat_map(addresses_of);
                    let named = named.filter_map(|address| address.target_ref.as_ref());
                    leftovers::named_pods(named, &key.namespace, &self.pods)
                };
                View {
                    service: Some(service),
                    pods,
                    endpoints,
                }
            }
            None => View {
                endpoints,
                ..View::default()
            },
        }
    }

    fn plan(&self, view: &View, _now: Timestamp) -> Plan {
        let Some(service) = &view.service else {
            let ours = view.endpoints.iter().filter(|endpoints| is_ours(endpoints));
            return Plan::of(ours.map(|endpoints| Action::delete(&**endpoints)));
        };
        if !services::selects_pods(service) {
            if !self.prunes_leftovers {
                return Plan::nothing();
            }
            let holders = leftovers::Holders::new(service.metadata.namespace(), &view.pods);
            let ours = view.endpoints.iter().filter(|endpoints| is_ours(endpoints));
            return Plan::of(ours.filter_map(|endpoints| remove_stale(endpoints, &holders)));
        }
        let found = subsets::of(service, &view.pods);
        let mut wanted = view
            .endpoints
            .as_ref()
            .map(|endpoints| (**endpoints).clone())
            .unwrap_or_default();
        set_metadata(service, &mut wanted.metadata);
        let annotations = wanted.metadata.annotations.get_or_insert_default();
        if found.truncated {
            annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
        } else {
            annotations.remove(OVER_CAPACITY);
        }
        wanted.metadata.annotations = wanted
            .metadata
            .annotations
            .filter(|annotations| !annotations.is_empty());
        let has = view
            .endpoints
            .as_ref()
            .and_then(|endpoints| endpoints.subsets.clone())
            .unwrap_or_default();
        if has != found.subsets {
            wanted.subsets = Some(found.subsets);
        }
        match &view.endpoints {
            None => Plan::of([Action::create(&wanted)]),
            Some(before) if **before != wanted => Plan::of([leftovers::update_or_delete(&wanted)]),
            Some(_) => Plan::nothing(),
        }
    }
}

/// The addresses of `subset`, ready or not.
fn addresses_of(subset: &EndpointSubset) -> impl Iterator<Item = &EndpointAddress> {
    let lists = subset.addresses.iter().chain(&subset.not_ready_addresses);
    lists.flatten()
}

/// The update that removes from `endpoints` the addresses that their pods have given up. `None` if it has none.
fn remove_stale(endpoints: &Endpoints, holders: &leftovers::Holders<'_>) -> Option<Action> {
    let mut wanted = endpoints.clone();
    wanted.subsets.as_mut()?.retain_mut(|subset| {
        let lists = subset.addresses.iter_mut();
        for list in lists.chain(&mut subset.not_ready_addresses) {
            list.retain(|address| !holders.is_stale(&address.ip, address.target_ref.as_ref()));
        }
        // The API refuses a subset without addresses.
        addresses_of(subset).next().is_some()
    });
    (wanted != *endpoints).then(|| Action::update(&wanted))
}

fn is_ours(endpoints: &Endpoints) -> bool {
    let labels = endpoints.metadata.labels.as_ref();
    labels
        .and_then(|labels| labels.get(LABEL_ENDPOINTS_MANAGED_BY))
        .is_some_and(|by| by == MANAGED_BY)
}

fn set_metadata(service: &Service, meta: &mut ObjectMeta) {
    meta.name.clone_from(&service.metadata.name);
    meta.namespace.clone_from(&service.metadata.namespace);
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(LABEL_HEADLESS);
    if services::is_headless(service) {
        labels.insert(LABEL_HEADLESS.to_owned(), String::new());
    }
    labels.insert(LABEL_ENDPOINTS_MANAGED_BY.to_owned(), MANAGED_BY.to_owned());
    meta.labels = Some(labels);
}

#[cfg(test)]
mod tests;
