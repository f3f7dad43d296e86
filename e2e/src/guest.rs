//! Turns a host of a lab into a QEMU guest with Debian 13's kernel, for features that this machine's kernel may lack,
//! such as NFS and WireGuard. The lab's other hosts stay network namespaces, so only the guests pay for the emulation.
//!
//! ```text
//!  the lab's bridge ═ u0 ── bridge `guest` ── tap0 ═ u0 in the guest, with the host's addresses
//!                     └─ in the host's network namespace ─┘
//! ```
//!
//! A guest has cgroup v2 and no systemd. `xtask/setup/guest.sh` builds its disk, and lists the programs on it.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};
use corten::cluster::roles::Role;
use corten::dev::lab::{Host, Lab};

use crate::cluster::{Cluster, KUBELET_SCRIPT, binary, step, tool};
use crate::machine::output;
use crate::vm::TIMEOUT;
use crate::wait::until;

/// The directory of the scripts that start a guest and run commands in it.
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/guest");

/// Hands a host's link to the guest. The host's network namespace keeps no address, and only passes frames on.
const BRIDGE_TO_GUEST: &str =
    "sysctl -qw net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1
    ip address flush u0
    ip link add guest up type bridge
    ip tuntap add tap0 mode tap
    ip link set tap0 master guest up
    ip link set u0 master guest";

/// The virtual machine that stands for one host of a lab. Drop it before its [`Cluster`], which then keeps its logs.
///
/// All methods of [`Cluster`] that run a command on the host run it in the guest: `on`, `corten`, `join` and others.
/// The host's directory has the same path in the guest, but is on the guest's own disk. So methods that read the host's
/// files or signal its processes, such as `kill_host` and `override_setting`, do not reach a guest that has started.
pub struct Guest {
    /// The number of virtual CPUs, from the next [`Self::power_on`]. It is 1 unless a test changes it.
    pub cpus: u8,
    /// Further arguments for QEMU, separated by spaces, from the next [`Self::power_on`].
    pub qemu_arguments: &'static str,
    /// Further arguments for the kernel, from the next [`Self::power_on`]. `security=selinux` loads Debian's policy.
    pub kernel_arguments: &'static str,
    lab: Lab,
    host: Host,
    /// The directory with the guest's disks and the log of its console.
    dir: PathBuf,
    /// The directory that `xtask/setup/guest.sh` has filled.
    base: PathBuf,
    qemu: Option<Child>,
}

impl Guest {
    /// Makes the guest for `host`, on which nothing may be installed yet, and waits until it runs commands.
    pub fn start(cluster: &Cluster, host: &str) -> Result<Self> {
        let mut guest = Self::create(cluster, host)?;
        guest.power_on()?;
        guest.wait_until_up()?;
        Ok(guest)
    }

    /// Makes the guest for `host`, switched off. It gets a copy of the files that the host has now, such as overrides.
    pub fn create(cluster: &Cluster, host: &str) -> Result<Self> {
        let lab = cluster.lab().clone();
        let cache = std::env::var_os("CORTEN_CACHE").context("run this test with `make e2e`")?;
        let found = lab.plan().hosts.iter().find(|it| it.name == host);
        let host = found.context("the lab has no such host")?.clone();
        let guest = Self {
            cpus: 1,
            qemu_arguments: "",
            kernel_arguments: "",
            dir: lab.plan().host_dir(&host).join("guest"),
            base: Path::new(&cache).join("guest"),
            lab,
            host,
            qemu: None,
        };
        guest.make_disks()?;
        cluster.on(&guest.host.name, &["sh", "-euc", BRIDGE_TO_GUEST])?;
        let enter = Path::new(SCRIPTS).join("enter.sh");
        guest.lab.use_command_wrapper(&guest.host.name, &enter)?;
        Ok(guest)
    }

    /// Starts the guest, and returns at once. After a power cut, `corten host start` starts its roles again.
    /// The guest ends with the thread that calls this, so that it never outlives a test that is killed.
    pub fn power_on(&mut self) -> Result<()> {
        let cpus = self.cpus;
        let index = self.host.index;
        let arguments = format!(
            "-machine q35 -accel tcg -cpu Nehalem -smp {cpus} -m 2G -display none -nodefaults -no-reboot \
             -uuid 7e570000-0000-4000-8000-0000000008{index:02x} -serial file:console.log -device virtio-rng-pci \
             -drive id=system,file=disk,if=virtio,cache=unsafe -drive file=lab-disk,format=raw,if=virtio,readonly=on \
             -netdev user,id=way-in,restrict=on,ipv6=off,hostfwd=tcp:127.0.0.1:22-:22 \
             -device virtio-net-pci,romfile=,netdev=way-in,mac=02:00:00:00:07:{index:02x} \
             -netdev tap,id=lab,ifname=tap0,script=no,downscript=no \
             -device virtio-net-pci,romfile=,netdev=lab,mac=02:00:00:00:08:{index:02x}"
        );
        // Without `no_timer_check`, the kernel panics at boot if a busy machine delays its timer interrupts.
        let kernel_arguments = "root=/dev/vda rw init=/usr/sbin/guest-init console=ttyS0 quiet panic=-1 \
            net.ifnames=0 mitigations=off cryptomgr.notests no_timer_check";
        let namespace = format!("{}-{}", self.lab.plan().name, self.host.name);
        let mut qemu = Command::new("nsenter");
        qemu.arg(format!("--net=/run/netns/{namespace}"))
            .args(["setpriv", "--pdeathsig=KILL", "qemu-system-x86_64"])
            .args(arguments.split(' '))
            .args(self.qemu_arguments.split_whitespace())
            .args([
                "-append",
                &format!("{kernel_arguments} {}", self.kernel_arguments),
            ])
            .arg("-kernel")
            .arg(self.base.join("kernel"))
            .arg("-initrd")
            .arg(self.base.join("initrd"));
        self.qemu = Some(qemu.current_dir(&self.dir).stdin(Stdio::null()).spawn()?);
        Ok(())
    }

