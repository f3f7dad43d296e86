//! Keeps the file of `raft::known_peers` in step with the membership.
//!
//! Invariant: the file holds one consistent membership, and a failed write is retried.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;

use crate::offload::offload;
use crate::raft::known_peers::{self, Peers};
use crate::raft::member::Member;

/// Membership changes are rare, and only a later start reads the file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Writes the file whenever the membership differs from it. Runs until `shutdown`.
pub(crate) async fn persist_peers(member: Arc<Member>, data_dir: PathBuf, shutdown: Shutdown) {
    let mut noted: Option<Peers> = None;
    loop {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        let now = member.other_peers();
        // A learner that has heard nothing yet knows less than the file.
        if now.is_empty() && noted.is_none() || noted.as_ref() == Some(&now) {
            continue;
        }
        let (dir, peers) = (data_dir.clone(), now.clone());
        match offload(move || known_peers::note(&dir, &peers)).await {
            Ok(Ok(())) => noted = Some(now),
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot persist the peer URLs");
            }
            Err(error) => tracing::warn!(%error, "cannot persist the peer URLs"),
        }
    }
}

impl Member {
    fn other_peers(&self) -> Peers {
        let membership = self.membership();
        let others = membership.nodes().filter(|(id, _)| **id != self.id());
        others.map(|(_, node)| node.peer_urls.clone()).collect()
    }
}
