//! Explains why an Ingress or a Gateway API route answers 404 or 503, or has no valid certificate.

mod gateway;
pub(crate) mod paths;
pub(crate) mod traffic;

use std::sync::Arc;

use corten_api::messages::ingress::AnnotationProblem;
use corten_api::rules::MetaExt;
use corten_api::rules::gateway::route::Route;
use corten_api::rules::ingress::{
    CLASS_ANNOTATION, SETTINGS, class_of, is_built_in, key_pair, precedence, secrets_of,
    service_port,
};
use corten_proxy_core::ingress::{ExternalTarget, name_matches};
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service, ServicePort};
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend, IngressClass, ServiceBackendPort};
use serde_json::{Value, json};

use crate::finding::{Cause, Command, FINDINGS_MAX, Finding, ObjectRef, Severity, kubectl, under};
use crate::node::expiry;
use crate::reason::Reason;
use crate::request::Resource;
use crate::service::{self, Access, Client};
use crate::snapshot::{Lookup, Snapshot};
use crate::text::{age, list, nearest, or_empty, quote, quote_name};

pub(crate) use gateway::refusals;

/// The prefix of the annotations of ingress-nginx, which the built-in ingress understands.
const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// A backend of an Ingress or route: a Service and one of its ports, by number or by name.
struct Backend<'a> {
    namespace: &'a str,
    service: &'a str,
    number: Option<i32>,
    name: Option<&'a str>,
    /// JSON pointers to the Service's name and to the port, in the route.
    pointers: (String, String),
}

pub(crate) fn findings(
    snapshot: &Snapshot,
    ingress: &Arc<Ingress>,
    is_thorough: bool,
) -> Vec<Finding> {
    let object = ObjectRef::of(&**ingress);
    let classes = snapshot.list::<IngressClass>("");
    if let Some(cause) = classes.as_ref().and_then(|classes| class(ingress, classes)) {
        return under(&object, "is not served", [cause]);
    }
    let is_ours = is_served(snapshot, ingress);
    let mut found = Vec::new();
    if is_ours {
        let served = served(snapshot, &object.namespace);
        let settings = snapshot.get::<ConfigMap>(SETTINGS.0, SETTINGS.1);
        let warnings =
            corten_proxy_core::ingress::review(ingress, &served, settings.as_deref()).into_iter();
        found = under(
            &object,
            "is not served as it is written",
            warnings.map(|(reason, message)| warning(ingress, warning_reason(reason), message)),
        );
    }
    let access = Access {
        client: is_ours.then_some(&Client::Ingress),
        port: None,
        is_thorough,
    };
    for backend in backends(ingress) {
        if found.len() >= FINDINGS_MAX {
            break;
        }
        found.extend(under(
            &object,
            "gives 503 or 502",
            backend.findings(snapshot, &object, access),
        ));
    }
    if is_ours && !has_problem(&found) {
        found.extend(traffic::findings(
            snapshot,
            (&object, &ingress.metadata),
            None,
            is_thorough,
        ));
    }
    found.extend(certificates(snapshot, ingress));
    if is_ours && is_thorough && found.is_empty() {
        found = under(
            &object,
            "is not served as it is written",
            paths::foreign_annotation(ingress),
        );
    }
    found
}

/// The findings for the TLS Secrets of an Ingress.
pub(crate) fn certificates(snapshot: &Snapshot, ingress: &Ingress) -> Vec<Finding> {
    let object = ObjectRef::of(ingress);
    let causes =
        secrets_of(ingress).filter_map(|name| certificate(snapshot, &object.namespace, name));
    let entries = ingress.spec.iter().flat_map(|it| it.tls.iter().flatten());
    let for_others = entries.filter_map(|entry| {
        let mut hosts = entry.hosts.iter().flatten();
        hosts.find_map(|host| {
            for_other_host(
                snapshot,
                &object.namespace,
                entry.secret_name.as_ref()?,
                host,
            )
        })
    });
    under(
        &object,
        "has no valid certificate",
        causes.chain(for_others),
    )
}

