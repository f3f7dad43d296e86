//! The work estimator of API Priority and Fairness: a request takes one seat, or more if it scans many objects.
//!
//! The constants of the work estimate are upstream's (`k8s.io/apiserver/pkg/util/flowcontrol/request/config.go`).
//!
//! Invariant: the estimate is between 1 and [`SEATS_MAX`] seats.

use corten_api::selector::FieldSelector;

use super::ObjectCounter;
use crate::http::request::{RequestInfo, query_flag, query_value};
use crate::http::verb::Verb;

/// A list or watch takes one flow control seat for this many objects that it scans.
const OBJECTS_PER_SEAT: usize = 100;
/// The maximum number of flow control seats that one request takes, however many objects it scans.
const SEATS_MAX: u32 = 10;

/// The request options that determine how many objects a list or watch scans.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WorkEstimate {
    /// The `limit` of a list request, which is the maximum number of objects in one page. 0 means no limit.
    pub(crate) limit: usize,
    /// Whether a watch starts with the existing objects.
    pub(crate) initial_events: bool,
}

impl WorkEstimate {
    /// Reads from a request's query string the options that determine how many objects a list or watch scans. Invalid
    /// values are not reported here, because the request's handler does that.
    pub(crate) fn of_query(info: &RequestInfo, query: &str) -> Self {
        match info.verb {
            // A list with `resourceVersion=0` ignores its `limit` parameter, so it is estimated like a list without a
            // limit.
            Verb::List if query_value(query, "resourceVersion").as_deref() == Some("0") => {
                Self::default()
            }
            // Filling one page with the objects of a narrow shard may require scanning all objects.
            Verb::List if query_value(query, "shardSelector").is_some() => Self::default(),
            Verb::List => Self {
                limit: query_value(query, "limit")
                    .and_then(|limit| limit.parse().ok())
                    .unwrap_or_default(),
                ..Self::default()
            },
            Verb::Watch => {
                let revision = query_value(query, "resourceVersion");
                let unversioned = matches!(revision.as_deref(), None | Some("" | "0"));
                Self {
                    initial_events: query_flag(query, "sendInitialEvents").unwrap_or(unversioned),
                    ..Self::default()
                }
            }
            _ => Self::default(),
        }
    }
}

/// Estimates how many flow control seats a request takes, from the number of objects that it scans.
pub(super) fn seats(info: &RequestInfo, work: WorkEstimate, objects: &ObjectCounter) -> u32 {
    let scans = info.verb == Verb::List || (info.verb == Verb::Watch && work.initial_events);
    // A request for a single named object scans nothing, and neither does a list of the pods on one node.
    if !scans || !info.is_resource_request || !info.name.is_empty() || is_of_one_node(info) {
        return 1;
    }
    let all = objects(&info.api_group, &info.resource);
    let selects = info.label_selector.is_some() || info.field_selector.is_some();
    let count = match work.limit {
        0 => all,
        // With a label or field selector, filling one page with matching objects may require scanning all objects,
        // whatever the `limit`.
        _ if selects => all,
        limit => all.min(limit),
    };
    let seats = u32::try_from(count.div_ceil(OBJECTS_PER_SEAT)).unwrap_or(SEATS_MAX);
    seats.clamp(1, SEATS_MAX)
}

fn is_of_one_node(info: &RequestInfo) -> bool {
    let names_node = |text| FieldSelector::parse(text).is_ok_and(|it| it.required_node().is_some());
    info.api_group.is_empty()
        && info.resource == "pods"
        && info.field_selector.as_deref().is_some_and(names_node)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::{Method, Uri};

    use super::*;

    #[test]
    fn seats_grow_with_the_number_of_scanned_objects() {
        let objects: ObjectCounter = Arc::new(|_, resource| match resource {
            "pods" => 450,
            "events" => 100_000,
            _ => 0,
        });
        let cases = [
            ("GET", "/api/v1/pods", 5),
            ("GET", "/api/v1/namespaces/a/pods", 5),
            ("GET", "/api/v1/pods?limit=120", 2),
            ("GET", "/api/v1/pods?limit=120&labelSelector=a%3Db", 5),
            ("GET", "/api/v1/pods?limit=120&shardSelector=x", 5),
            ("GET", "/api/v1/pods?limit=many", 5),
            ("GET", "/api/v1/pods?limit=120&resourceVersion=0", 5),
            ("GET", "/api/v1/events", 10),
            ("GET", "/api/v1/secrets", 1),
            ("GET", "/api/v1/namespaces/a/pods/p", 1),
            ("GET", "/api/v1/pods?fieldSelector=metadata.name%3Dp", 1),
            ("GET", "/api/v1/pods?fieldSelector=spec.nodeName%3Dn", 1),
            ("GET", "/api/v1/pods?fieldSelector=spec.nodeName%3D", 5),
            ("GET", "/api/v1/pods?watch=true", 5),
            ("GET", "/api/v1/pods?watch=true&resourceVersion=0", 5),
            ("GET", "/api/v1/pods?watch=true&resourceVersion=7", 1),
            (
                "GET",
                "/api/v1/pods?watch=1&resourceVersion=7&sendInitialEvents=true",
                5,
            ),
            ("GET", "/api/v1/pods?watch=1&sendInitialEvents=False", 1),
            ("POST", "/api/v1/namespaces/a/pods", 1),
            ("DELETE", "/api/v1/namespaces/a/pods", 1),
            ("GET", "/livez", 1),
        ];
        for (method, uri, expected) in cases {
            let method: Method = method.parse().expect("a method");
            let uri: Uri = uri.parse().expect("a path");
            let info = RequestInfo::resolve(&method, &uri);
            let work = WorkEstimate::of_query(&info, uri.query().unwrap_or_default());
            assert_eq!(seats(&info, work, &objects), expected, "{uri}");
        }
    }
}
