//! The VerticalPodAutoscaler's recommender: the usage history of a workload's containers, and the resource requests
//! that follow from that history. No I/O. The constants are the defaults of upstream's recommender. Amounts are in
//! millicores and bytes.
//!
//! Every CPU sample counts. For memory, only each pod's daily peak counts, because one minute above the limit is enough
//! to kill a container.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::quantity::{Format, Quantity};
use corten_api::rules::pod::long_running_containers;
use corten_api::rules::quantity::{self, base_units};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource;
use serde::{Deserialize, Serialize};

use super::objects::{Recommendation, Spec};
use crate::autoscaler::metrics::PodMetrics;

/// The half-life of a usage sample's weight. Also the length of the period in which each pod contributes one memory
/// peak.
const DAY: SignedDuration = SignedDuration::from_hours(24);
/// How long a container's usage history is kept after its last sample.
const HISTORY: SignedDuration = SignedDuration::from_hours(8 * 24);
/// The number of container names for which one VerticalPodAutoscaler keeps a usage history.
///
/// Beyond this limit, the histories with the oldest last sample are dropped.
///
/// Without a limit, each renaming of a container would add a model and a checkpoint.
pub(super) const MODELS_MAX: usize = 100;
/// The factor by which each histogram bucket is wider than the bucket before it.
const GROWTH: f64 = 1.05;
const FIRST_CPU_BUCKET: f64 = 10.0;
const FIRST_MEMORY_BUCKET: f64 = 1e7;
const MARGIN: f64 = 1.15;
const MIB: i64 = 1 << 20;

/// The usage history of all containers with the same name in a workload's pods. Its serialized form is the status of a
/// VerticalPodAutoscalerCheckpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Model {
    cpu_histogram: Histogram,
    memory_histogram: Histogram,
    pub(super) first_sample_start: Option<Timestamp>,
    last_sample_start: Timestamp,
    total_samples_count: u64,
    /// The memory peaks that are not yet in the histogram, by pod name: when the pod's current 24-hour period began,
    /// and its highest usage in bytes since then.
    #[serde(skip)]
    peaks: BTreeMap<String, (Timestamp, i64)>,
}

/// A histogram of resource usage whose buckets grow exponentially in width, and whose sample weights decay
/// exponentially with age.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Histogram {
    /// The time up to which the bucket weights have been decayed. A sample taken at this time has the weight 1.
    reference_timestamp: Timestamp,
    bucket_weights: BTreeMap<i32, f64>,
}

impl Histogram {
    fn add(&mut self, first_bucket: f64, amount: i64, now: Timestamp) {
        let days = now
            .duration_since(self.reference_timestamp)
            .div_duration_f64(DAY);
        let decay = 0.5_f64.powf(days.max(0.0));
        self.bucket_weights.retain(|_, weight| {
            *weight *= decay;
            *weight > 1e-4
        });
        self.reference_timestamp = now;
        let bucket = (amount as f64 * (GROWTH - 1.0) / first_bucket + 1.0).log(GROWTH);
        *self.bucket_weights.entry(bucket as i32).or_default() += 1.0;
    }

    /// The upper end of the bucket that holds the percentile; `None` without samples.
    fn percentile(&self, first_bucket: f64, fraction: f64) -> Option<f64> {
        let mut left = self.bucket_weights.values().sum::<f64>() * fraction;
        let (bucket, _) = self.bucket_weights.iter().find(|(_, weight)| {
            left -= **weight;
            left <= 0.0
        })?;
        Some(first_bucket * (GROWTH.powi(bucket.saturating_add(1)) - 1.0) / (GROWTH - 1.0))
    }
}

impl Model {
    /// Returns a copy of the model whose memory histogram also includes each pod's peak of the current, unfinished day.
    pub(super) fn closed(&self) -> Self {
        let mut closed = self.clone();
        closed.close_peaks(self.last_sample_start, |_, _| true);
        closed
    }

