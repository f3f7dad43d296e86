//! Explains the requests that the built-in ingress has seen fail on an Ingress or a route whose objects are in order.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::observation::{RouteFailure, RouteFault};
use corten_api::rules::MetaExt;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use super::{PREFIX, paths};
use crate::finding::{Cause, Finding, ObjectRef, Output, under};
use crate::owner::Owner;
use crate::reason::Reason;
use crate::request::PodCall;
use crate::snapshot::{Snapshot, last_written};
use crate::text::quote;
use crate::{observed, redact};

/// The age in seconds up to which a failed request counts as current.
const CURRENT_SECONDS: u64 = 300;
/// For how many seconds after a change of a route its requests may still fail by the earlier version.
const IN_FORCE_SECONDS: i64 = 5;
/// The number of failed requests from which a route counts as a problem in a check of its namespace.
const REPEATS_MIN: u64 = 3;
/// The number of kinds of failed requests that are explained for one object.
const EXPLAINED_MAX: usize = 4;

/// One kind of failed request on a route of `object`.
struct Failure<'a> {
    snapshot: &'a Snapshot,
    object: &'a ObjectRef,
    seen: &'a RouteFailure,
}

/// The findings for the recent failed requests on the routes of `object`, or only on the route with `path`. Unless the user
/// `is_asked` about the object, failures that clients can cause are not counted as problems.
pub(crate) fn findings(
    snapshot: &Snapshot,
    (object, meta): (&ObjectRef, &ObjectMeta),
    path: Option<&str>,
    is_asked: bool,
) -> Vec<Finding> {
    let changed = last_written(meta).filter(|it| Some(*it) != meta.creation_timestamp.as_ref());
    let in_force = changed.map(|it| it.0.as_second() + IN_FORCE_SECONDS);
    let in_force = in_force.or(meta.creation_timestamp.as_ref().map(|it| it.0.as_second()));
    let written = in_force.map(|it| snapshot.now().as_second() - it);
    let unchanged_for = written.map_or(u64::MAX, |it| u64::try_from(it).unwrap_or(0));
    let mut all = merged(snapshot.failed_requests(object).unwrap_or_default());
    all.retain(|it| {
        path.is_none_or(|path| it.path == path)
            && it.repeats.seconds_since_last < CURRENT_SECONDS.min(unchanged_for)
    });
    all.sort_by_key(|it| std::cmp::Reverse(it.repeats.count));
    let explained = all.iter().filter_map(|seen| {
        let failure = Failure {
            snapshot,
            object,
            seen,
        };
        let is_certain =
            seen.repeats.count >= REPEATS_MIN && failure.is_total() && !failure.is_by_clients();
        let mut cause = failure.cause()?.expected_if(!is_asked && !is_certain);
        cause.evidence.insert(0, failure.evidence());
        Some(under(object, format!("gives {}", seen.status), [cause]))
    });
    explained.take(EXPLAINED_MAX).flatten().collect()
}

/// Joins the failures of the same kind that different nodes have seen.
fn merged(failures: Vec<RouteFailure>) -> Vec<RouteFailure> {
    let mut by_kind = BTreeMap::<_, RouteFailure>::new();
    for failure in failures {
        let kind = (failure.path.clone(), failure.status, failure.fault);
        let join = |known: &mut RouteFailure| {
            known.repeats = known.repeats.plus(failure.repeats);
            let successes = [known.seconds_since_success, failure.seconds_since_success];
            known.seconds_since_success = successes.into_iter().flatten().min();
        };
        by_kind
            .entry(kind)
            .and_modify(join)
            .or_insert(failure.clone());
    }
    by_kind.into_values().collect()
}

