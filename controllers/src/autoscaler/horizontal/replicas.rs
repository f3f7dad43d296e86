//! The HorizontalPodAutoscaler's calculation of the replica count that brings one metric to its target. All metric
//! values are in thousandths.
//!
//! Where the calculation rounds, and in which order it multiplies, is part of the behavior that users tuned their
//! targets for. Invariant: pods that are starting or have no sample can only reduce a change of the replica count, and
//! never cause a change.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use corten_api::messages::autoscaler::MissingRequest;
use corten_api::rules::clock::is_in_future;
use corten_api::rules::pod::{condition, is_ready, is_terminal, long_running_containers, phase};
use corten_api::rules::quantity::milli;
use corten_api::rules::{ConditionStatus, MetaExt, PodPhase, resources};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};

use crate::autoscaler::targets::Workload;

/// The period after a pod's start in which its CPU samples count only if the pod was ready throughout their window.
const CPU_INITIALIZATION: SignedDuration = SignedDuration::from_secs(300);
/// A pod that turned unready within this time after its start is treated as never having been ready.
const INITIAL_READINESS: SignedDuration = SignedDuration::from_secs(30);
const NO_PODS: &str = "no pods returned by selector while calculating replica count";

/// One pod's value of a metric that an autoscaler reads.
pub(super) struct Sample {
    pub(super) value: i64,
    /// The start of the time window over which the pod's CPU usage was measured. `None` for metrics other than CPU.
    pub(super) cpu_since: Option<Timestamp>,
}

/// Samples by pod name.
pub(super) type Samples<'a> = BTreeMap<&'a str, Sample>;
type Values<'a> = BTreeMap<&'a str, i64>;

/// The inputs that all metrics of an autoscaler share.
pub(super) struct Calculator<'a> {
    pub(super) workload: &'a Workload,
    pub(super) pods: &'a [Arc<Pod>],
    /// The range of ratios of usage to target within which the autoscaler does not scale.
    pub(super) tolerated: RangeInclusive<f64>,
    pub(super) now: Timestamp,
}

/// The pods of an autoscaler's target, grouped by whether their samples can be used.
#[derive(Default)]
struct Groups<'a> {
    /// The usable metric values by pod name. This includes samples of pods that the cache does not have.
    values: Values<'a>,
    ready: usize,
    unready: Vec<&'a str>,
    missing: Vec<&'a str>,
}

