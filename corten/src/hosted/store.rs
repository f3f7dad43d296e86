//! The startup of a store pod in the Helm chart. The pod compares the data on its volume with the store's membership,
//! and then resumes, bootstraps the cluster or joins it.
//!
//! Only the pod knows for certain that its data is gone, so the pod itself removes the member that it was before. Only
//! the keeper adds members, so a pod that was scaled away cannot rejoin. Invariant: no pod bootstraps a cluster unless
//! the keeper has named its UID.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_base::admin::{AdminServer, Readiness};
use corten_base::shutdown::Shutdown;
use corten_store::{ClusterState, Config, Store, stored_identity};
use tokio::time::sleep;
use tonic::transport::Channel;

use super::members::{self, Consistency, Membership, Stage};
use super::{ControlPlane, FOUNDER, secret_file, settings};
use crate::cluster::MEMBERS_MAX;
use crate::cluster::ports;

const POLL: Duration = Duration::from_millis(500);
/// The name of the store pod's readiness check, which passes once its member is a voter.
const CHECK: &str = "membership";

#[derive(Debug, clap::Args)]
pub(super) struct StorePod {
    /// Name of this pod.
    #[arg(long, env = "POD_NAME")]
    pod_name: String,
    /// UID of this pod.
    #[arg(long, env = "POD_UID")]
    pod_uid: String,
    /// The backup from which to start when this pod bootstraps the store, in the same forms as for `corten restore`. If
    /// unset, the store starts empty.
    #[arg(long)]
    restore_from: Option<String>,
    /// The URL of the S3 server, if the backup to restore has an s3:// address.
    #[arg(long, requires = "restore_from")]
    s3_endpoint: Option<String>,
    #[command(flatten)]
    flags: Config,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Resume,
    Found,
    /// Start as the new store member with this ID, which the keeper has added.
    Join(u64),
    /// Remove the store member with this ID. It belonged to this pod's name, and has lost its data.
    RemovePredecessor(u64),
    /// Move the volume's data out of the way, because it belongs to a member that was removed from the store.
    SetDataAside,
    RefuseForeignData,
    WaitForQuorum,
    WaitForKeeper,
}

/// Decides what the store pod with `ordinal` does next at startup. `stored` is the cluster ID and member ID on its
/// volume, if any. `membership` comes from a linearizable read, and is `None` without a quorum. `founder` says whether
/// this pod may bootstrap the store.
fn next_step(
    ordinal: u8,
    stored: Option<(u64, u64)>,
    membership: Option<&Membership>,
    founder: bool,
) -> Step {
    let Some(membership) = membership else {
        return match stored {
            // A pod with data starts even without a quorum, because the quorum may need this member.
            Some(_) => Step::Resume,
            None if founder => Step::Found,
            None => Step::WaitForQuorum,
        };
    };
    match (stored, membership.at(ordinal)) {
        (Some((cluster, _)), _) if cluster != membership.cluster_id => Step::RefuseForeignData,
        (Some((_, id)), Some(member)) if member.id == id => Step::Resume,
        (Some(_), Some(_)) => Step::SetDataAside,
        (None, Some(member)) if member.stage == Stage::Added => Step::Join(member.id),
        (None, Some(member)) => Step::RemovePredecessor(member.id),
        (_, None) => Step::WaitForKeeper,
    }
}

impl StorePod {
    pub(super) async fn run(
        &self,
        plane: &ControlPlane,
        given: &clap::ArgMatches,
        shutdown: Shutdown,
    ) -> Result<()> {
        let ordinal = (0..MEMBERS_MAX).find(|ordinal| plane.store_pod(*ordinal) == self.pod_name);
        let ordinal =
            ordinal.context("this pod's ordinal is too high; scale with store.replicas only")?;
        let mut config = Config::merge(settings::store(plane, ordinal), self.flags.clone(), given)?;

        // Serve the health port already now, as live but not ready. Waiting for the cluster or restoring a backup may
        // take longer than the startup probe allows.
        let admin = AdminServer::new("corten-store");
        let prepared = Shutdown::new();
        admin
            .readiness()
            .set(CHECK, Err("not started; see the log".to_owned()));
        let address = admin
            .serve(
                settings::listen(ports::STORE_METRICS),
                None,
                prepared.clone(),
            )
            .await?;
        let step = tokio::select! {
            biased;
            () = shutdown.wait() => return Ok(()),
            step = self.prepare(plane, ordinal, &mut config) => step?,
        };
        prepared.trigger();
        while tokio::net::TcpListener::bind(address).await.is_err() {
            sleep(POLL / 10).await;
        }

        let data_dir = config.data_dir.clone();
        let store = Store::build(config).await?;
        let gate = ready_once_voter(plane, ordinal, store.channel(), store.admin().readiness());
        let result = tokio::select! {
            biased;
            never = gate => match never {},
            result = store.run(shutdown) => result,
        };
        if let Step::Join(id) = step
            && result.is_err()
            && stored_identity(&data_dir)?.is_none()
            && let Ok(store) = members::connect(plane, "store", Consistency::Linearizable).await
        {
            // Joining the store failed and left no data on the volume, so remove the member. Its ID may be unusable for
            // good, because an earlier pod may already have received log entries under that ID.
            store.admin.remove(id).await?;
        }
        Ok(result?)
    }

