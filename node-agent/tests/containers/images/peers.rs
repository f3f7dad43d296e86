//! A test harness that runs containerd and Corten's image store side by side, and compares the root file systems that
//! they unpack.

use std::collections::{BTreeMap, HashMap};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use corten_node_agent::container::rootfs::RootFs;
use corten_node_agent::images::{Images, ImagesConfig};
use corten_node_agent::supervisor::mounts::{mount_overlay, own_mount_namespace};
use corten_node_agent::traits::{
    ImageRecord, ImageRequest, ImageService, PodRef, PullPolicy, PullSecret,
};

use super::registry::digest;

/// A description of every observable property of each file in a root file system, by path.
type Listing = BTreeMap<PathBuf, String>;

pub struct Peers {
    _containerd: Daemon,
    pub images: Images,
    pub runtime: tokio::runtime::Runtime,
    pub dir: tempfile::TempDir,
    started: i64,
}

/// A process that is killed on drop.
pub struct Daemon(pub Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a program and returns its stdout, or its stderr as the error if it fails.
pub fn run(command: &mut Command) -> Result<String, String> {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(text(&output.stderr))
    }
}

/// A request to pull `image`, with one pull Secret for each `.dockerconfigjson` in `secrets`. The Secrets are named
/// `s0`, `s1` and so on.
pub fn request(image: &str, secrets: &[String]) -> ImageRequest {
    let secrets = secrets
        .iter()
        .enumerate()
        .map(|(index, docker_config)| PullSecret {
            name: format!("s{index}"),
            uid: Some(digest(docker_config.as_bytes())),
            content: docker_config.clone().into(),
        });
    ImageRequest {
        image: image.to_owned(),
        policy: PullPolicy::Always,
        secrets: secrets.collect(),
        pod: PodRef::of(&Default::default()),
    }
}