/// Returns a cause if the certificate in the Secret `name` has names, and none of them is valid for `host`.
fn for_other_host(snapshot: &Snapshot, namespace: &str, name: &str, host: &str) -> Option<Cause> {
    let secret = snapshot.get::<Secret>(namespace, name)?;
    let [chain, _] = key_pair(&secret);
    let (_, pem) = x509_parser::pem::parse_x509_pem(chain).ok()?;
    let names = corten_base::tls::peer_identity(&pem.contents.into())
        .ok()?
        .sans;
    if names.is_empty()
        || names
            .iter()
            .any(|it| name_matches(&it.to_lowercase(), host))
    {
        return None;
    }
    let object = ObjectRef::of(&*secret);
    let summary = format!("the certificate in the Secret {name} is not valid for {host}");
    let cause = Cause::new(Reason::InvalidCertificate, &object, summary).evidence(format!(
        "Its names: {}. A wildcard stands for exactly one label.",
        list(names)
    ));
    let read = object.kubectl("get", r"-o 'jsonpath={.data.tls\.crt}'");
    Some(cause.inspect(
        "Have its issuer issue one that is valid for this host too.",
        format!("{read} | base64 -d | openssl x509 -noout -text"),
    ))
}

/// The Ingresses of the built-in class in the order of their precedence. If the user may not list all namespaces, only
/// those of `namespace`.
pub(crate) fn served(snapshot: &Snapshot, namespace: &str) -> Vec<Arc<Ingress>> {
    let mut served = snapshot
        .list::<Ingress>("")
        .or_else(|| snapshot.list(namespace))
        .unwrap_or_default();
    served.retain(|it| is_served(snapshot, it));
    served.sort_by(|a, b| precedence(&a.metadata).cmp(&precedence(&b.metadata)));
    served
}

pub(crate) fn is_served(snapshot: &Snapshot, ingress: &Ingress) -> bool {
    let mut classes = snapshot.list::<IngressClass>("").into_iter().flatten();
    classes.any(|class| Some(class.metadata.name()) == class_of(ingress) && is_built_in(&class))
}

fn has_problem(found: &[Finding]) -> bool {
    found
        .iter()
        .any(|it| it.cause.severity == Severity::Problem)
}

fn class(ingress: &Ingress, classes: &[Arc<IngressClass>]) -> Option<Cause> {
    let object = ObjectRef::of(ingress);
    let name = class_of(ingress);
    // An Ingress with an address is being served. Other controllers may serve an Ingress without a class, or by the
    // class annotation alone.
    let has_address = ingress
        .status
        .as_ref()
        .and_then(|it| it.load_balancer.as_ref()?.ingress.as_ref())
        .is_some_and(|it| !it.is_empty());
    if has_address || classes.iter().any(|it| Some(it.metadata.name()) == name) {
        return None;
    }
    let summary = name.map_or_else(
        || "it has no class".to_owned(),
        |name| format!("the IngressClass {name} does not exist"),
    );
    let other = classes
        .iter()
        .find(|it| is_built_in(it))
        .or(classes.first())
        .map_or("<CLASS>", |it| it.metadata.name());
    let mut patch = json!({"spec": {"ingressClassName": other}});
    if ingress.metadata.annotation(CLASS_ANNOTATION).is_some() {
        patch["metadata"] = json!({"annotations": {CLASS_ANNOTATION: null}});
    }
    let cause = Cause::new(Reason::MissingIngressClass, &object, summary).evidence(format!(
        "Classes: {}.",
        list(classes.iter().map(|it| it.metadata.name()))
    ));
    Some(cause.fix("Use a class that exists.", object.patch(&patch)))
}

/// Maps the reason of a warning event from [`corten_proxy_core::ingress::review`] to the reason of its cause. A warning that
/// is not listed here is still reported with its message, as [`Reason::Unknown`].
fn warning_reason(event_reason: &str) -> Reason {
    match event_reason {
        "DefaultBackendTooLarge" => Reason::DefaultBackendTooLarge,
        "HostNotAllowed" => Reason::HostNotAllowed,
        "PathConflict" => Reason::PathConflict,
        "PathTooLong" => Reason::PathTooLong,
        "TooManyHosts" => Reason::TooManyHosts,
        "TooManyPaths" => Reason::TooManyPaths,
        "TooManySecrets" => Reason::TooManySecrets,
        "UnsupportedAnnotation" => Reason::UnsupportedAnnotation,
        "UnsupportedBackend" => Reason::UnsupportedBackend,
        "UnsupportedPath" => Reason::UnsupportedPath,
        "UnusedCanary" => Reason::UnusedCanary,
        _ => Reason::Unknown,
    }
}