    /// Waits and repairs the membership until this pod's store member can start, and adjusts `config` for that start.
    /// Returns the final step: resume, bootstrap or join.
    async fn prepare(
        &self,
        plane: &ControlPlane,
        ordinal: u8,
        config: &mut Config,
    ) -> Result<Step> {
        let mut previous = None;
        loop {
            let store = members::connect(plane, "store", Consistency::Linearizable).await;
            let membership = store.as_ref().ok().map(|store| &store.membership);
            let founder =
                std::fs::read_to_string(secret_file(FOUNDER)).is_ok_and(|uid| uid == self.pod_uid);
            let step = next_step(
                ordinal,
                stored_identity(&config.data_dir)?,
                membership,
                founder,
            );
            if previous.replace(step) != Some(step) {
                tracing::info!(?step, "preparing this pod's store member");
            }
            match step {
                Step::Found => return self.found(config).await.map(|()| step),
                Step::Resume | Step::Join(_) => {
                    let members = membership.iter().flat_map(|listed| &listed.members);
                    let peers: Vec<_> = members
                        .map(|member| {
                            format!(
                                "{}={}",
                                plane.store_pod(member.ordinal),
                                plane.peer_url(member.ordinal)
                            )
                        })
                        .collect();
                    config.initial_cluster = peers.join(",");
                    // The bootstrapping pod may have restarted before it wrote its first log entry. It must then still
                    // start as a new cluster, to write that entry.
                    if founder && peers.is_empty() {
                        config.initial_cluster_token.clone_from(&self.pod_uid);
                    } else {
                        config.initial_cluster_state = ClusterState::Existing;
                    }
                    return Ok(step);
                }
                Step::RemovePredecessor(id) => {
                    if let Err(error) = store?.admin.remove(id).await {
                        tracing::warn!("cannot remove member {id:x}, will retry: {error:#}");
                    }
                }
                Step::SetDataAside => set_aside(&config.data_dir)?,
                Step::RefuseForeignData => bail!(
                    "{} belongs to another cluster; delete this pod's volume if that cluster is no longer needed",
                    config.data_dir.display()
                ),
                Step::WaitForQuorum | Step::WaitForKeeper => {}
            }
            sleep(POLL).await;
        }
    }

    async fn found(&self, config: &mut Config) -> Result<()> {
        // Using the pod's UID as the cluster token gives each installation its own cluster ID.
        config.initial_cluster_token.clone_from(&self.pod_uid);
        let Some(backup) = &self.restore_from else {
            return Ok(());
        };
        let file = "/var/tmp/store.toml";
        std::fs::write(file, corten_base::config::to_table(&config)?.to_string())?;
        let status = tokio::process::Command::new(std::env::current_exe()?)
            .args(["restore", backup, "--config", file])
            .args(
                self.s3_endpoint
                    .iter()
                    .map(|url| format!("--s3-endpoint={url}")),
            )
            .status()
            .await?;
        ensure!(status.success(), "cannot restore {backup}");
        Ok(())
    }
}

/// Keeps the pod's readiness check failing until its store member is a voter, and never returns. A rolling update must
/// not restart the next member while this member is still a learner.
async fn ready_once_voter(
    plane: &ControlPlane,
    ordinal: u8,
    own: Channel,
    readiness: Readiness,
) -> Infallible {
    readiness.set(CHECK, Err("not a voter yet".to_owned()));
    let votes = |listed: Membership| {
        listed
            .at(ordinal)
            .is_some_and(|member| member.stage == Stage::Voter)
    };
    while !members::list(plane, own.clone(), Consistency::Linearizable)
        .await
        .is_ok_and(votes)
    {
        sleep(POLL).await;
    }
    drop(own);
    readiness.set(CHECK, Ok(()));
    std::future::pending().await
}

/// Renames the data directory of a removed store member, so that it can be inspected. Only the most recent such
/// directory is kept.
fn set_aside(data_dir: &Path) -> std::io::Result<()> {
    let aside = data_dir.with_extension("removed");
    crate::host::remove_path(&aside)?;
    std::fs::rename(data_dir, aside)
}

#[cfg(test)]
mod tests {
    use super::members::Member;
    use super::*;

    #[test]
    fn without_a_quorum_only_the_named_pod_founds_and_only_on_an_empty_volume() {
        assert_eq!(next_step(0, None, None, true), Step::Found);
        assert_eq!(next_step(0, None, None, false), Step::WaitForQuorum);
        assert_eq!(next_step(0, Some((1, 7)), None, true), Step::Resume);
    }

    #[test]
    fn with_a_quorum_volume_and_membership_decide() {
        for (stored, listed, expected) in [
            (Some((1, 7)), Some(Stage::Voter), Step::Resume),
            (Some((1, 7)), Some(Stage::Added), Step::Resume),
            (Some((1, 6)), Some(Stage::Added), Step::SetDataAside),
            (Some((1, 6)), None, Step::WaitForKeeper),
            (Some((2, 7)), Some(Stage::Voter), Step::RefuseForeignData),
            (None, Some(Stage::Voter), Step::RemovePredecessor(7)),
            (None, Some(Stage::Learner), Step::RemovePredecessor(7)),
            (None, Some(Stage::Added), Step::Join(7)),
            (None, None, Step::WaitForKeeper),
        ] {
            let member = listed.map(|stage| Member {
                id: 7,
                ordinal: 0,
                stage,
            });
            let membership = Membership {
                cluster_id: 1,
                members: Vec::from_iter(member),
            };
            assert_eq!(
                next_step(0, stored, Some(&membership), true),
                expected,
                "{stored:?} {listed:?}"
            );
        }
    }
}
