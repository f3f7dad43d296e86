//! Tells whether a unit runs with the settings that it would get now. Each unit records a fingerprint of its settings
//! when it starts.
//!
//! Invariant: a fingerprint changes with what an operator sets, and not with what changes by itself, such as the list of
//! servers.

use std::path::{Path, PathBuf};

use anyhow::Result;
use corten_base::pki::write_private;
use corten_base::version::version;
use sha2::{Digest, Sha256};
use toml::Table;

use super::{local_overrides, role_table};
use crate::host::config::{ClusterConfig, Installation, Stage};
use crate::host::units::Unit;

/// The root of the host for which fingerprints are rendered. No file exists below it.
const NOWHERE: &str = "/nonexistent";

/// The fingerprint of the settings and files that `unit` would start with now. Fails if it could not start with them.
pub(crate) fn fingerprint(installation: &Installation, unit: Unit) -> Result<String> {
    let Unit::Role(role) = unit else {
        return shared_fingerprint(installation, unit);
    };
    // Render the real settings too, whose error names the file that is wrong.
    super::render(installation, role)?;
    let local = local_overrides(&installation.layout, role)?;
    with_local_overrides(installation, unit, local)
}

/// The fingerprint of what the cluster's configuration alone gives `unit`.
pub(crate) fn shared_fingerprint(installation: &Installation, unit: Unit) -> Result<String> {
    with_local_overrides(installation, unit, Table::new())
}

fn with_local_overrides(installation: &Installation, unit: Unit, local: Table) -> Result<String> {
    let cluster = &installation.cluster;
    let (settings, files) = match unit {
        Unit::Host if installation.is_server() => {
            let own = ClusterConfig {
                backup: cluster.backup.clone(),
                ..cluster.public_part()
            };
            (toml::to_string(&own)?, cluster.files_of_backups())
        }
        Unit::Host => (toml::to_string(&cluster.networks)?, Default::default()),
        Unit::Role(role) => {
            let mut host = installation.clone();
            host.layout.root = NOWHERE.into();
            host.host.stage = Stage::Installed;
            host.host.servers.clear();
            host.host.secondary_ip = Some(cluster.networks.family().other().unspecified());
            let table = role_table(&host, role, Path::new(NOWHERE), local)?;
            let files = cluster.files_named_by(&cluster.settings_of(role));
            (table.to_string(), files)
        }
    };
    let hash = Sha256::digest(serde_json::to_string(&(settings, files))?);
    Ok(hash.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Records the fingerprint of the settings with which `unit` starts. A failure is no reason not to start.
pub(crate) fn record_start(installation: &Installation, unit: Unit) {
    let record = || {
        let text = format!("{} {}", version(), fingerprint(installation, unit)?);
        anyhow::Ok(write_private(&path(installation, unit), &text)?)
    };
    if let Err(error) = record() {
        tracing::warn!("cannot record the settings of this start: {error:#}");
    }
}

/// Whether `unit` is known to have last started with the settings of `installation`.
pub(crate) fn is_current(installation: &Installation, unit: Unit) -> Result<bool> {
    Ok(recorded(installation, unit) == Some(fingerprint(installation, unit)?))
}

/// Whether `unit` is known to have last started with other settings than those of `installation`.
pub(crate) fn is_outdated(installation: &Installation, unit: Unit) -> Result<bool> {
    let wanted = fingerprint(installation, unit)?;
    Ok(recorded(installation, unit).is_some_and(|recorded| recorded != wanted))
}

/// The fingerprint that `unit` recorded. `None` if another release started it, whose defaults may differ.
fn recorded(installation: &Installation, unit: Unit) -> Option<String> {
    let text = std::fs::read_to_string(path(installation, unit)).ok()?;
    let (release, fingerprint) = text.split_once(' ')?;
    (release == version()).then(|| fingerprint.to_owned())
}

fn path(installation: &Installation, unit: Unit) -> PathBuf {
    let name = format!("config/{}.fingerprint", unit.name());
    installation.layout.run_dir().join(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Member;

    const AUDIT: &str =
        "roles.apiserver.security.audit_policy_file = 'files/audit'\nfiles.'files/audit' = ";

    #[test]
    fn a_change_outdates_only_the_units_that_it_affects() {
        let dir = tempfile::tempdir().unwrap();
        let mut installation = Installation::example(dir.path());
        installation.cluster = ClusterConfig::parse(&format!("{AUDIT}'1'")).unwrap();
        for unit in installation.all_units() {
            record_start(&installation, unit);
        }
        let another = Member {
            name: "h2".to_owned(),
            ip: [192, 0, 2, 2].into(),
        };
        installation.save_members(&[another]).unwrap();
        installation.host.stage = Stage::Installed;
        for (rest, expected) in [
            ("'1'", &[][..]),
            ("'2'", &["apiserver"]),
            ("'1'\napi_names = ['a.example.org']", &[]),
            ("'1'\nbackup.keep = 1", &["host"]),
            ("'1'\nroles.node-agent.max_pods = 1", &["node-agent"]),
            (
                "'1'\nnetworks.disable = ['ingress']",
                &["host", "apiserver", "controllers", "proxy"],
            ),
        ] {
            installation.cluster = ClusterConfig::parse(&format!("{AUDIT}{rest}")).unwrap();
            let mut units = installation.all_units();
            units.retain(|unit| is_outdated(&installation, *unit).unwrap());
            let names = Vec::from_iter(units.into_iter().map(Unit::name));
            assert_eq!(names, expected, "{rest}");
        }
    }
}
