//! Tells whether a unit runs with the settings that it would get now. When a unit starts, it records a fingerprint of its
//! settings, and of the bytes that its files have on the disk.
//!
//! Invariant: a fingerprint changes with what an operator sets, and not with what changes by itself, such as the list of
//! servers or a certificate.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use corten_base::pki::write_private;
use corten_base::version::version;
use sha2::{Digest, Sha256};
use toml::Table;

use super::{digest, environment, local_overrides, role_table};
use crate::cluster::roles::Role;
use crate::host::config::{ClusterConfig, Installation, Stage};
use crate::host::units::Unit;

/// The root of the host for which fingerprints are rendered. No file exists below it.
const NOWHERE: &str = "/nonexistent";

/// Where a fingerprint takes the content of the configuration's files from.
#[derive(Clone, Copy, PartialEq)]
enum Source {
    /// The configuration's own copy, which the next change writes to the disk.
    Configuration,
    /// The disk, where an operator may have edited them.
    Disk,
}

/// The fingerprint of the settings and files that `unit` should run with. Fails if it could not start with them.
pub(crate) fn fingerprint(installation: &Installation, unit: Unit) -> Result<String> {
    of_host(installation, unit, Source::Configuration)
}

/// The fingerprint of the settings and files that `unit` would load if it started now.
pub(crate) fn fingerprint_on_disk(installation: &Installation, unit: Unit) -> Result<String> {
    of_host(installation, unit, Source::Disk)
}

/// The fingerprint of what the cluster's configuration alone gives `unit`. Reads no file.
pub(crate) fn shared_fingerprint(installation: &Installation, unit: Unit) -> Result<String> {
    let inputs = settings_and_files(installation, unit, Table::new())?;
    Ok(hash(serde_json::to_string(&inputs)?))
}

fn of_host(installation: &Installation, unit: Unit, source: Source) -> Result<String> {
    let layout = &installation.layout;
    let mut local = Table::new();
    let mut paths = Vec::new();
    if let Unit::Role(role) = unit {
        paths = read_at_start(role, &super::render(installation, role)?.parse()?);
        local = local_overrides(layout, role)?;
    } else if installation.host.has_kubelet {
        local = local_overrides(layout, Role::NodeAgent)?;
    }
    let (settings, files) = settings_and_files(installation, unit, local)?;
    paths.extend(files.keys().map(|name| layout.config_dir().join(name)));
    let mut digests = BTreeMap::new();
    for path in &paths {
        digests.insert(path, file_digest(installation, path, source)?);
    }
    let variables = (unit == Unit::Role(Role::NodeAgent)).then(|| environment(layout));
    Ok(hash(serde_json::to_string(&(
        settings, digests, variables,
    ))?))
}

/// The paths in the `settings` of `role` of the files that the role reads only when it starts. Certificates, keys and the
/// files that a role reloads by itself are left out, because their changes need no restart.
fn read_at_start(role: Role, settings: &Table) -> Vec<PathBuf> {
    let keys: &[&str] = match role {
        Role::Apiserver => &[
            "security.admission_control_config_file",
            "security.audit_policy_file",
            "security.audit_webhook_config_file",
            "security.authentication_token_webhook_config_file",
            "security.authorization_webhook_config_file",
        ],
        Role::Scheduler => &["kube_scheduler_config_file"],
        Role::NodeAgent => &["image_credential_provider_config"],
        Role::Store | Role::Controllers | Role::Proxy => &[],
    };
    let path = |key: &&str| {
        let value = match key.split_once('.') {
            Some((table, key)) => settings.get(table)?.get(key)?,
            None => settings.get(*key)?,
        };
        Some(PathBuf::from(value.as_str()?)).filter(|path| path.is_absolute())
    };
    keys.iter().filter_map(path).collect()
}

/// The digest of the file at `path`. `source` matters only if the configuration has that file.
fn file_digest(installation: &Installation, path: &Path, source: Source) -> Result<String> {
    let name = path.strip_prefix(installation.layout.config_dir()).ok();
    let content = name.and_then(|name| installation.cluster.files.get(name.to_str()?));
    match (content, source) {
        (Some(content), Source::Configuration) => Ok(hash(content)),
        (Some(_), Source::Disk) => Ok(std::fs::read(path).map(hash).unwrap_or_default()),
        (None, _) => digest::of_file(path),
    }
}

