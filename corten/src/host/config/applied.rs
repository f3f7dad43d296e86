//! The settings that are in force on a host. They are kept in `/etc/corten/applied.json`, so that the host starts
//! without the API. `cluster.toml` beside it is a copy for the operator to read and edit.
//!
//! Invariant: once a host has `applied.json`, no content of `cluster.toml` changes what its roles start with.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use corten_base::pki::{write_private, write_public};
use serde::{Deserialize, Serialize};

use super::journal::Journal;
use super::{ClusterConfig, Installation, Labels};
use crate::host::layout::Layout;
use crate::host::{remove_path, render};

/// The comment at the top of a `cluster.toml` that Corten has written.
const HEADER: &str = "# A copy of the settings that are in force on this host. Editing it has no effect\n\
                      # until you run `corten config apply` on a server.\n";

/// The file below `/etc/corten` that lists, one on each line, the files that the host had before a configuration brought
/// the same ones.
const OWN_FILES: &str = "own-files";

/// The directory below `/etc/corten` that keeps an operator's edits of the configuration's files, once they are replaced.
const OVERWRITTEN: &str = "overwritten";

/// The content of `applied.json`: a host's part of the cluster's configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Applied {
    settings: ClusterConfig,
    /// [`ClusterConfig::node_labels`], which is no key of the document.
    node_labels: Labels,
    /// Whether the host catches up by itself when the cluster's configuration differs. It does not while it has
    /// settings of its own, from an older release or from `corten config apply --local`.
    pub(crate) follows_cluster: bool,
}

impl Applied {
    pub(crate) fn new(settings: &ClusterConfig, follows_cluster: bool) -> Self {
        Self {
            settings: settings.clone(),
            node_labels: settings.node_labels.clone(),
            follows_cluster,
        }
    }

    pub(crate) fn settings(&self) -> ClusterConfig {
        ClusterConfig {
            node_labels: self.node_labels.clone(),
            ..self.settings.clone()
        }
    }

    /// Reads the settings that are in force. Falls back to `cluster.toml` before the host is installed, on a host that
    /// an older release installed, and if `applied.json` is damaged. Returns `None` if there is neither file.
    pub(crate) fn load(layout: &Layout) -> Result<Option<Self>> {
        let is_installed = layout.host_file().exists();
        let path = layout.applied_file();
        let is_damaged = match fs::read(&path) {
            // A reset by an older release leaves the file behind.
            _ if !is_installed => false,
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
            Ok(bytes) => match serde_json::from_slice::<Self>(&bytes) {
                Ok(applied) if applied.settings.validate().is_ok() => return Ok(Some(applied)),
                _ => true,
            },
        };
        let path = layout.cluster_file();
        let read = || {
            let text = match fs::read_to_string(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                text => text?,
            };
            // Every key has a default, so an emptied file would silently give the host other networks.
            ensure!(
                !is_installed || !text.parse::<toml::Table>()?.is_empty(),
                "the file is empty; copy it from a server"
            );
            let mut settings: ClusterConfig = toml::from_str(&text)?;
            settings.include_files(&layout.config_dir())?;
            settings.validate()?;
            anyhow::Ok(Some(settings))
        };
        let settings = read().with_context(|| format!("cannot use {}", path.display()))?;
        Ok(settings.map(|settings| Self::new(&settings, is_damaged)))
    }

    /// Whether `applied.json` has exactly this content.
    pub(crate) fn is_saved(&self, layout: &Layout) -> bool {
        let bytes = fs::read(layout.applied_file()).unwrap_or_default();
        serde_json::from_slice::<Self>(&bytes).is_ok_and(|saved| {
            saved.settings() == self.settings() && saved.follows_cluster == self.follows_cluster
        })
    }

    /// Writes `applied.json` alone.
    pub(crate) fn record(&self, layout: &Layout) -> Result<()> {
        self.write(&layout.applied_file(), &serde_json::to_string(self)?)
    }

    /// Puts these settings in force for each unit's next start, with their files. Deletes the files that only the
    /// earlier settings had. A file that the operator made is never deleted, even if a configuration had it meanwhile.
    /// Fails, before it changes anything, if it would overwrite such a file with other content. An edit of
    /// a file of the configuration is kept in [`OVERWRITTEN`].
    pub(crate) fn save(&self, layout: &Layout) -> Result<()> {
        let earlier = Self::load(layout).ok().flatten();
        let earlier = earlier.filter(|_| layout.host_file().exists());
        let earlier = earlier.map(|applied| applied.settings.files);
        let earlier = earlier.unwrap_or_default();
        let files = &self.settings.files;
        let directory = layout.config_dir();
        let changed = Vec::from_iter(differing_files(&self.settings, layout));
        for name in &changed {
            let path = directory.join(name);
            if path.exists() && !earlier.contains_key(*name) {
                bail!(
                    "the configuration has a file {name}, and this host has its own {}; move that away",
                    path.display()
                );
            }
        }
        let mut own = own_files(layout);
        let is_adopted = |name: &&String| {
            !earlier.contains_key(*name) && !changed.contains(&name.as_str()) && !own.contains(name)
        };
        let adopted = Vec::from_iter(files.keys().filter(is_adopted).cloned());
        if !adopted.is_empty() && layout.host_file().exists() {
            own.extend(adopted);
            write_public(&directory.join(OWN_FILES), &own.join("\n"))?;
        }
        for (name, content) in &earlier {
            let is_obsolete = !files.contains_key(name) && !own.contains(name);
            if is_obsolete || changed.contains(&name.as_str()) {
                keep_edit(&directory, name, content)?;
            }
        }
        for name in changed {
            write_private(&directory.join(name), &files[name])?;
        }
        let is_obsolete = |name: &&String| !files.contains_key(*name) && !own.contains(name);
        for name in earlier.keys().filter(is_obsolete) {
            remove_path(&directory.join(name))?;
        }
        self.record(layout)?;
        self.write_copy(layout)
    }

