//! PodCertificateRequest cleaner. Watches the requests and deletes old ones, answered or not: a node keeps the
//! certificate that it got, and asks again for one that it lacks.

use std::sync::Arc;
use std::time::Duration;

use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches, Change};
use corten_client::runner::{Action, Controller, Plan};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::certificates::v1::PodCertificateRequest;

use crate::future_times::FutureTimes;
use crate::starter::Starter;

/// How long after its creation a PodCertificateRequest is deleted. Upstream uses the same value.
const TTL: SignedDuration = SignedDuration::from_mins(15);

struct Cleaner {
    requests: Cache<PodCertificateRequest>,
    future_times: FutureTimes,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let controller = Cleaner {
        requests: caches.of(),
        future_times: FutureTimes::default(),
    };
    let runner = starter
        .runner(controller)
        .watch(&caches.of::<PodCertificateRequest>(), Cleaner::of_request);
    starter.spawn(runner);
}

impl Cleaner {
    fn of_request(&self, change: &Change<PodCertificateRequest>) -> Vec<ObjectName> {
        vec![ObjectName::of(&**change.object())]
    }
}

impl Controller for Cleaner {
    type Key = ObjectName;
    type View = Option<Arc<PodCertificateRequest>>;

    fn name(&self) -> &'static str {
        "podcertificaterequest-cleaner-controller"
    }

    fn view(&self, key: &ObjectName) -> Self::View {
        self.requests.get_named(key)
    }

    fn plan(&self, request: &Self::View, now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        if let Some(request) = request
            && let Some(created) = &request.metadata.creation_timestamp
            && request.metadata.deletion_timestamp.is_none()
        {
            let created = self.future_times.corrected(created.0, now);
            match Duration::try_from(TTL - now.duration_since(created)) {
                Ok(left) if !left.is_zero() => plan.requeue(left),
                _ => plan.push(Action::delete(&**request)),
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use corten_client::cache::CacheOptions;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_request_is_deleted_after_15_minutes() {
        let metadata = json!({"name": "r", "namespace": "a", "uid": "u", "creationTimestamp": "1970-01-01T00:00:00Z"});
        let request: PodCertificateRequest = from_value(json!({"metadata": metadata})).unwrap();
        let cleaner = Cleaner {
            requests: Cache::fixed([request.clone()], CacheOptions::all()),
            future_times: FutureTimes::default(),
        };
        let view = cleaner.view(&ObjectName::new("a", "r"));
        let plan = |second| cleaner.plan(&view, Timestamp::from_second(second).unwrap());
        assert!(plan(899).actions.is_empty());
        assert_eq!(plan(899).requeue_after, Some(Duration::from_secs(1)));
        assert_eq!(plan(900), Plan::of([Action::delete(&request)]));
        // A request that is dated two hours ahead is deleted 15 minutes after the cleaner first saw it.
        assert!(plan(-7200).actions.is_empty());
        assert_eq!(plan(-6300), Plan::of([Action::delete(&request)]));
    }
}
