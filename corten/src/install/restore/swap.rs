//! Puts a restored store and its keys in place of the host's old ones, and keeps the journal that lets this continue.
//!
//! Entries are moved inside the store's directory, because that directory may be a mount point or a link to another
//! disk. Invariant: no unit starts while the host has a mixture of old and new files, not even after a reboot.

use std::fs::{self, File};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_base::pki::write_public;
use serde::{Deserialize, Serialize};

use crate::backup::files::{BEFORE_RESTORE, Files};
use crate::host::config::{ClusterConfig, HostConfig, Installation};
use crate::host::layout::Layout;
use crate::host::remove_path;
use crate::host::steps::Progress;
use crate::rollout::journal;

/// The name of the directory, inside the store's, in which the new store is built.
const BUILDING: &str = "restored";

/// All that a restore needs once the new store is built, so it continues without reading the backup again.
#[derive(Serialize, Deserialize)]
pub(super) struct Journal {
    /// The backup and the flags that the operator gave.
    pub(super) request: String,
    /// The backup's name and time, for the operator.
    pub(super) description: String,
    pub(super) phase: Phase,
    /// The name of the directories that get the old store and the old keys.
    pub(super) aside: String,
    /// The `host.toml` of the restored server. It has no generation, so the host daemon takes the next one.
    pub(super) host: HostConfig,
    /// The files to write into the configuration directory.
    pub(super) files: Files,
    /// Whether `files` replace all keys that the host has.
    pub(super) replaces_keys: bool,
    pub(super) store_dir: PathBuf,
    /// Whether this host has the address of a server that the workers know.
    pub(super) has_old_address: bool,
    /// The other servers whose Nodes are deleted.
    pub(super) lost: Vec<String>,
    /// The other servers whose Nodes stay, because they will join again with their pods.
    pub(super) kept: Vec<String>,
    /// The number of workers in the backup.
    pub(super) workers: usize,
}

/// How far the exchange of the host's files has come.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The new store is built. Some of the old files may have been set aside.
    Prepared,
    /// All old files are set aside. Some of the new files may be in place.
    Cleared,
    /// All new files are in place.
    Placed,
}

impl Journal {
    /// Reads the journal. `None` unless a restore was interrupted on this host.
    pub(super) fn load(layout: &Layout) -> Result<Option<Self>> {
        journal::load(&journal_file(layout), |path| {
            format!("{path} is damaged; delete its directory, and restore again")
        })
    }

    pub(super) fn save(&self, layout: &Layout) -> Result<()> {
        journal::save(&journal_file(layout), self)
    }

    /// Stops the host's units, sets its old files aside, and puts the new ones in place. Repeating it changes nothing.
    pub(super) async fn swap(&mut self, layout: &Layout, progress: Progress<'_>) -> Result<()> {
        let mut installation = Installation {
            layout: layout.clone(),
            cluster: ClusterConfig::default(),
            host: self.host.clone(),
        };
        if self.phase == Phase::Prepared {
            stop_units(&installation, progress).await?;
            set_store_aside(&self.store_dir, &self.aside, progress)?;
            if !self.files.0.is_empty() {
                copy_keys_aside(layout, &self.aside, progress)?;
            }
            if self.replaces_keys {
                crate::install::reset::remove_credentials(layout)?;
            }
            self.phase = Phase::Cleared;
            self.save(layout)?;
        }
        if self.phase == Phase::Cleared {
            self.files.write(&layout.config_dir())?;
            let building = building_dir(&self.store_dir);
            require_own(&building)?;
            move_entries(&building, &self.store_dir)?;
            remove_path(&building)?;
            remove_path(&layout.members_file())?;
            remove_path(&layout.servers_file())?;
            // Under a new ID, this server orphans the restored objects whose manifests it no longer has, and does not
            // prune them again.
            remove_path(&layout.manifests_id_file())?;
            // A server's old `host.toml` is replaced too. Its generation may be lower than the one in the restored
            // store, and the server would then halt itself.
            installation.advance(self.host.stage)?;
            self.phase = Phase::Placed;
            self.save(layout)?;
            progress("store", "restored, with this host as its only member");
        }
        Ok(remove_path(&layout.swap_marker())?)
    }
}

fn journal_file(layout: &Layout) -> PathBuf {
    layout.restore_dir().join("journal.json")
}

/// The directory in which the store that replaces the one in `store_dir` is built.
pub(super) fn building_dir(store_dir: &Path) -> PathBuf {
    store_dir.join(BUILDING)
}

