//! The agent's own metrics, under the kubelet's names. Resource usage is in `server::stats`.

use std::fmt;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerState, Pod};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use crate::traits::PodAccess;

/// In seconds. The SLO reads 5; the larger ones are for image pulls.
const POD_START_BUCKETS: [f64; 12] = [
    0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 300.0, 1800.0,
];

/// What pod workers record.
pub struct Metrics {
    pub(crate) pod_start_seconds: Histogram,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            pod_start_seconds: Histogram::new(POD_START_BUCKETS),
        }
    }
}

impl Metrics {
    pub(crate) fn register(&self, registry: &mut Registry, node: &str, pods: Arc<dyn PodAccess>) {
        registry.register(
            "kubelet_pod_start_duration_seconds",
            "Time from admitting a pod until it runs, image pulls included",
            self.pod_start_seconds.clone(),
        );
        let node = node.to_owned();
        registry.register_collector(Box::new(PodCollector { node, pods }));
    }
}

/// Counts pods and containers at scrape time.
struct PodCollector {
    node: String,
    pods: Arc<dyn PodAccess>,
}

impl fmt::Debug for PodCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PodCollector")
    }
}

impl Collector for PodCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (mut pods, mut running, mut exited) = (0_i64, 0_i64, 0_i64);
        for view in self.pods.pods() {
            pods += i64::from(states(&view.pod).any(|state| state.running.is_some()));
            for state in states(&view.pod) {
                running += i64::from(state.running.is_some());
                exited += i64::from(state.terminated.is_some());
            }
        }
        let (name, help) = ("kubelet_node_name", "The node's name; always 1");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(1_i64).encode(family.encode_family(&[("node", self.node.as_str())])?)?;
        let (name, help) = ("kubelet_running_pods", "Pods with a running container");
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(pods).encode(metric)?;
        let (name, help) = ("kubelet_running_containers", "Containers by state");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (state, count) in [("running", running), ("exited", exited)] {
            ConstGauge::new(count).encode(family.encode_family(&[("container_state", state)])?)?;
        }
        Ok(())
    }
}

fn states(pod: &Pod) -> impl Iterator<Item = &ContainerState> {
    pod.status
        .iter()
        .flat_map(|status| {
            [
                &status.init_container_statuses,
                &status.container_statuses,
                &status.ephemeral_container_statuses,
            ]
        })
        .flatten()
        .flatten()
        .filter_map(|container| container.state.as_ref())
}
