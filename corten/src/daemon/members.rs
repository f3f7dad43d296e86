//! The daemon's task that saves the store's member list for the roles' next start, and removes a learner that never started:
//! the store admits one learner at a time, so an abandoned join would block all later ones.
//!
//! Invariant: the task never removes a voting member, nor a member that has published its name.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_proto::etcd::etcdserverpb::Member;

use crate::cluster::{membership, ports, url};
use crate::host::config::Installation;
use crate::host::context::Context;
use crate::host::identity::machine::has_address;
use crate::host::tick;

const INTERVAL: Duration = Duration::from_secs(5);
/// How long a learner may go without starting before it is removed from the store. `corten join` starts the member
/// within a second of adding it.
pub(crate) const LEARNER_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(context: Context) {
    let mut absent = AbsentLearner::default();
    while tick(INTERVAL, &context.shutdown).await {
        if let Err(error) = refresh(&context.installation, &mut absent).await {
            tracing::warn!("cannot refresh the store's members: {error:#}");
        }
    }
}

async fn refresh(installation: &Installation, absent: &mut AbsentLearner) -> Result<()> {
    let store = installation.store();
    let members = store.members().await?;
    let host = &installation.host;
    // If this host's address has changed, update its store member's peer URL. A replacement member may have this host's
    // name, so the member ID decides which entry is this host's.
    let moved: Vec<&Member> = members
        .iter()
        .filter(|member| member.name == host.name && membership::peer_ip(member) != Some(host.ip))
        .collect();
    if (host.is_ip_detected || host.previous_ip.is_some())
        && !moved.is_empty()
        && let Ok(id) = store.id_at(host.ip).await
        && let Some(member) = moved.iter().find(|member| member.id == id)
    {
        if let Some(listed) = membership::peer_ip(member).filter(|ip| !has_address(*ip)) {
            ensure!(
                !store.id_at(listed).await.is_ok_and(|other| other == id),
                "this host's member also runs at {listed}; see docs/runbooks/cloned-host.md"
            );
        }
        return store.update(id, url(host.ip, ports::STORE_PEER)).await;
    }
    installation.save_members(&membership::addresses(&members))?;
    let mut unstarted = members
        .iter()
        .find(|member| member.is_learner && member.name.is_empty());
    if let Some(learner) = unstarted
        && is_listening(learner).await
    {
        unstarted = None;
    }
    if let Some(id) = absent.observe(unstarted.map(|member| member.id), Instant::now()) {
        tracing::warn!(
            member = format!("{id:x}"),
            "removing a learner that never started"
        );
        store.remove(id).await?;
    }
    Ok(())
}

/// Whether the store member accepts TCP connections on its peer port. A learner that receives a large snapshot does so
/// long before it is ready.
async fn is_listening(member: &Member) -> bool {
    let Some((_, address)) = member
        .peer_ur_ls
        .first()
        .and_then(|url| url.split_once("://"))
    else {
        return false;
    };
    let connected = tokio::time::timeout(INTERVAL, tokio::net::TcpStream::connect(address)).await;
    matches!(connected, Ok(Ok(_)))
}

/// The ID of a store learner that has not started, and the time since which it has been seen in that state without a
/// break.
#[derive(Default)]
struct AbsentLearner(Option<(u64, Instant)>);

impl AbsentLearner {
    /// Records which learner, if any, has not started at `now`. Returns its ID once it has been absent for
    /// `LEARNER_TIMEOUT` and should be removed.
    fn observe(&mut self, learner: Option<u64>, now: Instant) -> Option<u64> {
        if self.0.map(|(id, _)| id) != learner {
            self.0 = learner.map(|id| (id, now));
        }
        let (id, since) = self.0?;
        (now - since >= LEARNER_TIMEOUT).then_some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_is_removed_only_after_an_unbroken_absence() {
        let mut absent = AbsentLearner::default();
        let begin = Instant::now();
        for (second, learner, removed) in [
            (0, Some(1), None),
            (50, None, None),
            (70, Some(1), None),
            (140, Some(2), None),
            (199, Some(2), None),
            (200, Some(2), Some(2)),
        ] {
            assert_eq!(
                absent.observe(learner, begin + Duration::from_secs(second)),
                removed,
                "{second}"
            );
        }
    }
}
