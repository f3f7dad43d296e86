//! The pages `/healthz` and `/livez` of the proxy's health port, with the status codes and fields of kube-proxy's
//! (`pkg/proxy/healthcheck/proxy_health.go`). A cloud's load balancer asks `/healthz` whether a node should get
//! connections for Services with the external traffic policy `Cluster`.
//!
//! Invariant: the pages do not depend on the API server being up, so its outage takes no node out of a load balancer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_api::rules::cloud;
use corten_api::rules::ip::Family;
use corten_base::admin::AdminResponse;
use corten_client::cache::Cache;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::Full;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

/// How long a change may wait for the kernel before the proxy counts as unhealthy. kube-proxy allows twice its sync period
/// of 30 s.
const STALE_AFTER: Duration = Duration::from_secs(60);

/// Whether the kernel's Service rules keep up with the API. Clones share their state.
#[derive(Clone, Default)]
pub struct Freshness(Arc<Mutex<Times>>);

#[derive(Default)]
struct Times {
    /// Since when the proxy has been trying to apply rules without success.
    pending_since: Option<Instant>,
    /// When the rules were last applied.
    updated: Timestamp,
}

impl Freshness {
    /// Records that an attempt to apply the rules begins.
    pub(super) fn begin(&self) {
        self.0.lock().pending_since.get_or_insert_with(Instant::now);
    }

    /// Records that the kernel has the current rules.
    pub(super) fn succeed(&self) {
        *self.0.lock() = Times {
            pending_since: None,
            updated: Timestamp::now(),
        };
    }

    /// Whether no change has waited too long for the kernel.
    pub(super) fn is_healthy(&self) -> bool {
        let pending_since = self.0.lock().pending_since;
        pending_since.is_none_or(|since| since.elapsed() < STALE_AFTER)
    }
}

/// The inputs of the pages `/healthz` and `/livez`.
pub struct NodeHealth {
    /// The name of this node.
    pub node: String,
    /// A cache that holds this node's Node object.
    pub nodes: Cache<Node>,
    /// The cluster's IP families.
    pub families: Vec<Family>,
    /// Whether the Service rules are current.
    pub freshness: Freshness,
    /// Whether the kernel had Service rules when the proxy started. They work on while the proxy waits for the API.
    pub had_rules: bool,
}

impl NodeHealth {
    /// The response for `path`, or `None` if that is not one of the two pages.
    pub fn respond(&self, path: &str) -> Option<AdminResponse> {
        let is_eligible = match path {
            "/healthz" => Some(self.is_eligible()),
            "/livez" => None,
            _ => return None,
        };
        Some(page(&self.freshness, &self.families, is_eligible))
    }

    /// Whether load balancers should send new connections to this node.
    fn is_eligible(&self) -> bool {
        let has_rules = self.had_rules || self.freshness.0.lock().updated != Timestamp::default();
        let node = self.nodes.get("", &self.node);
        let stays = node.map_or(!self.nodes.is_synced(), |node| !cloud::is_leaving(&node));
        has_rules && stays
    }
}

/// Builds `/healthz`, or `/livez` if `is_eligible` is `None`.
fn page(freshness: &Freshness, families: &[Family], is_eligible: Option<bool>) -> AdminResponse {
    let is_healthy = freshness.is_healthy();
    let is_ok = is_healthy && is_eligible != Some(false);
    let now = Timestamp::now().to_string();
    let updated = freshness.0.lock().updated.to_string();
    let of_family = |family: &Family| {
        let status = json!({"lastUpdated": updated, "healthy": is_healthy});
        (family.choose("IPv4", "IPv6").to_owned(), status)
    };
    let mut body = json!({
        "lastUpdated": if is_ok { &now } else { &updated },
        "currentTime": now,
        "healthy": is_healthy,
        "status": Map::from_iter(families.iter().map(of_family)),
    });
    if let Some(is_eligible) = is_eligible {
        body["nodeEligible"] = is_eligible.into();
    }
    verdict(is_ok, &body)
}

/// A response to a load balancer's health check: `body` with the status 200 or 503.
pub(super) fn verdict(is_ok: bool, body: &Value) -> AdminResponse {
    let mut response = Response::new(Full::new(Bytes::from(body.to_string())));
    if !is_ok {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    for (name, value) in [
        (header::CONTENT_TYPE, "application/json"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rules_that_fail_for_a_minute_fail_both_pages_and_a_leaving_node_only_healthz() {
        let freshness = Freshness::default();
        let codes = || {
            [Some(true), Some(false), None]
                .map(|is_eligible| page(&freshness, &[Family::V4], is_eligible))
                .map(|response| response.status().as_u16())
        };
        assert_eq!(codes(), [200, 503, 200]);
        for expected in [[200, 503, 200], [503, 503, 503]] {
            freshness.begin();
            tokio::time::advance(STALE_AFTER / 2).await;
            assert_eq!(codes(), expected);
        }
        freshness.succeed();
        assert_eq!(codes(), [200, 503, 200]);
    }
}