    /// Waits until the guest runs commands. Fails with the log of its console if QEMU ends.
    pub fn wait_until_up(&mut self) -> Result<()> {
        let name = &self.host.name;
        let qemu = self.qemu.as_mut().context("the guest is switched off")?;
        let exit_status = until(&format!("the guest {name} is up"), TIMEOUT, || {
            if let Ok(Some(status)) = qemu.try_wait() {
                return Ok(Some(status));
            }
            let command = self.lab.on_host(name, "true");
            let answer = command.and_then(|mut command| output(&mut command));
            answer.map(|_| None).map_err(|error| error.to_string())
        })?;
        if let Some(status) = exit_status {
            let console = std::fs::read(self.dir.join("console.log")).unwrap_or_default();
            let console = String::from_utf8_lossy(&console);
            bail!("QEMU ended with {status}. The console of {name} has:\n{console}");
        }
        step(&format!("the guest {name} is up"));
        Ok(())
    }

    /// Copies a file of this machine to the path `target` in the running guest, where it is executable.
    pub fn copy(&self, source: &Path, target: &str) -> Result<()> {
        let mut install = self.lab.on_host(&self.host.name, "install")?;
        install.args(["-D", "/dev/stdin", target]);
        output(install.stdin(std::fs::File::open(source)?)).map(drop)
    }

    /// Gives the running guest what [`Cluster::start_kubelet`] needs. It has containerd already.
    pub fn install_kubelet(&self) -> Result<()> {
        self.copy(&tool("kubelet")?, "/usr/bin/kubelet")?;
        self.copy(KUBELET_SCRIPT.as_ref(), KUBELET_SCRIPT)
    }

    /// Simulates a power cut by killing QEMU. The guest loses its page cache, but nothing that its disk has accepted.
    pub fn cut_power(&mut self) {
        if let Some(mut qemu) = self.qemu.take() {
            let _ = qemu.kill();
            let _ = qemu.wait();
        }
    }

    /// Makes the guest's system disk, and the read-only `lab-disk` with what `init.sh` needs from this lab.
    fn make_disks(&self) -> Result<()> {
        let corten = binary()?;
        let programs = corten.parent().context("the program has no directory")?;
        let plan = self.lab.plan();
        let addresses = plan.addresses(&self.host);
        let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        let gateways = plan.gateway(self.host.segment);
        let gateways: Vec<_> = gateways.iter().map(|it| it.addr().to_string()).collect();
        let settings = format!(
            "host_name={}\nhost_directory='{}'\nprograms_directory='{}'\naddresses=({})\ngateways=({})\n",
            self.host.name,
            plan.host_dir(&self.host).display(),
            programs.display(),
            addresses.join(" "),
            gateways.join(" "),
        );
        corten_base::pki::write_public(&self.dir.join("files/settings"), &settings)?;
        let script = r#"base=$1 scripts=$2 corten=$3
            mkdir files/host files/programs
            tar -C .. --exclude=./guest --exclude=./uts -c . | tar -C files/host -x
            cp "$scripts/init.sh" files/
            strip -o "files/programs/${corten##*/}" "$corten"
            cp "${corten%/*}/runc" files/programs/
            mkfs.ext4 -q -O ^has_journal -d files lab-disk 1G
            rm -r files
            ln -s "$base/key" key
            qemu-img create -f qcow2 -F raw -b "$base/disk" disk"#;
        let mut command = Command::new("sh");
        command.args(["-euc", script, "sh"]).current_dir(&self.dir);
        output(command.arg(&self.base).arg(SCRIPTS).arg(&corten)).map(drop)
    }

    /// Copies the logs of the guest's roles and of its console to where a host that is no guest has its logs.
    fn fetch_logs(&self) -> Result<()> {
        let log = self.lab.log_file(&self.host.name, Role::NodeAgent)?;
        let logs = log.parent().context("the log has no directory")?;
        std::fs::create_dir_all(logs)?;
        std::fs::copy(self.dir.join("console.log"), logs.join("console.log"))?;
        let script = r#"timeout 30 nsenter --net="/run/netns/$1" "$2/enter.sh" tar -C "$3" -c . | tar -C "$3" -x"#;
        let namespace = format!("{}-{}", self.lab.plan().name, self.host.name);
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh", &namespace, SCRIPTS]);
        command.env("CORTEN_ROOT", self.lab.plan().host_dir(&self.host));
        output(command.arg(logs)).map(drop)
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        // A guest that is off, or on which nothing was installed, has only the log of its console.
        let _ = self.fetch_logs();
        self.cut_power();
    }
}
