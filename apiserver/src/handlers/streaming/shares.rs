//! Divides the connections to each node agent among the tenants that use them for streams such as logs. A node agent
//! sees all users of one API server as a single client with a single connection limit.

use std::collections::HashMap;

use corten_api::status::Status;
use corten_base::tenants::Share;
use corten_base::tenants::Tenant;
use parking_lot::Mutex;

/// The number of log streams that are open from one API server to one node. Users in `system:masters` are exempt.
///
/// Beyond this limit, further requests for logs, exec, attach or port-forward on that node fail with 429. From 80 % of
/// it on, so do those of the namespaces that have most.
///
/// The agent accepts 1,024 connections, and the rest is reserved for administrators and for resource metrics.
const NODE_STREAMS_MAX: u64 = 768;

/// The open streams to each node agent, by node name.
#[derive(Default)]
pub(super) struct Shares(Mutex<HashMap<String, corten_base::tenants::Shares>>);

impl Shares {
    /// Takes a slot for a stream of `tenant` to `node`, until the result is dropped. Fails with 429 if the node's slots
    /// are scarce and the tenant has its share of them.
    pub(super) fn take(&self, node: &str, tenant: &Tenant) -> Result<Share, Status> {
        let mut nodes = self.0.lock();
        nodes.retain(|_, streams| streams.used() > 0);
        let streams = nodes
            .entry(node.to_owned())
            .or_insert_with(|| corten_base::tenants::Shares::new(NODE_STREAMS_MAX));
        streams.take(tenant, 1).ok_or_else(|| {
            let message = format!(
                "too many streams to node {node} are open, and {tenant} has its share of them"
            );
            Status::too_many_requests(message, 1)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logs_of_a_few_namespaces_leave_a_node_to_others() {
        let shares = Shares::default();
        let take = |node, namespace| shares.take(node, &Tenant::of(namespace));
        let take_all = |namespace| Vec::from_iter(std::iter::from_fn(|| take("n", namespace).ok()));
        let open = ["a", "b", "c"].map(take_all);
        assert_eq!(take("n", "a").unwrap_err().code(), 429);
        assert!(take("n", "quiet").is_ok() && take("other", "a").is_ok());
        drop(open);
        assert!(take("n", "a").is_ok());
    }
}
