//! Watches of `pods/network`: pods reduced to what NetworkPolicies select by. Every node needs that of all pods, but
//! may read only its own in full, since environment, arguments and annotations often hold secrets.
//!
//! Invariant: a field is sent only if a type here names it.

use bytes::Bytes;
use corten_api::rules::network_policy::POD_SUBRESOURCE;
use corten_proto::corten::api::v1::{self as pb, watch_reply::Type};
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::watch::Replies;

/// A field that is passed on unchanged.
type Kept = Option<Box<RawValue>>;

#[derive(Deserialize, Serialize)]
struct Pod {
    metadata: Metadata,
    spec: Spec,
    status: Option<PodStatus>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    namespace: Kept,
    name: Kept,
    uid: Kept,
    resource_version: Kept,
    creation_timestamp: Kept,
    labels: Kept,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    node_name: Kept,
    host_network: Kept,
    containers: Vec<Container>,
    init_containers: Option<Vec<Container>>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Container {
    ports: Kept,
    restart_policy: Kept,
}

#[derive(Deserialize, Serialize)]
struct PodStatus {
    phase: Kept,
    #[serde(rename = "podIPs")]
    pod_ips: Kept,
}

/// Whether a call is such a watch.
pub(super) fn is_requested(target: &pb::Target, verb: &str) -> bool {
    verb == "watch"
        && target.group.is_empty()
        && target.resource == "pods"
        && target.subresource == POD_SUBRESOURCE
}

/// Reduces each pod of a watch.
pub(super) fn project(pods: Replies) -> Replies {
    Box::pin(pods.map(|reply| {
        let mut reply = reply?;
        if !matches!(reply.r#type(), Type::Bookmark | Type::Error) {
            reply.object = reduce(&reply.object)
                .map_err(|_| tonic::Status::internal("a stored pod cannot be decoded"))?;
        }
        Ok(reply)
    }))
}

fn reduce(pod: &[u8]) -> serde_json::Result<Bytes> {
    serde_json::to_vec(&serde_json::from_slice::<Pod>(pod)?).map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn other_nodes_learn_only_labels_addresses_and_ports() {
        let container = json!({"image": "private", "args": ["private"], "env": [{"name": "private"}], "ports": [{"name": "public"}]});
        let pod = json!({
            "metadata": {"labels": {"app": "public"}, "annotations": {"a": "private"}},
            "spec": {"containers": [container], "initContainers": [container], "volumes": [{"name": "private"}]},
            "status": {"message": "private", "podIPs": [{"ip": "public"}]},
        });
        let reduced = super::reduce(pod.to_string().as_bytes()).expect("a pod");
        let text = String::from_utf8_lossy(&reduced);
        assert_eq!(text.matches("public").count(), 4, "{text}");
        assert!(!text.contains("private"), "{text}");
    }
}
