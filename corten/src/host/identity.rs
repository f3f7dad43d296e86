//! Ties a host's identity, which is its name, its keys and its store member, to one machine.
//!
//! A copy of a disk has all of the host's files, so the evidence comes from elsewhere. [`machine`] compares the
//! hardware with what `host.toml` records, and [`holder`] asks the network whether another machine has the identity.
//!
//! Invariant: evidence that cannot be had refuses nothing, so a host starts while the rest of its cluster is down.

pub mod holder;
pub mod machine;

use std::net::IpAddr;

use anyhow::{Result, bail};
use corten_base::tls::peer_identity;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use self::machine::Hardware;
use super::certificates;
use super::config::{HostConfig, Installation, Kind, Stage};
use crate::cluster::identities::{HOST, NODE_CLIENT};

/// Why this machine may not run under the identity in its `host.toml`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The disk was set up on another machine.
    #[error(
        "this disk has the identity of {host}, but this is another machine: {difference}. \
         If it is a copy, run `corten reset`, which leaves the original alone. \
         If the disk has moved here or hardware was replaced, run `corten host take-over` \
         (docs/runbooks/cloned-host.md)"
    )]
    OtherMachine {
        /// The host's kind, name and address.
        host: String,
        /// How the hardware differs from the record.
        difference: String,
    },
    /// Another machine was found to run under the identity.
    #[error(
        "this disk has the identity of {host}, which another machine holds: {evidence}. \
         Run `corten reset` here, which leaves the other machine alone. \
         If that machine is gone for good, run `corten host take-over` (docs/runbooks/cloned-host.md)"
    )]
    Superseded {
        /// The host's kind, name and address.
        host: String,
        /// What showed the other machine.
        evidence: String,
    },
    /// The name or kind in `host.toml` is not that of the host's keys.
    #[error(
        "host.toml has {key} = \"{edited}\", but this host was set up with {key} = \"{original}\". \
         Put the old value back. To change it, then run `corten reset` and join again"
    )]
    Edited {
        /// The key of `host.toml` that was changed.
        key: &'static str,
        /// The value that the key has now.
        edited: String,
        /// The value that the host's keys were issued for.
        original: String,
    },
}

/// Why this machine may not run under the identity in its `host.toml`, with the next step. `None` if it may. Reads only
/// local state.
pub fn problem(installation: &Installation) -> Option<String> {
    check(installation).err().map(|refusal| refusal.to_string())
}

/// Checks the identity against what this machine knows by itself, without the network.
pub fn check(installation: &Installation) -> Result<(), Refusal> {
    let host = &installation.host;
    if let Some(evidence) = &host.superseded {
        return Err(Refusal::Superseded {
            host: describe(host),
            evidence: evidence.clone(),
        });
    }
    if let Some(recorded) = &host.machine
        && let Some(difference) = Hardware::read().and_then(|now| recorded.difference(&now))
    {
        return Err(Refusal::OtherMachine {
            host: describe(host),
            difference,
        });
    }
    check_unedited(installation)
}

/// Checks the identity as [`check`] does, and then asks the network whether another machine holds it, which takes at
/// most a few seconds. Such a machine is recorded in `host.toml`, so the refusal outlasts that machine's next downtime.
pub async fn verify(installation: &Installation) -> Result<(), Refusal> {
    check(installation)?;
    if installation.host.stage != Stage::Installed {
        return Ok(());
    }
    match Box::pin(holder::find(installation)).await {
        Some(evidence) => Err(supersede(installation, evidence)),
        None => Ok(()),
    }
}

/// Records in `host.toml` that another machine holds the identity, and returns the refusal.
pub(crate) fn supersede(installation: &Installation, evidence: String) -> Refusal {
    let saved = reload(installation).and_then(|mut current| {
        current.host.superseded = Some(evidence.clone());
        current.advance(Stage::Installed)
    });
    if let Err(error) = saved {
        tracing::error!("cannot record that another machine holds this identity: {error:#}");
    }
    Refusal::Superseded {
        host: describe(&installation.host),
        evidence,
    }
}

/// The installation with `host.toml` as it is now. Fails unless the host is completely installed.
pub(crate) fn reload(installation: &Installation) -> Result<Installation> {
    match HostConfig::load(&installation.layout)? {
        Some(host) if host.stage == Stage::Installed => Ok(Installation {
            host,
            ..installation.clone()
        }),
        _ => bail!("the host is joining or leaving"),
    }
}