/// Builds the cause for a warning that Corten's built-in ingress controller gives about `ingress`.
fn warning(ingress: &Ingress, reason: Reason, message: String) -> Cause {
    let object = ObjectRef::of(ingress);
    let cause = Cause::new(reason, &object, &message);
    let mut rules = ingress.spec.iter().flat_map(|it| it.rules.iter().flatten());
    match (
        reason,
        rules.position(|it| message.starts_with(&format!("{}/", or_empty(&it.host)))),
    ) {
        (Reason::PathConflict, Some(rule)) => {
            let patch = json!([{"op": "add", "path": format!("/spec/rules/{rule}/host"), "value": "<HOST>"}]);
            cause.fix(
                "Choose another host or path, unless the older Ingress is only left over.",
                object.json_patch(&patch),
            )
        }
        (Reason::HostNotAllowed, _) => cause.fix(
            "Choose another host, or ask an administrator for this one.",
            object.change("edit", ""),
        ),
        (Reason::UnsupportedAnnotation, _) => {
            let key = AnnotationProblem::key(&message);
            let advice = if AnnotationProblem::is_closed(&message) {
                "It restricts access. Remove it only if the backend may be open without it."
            } else {
                "Correct or remove it."
            };
            cause
                .fix(
                    advice,
                    object.change("annotate", &quote(&format!("{key}-"))),
                )
                .expected_if(AnnotationProblem::is_ignored(&message))
        }
        _ => cause.fix(
            "Write it in a way that is supported.",
            object.change("edit", ""),
        ),
    }
}

fn backends(ingress: &Ingress) -> Vec<Backend<'_>> {
    let mut all: Vec<(String, &IngressBackend)> = Vec::new();
    if let Some(spec) = &ingress.spec {
        all.extend(
            spec.default_backend
                .iter()
                .map(|it| ("/spec/defaultBackend".to_owned(), it)),
        );
        for (rule, entry) in spec.rules.iter().flatten().enumerate() {
            let paths = entry.http.iter().flat_map(|it| &it.paths).enumerate();
            all.extend(paths.map(|(path, http_path)| {
                (
                    format!("/spec/rules/{rule}/http/paths/{path}/backend"),
                    &http_path.backend,
                )
            }));
        }
    }
    let backends = all.into_iter().filter_map(|(pointer, backend)| {
        let service = backend.service.as_ref()?;
        let port = service.port.as_ref()?;
        Some(Backend {
            namespace: ingress.metadata.namespace(),
            service: &service.name,
            number: port.number,
            name: port.name.as_deref(),
            pointers: (
                format!("{pointer}/service/name"),
                format!("{pointer}/service/port"),
            ),
        })
    });
    backends.collect()
}