    fn close_peaks(&mut self, now: Timestamp, is_over: impl Fn(&str, Timestamp) -> bool) {
        for (_, (_, peak)) in self
            .peaks
            .extract_if(.., |pod, (since, _)| is_over(pod, *since))
        {
            self.memory_histogram.add(FIRST_MEMORY_BUCKET, peak, now);
        }
    }

    /// Moves the model's times back after the clock was set back, and keeps the length of its history.
    fn correct_future_times(&mut self, now: Timestamp) {
        if self.last_sample_start <= now {
            return;
        }
        let ahead = self.last_sample_start.duration_since(now);
        let peaks = self.peaks.values_mut().map(|(since, _)| since);
        for time in peaks.chain(&mut self.first_sample_start) {
            *time = time.checked_sub(ahead).unwrap_or(now);
        }
        self.last_sample_start = now;
    }

    fn add_memory(&mut self, pod: &str, bytes: i64, now: Timestamp) {
        let (_, peak) = self.peaks.entry(pod.to_owned()).or_insert((now, 0));
        *peak = bytes.max(*peak);
        self.first_sample_start.get_or_insert(now);
        self.last_sample_start = now;
    }

    /// Estimates the request for `resource` as a lower bound, a target and an upper bound, or `None` without samples.
    /// The bounds are far apart while the usage history is short, so that little data causes few pod resizes.
    fn estimate(&self, resource: &str) -> Option<[f64; 3]> {
        let percentile = |fraction| match resource {
            "cpu" => self.cpu_histogram.percentile(FIRST_CPU_BUCKET, fraction),
            _ => self
                .memory_histogram
                .percentile(FIRST_MEMORY_BUCKET, fraction),
        };
        let span = self
            .last_sample_start
            .duration_since(self.first_sample_start?);
        let minutes = (span.as_secs_f64() / 60.0).min(self.total_samples_count as f64);
        let days = minutes.max(1.0) / 1440.0;
        let lower = percentile(0.5)? / (1.0 + 0.001 / days).powi(2);
        let upper = percentile(0.95)? * (1.0 + 1.0 / days);
        Some([lower, percentile(0.9)?, upper].map(|amount| amount * MARGIN))
    }
}

/// Adds one round of usage samples to the containers' `models`, together with the OOM kills since the last round.
pub(super) fn observe(
    models: &mut BTreeMap<String, Model>,
    pods: &[Arc<Pod>],
    usage: &[PodMetrics],
    now: Timestamp,
) {
    for model in models.values_mut() {
        model.correct_future_times(now);
    }
    models.retain(|_, model| now.duration_since(model.last_sample_start) < HISTORY);
    let last_round = models.values().map(|model| model.last_sample_start).max();
    let by_name: BTreeMap<&str, &Arc<Pod>> = pods
        .iter()
        .filter_map(|pod| Some((pod.metadata.name.as_deref()?, pod)))
        .collect();
    for model in models.values_mut() {
        model.close_peaks(now, |pod, since| {
            !by_name.contains_key(pod) || now.duration_since(since) >= DAY
        });
    }
    for (name, pod) in &by_name {
        for (container, _, had) in oom_kills(pod).filter(|(_, at, _)| Some(*at) > last_round) {
            // After an OOM kill, the container's true memory need is unknown, but it is larger than what the container
            // had.
            let needed = had.saturating_add((had / 5).max(100 * MIB));
            models
                .entry(container.to_owned())
                .or_default()
                .add_memory(name, needed, now);
        }
    }
    for pod in usage {
        // The node chooses the container names in a metrics sample and is not trusted. Only names from the pod's spec
        // count, each once.
        let spec = by_name
            .get(pod.metadata.name.as_str())
            .and_then(|it| it.spec.as_ref());
        let containers = spec.into_iter().flat_map(long_running_containers);
        let mut names = BTreeSet::from_iter(containers.map(|it| it.name.as_str()));
        let samples = pod.containers.iter().flatten();
        for container in samples.filter(|it| names.remove(it.name.as_str())) {
            let used = |resource| quantity::of(Some(&container.usage), resource).unwrap_or(0);
            let model = models.entry(container.name.clone()).or_default();
            model.add_memory(&pod.metadata.name, used("memory"), now);
            model.cpu_histogram.add(FIRST_CPU_BUCKET, used("cpu"), now);
            model.total_samples_count = model.total_samples_count.saturating_add(1);
        }
    }
    if models.len() > MODELS_MAX {
        let mut all = Vec::from_iter(std::mem::take(models));
        all.sort_by_key(|(_, model)| Reverse(model.last_sample_start));
        models.extend(all.into_iter().take(MODELS_MAX));
    }
}

