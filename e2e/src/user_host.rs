//! A host with an ordinary user, for `corten up --rootless`. It is a set of mount, network and PID namespaces, in which
//! the user and the subordinate IDs exist only through mounts over the files in `/etc`.
//!
//! Invariant: the real host's files stay as they are, and every process of the host ends with it.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::cluster::{binary, keep_logs};
use crate::machine::output;
use crate::registry::Registry;

/// The name of the ordinary user.
pub const USER: &str = "ann";
/// An address of the host that is not a loopback address, as those of other machines are not.
pub const ADDRESS: &str = "192.0.2.10";
/// The user's ID, and the first subordinate ID.
const UID: u32 = 61_000;
const FIRST_SUBORDINATE_ID: u32 = 2_000_000;

/// The script of the host's PID 1, with the host's directory, the directory of `corten`, the user's ID and the first
/// subordinate ID as arguments. It reaps orphans until its input is closed.
///
/// The home directory is mounted as hardened hosts do. The name server is on loopback, as systemd-resolved's is.
const INIT: &str = r#"
    cd "$1"
    mkdir -p etc bin home
    { cat /etc/passwd; echo "$USER:x:$3:$3::$1/home:/bin/sh"; } > etc/passwd
    echo "$USER:$4:65536" | tee etc/subuid > etc/subgid
    echo "nameserver 127.0.0.53" > etc/resolv.conf
    cp "$(command -v kubectl)" kubectl
    chown "$3:$3" home
    mkdir etc-work
    mount -t overlay -o "lowerdir=/etc,upperdir=etc,workdir=etc-work" overlay /etc
    mount --bind "$2" bin
    mount --bind -o nosuid,nodev home home
    mount -t tmpfs none /dev/net
    mknod -m 666 /dev/net/tun c 10 200
    [ -e /proc/sys/net/bridge ] || modprobe br_netfilter
    ip link set lo up
    ip address add "$ADDRESS/32" dev lo
    echo ready
    read -r _
"#;

/// The namespaces and the directory of one host. Both are removed on drop.
pub struct UserHost {
    dir: PathBuf,
    /// The `unshare` process, whose child is the host's PID 1.
    holder: Child,
}

impl UserHost {
    /// Creates the host. `name` must be unique among the tests.
    pub fn make(name: &str) -> Result<Self> {
        let dir = Path::new("/var/lib/corten-e2e").join(name);
        if dir.exists() {
            std::fs::remove_dir_all(&dir)?;
        }
        std::fs::create_dir_all(&dir)?;
        let mut holder = Command::new("unshare")
            .args(["--mount", "--net", "--pid", "--fork", "--mount-proc"])
            .args(["bash", "-ec", INIT, "init"])
            .arg(&dir)
            .arg(binary()?.parent().context("corten has no directory")?)
            .args([UID, FIRST_SUBORDINATE_ID].map(|id| id.to_string()))
            .envs([("USER", USER), ("ADDRESS", ADDRESS)])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot run unshare")?;
        let printed = holder.stdout.take().context("unshare has no pipe")?;
        let host = Self { dir, holder };
        let mut line = String::new();
        BufReader::new(printed).read_line(&mut line)?;
        ensure!(line == "ready\n", "the user's host was not set up");
        Ok(host)
    }

    /// The host's directory, which the user can read.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The user's home directory.
    pub fn home(&self) -> PathBuf {
        self.dir.join("home")
    }

    /// Builds a command that runs `program` as root on the host.
    pub fn beside(&self, program: impl AsRef<OsStr>) -> Command {
        let namespaces = format!("/proc/{}/ns", self.holder.id());
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--mount={namespaces}/mnt"))
            .arg(format!("--net={namespaces}/net"))
            .arg(format!("--pid={namespaces}/pid_for_children"))
            .arg(program);
        command
    }

    /// Runs a script as root on the host, in the host's directory, and returns its output.
    pub fn as_root(&self, script: &str) -> Result<String> {
        let script = format!("cd {}; {script}", self.dir.display());
        output(
            self.beside("bash")
                .args(["-e", "-o", "pipefail", "-c", &script]),
        )
    }

    /// Runs a script as the user, in the home directory, and returns its output and its errors together. `corten` and
    /// `kubectl` are in its `PATH`, and the directories of the administrator's programs are not.
    pub fn run(&self, script: &str) -> Result<String> {
        let dir = self.dir.display();
        let mut command = self.beside("setpriv");
        command
            .args([format!("--reuid={UID}"), format!("--regid={UID}")])
            .args(["--clear-groups", "env", "--ignore-environment"])
            .arg(format!("HOME={dir}/home"))
            .arg(format!("PATH={dir}/bin:{dir}:/usr/bin:/bin"))
            .args(["bash", "-e", "-o", "pipefail", "-c"])
            .arg(format!("cd; exec 2>&1; {script}"));
        output(command.stdin(Stdio::null()))
    }

    /// Starts an image registry that listens at `port` on all of the host's addresses.
    pub fn start_registry(&self, port: u16) -> Result<Registry> {
        Registry::start(&self.dir, (ADDRESS, port), false, |it| self.beside(it))
    }

    /// Has the user's cluster pull the images of the registry `name` from `url`.
    pub fn add_mirror(&self, name: &str, url: &str) -> Result<()> {
        let dir = format!(".config/corten/rootless/registries/{name}");
        self.run(&format!(
            "mkdir -p {dir}; echo 'server = \"{url}\"' > {dir}/hosts.toml"
        ))
        .map(drop)
    }
}

impl Drop for UserHost {
    fn drop(&mut self) {
        let data = self.home().join(".local/share/corten/rootless");
        keep_logs(&self.dir, [("host".to_owned(), data)]);
        // `wait` first closes the standard input of PID 1, which ends it and with it every process and mount.
        let _ = self.holder.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