fn hash(bytes: impl AsRef<[u8]>) -> String {
    let hash = Sha256::digest(bytes);
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The settings of `unit` without what changes by itself, and the files of the configuration that they name.
fn settings_and_files(
    installation: &Installation,
    unit: Unit,
    local: Table,
) -> Result<(String, BTreeMap<&str, &str>)> {
    let cluster = &installation.cluster;
    let of_worker = || {
        let hardening = if cluster.hardened { "hardened" } else { "" };
        anyhow::Ok(toml::to_string(&cluster.networks)? + hardening)
    };
    Ok(match unit {
        Unit::Host if installation.is_server() => {
            let own = ClusterConfig {
                backup: cluster.backup.clone(),
                ..cluster.public_part()
            };
            (toml::to_string(&own)?, cluster.files_of_backups())
        }
        // On a worker with a kubelet, the host daemon runs the pod network with the node agent's settings.
        Unit::Host if installation.host.has_kubelet => {
            let of_agent = settings_and_files(installation, Role::NodeAgent.into(), local)?.0;
            (of_worker()? + &of_agent, Default::default())
        }
        Unit::Host => (of_worker()?, Default::default()),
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
    })
}

/// Records the fingerprint of the settings with which `unit` starts. A failure is no reason not to start.
pub(crate) fn record_start(installation: &Installation, unit: Unit) {
    let record = || {
        let text = format!("{} {}", version(), fingerprint_on_disk(installation, unit)?);
        anyhow::Ok(write_private(&path(installation, unit), &text)?)
    };
    if let Err(error) = record() {
        // The record of an earlier start would be taken for that of this one. There may be none to remove.
        let _ = std::fs::remove_file(path(installation, unit));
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

/// Whether `unit` is known to run with exactly what it would load if it started now.
pub(crate) fn restart_changes_nothing(installation: &Installation, unit: Unit) -> bool {
    let on_disk = fingerprint_on_disk(installation, unit);
    on_disk.is_ok_and(|on_disk| recorded(installation, unit) == Some(on_disk))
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
    use crate::host::config::Kind;

    const AUDIT: &str =
        "roles.apiserver.security.audit_policy_file = 'files/audit'\nfiles.'files/audit' = ";

    #[test]
    fn a_role_that_has_loaded_an_edited_file_stays_outdated_when_the_file_is_put_back() {
        let dir = tempfile::tempdir().unwrap();
        let mut installation = Installation::example(dir.path());
        installation.cluster = ClusterConfig::parse(&format!("{AUDIT}'1'")).unwrap();
        let file = installation.layout.config_dir().join("files/audit");
        let unit = Role::Apiserver.into();
        write_private(&file, "edited").unwrap();
        record_start(&installation, unit);
        assert!(restart_changes_nothing(&installation, unit));
        write_private(&file, "1").unwrap();
        assert!(is_outdated(&installation, unit).unwrap());
        record_start(&installation, unit);
        assert!(is_current(&installation, unit).unwrap());
    }

    #[test]
    fn the_node_agents_settings_outdate_the_host_daemon_only_beside_a_kubelet() {
        for has_kubelet in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let mut installation = Installation::example(dir.path());
            installation.host.kind = Kind::Node;
            installation.host.has_kubelet = has_kubelet;
            record_start(&installation, Unit::Host);
            let changed = ClusterConfig::parse("roles.node-agent.overlay = 'direct'").unwrap();
            installation.cluster.roles = changed.roles;
            assert_eq!(is_outdated(&installation, Unit::Host).unwrap(), has_kubelet);
        }
    }

    #[test]
    fn a_file_of_the_host_outdates_a_role_only_if_the_role_reads_it_once() {
        for (role, key, expected) in [
            (Role::Apiserver, "security.audit_policy_file", true),
            (Role::Scheduler, "kube_scheduler_config_file", true),
            (Role::NodeAgent, "image_credential_provider_config", true),
            (Role::Apiserver, "security.authentication_config", false),
            (Role::Apiserver, "tls_cert_file", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let installation = Installation::example(dir.path());
            let file = dir.path().join("own");
            let setting = format!("{key} = '{}'", file.display());
            write_private(&installation.layout.role_overrides(role), &setting).unwrap();
            write_private(&file, "1").unwrap();
            record_start(&installation, role.into());
            assert!(is_current(&installation, role.into()).unwrap(), "{key}");
            write_private(&file, "2").unwrap();
            let is_outdated = is_outdated(&installation, role.into()).unwrap();
            assert_eq!(is_outdated, expected, "{key}");
        }
    }

    #[test]
    fn a_change_outdates_only_the_units_that_it_affects() {
        let dir = tempfile::tempdir().unwrap();
        let mut installation = Installation::example(dir.path());
        installation.cluster = ClusterConfig::parse(&format!("{AUDIT}'1'")).unwrap();
        installation.cluster.save(&installation.layout).unwrap();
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
