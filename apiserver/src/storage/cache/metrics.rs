//! Watch cache metrics, collected at each scrape.
//!
//! Invariant: labels are the names of known resources; scraping takes no lock for longer than it takes to read a
//! number.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use corten_base::admin::{AdminServer, LoopReport};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::{Caches, ResourceCache};

pub(super) fn register(caches: &Arc<Caches>, admin: &AdminServer) {
    let collector = CacheCollector(Arc::downgrade(caches));
    admin.with_registry(|registry| registry.register_collector(Box::new(collector)));
    caches.ledger().register(admin);
    let followed = Arc::downgrade(caches);
    admin.loops().add("watch-cache", move || {
        let Some(caches) = followed.upgrade() else {
            return LoopReport::default();
        };
        let history: usize = caches.all().iter().map(|cache| cache.history_bytes()).sum();
        LoopReport {
            note: format!(
                "at revision {}, {} watchers, {history} bytes of history",
                caches.observed(),
                caches.budget.watchers()
            ),
            ..caches.log.report()
        }
    });
}

/// Collects metrics without keeping the caches alive.
struct CacheCollector(Weak<Caches>);

impl std::fmt::Debug for CacheCollector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CacheCollector")
    }
}

/// Name, help text and getter of a per-resource gauge.
type PerResource = (&'static str, &'static str, fn(&ResourceCache) -> usize);

const PER_RESOURCE: [PerResource; 4] = [
    (
        "apiserver_watch_cache_objects",
        "Objects in the watch cache.",
        ResourceCache::objects,
    ),
    (
        "apiserver_watch_cache_object_bytes",
        "Bytes of the objects in the watch cache.",
        ResourceCache::object_bytes,
    ),
    (
        "apiserver_watch_cache_events",
        "Events retained for resuming watches.",
        ResourceCache::events,
    ),
    (
        "apiserver_watch_cache_history_bytes",
        "Bytes of previous object states and encodings in the event history.",
        ResourceCache::history_bytes,
    ),
];

impl Collector for CacheCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let Some(caches) = self.0.upgrade() else {
            return Ok(());
        };
        for (name, help, value) in PER_RESOURCE {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for cache in caches.all().iter() {
                let labels = [
                    ("group", cache.descriptor.group()),
                    ("resource", cache.descriptor.resource()),
                ];
                family.encode_family(&labels)?.encode_gauge(&value(cache))?;
            }
        }
        let budget = &caches.budget;
        for (name, help, value) in [
            (
                "apiserver_watch_cache_live_event_bytes",
                "Bytes of all events in the history or queued for a watcher.",
                budget.live(),
            ),
            (
                "apiserver_watch_cache_copy_bytes",
                "Bytes of cached protobuf and gzip encodings.",
                budget.encodings.held(),
            ),
            (
                "apiserver_watch_cache_spilled_bytes",
                "Bytes of the Events and large objects that the watch cache keeps in a file.",
                (budget.compression.spill.get()).map_or(0, |spill| spill.bytes() as usize),
            ),
            (
                "apiserver_registered_watchers",
                "Open watches.",
                budget.watchers(),
            ),
        ] {
            encoder
                .encode_descriptor(name, help, None, MetricType::Gauge)?
                .encode_gauge(&value)?;
        }
        let mut cuts: MetricEncoder<'_> = encoder.encode_descriptor(
            "apiserver_watch_cuts",
            "Watchers that were too far behind and had to list again.",
            None,
            MetricType::Counter,
        )?;
        for (why, count) in [
            ("slow", &budget.terminated_slow),
            ("budget", &budget.terminated_over_budget),
        ] {
            cuts.encode_family(&[("reason", why)])?
                .encode_counter::<NoLabelSet, u64, u64>(&count.load(Ordering::Relaxed), None)?;
        }
        Ok(())
    }
}