impl Peers {
    /// Starts containerd and opens Corten's image store in a temporary directory. Both read their `hosts.toml` files
    /// from its subdirectory `hosts`.
    pub fn start() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let config = format!(
            "version = 2\nroot = '{0}/root'\nstate = '{0}/state'\ngrpc.address = '{0}/socket'\n\
             disabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt']\n",
            dir.path().display()
        );
        std::fs::write(dir.path().join("containerd.toml"), config).expect("written");
        // containerd runs in its own mount namespace, so that its mounts vanish when it ends.
        let containerd = Command::new("unshare")
            .args([
                "--mount",
                "containerd",
                "--log-level=fatal",
                "--config=containerd.toml",
            ])
            .current_dir(&dir)
            .spawn();
        let config = ImagesConfig {
            root: dir.path().join("corten"),
            registries: Some(dir.path().join("hosts")),
            ..ImagesConfig::default()
        };
        let peers = Self {
            _containerd: Daemon(containerd.expect("containerd")),
            images: Images::open(config).expect("a store"),
            runtime: tokio::runtime::Runtime::new().expect("a runtime"),
            started: dir.path().metadata().expect("a directory").mtime(),
            dir,
        };
        peers
            .runtime
            .block_on(corten_base::poll::until("containerd serves", async || {
                peers.path("socket").exists().then_some(())
            }));
        peers
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a bash script in the test's temporary directory, and returns its output.
    pub fn shell(&self, script: &str) -> String {
        run(Command::new("bash")
            .args(["-euc", script])
            .current_dir(&self.dir))
        .unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    pub fn ctr(&self, arguments: &[&str]) -> Result<String, String> {
        run(Command::new("ctr")
            .args(["--connect-timeout=2m", "--address"])
            .arg(self.path("socket"))
            .args(arguments)
            .current_dir(&self.dir))
    }

    /// Pulls `image` with containerd. `user` is empty, or has the form `name:password`.
    pub fn their_pull(&self, image: &str, user: &str) -> Result<String, String> {
        self.ctr(&["images", "pull", "--hosts-dir=hosts", "--user", user, image])
    }

    pub fn our_pull(&self, image: &str, secrets: &[String]) -> Result<ImageRecord, String> {
        let pulled = self
            .runtime
            .block_on(self.images.ensure_present(&request(image, secrets), None));
        pulled
            .map(|it| it.record)
            .map_err(|error| error.to_string())
    }

    /// Pulls `image` with both containerd and Corten, and asserts that both succeed and unpack the same files.
    pub fn pull_and_compare(&self, image: &str) -> ImageRecord {
        self.their_pull(image, "")
            .unwrap_or_else(|error| panic!("containerd: {image}: {error}"));
        let record = self
            .our_pull(image, &[])
            .unwrap_or_else(|error| panic!("{error}"));
        self.compare(image, &record);
        record
    }

    /// Asserts that containerd's mount of `image` has the same files as Corten's mount, and as the copy that Corten
    /// would make for a `VOLUME`.
    pub fn compare(&self, image: &str, record: &ImageRecord) {
        let dir = tempfile::tempdir_in(&self.dir).expect("a directory");
        let mounted = || {
            own_mount_namespace().expect("a namespace");
            let theirs = dir.path().join("theirs");
            std::fs::create_dir(&theirs).expect("a directory");
            self.ctr(&[
                "images",
                "mount",
                "--rw",
                image,
                theirs.to_str().expect("text"),
            ])
            .expect("mounted");
            mount_overlay(dir.path(), &record.layers, None, true, None).expect("mounted");
            RootFs(&record.layers)
                .copy("/".as_ref(), &dir.path().join("copy"))
                .expect("copied");
            ["theirs", "rootfs", "copy"].map(|it| self.list(&dir.path().join(it)))
        };
        let [mut theirs, ours, copy] =
            std::thread::scope(|scope| scope.spawn(mounted).join()).expect("listed");
        assert_same(image, &theirs, &ours);
        theirs.retain(|_, it| !it.is_empty());
        assert_same(&format!("the copy of {image}"), &theirs, &copy);
    }

    fn list(&self, root: &Path) -> Listing {
        let mut listing = Listing::new();
        let mut inodes = HashMap::new();
        let mut pending = vec![PathBuf::new()];
        while let Some(relative) = pending.pop() {
            let path = root.join(&relative);
            let Ok(it) = path.symlink_metadata() else {
                // A name that is listed but does not exist is a whiteout, which overlayfs lists in a directory that is
                // not merged.
                listing.insert(relative, String::new());
                continue;
            };
            let mut names: Vec<_> = it
                .is_dir()
                .then(|| path.read_dir().expect("listed"))
                .into_iter()
                .flatten()
                .flatten()
                .map(|it| relative.join(it.file_name()))
                .collect();
            names.sort();
            pending.extend(names);
            let content = it
                .is_file()
                .then(|| digest(&std::fs::read(&path).expect("read")));
            let attributes: BTreeMap<_, _> = xattr::list(&path)
                .expect("attributes")
                .map(|name| (name.clone(), xattr::get(&path, name).ok()))
                .collect();
            // A directory without its own tar entry has the time at which it was unpacked, so that time is not
            // compared.
            let is_now = it.is_dir()
                && (self.started..=jiff::Timestamp::now().as_second()).contains(&it.mtime());
            let time = (!is_now).then(|| (it.mtime(), it.mtime_nsec()));
            let inode =
                (!it.is_dir()).then(|| inodes.entry(it.ino()).or_insert(relative.clone()).clone());
            let facts = (
                it.uid(),
                it.gid(),
                it.rdev(),
                time,
                path.read_link().ok(),
                inode,
                attributes,
                content,
            );
            listing.insert(relative, format!("{:o} {facts:?}", it.mode()));
        }
        listing
    }
}

fn assert_same(image: &str, theirs: &Listing, ours: &Listing) {
    for path in theirs.keys().chain(ours.keys()) {
        assert_eq!(
            theirs.get(path),
            ours.get(path),
            "{image}: {path:?}, with containerd on the left"
        );
    }
}