impl Failure<'_> {
    /// Whether the route has had no success since these failures began.
    fn is_total(&self) -> bool {
        let first = self.seen.repeats.seconds_since_first;
        self.seen.seconds_since_success.is_none_or(|it| it > first)
    }

    /// Whether the route has had a success after the latest of these failures.
    fn is_over(&self) -> bool {
        let last = self.seen.repeats.seconds_since_last;
        self.seen.seconds_since_success.is_some_and(|it| it <= last)
    }

    /// Whether any scanner can cause these failures on a route that is in order.
    fn is_by_clients(&self) -> bool {
        match (self.seen.fault, self.seen.status) {
            (RouteFault::PodStatus, 404) => self.seen.path.is_empty(),
            (RouteFault::PodStatus, 400) | (RouteFault::Rejected, _) => true,
            _ => false,
        }
    }

    fn evidence(&self) -> String {
        let RouteFailure {
            repeats, example, ..
        } = self.seen;
        let others = if self.is_total() {
            "No request has succeeded since the first."
        } else {
            "Others have succeeded."
        };
        format!(
            "The ingress has seen {}, the last for {example} {} s ago. {others}",
            crate::text::count(
                usize::try_from(repeats.count).unwrap_or(usize::MAX),
                "such request"
            ),
            repeats.seconds_since_last
        )
    }

    fn cause(&self) -> Option<Cause> {
        let cause = |reason, summary: &str| Cause::new(reason, self.object, summary);
        Some(match (self.seen.fault, self.seen.status) {
            (RouteFault::PodStatus, 404) if self.is_total() => self.not_found(),
            (RouteFault::PodStatus, 400) | (RouteFault::BadResponse, _) if self.is_total() => self.annotate(
                cause(Reason::BackendProtocol, "its pods do not understand the ingress's requests"),
                "If they expect TLS, say so. For gRPC, the value is GRPC.",
                "backend-protocol=HTTPS",
                "If they expect TLS, give their Service a BackendTLSPolicy. For gRPC, use a GRPCRoute.",
            ),
            (RouteFault::Handshake, _) if !self.is_over() => self.annotate(
                cause(Reason::BackendProtocol, "the TLS handshake with its pods fails"),
                "If they serve plain HTTP, do not ask for TLS.",
                "backend-protocol=HTTP",
                "If they serve plain HTTP, remove the BackendTLSPolicy of their Service. Otherwise check its host name and certificates.",
            ),
            (RouteFault::PodStatus, 500..) if !self.is_over() => self.server_errors()?,
            (RouteFault::RedirectLoop, _) if !self.is_over() => {
                cause(Reason::RedirectLoop, "its pods redirect each request to the same URL").inspect(
                    "The program probably wants HTTPS, and does not know that the ingress has ended it. Let it trust X-Forwarded-Proto.",
                    self.object.kubectl("describe", ""),
                )
            }
            (RouteFault::ResponseTimeout, _) => self.annotate(
                cause(Reason::BackendTimeout, "its pods take longer to answer than the route allows"),
                "If such requests are meant to take that long, wait for them.",
                "proxy-read-timeout=<SECONDS>",
                "If such requests are meant to take that long, raise the timeouts of the route's rule.",
            ),
            (RouteFault::Rejected, _) => self.rejected()?,
            (RouteFault::Refused | RouteFault::ConnectTimeout, _) if self.is_total() && self.seen.repeats.seconds_since_last < 30 => {
                cause(Reason::ConnectionFails, "the ingress cannot connect to its pods").describe(self.object)
            }
            (RouteFault::Refused, _) if !self.is_total() => cause(
                Reason::NoReadinessProbe,
                "some requests reach a pod that does not listen yet, or no longer",
            )
            .inspect(
                "Give the pods a readiness probe, and a preStop hook that sleeps a few seconds while the traffic moves away.",
                self.object.kubectl("describe", ""),
            ),
            // The rules for Services explain a backend without pods, if it still has none.
            _ => return None,
        })
    }

    /// Adds a fix to `cause` that sets one of ingress-nginx's annotations. A route of the Gateway API has none of those,
    /// and gets `route_advice` instead.
    fn annotate(&self, cause: Cause, advice: &str, setting: &str, route_advice: &str) -> Cause {
        let foreign = self.ingress().and_then(|it| paths::foreign_annotation(&it));
        let cause = cause.lines(foreign.map(|it| format!("Note that {}.", it.summary)));
        if !self.object.is::<Ingress>() {
            return cause.inspect(route_advice, self.object.kubectl("get", "-o yaml"));
        }
        let arguments = format!("--overwrite {PREFIX}{setting}");
        cause.fix(advice, self.object.change("annotate", &arguments))
    }

    fn ingress(&self) -> Option<Arc<Ingress>> {
        let object = Some(self.object).filter(|it| it.is::<Ingress>())?;
        self.snapshot.get(&object.namespace, &object.name)
    }

    /// The cause for pods that answer all requests of the route with 404.
    fn not_found(&self) -> Cause {
        let path = &self.seen.path;
        let summary =
            format!("its pods themselves answer 404 to all requests on the route {path}/");
        let cause = Cause::new(Reason::PathNotServed, self.object, summary);
        let show = self.object.kubectl("get", "-o yaml");
        let ingress = self.ingress();
        let odd = ingress
            .as_ref()
            .and_then(|it| paths::lossy_rewrite(it, &self.seen.example, path));
        if let Some(odd) = odd {
            return Cause {
                severity: cause.severity,
                ..odd
            };
        }
        let meant = ingress
            .as_ref()
            .and_then(|it| paths::near_miss(it, None, &self.seen.example, path));
        if let Some(cause) = meant {
            return cause.evidence(format!(
                "So the pods for {path}/ get these requests, and answer 404."
            ));
        }
        let key = format!("{PREFIX}rewrite-target");
        if let Some(target) = ingress.as_ref().and_then(|it| it.metadata.annotation(&key)) {
            let cause = cause.evidence(format!(
                "The pods get the path {}, by rewrite-target.",
                quote(target)
            ));
            return cause.inspect("Rewrite to a path that the program serves. $1 and $2 are the groups of the Ingress's path.", show);
        }
        if path.is_empty() {
            return cause.inspect(
                "Ask for a path that the program serves, or route this host to another Service.",
                show,
            );
        }
        let cause = cause.evidence(format!(
            "The pods get the whole path, with {path} at its start."
        ));
        let advice = "If the program serves /, remove the prefix before the request reaches it.";
        // A node has reported `path`, so it goes into a patch only if the Ingress has it.
        let is_only_path = ingress.as_ref().is_some_and(|it| has_only_path(it, path));
        let is_plain = path
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "/-_".contains(it));
        if !is_only_path || !is_plain {
            let how = if ingress.is_some() {
                "rewrite-target applies to all paths of an Ingress, so give this path its own."
            } else {
                "A URLRewrite filter does that."
            };
            return cause.inspect(format!("{advice} {how}"), show);
        }
        let entry = "/spec/rules/0/http/paths/0";
        let patch = json!([
            {"op": "replace", "path": format!("{entry}/path"), "value": format!("{path}(/|$)(.*)")},
            {"op": "replace", "path": format!("{entry}/pathType"), "value": "ImplementationSpecific"},
        ]);
        let annotate = self
            .object
            .change("annotate", &quote(&format!("{key}=/$2")));
        cause.fix(advice, annotate.then(self.object.json_patch(&patch)))
    }

    /// The cause for a pod's own server errors, with its log. `None` if that pod is gone.
    fn server_errors(&self) -> Option<Cause> {
        let pod: Arc<Pod> = observed::pod_at(
            self.snapshot,
            &self.object.namespace,
            self.seen.endpoint?.ip(),
        )?;
        let object = ObjectRef::of(&*pod);
        let spec = pod.spec.as_ref()?;
        let container = spec.containers.first()?.name.clone();
        let summary = format!("its pods themselves answer {}", self.seen.status);
        let mut cause = Cause::new(
            Reason::BackendErrors,
            &Owner::of_pod(self.snapshot, &pod).object,
            summary,
        )
        .inspect(
            "See what the program says.",
            object.kubectl("logs", "--all-containers"),
        );
        cause.output = Some(Output {
            pod: object,
            log: Some(PodCall::RecentLog(container.clone())),
            container,
            secrets: redact::secrets(spec),
            message: String::new(),
        });
        Some(cause)
    }

    /// The cause for requests that the ingress itself has refused by a rule of the route.
    fn rejected(&self) -> Option<Cause> {
        let cause = |summary: &str| Cause::new(Reason::RequestRejected, self.object, summary);
        let show = self.object.kubectl("get", "-o yaml");
        Some(match self.seen.status {
            413 => self.annotate(
                cause("the ingress refuses request bodies that are larger than the route allows"),
                "If such uploads are wanted, raise the limit. Its default is 1m.",
                "proxy-body-size=<SIZE>",
                "Send smaller requests.",
            ),
            403 => cause("the ingress refuses clients by the route's source ranges or authentication")
                .inspect("Behind a load balancer, the ingress sees the client's address only if it trusts that proxy.", show),
            429 | 503 if self.ingress()?.metadata.annotations.iter().flatten().any(|(key, _)| key.contains("/limit-")) => {
                cause("the ingress refuses clients that exceed the route's rate limit")
                    .inspect("Raise the limit if these clients are welcome.", show)
            }
            500 if self.ingress()?.metadata.annotation(&format!("{PREFIX}auth-url")).is_some() && !self.is_over() => {
                cause("the route's authentication service does not answer with 2xx, 401 or 403")
                    .inspect("Check the Service that auth-url names.", show)
            }
            _ => return None,
        })
    }
}

/// Whether `ingress` has one rule, and `path` is that rule's only path, apart from a trailing slash.
fn has_only_path(ingress: &Ingress, path: &str) -> bool {
    let Some([rule]) = ingress.spec.as_ref().and_then(|it| it.rules.as_deref()) else {
        return false;
    };
    let Some([only]) = rule.http.as_ref().map(|it| &it.paths[..]) else {
        return false;
    };
    only.path
        .as_deref()
        .unwrap_or_default()
        .trim_end_matches('/')
        == path
}