/// Fails if the name or kind in `host.toml` is not the one that the host's keys were issued for. The keys are the
/// record, because whoever edits `host.toml` would also edit a second copy of the name in it.
pub(crate) fn check_unedited(installation: &Installation) -> Result<(), Refusal> {
    let host = &installation.host;
    let pki = installation.pki();
    let certified = CertificateDer::from_pem_file(pki.tls(NODE_CLIENT).cert)
        .ok()
        .and_then(|certificate| peer_identity(&certificate).ok());
    // Before the installation is complete, the directory may still have the keys of the host that a backup came from.
    let Some(certified) = certified.filter(|_| host.stage == Stage::Installed) else {
        return Ok(());
    };
    if let Some(name) = certified.common_name.strip_prefix("system:node:")
        && name != host.name
    {
        return Err(Refusal::Edited {
            key: "name",
            edited: host.name.clone(),
            original: name.to_owned(),
        });
    }
    let has_server_keys = pki.path("ca.key").exists() || pki.tls(HOST).cert.exists();
    let (edited, original) = match (host.kind, has_server_keys) {
        (Kind::Server, false) => ("server", "node"),
        (Kind::Node, true) => ("node", "server"),
        _ => return Ok(()),
    };
    Err(Refusal::Edited {
        key: "kind",
        edited: edited.to_owned(),
        original: original.to_owned(),
    })
}

/// Saves `ip` as the host's address, and renews a server's certificates for it. Restarts nothing.
pub(crate) fn save_address(installation: &mut Installation, ip: IpAddr) -> Result<()> {
    let members = installation.members();
    let host = &mut installation.host;
    host.previous_ip = (host.previous_ip != Some(ip)).then_some(host.ip);
    host.ip = ip;
    host.generation = host.generation.map(holder::Generation::after_move);
    installation.advance(Stage::Installed)?;
    if let [_own, others @ ..] = &members[..] {
        installation.save_members(others)?;
        certificates::issue(installation)?;
    }
    if installation.host.has_kubelet {
        let flags = super::kubelet::write_files(installation)?;
        tracing::warn!(
            "restart the kubelet: {} has the new address",
            flags.display()
        );
    }
    Ok(())
}

/// Stops the roles and then the containers of a host whose identity another machine holds. The node agent is not asked
/// to stop the pods, because it would report them as ended while they run on the other machine.
pub(crate) async fn halt(installation: &Installation) -> Result<()> {
    /// The time that containers have between SIGTERM and SIGKILL.
    const GRACE: std::time::Duration = std::time::Duration::from_secs(10);

    let units = installation.units();
    let stops = installation.roles().iter();
    let stops = stops.map(|role| units.stop((*role).into()));
    let stopped = futures::future::join_all(stops).await;
    let paths = installation.layout.paths();
    tokio::task::spawn_blocking(move || super::detach::terminate_pods(&paths, GRACE)).await??;
    stopped.into_iter().collect()
}

fn describe(host: &HostConfig) -> String {
    let kind = match host.kind {
        Kind::Server => "server",
        Kind::Node => "worker",
    };
    format!("the {kind} {} ({})", host.name, host.ip)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::pki::Pki;

    fn installed(dir: &tempfile::TempDir) -> Installation {
        let mut installation = Installation::example(dir.path());
        Pki::ensure(&installation.layout.pki_dir()).unwrap();
        certificates::issue(&installation).unwrap();
        installation.advance(Stage::Installed).unwrap();
        installation
    }

    #[test]
    fn an_edited_name_is_refused_and_gets_no_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let mut installation = installed(&dir);
        assert_eq!(problem(&installation), None);
        installation.host.name = "h2".to_owned();
        assert!(certificates::issue(&installation).is_err());
        let problem = problem(&installation).unwrap();
        assert!(problem.contains("set up with name = \"h1\""), "{problem}");
    }

    #[test]
    fn an_edited_kind_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mut installation = installed(&dir);
        installation.host.kind = Kind::Node;
        let as_worker = problem(&installation).unwrap();
        assert!(as_worker.contains("set up with kind = \"server\""));

        let pki = installation.pki();
        std::fs::remove_file(pki.path("ca.key")).unwrap();
        std::fs::remove_file(pki.tls(HOST).cert).unwrap();
        assert_eq!(problem(&installation), None);
        installation.host.kind = Kind::Server;
        let as_server = problem(&installation).unwrap();
        assert!(as_server.contains("set up with kind = \"node\""));
    }

    #[test]
    fn a_host_that_was_superseded_stays_refused() {
        let dir = tempfile::tempdir().unwrap();
        let installation = installed(&dir);
        let refusal = supersede(&installation, "it answers".to_owned());
        assert_eq!(check(&reload(&installation).unwrap()), Err(refusal));
    }
}