    /// Makes `cluster.toml` show these settings. A file that already does is left alone, with its comments. Any other
    /// is kept as `cluster.toml.previous`, because it may have edits that were never applied.
    fn write_copy(&self, layout: &Layout) -> Result<()> {
        let path = layout.cluster_file();
        if let Ok(text) = fs::read_to_string(&path) {
            if shows(&text, &self.settings) {
                if !self.settings.files.is_empty() {
                    fs::set_permissions(&path, PermissionsExt::from_mode(0o600))?;
                }
                return Ok(());
            }
            write_private(&layout.previous_cluster_file(), &text)?;
        }
        self.write(
            &path,
            &format!("{HEADER}{}", toml::to_string(&self.settings)?),
        )
    }

    /// Writes a file with these settings. Only root may read it if they carry files, which may hold credentials.
    fn write(&self, path: &Path, text: &str) -> Result<()> {
        if self.settings.files.is_empty() {
            Ok(write_public(path, text)?)
        } else {
            Ok(write_private(path, text)?)
        }
    }
}

/// Copies the file `name` below `directory` to [`OVERWRITTEN`], unless it still has the `content` that Corten gave it.
fn keep_edit(directory: &Path, name: &str, content: &str) -> Result<()> {
    let found = fs::read(directory.join(name)).unwrap_or_default();
    if !found.is_empty() && found != content.as_bytes() {
        let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        let copy = directory.join(format!("{OVERWRITTEN}/{name}.{time}"));
        write_private(&copy, &String::from_utf8_lossy(&found))?;
        tracing::warn!(name, copy = %copy.display(), "replacing a file that was edited on this host");
    }
    Ok(())
}

/// The names that [`OWN_FILES`] lists.
fn own_files(layout: &Layout) -> Vec<String> {
    let text = fs::read_to_string(layout.config_dir().join(OWN_FILES)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Whether the `text` of a `cluster.toml` is not empty and has the same settings as `settings`.
fn shows(text: &str, settings: &ClusterConfig) -> bool {
    let Ok(mut parsed) = ClusterConfig::parse(text) else {
        return false;
    };
    parsed.node_labels.clone_from(&settings.node_labels);
    !text.trim().is_empty() && parsed == *settings
}

/// The names of the files of `settings` that are missing on the host, or have other content there.
fn differing_files<'a>(
    settings: &'a ClusterConfig,
    layout: &Layout,
) -> impl Iterator<Item = &'a str> {
    let directory = layout.config_dir();
    settings.files.iter().filter_map(move |(name, content)| {
        let found = fs::read_to_string(directory.join(name));
        (found.ok().as_ref() != Some(content)).then_some(name.as_str())
    })
}

