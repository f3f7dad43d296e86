//! A host with an ordinary user, for `corten up --rootless`. It is a set of mount, network and PID namespaces, in which
//! the user and the subordinate IDs exist only through mounts over the files in `/etc`.
//!
//! Invariant: the real host's files stay as they are, and every process of the host ends with it.

use std::ffi::OsStr;
use std::fs::File;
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

/// The script with which root delegates the cgroup `$cgroup` to the user, as systemd does for a service with
/// `Delegate=yes`. It prints the cgroup's controllers.
///
/// On a machine with the hybrid layout, the host gets to see only the hierarchy of cgroup v2. That has none of the
/// controllers that the machine uses with v1.
const DELEGATE: &str = r#"
    if [ "$hierarchy" != /sys/fs/cgroup ]; then
        mkdir unified
        mount --bind "$hierarchy" unified
        umount --recursive /sys/fs/cgroup
        mount --move unified /sys/fs/cgroup
    fi
    cd /sys/fs/cgroup
    for controller in cpu memory pids; do
        if grep -qw $controller cgroup.controllers; then echo +$controller > cgroup.subtree_control; fi
    done
    mkdir "$cgroup"
    chown "$user:" "$cgroup"/{,cgroup.procs,cgroup.threads,cgroup.subtree_control}
    cat "$cgroup/cgroup.controllers"
"#;

/// The namespaces, the directory and the cgroup of one host. All are removed on drop.
pub struct UserHost {
    dir: PathBuf,
    /// The `unshare` process, whose child is the host's PID 1.
    holder: Child,
    /// The cgroup that is delegated to the user, by its path on the real host.
    cgroup: Option<PathBuf>,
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
        let host = Self {
            dir,
            holder,
            cgroup: None,
        };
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
        let mut command = self.beside("env");
        output(command.args(self.as_user(script)).stdin(Stdio::null()))
    }

    /// The program and the arguments with which root runs a script as the user.
    fn as_user(&self, script: &str) -> Vec<String> {
        let dir = self.dir.display();
        let mut words = vec![
            "setpriv".to_owned(),
            format!("--reuid={UID}"),
            format!("--regid={UID}"),
        ];
        words.extend(["--clear-groups", "env", "--ignore-environment"].map(str::to_owned));
        words.push(format!("HOME={dir}/home"));
        words.push(format!("PATH={dir}/bin:{dir}:/usr/bin:/bin"));
        words.extend(["bash", "-e", "-o", "pipefail", "-c"].map(str::to_owned));
        words.push(format!("cd; exec 2>&1; {script}"));
        words
    }

    /// Gives the user a cgroup for [`Self::start_service`], and returns the names of its controllers.
    pub fn delegate_cgroup(&mut self) -> Result<Vec<String>> {
        let mounts = output(Command::new("findmnt").args(["-nt", "cgroup2", "-o", "TARGET"]));
        let mounts = mounts.context("this machine has not mounted cgroup v2")?;
        let hierarchy = mounts.lines().next().unwrap_or_default();
        let name = self.cgroup_name();
        let cgroup = self.cgroup.insert(Path::new(hierarchy).join(&name));
        // A run that was killed has left its cgroup.
        remove_cgroup(cgroup)?;
        let variables = format!("hierarchy={hierarchy} cgroup={name} user={USER}");
        let controllers = self.as_root(&format!("{variables}; {DELEGATE}"))?;
        Ok(controllers.split_whitespace().map(str::to_owned).collect())
    }

    fn cgroup_name(&self) -> String {
        let name = self.dir.file_name().unwrap_or_default();
        format!("corten-e2e-{}", name.display())
    }

    /// Starts a command of the user as the only process in the delegated cgroup. Its output goes to `log`.
    pub fn start_service(&self, command: &str, log: File) -> Result<Child> {
        let name = self.cgroup_name();
        let enter = format!(r#"echo 0 > /sys/fs/cgroup/{name}/cgroup.procs; exec "$@""#);
        self.beside("bash")
            .args(["-ec", &enter, "service"])
            .args(self.as_user(&format!("exec {command}")))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("cannot run nsenter")
    }

    /// Fails if the user or a subordinate ID has a process, or if the delegated cgroup has a child. A mount of a
    /// rootless node exists only in the namespace of such a process.
    pub fn ensure_no_process_or_cgroup(&self) -> Result<()> {
        let processes = self.as_root(
            "ps -eo uid,stat,args | awk 'NR > 1 && $1 != 0 && $2 !~ /Z/ && $3 != \"dnsmasq\"'",
        )?;
        ensure!(processes.is_empty(), "processes are left: {processes}");
        if let Some(cgroup) = &self.cgroup {
            let mut find = Command::new("find");
            let children = output(find.arg(cgroup).args(["-mindepth", "1", "-type", "d"]))?;
            ensure!(children.is_empty(), "cgroups are left: {children}");
        }
        Ok(())
    }

    /// Fails if the host has a mount that is not in `before`, an earlier content of its `/proc/mounts`.
    ///
    /// Mounts may vanish: the host has copies of those of other tests, which end when these remove their mount points.
    pub fn ensure_no_new_mount(&self, before: &str) -> Result<()> {
        for mount in self.as_root("cat /proc/mounts")?.lines() {
            ensure!(
                before.lines().any(|old| old == mount),
                "a mount is left: {mount}"
            );
        }
        Ok(())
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
        if let Some(cgroup) = &self.cgroup {
            let _ = remove_cgroup(cgroup);
        }
    }
}

/// Removes a cgroup without processes and its descendants, if it exists.
fn remove_cgroup(cgroup: &Path) -> Result<()> {
    if cgroup.exists() {
        let mut find = Command::new("find");
        output(find.arg(cgroup).args(["-type", "d", "-delete"]))?;
    }
    Ok(())
}