impl Backend<'_> {
    fn findings(&self, snapshot: &Snapshot, route: &ObjectRef, access: Access<'_>) -> Vec<Finding> {
        let service = match snapshot.lookup::<Service>(self.namespace, self.service) {
            None => return Vec::new(),
            Some(Lookup::Absent) => return vec![self.missing_service(snapshot, route).into()],
            Some(Lookup::Found(service)) => service,
        };
        if let Some(port) = service_port(&service, self.number, self.name) {
            let access = Access {
                port: Some(port.port),
                ..access
            };
            return service::without_past(service::findings(snapshot, &service, access));
        }
        let spec = service.spec.clone().unwrap_or_default();
        if or_empty(&spec.type_) != "ExternalName" {
            return vec![
                self.missing_port(route, &spec.ports.unwrap_or_default())
                    .into(),
            ];
        }
        if route.is::<Ingress>() && access.client.is_some() {
            return self.external_name(snapshot, &service, access);
        }
        let summary = format!("the Service {} is an ExternalName", self.service);
        let cause = Cause::new(Reason::UnsupportedBackend, route, summary).describe(route);
        // An ExternalName backend is reported only if the built-in ingress serves the route, because other controllers
        // support such backends.
        Vec::from_iter(access.client.map(|_| cause.into()))
    }

    /// Diagnoses the target of an ExternalName Service, which is resolved as the built-in ingress does. A host outside
    /// the cluster is not examined.
    fn external_name(
        &self,
        snapshot: &Snapshot,
        alias: &Service,
        access: Access<'_>,
    ) -> Vec<Finding> {
        let object = ObjectRef::of(alias);
        let unusable = |summary: String| {
            vec![
                Cause::new(Reason::UnsupportedBackend, &object, summary)
                    .describe(&object)
                    .into(),
            ]
        };
        let port = ServiceBackendPort {
            name: self.name.map(str::to_owned),
            number: self.number,
        };
        let settings = snapshot.get::<ConfigMap>(SETTINGS.0, SETTINGS.1);
        let knows_settings = snapshot
            .lookup::<ConfigMap>(SETTINGS.0, SETTINGS.1)
            .is_some();
        let target = match ExternalTarget::review(alias, &port, settings.as_deref()) {
            Ok(target) if !target.name.namespace.is_empty() => target,
            Err(message) if knows_settings => return unusable(message),
            _ => return Vec::new(),
        };
        let port = Some(target.port.into());
        match snapshot.lookup::<Service>(&target.name.namespace, &target.name.name) {
            None => Vec::new(),
            Some(Lookup::Found(service)) if service_port(&service, port, None).is_some() => {
                service::without_past(service::findings(
                    snapshot,
                    &service,
                    Access { port, ..access },
                ))
            }
            Some(_) => unusable(format!(
                "the Service {} leads to {}, which is missing, has no TCP port {}, or is an ExternalName too",
                self.service, target.name, target.port
            )),
        }
    }

    fn missing_service(&self, snapshot: &Snapshot, route: &ObjectRef) -> Cause {
        let Self {
            namespace, service, ..
        } = self;
        let all = snapshot.metadata(&Resource::of::<Service>(), namespace);
        let names = || all.iter().flatten().map(|it| it.name());
        let other = json!(nearest(service, names()).first().unwrap_or(&"<SERVICE>"));
        let summary = format!("the Service {service} does not exist in namespace {namespace}");
        let cause = Cause::new(Reason::MissingService, route, summary);
        let others = snapshot.elsewhere(&Resource::of::<Service>(), namespace, service);
        if !others.is_empty() {
            let advice = if route.is::<Ingress>() {
                "An Ingress reaches only the Services of its own namespace. Create it there."
            } else {
                "Give the backend that namespace, and allow the reference there with a ReferenceGrant."
            };
            return cause
                .evidence(format!("There is one in namespace {}.", list(others)))
                .inspect(advice, route.kubectl("get", "-o yaml"));
        }
        cause
            .lines(
                all.as_ref()
                    .map(|_| format!("Services: {}.", list(names()))),
            )
            .fix(
                "Create it, or name another.",
                replace(route, &self.pointers.0, other),
            )
    }

    fn missing_port(&self, route: &ObjectRef, ports: &[ServicePort]) -> Cause {
        let number = self.number.unwrap_or(0).to_string();
        let wanted = self.name.unwrap_or(&number);
        let summary = format!("the Service {} has no TCP port {wanted}", self.service);
        let cause = Cause::new(Reason::MissingServicePort, route, summary).evidence(format!(
            "Its ports: {}. A route names the Service's port, not the pod's.",
            list(ports.iter().map(|it| it.port))
        ));
        let port = match service::port::meant(ports, self.number) {
            None => {
                return cause.describe(&ObjectRef::named::<Service>(self.namespace, self.service));
            }
            Some(meant) if route.is::<Ingress>() => json!({"number": meant.port}),
            Some(meant) => json!(meant.port),
        };
        cause.fix("Name one of them.", replace(route, &self.pointers.1, port))
    }
}

fn replace(route: &ObjectRef, pointer: &str, value: Value) -> Command {
    route.json_patch(&json!([{"op": "replace", "path": pointer, "value": value}]))
}