/// Removes what an interrupted run has built for `store_dir` before it saved its journal.
pub(super) fn discard_building(store_dir: &Path) -> std::io::Result<()> {
    let building = building_dir(store_dir);
    remove_path(&building.with_extension("restoring"))?;
    remove_path(&building)
}

/// A name for the directories that get the old files. It differs for each restore.
pub(super) fn aside_name() -> String {
    let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    format!("{BEFORE_RESTORE}{now}-{:04x}", rand::random::<u16>())
}

/// Makes `dir` an empty directory that only its owner can enter.
pub(super) fn make_empty(dir: &Path) -> Result<()> {
    let make = || {
        remove_path(dir)?;
        fs::create_dir_all(dir.parent().unwrap_or(dir))?;
        fs::DirBuilder::new().mode(0o700).create(dir)
    };
    make().with_context(|| format!("cannot make {}", dir.display()))
}

/// Stops the daemon and the roles of an installed host, and keeps all units from starting until the file
/// [`Layout::swap_marker`] is removed. Containers keep running.
pub(super) async fn stop_units(installation: &Installation, progress: Progress<'_>) -> Result<()> {
    let layout = &installation.layout;
    write_public(&layout.swap_marker(), "")?;
    if layout.host_file().exists() {
        let manager = installation.units();
        let mut units = installation.all_units();
        // A unit whose link is missing was never installed.
        units.retain(|unit| layout.launcher(*unit).exists());
        // The units stop together, because without a quorum each waits in vain to hand over its Leases.
        let stops = units.into_iter().map(|unit| manager.stop(unit));
        futures::future::try_join_all(stops).await?;
        progress("units", "stopped; containers keep running");
    }
    Ok(())
}

/// Moves the store member's files in `store_dir` into its subdirectory `aside`.
pub(super) fn set_store_aside(store_dir: &Path, aside: &str, progress: Progress<'_>) -> Result<()> {
    let aside = store_dir.join(aside);
    require_own(&aside)?;
    move_entries(store_dir, &aside)?;
    if aside.exists() {
        let text = format!(
            "the old store is in {}; delete it when all is well",
            aside.display()
        );
        progress("aside", &text);
    }
    Ok(())
}

/// Copies the host's keys and settings, if it has keys, into the subdirectory `aside` of its configuration directory.
pub(super) fn copy_keys_aside(layout: &Layout, aside: &str, progress: Progress<'_>) -> Result<()> {
    if layout.pki_dir().exists() {
        let aside = layout.config_dir().join(aside);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&aside)?;
        Files::read(&layout.config_dir())?.write(&aside)?;
        progress(
            "aside",
            &format!("the old keys and settings are in {}", aside.display()),
        );
    }
    Ok(())
}

/// Fails unless `path` is missing, or a real directory of this user. The store's user owns the directory above it, and may
/// have put a link there before the store was stopped.
fn require_own(path: &Path) -> Result<()> {
    let is_own =
        |found: fs::Metadata| found.is_dir() && found.uid() == rustix::process::geteuid().as_raw();
    ensure!(
        fs::symlink_metadata(path).ok().is_none_or(is_own),
        "{} is not the directory that this restore has made; somebody may have taken over the store's user",
        path.display()
    );
    Ok(())
}

/// Moves a store member's files from the directory `from` into `to`, durably. `from` may be missing, and `to` is made
/// if there is something to move.
pub(super) fn move_entries(from: &Path, to: &Path) -> Result<()> {
    let is_of_member = |name: &str| {
        !name.starts_with(BEFORE_RESTORE) && !name.starts_with(BUILDING) && name != "lost+found"
    };
    let move_all = || -> std::io::Result<()> {
        if !from.exists() {
            return Ok(());
        }
        for entry in fs::read_dir(from)?.collect::<Result<Vec<_>, _>>()? {
            if is_of_member(&entry.file_name().to_string_lossy()) {
                fs::create_dir_all(to)?;
                fs::set_permissions(to, fs::Permissions::from_mode(0o700))?;
                fs::rename(entry.path(), to.join(entry.file_name()))?;
                File::open(to)?.sync_all()?;
            }
        }
        File::open(from)?.sync_all()
    };
    move_all().with_context(|| format!("cannot move {} to {}", from.display(), to.display()))
}

#[cfg(test)]
mod tests {
    use nix::mount::{MsFlags, mount, umount};

    use super::*;
    use crate::cluster::roles::Role;

    const MEMBER_FILES: [&str; 3] = ["identity", "state/CURRENT", "wal/1.wal"];

