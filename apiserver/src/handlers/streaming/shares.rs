//! Shares an agent's connections among namespaces. To an agent, all users of one API server are one client with one limit.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use corten_api::status::Status;
use parking_lot::Mutex;

/// Of the agent's 1,024. The rest is for administrators and for resource metrics.
const NODE_STREAMS_MAX: usize = 768;
/// Two containers of each pod on a full node.
const NAMESPACE_STREAMS_MAX: usize = 256;

/// The open streams of each node.
#[derive(Default)]
pub(super) struct Shares(Mutex<HashMap<String, Vec<Weak<str>>>>);

/// Counts as a stream of this namespace until it is dropped.
pub(super) type Share = Arc<str>;

impl Shares {
    /// Fails with 429 if the namespace or the node has too many streams.
    pub(super) fn take(&self, node: &str, namespace: &str) -> Result<Share, Status> {
        let mut nodes = self.0.lock();
        nodes.retain(|_, streams| {
            streams.retain(|it| it.strong_count() > 0);
            !streams.is_empty()
        });
        let streams = nodes.entry(node.to_owned()).or_default();
        let own = streams
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|it| **it == *namespace);
        if own.count() >= NAMESPACE_STREAMS_MAX || streams.len() >= NODE_STREAMS_MAX {
            return Err(Status::too_many_requests(
                format!("too many logs of the node {node} are open"),
                1,
            ));
        }
        let share = Share::from(namespace);
        streams.push(Arc::downgrade(&share));
        Ok(share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logs_of_one_namespace_leave_a_node_to_others() {
        let shares = Shares::default();
        let mut open =
            Vec::from_iter((0..NAMESPACE_STREAMS_MAX).map(|_| shares.take("n", "a").unwrap()));
        assert_eq!(shares.take("n", "a").unwrap_err().code(), 429);
        assert!(shares.take("n", "b").is_ok() && shares.take("other", "a").is_ok());
        open.pop();
        assert!(shares.take("n", "a").is_ok());
    }
}
