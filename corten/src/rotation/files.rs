//! What each phase of a rotation does to a host's PKI directory.
//!
//! Invariant: a phase can be repeated, and after each single write the host's files work with those of the other hosts.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use corten_base::pki::{Authority, write_private, write_public};
use serde::{Deserialize, Serialize};

use super::keys::{NewKeys, common_name};
use super::record::{Phase, Rotation};
use crate::cluster::certificates::split;
use crate::cluster::identities::{CA, FRONT_PROXY_CA};
use crate::cluster::pki::{CA_CHAIN, Pki, SERVICE_ACCOUNT_KEY, SERVICE_ACCOUNT_KEYS};
use crate::host::certificates;
use crate::host::config::Installation;
use crate::rollout::journal;

/// The subdirectory of the PKI directory that holds all files that are needed only during a CA rotation.
const DIR: &str = "rotation";
const JOURNAL: &str = "rotation/journal.json";

/// The last step of a CA rotation that this host was given, saved on its disk. With this record the host can finish the
/// step without the API server, which the step may have stopped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Journal {
    pub(crate) rotation: Rotation,
    pub(crate) is_done: bool,
}

impl Journal {
    /// Reads the host's rotation journal. `None` if no rotation is in progress on this host.
    pub(crate) fn load(pki: &Pki) -> Result<Option<Self>> {
        journal::load(&pki.path(JOURNAL), |path| format!("cannot use {path}"))
    }

    pub(super) fn save(&self, pki: &Pki) -> Result<()> {
        journal::save(&pki.path(JOURNAL), self)
    }

    /// Deletes the host's rotation directory, with the journal and the server's exchange key.
    pub(crate) fn remove(pki: &Pki) -> Result<()> {
        Ok(crate::host::remove_path(&pki.path(DIR))?)
    }

    /// Whether the host has finished the last phase.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_done && self.rotation.phase == Phase::Retire
    }

    /// Whether the record `next` is a step forward from this journal. The check is needed because an old, validly
    /// signed record can reappear, as after a restore from a backup.
    pub(super) fn precedes(&self, next: &Rotation) -> bool {
        if self.rotation.id == next.id {
            self.rotation.phase < next.phase
        } else {
            // A different rotation may also replace this rotation while this one is still in the `Trust` phase. Nothing
            // has been signed with its new keys at that point, so it can safely be abandoned, for example if those keys
            // were lost.

            next.succeeds(&self.rotation)
                || (self.rotation.phase == Phase::Trust && !self.rotation.succeeds(next))
        }
    }
}

/// Writes this host's key and CA files for the current phase of `rotation`. A worker may skip phases, but a server must
/// have gone through the earlier phases.
pub(super) fn write(installation: &Installation, rotation: &Rotation) -> Result<()> {
    let pki = installation.pki();
    pki.repair();
    let trust = |ca: &str, new: &str| trust(&pki.authority(ca).0, new, rotation.phase);
    if !installation.is_server() {
        trust(CA, rotation.certificate(CA)?)?;
        // Update the spare copy at once, so that a repair cannot bring a retired CA back.
        pki.repair();
        return Ok(());
    }
    let keys = NewKeys::of(rotation, &pki, &installation.host.name)
        .context("this server has not got the new keys")?;
    let front_proxy = next_front_proxy(&pki, rotation)?;
    for (ca, new) in &rotation.certificates {
        trust(ca, new)?;
    }
    trust(FRONT_PROXY_CA, front_proxy.cert_pem())?;
    match rotation.phase {
        Phase::Trust => {
            let old = std::fs::read_to_string(pki.path(SERVICE_ACCOUNT_KEY))?;
            write_private(
                &pki.path(SERVICE_ACCOUNT_KEYS),
                &format!("{old}\n{}", keys.file(SERVICE_ACCOUNT_KEY)?),
            )?;
        }
        Phase::Sign => {
            // Write the cross-certificate chain before the keys, because the host daemon may issue the API server's
            // certificate as soon as it sees the new CA key.
            write_public(&pki.path(CA_CHAIN), &rotation.chain)?;
            write_private(&pki.authority(FRONT_PROXY_CA).1, front_proxy.key_pem())?;
            for (name, text) in &keys.0 {
                let write = if name.ends_with(".key") {
                    write_private
                } else {
                    write_public
                };
                write(&pki.path(name), text)?;
            }
        }
        Phase::Renew => {}
        Phase::Retire => unless_absent(std::fs::remove_file(pki.path(SERVICE_ACCOUNT_KEYS)))?,
    }
    certificates::issue(installation)
}

/// Adds the CA certificate `new` to the bundle at `path`. In the `Retire` phase, all other certificates are removed
/// from the bundle.
fn trust(path: &Path, new: &str, phase: Phase) -> Result<()> {
    let present =
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut bundle = split(&present);
    let new = split(new);
    bundle.retain(|it| phase != Phase::Retire && !new.contains(it));
    bundle.extend(new);
    if bundle.concat() != present {
        write_public(path, &bundle.concat())?;
    }
    Ok(())
}

/// Returns this server's new front-proxy CA for `rotation`, and creates it at the first call. Each server has its own
/// front-proxy CA, so each creates the successor itself.
fn next_front_proxy(pki: &Pki, rotation: &Rotation) -> Result<Authority> {
    let dir = pki.path(DIR);
    let name = format!("{FRONT_PROXY_CA}-{}", rotation.id);
    if !dir.join(format!("{name}.crt")).exists() {
        Authority::create(&common_name(
            FRONT_PROXY_CA,
            &format!("{}-{:08x}", rotation.id, rand::random::<u32>()),
        ))?
        .write(&dir, &name)?;
    }
    Ok(Authority::load(&dir, &name)?)
}

fn unless_absent(result: std::io::Result<()>) -> std::io::Result<()> {
    result.or_else(|error| {
        if error.kind() == ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })
}
