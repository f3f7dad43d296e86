//! Gateway API status: reports what `api::rules::gateway` decides, and creates the GatewayClass `corten` once its kind
//! exists. The proxies build the routes themselves. Invariant: other controllers' objects and entries stay unchanged.

mod conditions;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use corten_api::rules::gateway::objects::{Gateway, GatewayClass, HttpRoute, ReferenceGrant};
use corten_api::rules::gateway::{self, GROUP, Rejection, Resolved, ResolvedListener, reject};
use corten_api::rules::ingress::{
    CLASS, CONTROLLER, KEY_PAIR_FIELD, NO_KEY_PAIR, key_pair, service_port,
};
use corten_base::tls::check_pair;
use corten_client::cache::{Cache, Caches, MetaCache};
use corten_client::options::ListOptions;
use corten_client::runner::{Action, Controller, Plan};
use corten_client::{ObjectName, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node, Secret, Service};
use serde_json::{Value, json};

use self::conditions::{Conditions, write_status};
use crate::ingress::{addresses, affects_addresses, listening_nodes};
use crate::starter::Starter;

const CLASS_DEFINITION: &str = "gatewayclasses.gateway.networking.k8s.io";
/// The API's limit for `status.addresses`.
const ADDRESSES_MAX: usize = 16;

struct GatewayStatus {
    definitions: MetaCache,
    classes: Cache<GatewayClass>,
    gateways: Cache<Gateway>,
    routes: Cache<HttpRoute>,
    grants: Cache<ReferenceGrant>,
    nodes: Cache<Node>,
    referents: Referents,
}

/// The objects that are looked up by name.
#[derive(Clone)]
struct Referents {
    namespaces: Cache<Namespace>,
    services: Cache<Service>,
    secrets: Cache<Secret>,
}

/// One plan covers all objects, because Gateways compete for ports and count their routes.
struct View {
    is_class_missing: bool,
    classes: Vec<Arc<GatewayClass>>,
    gateways: Vec<Arc<Gateway>>,
    routes: Vec<Arc<HttpRoute>>,
    grants: Vec<Arc<ReferenceGrant>>,
    nodes: Vec<Arc<Node>>,
    referents: Referents,
}

/// The number of attached routes, by the indexes of Gateway and listener.
type Attached = HashMap<(usize, usize), usize>;

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    if !starter.config.ingress {
        return;
    }
    let definitions = caches.metadata(&Target::resource(
        "apiextensions.k8s.io",
        "v1",
        "customresourcedefinitions",
    ));
    let secrets = caches.selected(ListOptions::default().fields(&format!("{KEY_PAIR_FIELD}=true")));
    let controller = GatewayStatus {
        definitions: definitions.clone(),
        classes: caches.of(),
        gateways: caches.of(),
        routes: caches.of(),
        grants: caches.of(),
        nodes: caches.of(),
        referents: Referents {
            namespaces: caches.of(),
            services: caches.of(),
            secrets: secrets.clone(),
        },
    };
    let runner = starter
        .runner(controller)
        .watch(&definitions, |_, _| key_if(true))
        .watch(&caches.of::<GatewayClass>(), |_, _| key_if(true))
        .watch(&caches.of::<Gateway>(), |_, _| key_if(true))
        .watch(&caches.of::<HttpRoute>(), |_, _| key_if(true))
        .watch(&caches.of::<ReferenceGrant>(), |_, _| key_if(true))
        .watch(&caches.of::<Namespace>(), |this, _| {
            key_if(!this.routes.is_empty())
        })
        .watch(&caches.of::<Service>(), |this, _| {
            key_if(!this.routes.is_empty())
        })
        .watch(&secrets, |this, _| key_if(!this.gateways.is_empty()))
        .watch(&caches.of::<Node>(), |_, change| {
            key_if(affects_addresses(change))
        });
    starter.spawn(runner);
}

fn key_if(is_affected: bool) -> Vec<ObjectName> {
    Vec::from_iter(is_affected.then(|| ObjectName::new("", CLASS)))
}

impl Controller for GatewayStatus {
    type Key = ObjectName;
    type View = View;