impl<'a> Calculator<'a> {
    /// Proposes a replica count for a `target` in percent of the pods' requests. Returns the replica count, the current
    /// utilization in percent, and the average usage.
    pub(super) fn by_utilization(
        &self,
        samples: &Samples<'a>,
        target: i32,
        resource: &str,
        container: Option<&str>,
    ) -> Result<(i32, i32, i64), String> {
        let groups = self.group(samples)?;
        let of_pod = |pod: &'a Arc<Pod>| Ok((name(pod), request(pod, resource, container)?));
        let requests = self
            .pods
            .iter()
            .map(of_pod)
            .collect::<Result<Values<'_>, String>>()?;
        let measure = |values: &Values<'_>| {
            let known = values
                .iter()
                .filter_map(|(pod, used)| Some((*used, *requests.get(pod)?)));
            let (used, requested): (Vec<i64>, Vec<i64>) = known.unzip();
            let percent = (sum(&used) * 100).checked_div(sum(&requested))?;
            Some((
                i32::try_from(percent).unwrap_or(i32::MAX),
                mean(used.iter()),
            ))
        };
        let (percent, average) =
            measure(&groups.values).ok_or("no metrics returned matched known pods")?;
        let ratio = |values: &Values<'_>| {
            f64::from(measure(values).map_or(target, |it| it.0)) / f64::from(target)
        };
        let busy = |pod: &str| requests[pod].saturating_mul(target.max(100).into()) / 100;
        Ok((self.propose(groups, ratio, busy), percent, average))
    }

    /// Proposes a replica count for a `target` on the average of the pods' values. Returns the replica count and the
    /// current average.
    pub(super) fn by_average(
        &self,
        samples: &Samples<'a>,
        target: i64,
    ) -> Result<(i32, i64), String> {
        let groups = self.group(samples)?;
        let average = mean(groups.values.values());
        let ratio = |values: &Values<'_>| mean(values.values()) as f64 / target as f64;
        Ok((self.propose(groups, ratio, |_| target), average))
    }

    /// Proposes a replica count for a `target` on a single value, which is assumed to fall as pods are added.
    pub(super) fn by_value(&self, value: i64, target: i64) -> Result<i32, String> {
        let ratio = value as f64 / target as f64;
        if self.workload.replicas == 0 {
            return Ok(scaled(1, ratio));
        }
        if self.tolerated.contains(&ratio) {
            return Ok(self.workload.replicas);
        }
        if self.pods.is_empty() {
            return Err(format!("unable to calculate ready pods: {NO_PODS}"));
        }
        let serving = self
            .pods
            .iter()
            .filter(|pod| phase(pod) == PodPhase::Running && is_ready(pod));
        Ok(scaled(serving.count(), ratio))
    }

    /// Proposes a replica count for a `target` on a single value divided by the number of pods. Returns the replica
    /// count and the current value for each pod, which is zero if there are no pods.
    pub(super) fn by_share(&self, value: i64, target: i64) -> (i32, i64) {
        let value = value as f64;
        let target = target as f64;
        let pods = f64::from(self.workload.observed);
        let replicas = if self.tolerated.contains(&(value / (target * pods))) {
            self.workload.observed
        } else {
            scaled(1, value / target)
        };
        let share = if pods > 0.0 { value / pods } else { 0.0 };
        (replicas, share.ceil() as i64)
    }

    /// Proposes a replica count from the ratio of usage to target that `ratio_of` computes. Before a scale-up, unready
    /// pods and pods without a sample are assumed to use nothing. Before a scale-down, a pod without a sample is
    /// assumed to have the value that `busy` returns.
    fn propose(
        &self,
        mut groups: Groups<'_>,
        ratio_of: impl Fn(&Values<'_>) -> f64,
        busy: impl Fn(&str) -> i64,
    ) -> i32 {
        let current = self.workload.replicas;
        let measured = ratio_of(&groups.values);
        if self.tolerated.contains(&measured) {
            return current;
        }
        let upward = measured > 1.0;
        let assumed: Values<'_> = if upward {
            groups
                .missing
                .iter()
                .chain(&groups.unready)
                .map(|pod| (*pod, 0))
                .collect()
        } else {
            groups.missing.iter().map(|pod| (*pod, busy(pod))).collect()
        };
        if assumed.is_empty() {
            return scaled(groups.ready, measured);
        }
        groups.values.extend(assumed);
        let cautious = ratio_of(&groups.values);
        let proposal = scaled(groups.values.len(), cautious);
        if upward && cautious > *self.tolerated.end() {
            proposal.max(current)
        } else if !upward && cautious < *self.tolerated.start() {
            proposal.min(current)
        } else {
            current
        }
    }

    fn group(&self, samples: &Samples<'a>) -> Result<Groups<'a>, String> {
        if self.pods.is_empty() {
            return Err(NO_PODS.to_owned());
        }
        let values = samples
            .iter()
            .map(|(pod, sample)| (*pod, sample.value))
            .collect();
        let mut groups = Groups {
            values,
            ..Groups::default()
        };
        for pod in self.pods {
            match samples.get(name(pod)) {
                _ if pod.metadata.deletion_timestamp.is_some() || is_terminal(pod) => {}
                _ if phase(pod) == PodPhase::Pending => groups.unready.push(name(pod)),
                None => groups.missing.push(name(pod)),
                Some(Sample {
                    cpu_since: Some(since),
                    ..
                }) if self.is_starting(pod, *since) => groups.unready.push(name(pod)),
                Some(_) => {
                    groups.ready += 1;
                    continue;
                }
            }
            groups.values.remove(name(pod));
        }
        if groups.values.is_empty() {
            return Err(
                "did not receive metrics for targeted pods (pods might be unready)".to_owned(),
            );
        }
        Ok(groups)
    }

    /// Whether a CPU sample may show the pod's start-up rather than its load.
    fn is_starting(&self, pod: &Pod, sampled_since: Timestamp) -> bool {
        let started = pod
            .status
            .as_ref()
            .and_then(|status| status.start_time.as_ref());
        let (Some(ready), Some(started)) = (condition(pod, "Ready"), started) else {
            return true;
        };
        let changed = ready
            .last_transition_time
            .as_ref()
            .map_or(Timestamp::MIN, |time| time.0);
        let unready = ready.status == ConditionStatus::False;
        if self.now.duration_since(started.0) < CPU_INITIALIZATION {
            // A pod whose readiness a wrong clock has dated in the future would have no sample that counts.
            unready || (sampled_since < changed && !is_in_future(changed, self.now))
        } else {
            unready && changed.duration_since(started.0) < INITIAL_READINESS
        }
    }
}

/// The request for `resource` of a pod, or of its container `only`, in thousandths. During an in-place resize this is
/// the request that a container actually has, not the desired request.
fn request(pod: &Pod, resource: &str, only: Option<&str>) -> Result<i64, String> {
    let pod_name = name(pod);
    let Some(spec) = &pod.spec else { return Ok(0) };
    let read = |all: &Option<ResourceRequirements>| {
        milli(&all.as_ref()?.requests.as_ref()?.get(resource)?.0)
    };
    // A pod-level request stands for the whole pod, without the overhead of its runtime class.
    if only.is_none()
        && let Some(pod_level) = read(&spec.resources)
    {
        return Ok(pod_level);
    }
    let of = |Container {
                  name,
                  resources: desired,
                  ..
              }: &Container| {
        let actual =
            resources::status_with_resources(pod, name).and_then(|status| read(&status.resources));
        let request = read(desired).map(|desired| actual.unwrap_or(desired));
        request.ok_or_else(|| {
            MissingRequest {
                resource,
                container: name,
                pod: pod_name,
            }
            .to_string()
        })
    };
    let mut containers = long_running_containers(spec);
    let Some(only) = only else {
        return containers.try_fold(0_i64, |total, container| {
            Ok(total.saturating_add(of(container)?))
        });
    };
    let found = containers.find(|container| container.name == only);
    of(found.ok_or_else(|| format!("container {only} not found in Pod {pod_name}"))?)
}

fn name(pod: &Pod) -> &str {
    pod.metadata.name()
}

/// The replica count `pods * ratio`, rounded up and saturated to `i32`.
fn scaled(pods: usize, ratio: f64) -> i32 {
    (ratio * pods as f64).ceil() as i32
}

fn sum<'a>(values: impl IntoIterator<Item = &'a i64>) -> i128 {
    values.into_iter().map(|value| i128::from(*value)).sum()
}

fn mean<'a>(values: impl ExactSizeIterator<Item = &'a i64>) -> i64 {
    let count = values.len().max(1) as i128;
    (sum(values) / count) as i64
}