/// Where this host's files or running units differ from the settings that are in force. Each sentence has the next
/// step.
pub fn differences(installation: &Installation) -> Vec<String> {
    let layout = &installation.layout;
    let mut found = Vec::new();
    let text = fs::read_to_string(layout.cluster_file()).unwrap_or_default();
    if !shows(&text, &installation.cluster) {
        let next = if installation.is_server() {
            "see `corten config diff`, then run `corten config apply`"
        } else {
            "change settings with `corten config set` on a server"
        };
        found.push(format!(
            "cluster.toml has changed and is not in force; {next}"
        ));
    }
    for name in differing_files(&installation.cluster, layout) {
        found.push(format!(
            "{name} differs from the cluster's file; `corten config apply` on a server puts it back, as any change \
             does, and keeps the edit in /etc/corten/{OVERWRITTEN}"
        ));
    }
    let is_server = installation.is_server();
    found.extend(super::unread::files(&layout.config_dir(), is_server));
    let restarting = Journal::unfinished(layout).map_or_else(Vec::new, |step| step.units);
    for unit in installation.all_units() {
        let name = unit.name();
        match render::is_outdated(installation, unit) {
            Ok(false) => {}
            Ok(true) if restarting.iter().any(|other| other == name) => found.push(format!(
                "{name} runs with earlier settings; the host daemon is about to restart it, so wait"
            )),
            Ok(true) if render::restart_changes_nothing(installation, unit) => found.push(format!(
                "{name} runs with an edited file; `corten config apply` on a server restarts it with the cluster's"
            )),
            Ok(true) => found.push(format!(
                "{name} runs with earlier settings; run `corten host restart {name}`"
            )),
            Err(error) => found.push(format!("{name} would not start again: {error:#}")),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::config::Stage;

    const NETWORKS: &str =
        "networks = { pods = '10.42.0.0/16', services = '10.43.0.0/16', dns = '10.43.0.10' }";

    fn installed(root: &Path, settings: &str) -> Installation {
        let mut installation = Installation::example(root);
        installation.cluster = ClusterConfig::parse(settings).unwrap();
        installation.advance(Stage::Installed).unwrap();
        installation.cluster.save(&installation.layout).unwrap();
        installation
    }

    #[test]
    fn no_content_of_cluster_toml_changes_the_settings_in_force() {
        let dir = tempfile::tempdir().unwrap();
        let installation = installed(dir.path(), NETWORKS);
        let layout = &installation.layout;
        assert_eq!(differences(&installation), [""; 0]);
        for text in ["", "address = ['a', 'b']", "networks.domain = 'other'"] {
            fs::write(layout.cluster_file(), text).unwrap();
            assert_eq!(ClusterConfig::load(layout).unwrap(), installation.cluster);
            assert!(differences(&installation)[0].contains("not in force"));
        }
        fs::remove_file(layout.cluster_file()).unwrap();
        assert_eq!(ClusterConfig::load(layout).unwrap(), installation.cluster);
    }

    #[test]
    fn nobody_is_asked_for_a_restart_that_the_host_daemon_is_about_to_do() {
        let dir = tempfile::tempdir().unwrap();
        let earlier = installed(dir.path(), NETWORKS);
        render::record_start(&earlier, crate::host::units::Unit::Host);
        let installation = installed(dir.path(), &format!("{NETWORKS}\nbackup.every = '1h'"));
        let asks = || {
            differences(&installation)
                .concat()
                .contains("corten host restart")
        };
        assert!(asks());
        let journal = Journal {
            step: "catch-up".to_owned(),
            previous: Applied::new(&earlier.cluster, true),
            next: Applied::new(&installation.cluster, true),
            units: vec!["host".to_owned()],
            ready_timeout: std::time::Duration::ZERO,
            starts: 1,
            stage: crate::host::config::journal::Stage::Applying,
        };
        let file = installation.layout.configuration_step_file();
        write_private(&file, &serde_json::to_string(&journal).unwrap()).unwrap();
        assert!(!asks());
    }

    #[test]
    fn a_damaged_record_gives_way_to_cluster_toml_but_never_to_the_defaults() {
        let dir = tempfile::tempdir().unwrap();
        let installation = installed(dir.path(), NETWORKS);
        let layout = &installation.layout;
        fs::write(layout.applied_file(), "").unwrap();
        assert_eq!(ClusterConfig::load(layout).unwrap(), installation.cluster);
        fs::write(layout.cluster_file(), HEADER).unwrap();
        let error = format!("{:#}", ClusterConfig::load(layout).unwrap_err());
        assert!(error.contains("cluster.toml: the file is empty"), "{error}");
    }

    #[test]
    fn an_edit_is_kept_when_its_file_is_put_back_or_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let files = "files = { 'files/a' = '1', 'files/b' = '1', 'files/c' = '1' }";
        let layout = installed(dir.path(), files).layout;
        let path = |name: &str| layout.config_dir().join(name);
        fs::write(path("files/a"), "edit of a").unwrap();
        fs::write(path("files/b"), "edit of b").unwrap();
        let next = ClusterConfig::parse("files = { 'files/a' = '1', 'files/c' = '2' }").unwrap();
        next.save(&layout).unwrap();
        let copies = fs::read_dir(path("overwritten/files")).unwrap();
        let mut kept =
            Vec::from_iter(copies.map(|copy| fs::read_to_string(copy.unwrap().path()).unwrap()));
        kept.sort();
        assert_eq!(kept, ["edit of a", "edit of b"]);
    }

    #[test]
    fn only_the_files_of_the_configuration_are_replaced_or_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let layout = installed(dir.path(), "files = { 'files/a' = '1', 'files/b' = '1' }").layout;
        let path = |name: &str| layout.config_dir().join(name);
        fs::write(path("files/own"), "mine").unwrap();
        let save = |text| ClusterConfig::parse(text).unwrap().save(&layout);
        let error = save("files = { 'files/a' = '2', 'files/own' = '2' }").unwrap_err();
        assert!(error.to_string().contains("move that away"), "{error}");
        assert_eq!(fs::read_to_string(path("files/a")).unwrap(), "1");
        // The operator's file becomes part of a configuration, which is then taken back.
        save("files.'files/own' = 'mine'").unwrap();
        save("files.'files/a' = '3'").unwrap();
        assert_eq!(fs::read_to_string(path("files/a")).unwrap(), "3");
        assert_eq!(fs::read_to_string(path("files/own")).unwrap(), "mine");
        assert!(!path("files/b").exists());
    }
}