fn certificate(snapshot: &Snapshot, namespace: &str, name: &str) -> Option<Cause> {
    let object = ObjectRef::named::<Secret>(namespace, name);
    let create = format!(
        "{} create secret tls {} --cert=<CERT_FILE> --key=<KEY_FILE>",
        kubectl(namespace),
        quote_name(name)
    );
    let Lookup::Found(secret) = snapshot.lookup::<Secret>(namespace, name)? else {
        let cause = Cause::new(
            Reason::MissingTLSSecret,
            &object,
            format!("the TLS Secret {name} does not exist"),
        );
        let cause = cause.lines(snapshot.similar(&Resource::of::<Secret>(), namespace, name));
        return Some(cause.fix(
            "Create it in this namespace, or see why its issuer has not.",
            create,
        ));
    };
    let [chain, key] = key_pair(&secret);
    // The parser's error message is not shown, because it could quote the private key.
    let cause = if corten_base::tls::check_pair(chain, key).is_err() {
        Cause::new(
            Reason::InvalidCertificate,
            &object,
            format!("the Secret {name} has no certificate with a key that belongs to it"),
        )
    } else {
        let expired = expiry(chain).filter(|it| *it < snapshot.now())?;
        Cause::new(
            Reason::CertificateExpired,
            &object,
            format!(
                "the certificate in the Secret {name} expired {} ago",
                age(expired, snapshot.now())
            ),
        )
    };
    Some(
        cause.fix(
            "Replace it.",
            Command::from(format!(
                "{create} --dry-run=client -o json | {} replace --force -f -",
                kubectl(namespace)
            ))
            .changing(&object),
        ),
    )
}

/// The findings for a Gateway API route: why it is not served, the problems of its backends, and its failed requests.
pub(crate) fn route(snapshot: &Snapshot, route: &Route, is_thorough: bool) -> Vec<Finding> {
    let mut found = refusals(snapshot, route);
    for position in 0..route.spec().rules.len() {
        if found.len() < FINDINGS_MAX {
            found.extend(of_rule(snapshot, route, position, is_thorough));
        }
    }
    if is_ours(route) && !has_problem(&found) {
        let object = reference(route);
        let subject = (&object, route.metadata());
        found.extend(traffic::findings(snapshot, subject, None, is_thorough));
    }
    found
}

/// The entries of a route's status, one for each Gateway that a controller has attached it to or refused.
fn parents(route: &Route) -> impl Iterator<Item = &Value> {
    route.status()["parents"].as_array().into_iter().flatten()
}

/// Whether the built-in ingress is a controller of `route`.
pub(crate) fn is_ours(route: &Route) -> bool {
    parents(route).any(|it| it["controllerName"] == corten_api::rules::ingress::CONTROLLER)
}

/// The findings for the backends of the rule at `position` of `route`.
pub(crate) fn of_rule(
    snapshot: &Snapshot,
    route: &Route,
    position: usize,
    is_thorough: bool,
) -> Vec<Finding> {
    let object = reference(route);
    let access = Access {
        client: is_ours(route).then_some(&Client::Ingress),
        port: None,
        is_thorough,
    };
    let rule = route.spec().rules.get(position);
    let backends = rule
        .into_iter()
        .flat_map(|it| it.backend_refs.iter().enumerate());
    let used = backends.filter(|(_, it)| it.reference.is("", "Service") && it.weight != Some(0));
    let found = used.flat_map(|(index, backend)| {
        let named = &backend.reference;
        let pointer = format!("/spec/rules/{position}/backendRefs/{index}");
        let backend = Backend {
            namespace: named.namespace.as_deref().unwrap_or(&object.namespace),
            service: &named.name,
            number: named.port.map(i32::from),
            name: None,
            pointers: (format!("{pointer}/name"), format!("{pointer}/port")),
        };
        backend.findings(snapshot, &object, access)
    });
    under(&object, "gives 500 or 503", found.take(FINDINGS_MAX))
}

pub(crate) fn reference(route: &Route) -> ObjectRef {
    match route {
        Route::Http(it) => ObjectRef::of(&**it),
        Route::Grpc(it) => ObjectRef::of(&**it),
        Route::Tls(it) => ObjectRef::of(&**it),
    }
}
