//! The addresses that pods get as `status.hostIPs`, and pods in the host's network also as their own.
//!
//! Invariant: with an external cloud provider they follow the Node's addresses, which belong to the cloud.

use std::net::IpAddr;
use std::sync::Arc;

use corten_api::rules::ip::Family;
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::sync::watch;

/// The addresses of this node, as its pods see them.
#[derive(Clone)]
pub struct HostIps {
    /// The addresses from the node's settings.
    own: Vec<IpAddr>,
    /// The addresses that the cloud has chosen. They are empty until the Node has been read. `None` without a cloud.
    of_cloud: Option<watch::Receiver<Vec<IpAddr>>>,
}

impl HostIps {
    /// The addresses of a node without a cloud provider, which never change.
    pub fn fixed(own: Vec<IpAddr>) -> Self {
        Self {
            own,
            of_cloud: None,
        }
    }

    /// Addresses that follow those of the `node`. The returned future keeps them current, and ends with the node's sender.
    pub fn following(
        own: Vec<IpAddr>,
        mut node: watch::Receiver<Option<Arc<Node>>>,
    ) -> (Self, impl Future<Output = ()>) {
        let (sender, of_cloud) = watch::channel(Vec::new());
        let follow = async move {
            while node.changed().await.is_ok() {
                // The Node that the agent builds for itself at its start has no UID, and none of the cloud's addresses.
                let stored = node.borrow().clone().filter(|it| it.metadata.uid.is_some());
                let ips = stored.map(|it| of_node(&it)).unwrap_or_default();
                sender.send_if_modified(|known| {
                    !ips.is_empty() && std::mem::replace(known, ips.clone()) != ips
                });
            }
        };
        let of_cloud = Some(of_cloud);
        (Self { own, of_cloud }, follow)
    }

    /// The addresses for `pod`. Until the cloud's addresses are known, a pod keeps those in its status.
    pub fn of(&self, pod: &Pod) -> Vec<IpAddr> {
        let Some(of_cloud) = &self.of_cloud else {
            return self.own.clone();
        };
        let shown = pod
            .status
            .iter()
            .flat_map(|it| it.host_ips.iter().flatten());
        let shown = shown.filter_map(|it| it.ip.parse().ok()).collect();
        let choices = [of_cloud.borrow().clone(), shown];
        choices
            .into_iter()
            .find(|it| !it.is_empty())
            .unwrap_or_else(|| self.own.clone())
    }

    /// Waits until the addresses change. Cancel-safe.
    pub async fn changed(&mut self) {
        if let Some(of_cloud) = &mut self.of_cloud
            && of_cloud.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

/// The Node's first internal address, or else its first external one, and then the first of the other IP family. The
/// kubelet chooses the same (`GetNodeHostIPs` in `pkg/util/node/node.go`).
fn of_node(node: &Node) -> Vec<IpAddr> {
    let entries = || {
        node.status
            .iter()
            .flat_map(|it| it.addresses.iter().flatten())
    };
    let in_order = ["InternalIP", "ExternalIP"]
        .into_iter()
        .flat_map(|type_| entries().filter(move |it| it.type_ == type_));
    let mut ips = in_order.filter_map(|it| it.address.parse::<IpAddr>().ok());
    let first = ips.next();
    let second = ips.find(|ip| Some(Family::of(*ip)) != first.map(Family::of));
    first.into_iter().chain(second).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn pods_get_the_clouds_addresses_and_keep_theirs_until_the_node_is_read() {
        let (sender, node) = watch::channel(None);
        let (mut host_ips, follow) =
            HostIps::following(vec!["198.51.100.1".parse().unwrap()], node);
        let new = Pod::default();
        let old =
            serde_json::from_value(json!({"status": {"hostIPs": [{"ip": "10.0.0.9"}]}})).unwrap();
        assert_eq!(
            json!([host_ips.of(&new), host_ips.of(&old)]),
            json!([["198.51.100.1"], ["10.0.0.9"]])
        );

        let addresses = json!([
            {"type": "ExternalIP", "address": "198.51.100.1"},
            {"type": "ExternalIP", "address": "2001:db8::1"},
            {"type": "InternalIP", "address": "10.0.0.2"},
            {"type": "InternalIP", "address": "10.0.0.3"},
        ]);
        let stored = json!({"metadata": {"uid": "u"}, "status": {"addresses": addresses}});
        sender.send_replace(Some(Arc::new(serde_json::from_value(stored).unwrap())));
        drop(sender);
        follow.await;
        host_ips.changed().await;
        assert_eq!(json!(host_ips.of(&old)), json!(["10.0.0.2", "2001:db8::1"]));
    }
}
