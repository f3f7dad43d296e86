//! Raises the cluster level (`corten_store_core::level`) once every member supports a higher one.
//!
//! Invariant: the level is proposed for the leader's own term, with no membership change in progress, so every member
//! supports it when it commits. Later members check the level before they join.

use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_proto::corten::store::v1 as pb;
use corten_store_core::level;
use pb::raft_request::Command;

use super::Member;
use crate::level::RaiseLevel;
use crate::raft::types::Node;

/// How often the leader checks whether the cluster level can be raised. The interval is short, because a new cluster
/// rejects users and roles until the level rises. A check costs a few comparisons.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// While this member leads, raises the cluster level as far as all members support and `policy` allows. On every member,
/// changes the format of the write-ahead log once the level allows it. Runs until `shutdown`, or until the highest known
/// level is reached.
pub(crate) async fn raise_level(member: Arc<Member>, policy: RaiseLevel, shutdown: Shutdown) {
    let mut tick = tokio::time::interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            _ = tick.tick() => {}
        }
        let current = member.engine().store().level();
        if current >= level::SCRAMBLED_LOG {
            member.parts.wal.scramble_entries();
        }
        // The cluster level never falls, so at the highest known level this task is done.
        if current >= level::KNOWN {
            return;
        }
        if !member.raft().is_leader() {
            continue;
        }
        let limit = policy.limit(member.engine().store());
        member.raise_level_here(limit).await;
    }
}

impl Member {
    async fn raise_level_here(&self, limit: u32) {
        let _turn = self.changes.lock().await;
        let Some(term) = self.leading_term() else {
            return;
        };
        let now = self.engine().store().level();
        let Some(wanted) = understood(self.membership().nodes().map(|(_, node)| node)) else {
            return;
        };
        let wanted = wanted.min(limit);
        if wanted <= now {
            return;
        }
        let request = pb::RaftRequest {
            term,
            command: Some(Command::ClusterLevel(pb::ClusterLevel { level: wanted })),
            ..Default::default()
        };
        match self.propose(&request).await {
            Ok(_) => tracing::info!(from = now, to = wanted, "raised the cluster level"),
            Err(error) => tracing::debug!(%error, "cannot raise the cluster level now"),
        }
    }
}

/// The highest cluster level that all members, including learners, support. A member that has never started counts as
/// level 0, because it has not published a level.
fn understood<'a>(members: impl Iterator<Item = &'a Node>) -> Option<u32> {
    members
        .map(|node| if node.started { node.max_level } else { 0 })
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(started: bool, max_level: u32) -> Node {
        Node {
            started,
            max_level,
            ..Node::default()
        }
    }

    #[test]
    fn the_lowest_supported_level_counts() {
        let of = |nodes: &[Node]| understood(nodes.iter());
        assert_eq!(of(&[node(true, 2), node(true, 1), node(true, 2)]), Some(1));
        assert_eq!(
            of(&[node(true, 2), node(false, 2)]),
            Some(0),
            "a member that has not started may be any version"
        );
        assert_eq!(of(&[]), None);
    }
}
