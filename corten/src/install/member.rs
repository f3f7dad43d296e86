//! `corten member`: lists the store's members, and removes one whose host is lost.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use corten_proto::etcd::etcdserverpb::Member;
use k8s_openapi::api::core::v1::Node;
use serde::Serialize;

use crate::cluster::membership;
use crate::host::config::Installation;
use crate::host::steps::{STEP_TIMEOUT, delete, retry};

/// How long the removal of a store member is retried before its error is reported. This covers a leader election.
pub(super) const REMOVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The store's members, and how many of them may fail.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Members {
    /// The members, sorted by name.
    pub members: Vec<MemberStatus>,
    /// A sentence on how many more failures the store tolerates.
    pub fault_tolerance: String,
}

/// One member of the store.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// The name of the member's host. Empty before the member's first start.
    pub name: String,
    /// The member's ID, in hexadecimal.
    pub id: String,
    /// Whether the member has no vote yet.
    pub is_learner: bool,
    /// What the member says about itself.
    pub state: MemberState,
    /// The URLs at which the other members reach this one.
    pub peer_urls: Vec<String>,
}

/// The part that a member plays in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// The member leads.
    Leader,
    /// The member knows of another that leads.
    Follower,
    /// The member answers, but knows of no leader.
    Leaderless,
    /// The member does not answer.
    Unreachable,
}

/// The store's members and their state. It works without a quorum, and fails only if no member answers.
pub async fn list(installation: &Installation) -> Result<Members> {
    let store = installation.store();
    let listed = store.members_serializable().await;
    // The error's outer context is dropped, because it speaks of a quorum, which this request does not need.
    let mut members =
        listed.map_err(|error| anyhow!("no store member answers: {}", error.root_cause()))?;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let statuses =
        futures::future::join_all(members.iter().map(|member| store.status_of(member))).await;
    let rows = members
        .iter()
        .zip(statuses)
        .map(|(member, status)| MemberStatus {
            name: member.name.clone(),
            id: format!("{:x}", member.id),
            is_learner: member.is_learner,
            state: match status {
                Err(_) => MemberState::Unreachable,
                Ok(status) if status.leader == 0 => MemberState::Leaderless,
                Ok(status) if status.leader == member.id => MemberState::Leader,
                Ok(_) => MemberState::Follower,
            },
            peer_urls: member.peer_ur_ls.clone(),
        });
    let rows = Vec::from_iter(rows);
    let voters = Vec::from_iter(rows.iter().filter(|row| !row.is_learner));
    let lost = voters
        .iter()
        .filter(|row| row.state == MemberState::Unreachable);
    let fault_tolerance = match lost.count() {
        0 => membership::fault_tolerance(&members),
        lost => remaining_tolerance(voters.len(), lost),
    };
    Ok(Members {
        members: rows,
        fault_tolerance,
    })
}

/// A sentence on how many more of the store's `voters` may fail, now that `lost` of them do not answer.
fn remaining_tolerance(voters: usize, lost: usize) -> String {
    let consequence = match (voters - lost).checked_sub(voters / 2 + 1) {
        None => "too few are left to accept writes".to_owned(),
        Some(0) => "the loss of another stops the cluster".to_owned(),
        Some(more) => format!("{more} more may fail"),
    };
    format!("{voters} members, {lost} unreachable: {consequence}")
}

/// Removes the store member `name` and its Node, unless the member still responds. Returns a sentence on how many
/// failures the remaining members tolerate.
pub async fn remove(installation: &Installation, name: &str) -> Result<String> {
    let store = installation.store();
    let mut members = retry(REMOVE_TIMEOUT, async || store.members().await).await?;
    let member = membership::find(&members, name)?.clone();
    ensure!(
        store.status_of(&member).await.is_err(),
        "member {name} is running; run `corten reset` on its host, which also stops its API server and deletes its keys"
    );
    remove_with_node(installation, &member).await?;
    members.retain(|other| other.id != member.id);
    installation.save_members(&membership::addresses(&members))?;
    Ok(membership::fault_tolerance(&members))
}

/// Deletes the Node of a store member, then removes the member. The Node goes first, because once the member is gone, a
/// repeated run would not know the Node's name.
pub(super) async fn remove_with_node(installation: &Installation, member: &Member) -> Result<()> {
    let store = installation.store();
    let client = installation.client()?;
    if !member.name.is_empty() && member.name != installation.host.name {
        retry(STEP_TIMEOUT, async || {
            delete::<Node>(&client, "", &member.name).await
        })
        .await?;
    }
    let removed = retry(REMOVE_TIMEOUT, async || store.remove(member.id).await).await;
    removed.with_context(|| format!("cannot remove member {:x}", member.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_that_are_down_count_against_the_fault_tolerance() {
        for (voters, lost, expected) in [
            (3, 1, "the loss of another stops the cluster"),
            (3, 2, "too few are left to accept writes"),
            (4, 2, "too few are left to accept writes"),
            (5, 1, "1 more may fail"),
        ] {
            assert!(
                remaining_tolerance(voters, lost).ends_with(expected),
                "{voters} {lost}"
            );
        }
    }
}
