//! The metrics of the API server's connections to nodes and pods.

use std::fmt;
use std::sync::{Arc, Weak};

use corten_base::admin::AdminServer;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use super::tunnels::{Route, Tunnels};

/// Counts the attempts to connect to a node or one of its pods, by route and result.
#[derive(Default)]
pub(super) struct Dials(Family<[(&'static str, &'static str); 2], Counter>);

impl Dials {
    pub(super) fn count(&self, route: Route, is_success: bool) {
        self.counter(route, is_success).inc();
    }

    fn counter(&self, route: Route, is_success: bool) -> Counter {
        let route = match route {
            Route::Direct => "direct",
            Route::Tunnel => "tunnel",
        };
        let result = if is_success { "success" } else { "failure" };
        let labels = [("route", route), ("result", result)];
        self.0.get_or_create(&labels).clone()
    }
}

pub(super) fn register(admin: &AdminServer, tunnels: &Arc<Tunnels>, dials: &Dials) {
    // All series exist from the start, so that a rate shows the first failure too.
    for route in [Route::Direct, Route::Tunnel] {
        dials.counter(route, true);
        dials.counter(route, false);
    }
    admin.with_registry(|registry| {
        registry.register(
            "apiserver_node_dials",
            "Finished attempts to connect to a node or one of its pods, directly or through its tunnel",
            dials.0.clone(),
        );
        registry.register_collector(Box::new(TunnelCollector(Arc::downgrade(tunnels))));
    });
}

#[derive(Debug)]
struct TunnelCollector(Weak<Tunnels>);

impl Collector for TunnelCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(tunnels) = self.0.upgrade() else {
            return Ok(());
        };
        let (nodes, streams) = tunnels.counts();
        for (name, help, value) in [
            (
                "apiserver_node_tunnels",
                "Nodes that hold a tunnel to this API server.",
                nodes,
            ),
            (
                "apiserver_node_tunnel_streams",
                "Connections that are open through the nodes' tunnels.",
                streams,
            ),
        ] {
            encoder
                .encode_descriptor(name, help, None, MetricType::Gauge)?
                .encode_gauge(&i64::try_from(value).unwrap_or(i64::MAX))?;
        }
        Ok(())
    }
}