    fn write_member(dir: &Path, text: &str) {
        for name in MEMBER_FILES {
            write_public(&dir.join(name), text).unwrap();
        }
    }

    fn holds_member(dir: &Path, text: &str) -> bool {
        let is_same =
            |name: &&str| fs::read_to_string(dir.join(name)).is_ok_and(|found| found == text);
        MEMBER_FILES.iter().all(is_same)
    }

    /// The journal of a restore whose new store has `text` in each file.
    fn prepared(installation: &Installation, text: &str) -> Journal {
        let store_dir = installation.layout.data_dir().join("store");
        write_member(&building_dir(&store_dir), text);
        Journal {
            request: String::new(),
            description: String::new(),
            phase: Phase::Prepared,
            aside: format!("{BEFORE_RESTORE}{text}"),
            host: installation.host.clone(),
            files: Files::default(),
            replaces_keys: false,
            store_dir,
            has_old_address: false,
            lost: Vec::new(),
            kept: Vec::new(),
            workers: 0,
        }
    }

    #[tokio::test]
    async fn two_restores_keep_both_old_stores_on_a_disk_of_their_own() {
        let root = tempfile::tempdir().unwrap();
        let installation = Installation::example(root.path());
        let store = installation.layout.data_dir().join("store");
        fs::create_dir_all(&store).unwrap();
        let tmpfs = Some("tmpfs");
        mount(tmpfs, &store, tmpfs, MsFlags::empty(), None::<&str>).expect("needs root");
        write_member(&store, "0");
        let mut outcomes = Vec::new();
        for text in ["1", "2"] {
            let mut journal = prepared(&installation, text);
            outcomes.push(journal.swap(&installation.layout, &|_, _| {}).await);
        }
        let found = [
            ("before-restore-1", "0"),
            ("before-restore-2", "1"),
            ("", "2"),
        ]
        .map(|(dir, text)| holds_member(&store.join(dir), text));
        umount(&store).unwrap();
        outcomes.into_iter().collect::<Result<()>>().unwrap();
        assert_eq!(found, [true; 3]);
    }

    #[tokio::test]
    async fn a_link_in_the_place_of_the_new_store_is_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let installation = Installation::example(root.path());
        let mut journal = prepared(&installation, "new");
        let building = building_dir(&journal.store_dir);
        let elsewhere = root.path().join("elsewhere");
        fs::rename(&building, &elsewhere).unwrap();
        std::os::unix::fs::symlink(&elsewhere, &building).unwrap();
        assert!(
            journal
                .swap(&installation.layout, &|_, _| {})
                .await
                .is_err()
        );
        assert!(holds_member(&elsewhere, "new"));
    }

    #[tokio::test]
    async fn an_interrupted_swap_lets_no_unit_start_and_continues() {
        let root = tempfile::tempdir().unwrap();
        let installation = Installation::example(root.path());
        let layout = &installation.layout;
        let mut journal = prepared(&installation, "new");
        let store = journal.store_dir.clone();
        write_member(&store, "old");
        // A directory in its place makes the swap fail after it has set the old store aside.
        let content = crate::backup::files::Content {
            is_public: true,
            bytes: k8s_openapi::ByteString::default(),
        };
        journal.files.0.insert("blocked".to_owned(), content);
        let obstacle = layout.config_dir().join("blocked");
        fs::create_dir_all(&obstacle).unwrap();
        assert!(journal.swap(layout, &|_, _| {}).await.is_err());
        let start = || crate::host::units::register(&installation, Role::Store.into());
        assert!(start().unwrap_err().to_string().contains("corten restore"));

        fs::remove_dir(&obstacle).unwrap();
        for _ in 0..2 {
            let mut journal = Journal::load(layout).unwrap().unwrap();
            journal.swap(layout, &|_, _| {}).await.unwrap();
            assert!(holds_member(&store, "new"));
            assert!(holds_member(&store.join("before-restore-new"), "old"));
        }
        start().unwrap();
    }

    #[tokio::test]
    async fn a_restored_server_gets_the_host_file_of_the_journal_and_a_new_id_for_manifests() {
        let root = tempfile::tempdir().unwrap();
        let installation = Installation::example(root.path());
        let layout = &installation.layout;
        write_public(&layout.host_file(), "from before the restore").unwrap();
        write_public(&layout.manifests_id_file(), "old").unwrap();
        let mut journal = prepared(&installation, "new");
        journal.swap(layout, &|_, _| {}).await.unwrap();
        let host = HostConfig::load(layout).unwrap().unwrap();
        assert!(host.generation.is_none());
        assert!(!layout.manifests_id_file().exists());
    }
}