/// Lists the pod's containers whose last run was OOM-killed. Each item has the container's name, the time of the kill,
/// and the memory limit in bytes (or the request, if there is no limit).
pub(super) fn oom_kills(pod: &Pod) -> impl Iterator<Item = (&str, Timestamp, i64)> {
    let statuses = pod.status.iter().flat_map(|status| {
        status
            .container_statuses
            .iter()
            .chain(&status.init_container_statuses)
    });
    statuses.flatten().filter_map(|status| {
        let ended = status.last_state.as_ref()?.terminated.as_ref();
        let ended = ended.filter(|it| it.reason.as_deref() == Some("OOMKilled"))?;
        let mut containers = long_running_containers(pod.spec.as_ref()?);
        let resources = containers
            .find(|it| it.name == status.name)?
            .resources
            .as_ref()?;
        let had = [&resources.limits, &resources.requests]
            .into_iter()
            .find_map(|list| quantity::of(list.as_ref(), "memory"))?;
        Some((status.name.as_str(), ended.finished_at.as_ref()?.0, had))
    })
}

/// A recommendation for each container that has samples and a controlled resource.
pub(super) fn recommend(models: &BTreeMap<String, Model>, spec: &Spec) -> Vec<Recommendation> {
    let of_container = |(name, model): (&String, &Model)| {
        let model = model.closed();
        let policy = spec.policy(name);
        let mut result = Recommendation {
            container_name: name.clone(),
            ..Recommendation::default()
        };
        for (resource, pod_minimum) in [("cpu", 25), ("memory", 250 * MIB)] {
            let Some(estimate) = model
                .estimate(resource)
                .filter(|_| spec.controls(Some(name), resource))
            else {
                continue;
            };
            let unit = if resource == "cpu" { 1.0 } else { MIB as f64 };
            let minimum = pod_minimum as f64 / models.len() as f64;
            let [lower, target, upper] =
                estimate.map(|amount| ((amount.max(minimum) / unit).ceil() * unit) as i64);
            let [min, max] = [&policy.min_allowed, &policy.max_allowed].map(|list| {
                Some(base_units(
                    resource,
                    Quantity::from_json(&list.get(resource)?.into()).ok()?,
                ))
            });
            let capped = |amount: i64| amount.max(min.unwrap_or(0)).min(max.unwrap_or(i64::MAX));
            for (list, amount) in [
                (&mut result.lower_bound, capped(lower)),
                (&mut result.target, capped(target)),
                (&mut result.upper_bound, capped(upper)),
                (&mut result.uncapped_target, target),
            ] {
                list.insert(resource.to_owned(), quantity_of(resource, amount));
            }
        }
        Some(result).filter(|it| !it.target.is_empty())
    };
    models.iter().filter_map(of_container).collect()
}

pub(super) fn quantity_of(resource: &str, amount: i64) -> resource::Quantity {
    resource::Quantity(match resource {
        "cpu" => Quantity::from_milli(amount).to_string(),
        _ => Quantity::new(amount, Format::BinarySi).to_string(),
    })
}