    fn name(&self) -> &'static str {
        "gateway-controller"
    }

    fn view(&self, _key: &ObjectName) -> View {
        let definition = self.definitions.get("", CLASS_DEFINITION);
        let is_defined = definition.is_some_and(|it| it.metadata.deletion_timestamp.is_none());
        View {
            is_class_missing: is_defined && self.classes.get("", CLASS).is_none(),
            classes: self.classes.list(),
            gateways: self.gateways.list(),
            routes: self.routes.list(),
            grants: self.grants.list(),
            nodes: if self.gateways.is_empty() {
                Vec::new()
            } else {
                listening_nodes(&self.nodes)
            },
            referents: self.referents.clone(),
        }
    }

    fn plan(&self, view: &View, now: Timestamp) -> Plan {
        view.plan(now)
    }
}

impl View {
    fn plan(&self, now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        if self.is_class_missing {
            let class = json!({
                "apiVersion": format!("{GROUP}/v1"), "kind": "GatewayClass",
                "metadata": {"name": CLASS}, "spec": {"controllerName": CONTROLLER},
            });
            plan.push(Action::Create {
                target: Target::of::<GatewayClass>(),
                object: class,
            });
        }
        for class in &self.classes {
            if let Some(accepted) = gateway::check_class(class) {
                let conditions = Conditions::new(&class.metadata, &class.status, now);
                let status = json!({"conditions": [conditions.of("Accepted", &accepted)]});
                write_status(&mut plan, &**class, &class.status, status);
            }
        }
        let gateways = gateway::resolve(&self.classes, &self.gateways, &self.grants);
        let mut attached = Attached::new();
        for route in &self.routes {
            let status = self.route_status(route, &gateways, &mut attached, now);
            write_status(&mut plan, &**route, &route.status, status);
        }
        for (index, resolved) in gateways.iter().enumerate() {
            let routes = |listener| attached.get(&(index, listener)).copied().unwrap_or(0);
            let status = self.gateway_status(resolved, routes, now);
            write_status(
                &mut plan,
                resolved.gateway,
                &resolved.gateway.status,
                status,
            );
        }
        plan
    }

    fn route_status(
        &self,
        route: &HttpRoute,
        gateways: &[Resolved<'_>],
        attached: &mut Attached,
        now: Timestamp,
    ) -> Value {
        let namespace = self
            .referents
            .namespaces
            .get("", &ObjectName::of(route).namespace);
        let labels = namespace
            .as_ref()
            .and_then(|it| it.metadata.labels.as_ref());
        // Entries keep their places, so that two controllers do not reorder the list forever.
        let mut entries = route.status["parents"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        let (mut current, mut listeners) = (Vec::new(), BTreeSet::new());
        for parent in &route.spec.parent_refs {
            let mut gateways = gateways.iter().enumerate();
            let Some((index, accepted)) =
                gateways.find_map(|(index, it)| Some((index, it.attach(route, parent, labels)?)))
            else {
                continue;
            };
            listeners.extend(accepted.iter().flatten().map(|listener| (index, *listener)));
            let parent = json!(parent);
            let at = entries
                .iter()
                .position(|it| it["controllerName"] == CONTROLLER && it["parentRef"] == parent);
            let at = at.unwrap_or_else(|| {
                entries.push(json!({"parentRef": parent, "controllerName": CONTROLLER}));
                entries.len() - 1
            });
            let conditions = Conditions::new(&route.metadata, &entries[at], now);
            let resolved = self.check_backends(route);
            entries[at]["conditions"] = json!([
                conditions.of("Accepted", &accepted),
                conditions.of("ResolvedRefs", &resolved)
            ]);
            current.push(parent);
        }
        entries
            .retain(|it| it["controllerName"] != CONTROLLER || current.contains(&it["parentRef"]));
        for listener in listeners {
            *attached.entry(listener).or_default() += 1;
        }
        json!({"parents": entries})
    }

    fn check_backends(&self, route: &HttpRoute) -> Result<(), Rejection> {
        for backend in route.spec.rules.iter().flat_map(|rule| &rule.backend_refs) {
            let (namespace, name) = gateway::service_of(route, &backend.reference, &self.grants)?;
            let port = i32::from(backend.reference.port.unwrap_or(0));
            let service = self.referents.services.get(namespace, name);
            if service.is_none_or(|it| service_port(&it, Some(port), None).is_none()) {
                return reject(
                    "BackendNotFound",
                    format!("no Service {namespace}/{name} has the TCP port {port}"),
                );
            }
        }
        Ok(())
    }

    fn gateway_status(
        &self,
        resolved: &Resolved<'_>,
        routes: impl Fn(usize) -> usize,
        now: Timestamp,
    ) -> Value {
        let Gateway {
            metadata, status, ..
        } = resolved.gateway;
        let (mut listeners, mut published) = (Vec::new(), BTreeSet::new());
        for (index, listener) in resolved.listeners.iter().enumerate() {
            let spec = listener.spec;
            let certificate = self.check_certificate(listener);
            let open = addresses(&self.nodes, spec.port);
            let programmed = match listener.accepted.clone().and(certificate.clone()) {
                Err(error) => reject("Invalid", error.message),
                Ok(()) if open.is_empty() => reject(
                    "Pending",
                    "no ready node listens on the port; see the events",
                ),
                Ok(()) => Ok(open),
            };
            published.extend(programmed.iter().flatten().copied());
            let references = check_kinds(listener).and(certificate);
            let before = status["listeners"]
                .as_array()
                .into_iter()
                .flatten()
                .find(|it| it["name"] == spec.name);
            let conditions = Conditions::new(metadata, before.unwrap_or(&Value::Null), now);
            let kind = spec
                .takes_http_routes()
                .then(|| json!({"group": GROUP, "kind": "HTTPRoute"}));
            listeners.push(json!({
                "name": spec.name, "attachedRoutes": routes(index), "supportedKinds": kind.as_slice(),
                "conditions": [
                    conditions.of("Accepted", &listener.accepted),
                    conditions.of("Programmed", &programmed),
                    conditions.of("ResolvedRefs", &references),
                ],
            }));
        }
        let conditions = Conditions::new(metadata, status, now);
        let valid = resolved
            .listeners
            .iter()
            .filter(|it| it.accepted.is_ok())
            .count();
        let accepted = if resolved.accepted.is_ok() && valid < listeners.len() {
            conditions.with(
                "Accepted",
                valid > 0,
                "ListenersNotValid",
                "see the listeners' conditions",
            )
        } else {
            conditions.of("Accepted", &resolved.accepted)
        };
        let programmed = match (valid, published.len()) {
            (0, _) => reject("Invalid", "no listener is accepted"),
            (_, 0) => reject("Pending", "no listener is programmed"),
            _ => Ok(()),
        };
        let published = published.iter().take(ADDRESSES_MAX);
        let published: Value = published
            .map(|ip| json!({"type": "IPAddress", "value": ip}))
            .collect();
        json!({"addresses": published, "listeners": listeners, "conditions": [accepted, conditions.of("Programmed", &programmed)]})
    }

    fn check_certificate(&self, listener: &ResolvedListener<'_>) -> Result<(), Rejection> {
        let Some((namespace, name)) = listener.secret.clone()? else {
            return Ok(());
        };
        let checked = match self
            .referents
            .secrets
            .get(namespace, name)
            .as_deref()
            .map(key_pair)
        {
            Some([chain, key]) => check_pair(chain, key),
            None => Err(NO_KEY_PAIR.to_owned()),
        };
        checked.or_else(|why| {
            reject(
                "InvalidCertificateRef",
                format!("Secret {namespace}/{name}: {why}"),
            )
        })
    }
}

fn check_kinds(listener: &ResolvedListener<'_>) -> Result<(), Rejection> {
    let mut kinds = listener.spec.allowed_routes.kinds.iter();
    if kinds.all(|kind| kind.is(GROUP, "HTTPRoute")) {
        return Ok(());
    }
    reject("InvalidRouteKinds", "only HTTPRoute is supported")
}
