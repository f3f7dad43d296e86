//! The package on real hosts: Debian 13 with its own kernel, systemd, cgroup v2, AppArmor, swap and resolved.

mod cloud_init;
mod rootless;

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{binary, dist, step};
use corten_e2e::vm::{Site, TIMEOUT, Vm, architecture, output};
use corten_e2e::wait::{has, until};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// A shell line that runs the commands that `corten check` suggests. It prints each of them on an indented line.
const FOLLOW_ADVICE: &str = "corten check | sed -n 's/^    //p' | bash -e";

struct Hosts {
    server: Vm,
    worker: Vm,
    dir: PathBuf,
}

type Stage = (&'static str, fn(&mut Hosts) -> Result<()>);

#[test]
#[ignore = "emulates two machines, and needs the package"]
fn the_package_works_on_real_hosts() {
    let dir = binary()
        .expect("a build")
        .with_file_name("test-logs")
        .join("vm");
    let site = Site::new(&dir).expect("a site");
    let mut hosts = Hosts {
        server: site.machine(1).expect("a machine"),
        worker: site.machine(2).expect("a machine"),
        dir,
    };
    let stages: [Stage; 11] = [
        ("boot and install", |it| install(&mut it.server, ".deb")),
        ("init and pods", Hosts::init),
        ("confinement", Hosts::confinement),
        ("a container's cgroup", Hosts::cgroup),
        ("unit restarts", Hosts::restarts),
        ("nftables, Docker and ufw", Hosts::firewalls),
        ("a second machine", Hosts::join),
        ("firewalld", Hosts::firewalld),
        ("reboot", Hosts::reboot),
        ("power cut", Hosts::power_cut),
        ("reset and purge", Hosts::reset),
    ];
    let mut skipped = std::env::var("CORTEN_VM_SKIP").unwrap_or_default();
    if architecture() == "arm64" {
        // The arm64 disk image has neither Docker nor firewalls, which take long to install in an emulator.
        skipped.push_str("; nftables, Docker and ufw; a second machine; firewalld");
    }
    for (name, stage) in stages.into_iter().filter(|it| !skipped.contains(it.0)) {
        let begin = Instant::now();
        if let Err(error) = stage(&mut hosts) {
            let _ = std::fs::write(
                hosts.dir.join("journal.log"),
                hosts.server.run("journalctl").unwrap_or_default(),
            );
            panic!("{name}: {error:#}\nthe logs are in {}", hosts.dir.display());
        }
        step(&format!("{name}: {:.0?}", begin.elapsed()));
    }
}

/// Installs the package whose name ends with `suffix`.
fn install(vm: &mut Vm, suffix: &str) -> Result<()> {
    let dist = dist();
    let sums = std::fs::read_to_string(dist.join("SHA256SUMS"))?;
    let (_, package) = sums
        .lines()
        .find(|it| it.ends_with(suffix) && it.contains(&architecture()))
        .and_then(|it| it.split_once("  "))
        .context("no such package")?;
    vm.boot()?;
    for name in [
        package,
        "install.sh",
        "SHA256SUMS",
        "SHA256SUMS.sig",
        "release-keys",
    ] {
        vm.upload(&dist.join(name), name)?;
    }
    let kind = if suffix == ".deb" { "" } else { "--archive" };
    vm.run(&format!("sh install.sh --key release-keys {kind} . check; bash /opt/corten/[0-9]*/share/examples/demo/image.sh demo.tar
        corten image import - < demo.tar; kubectl version --client"))
        .map(drop)
}

impl Hosts {
    /// Runs kubectl against the virtual machines' cluster. kubectl runs outside the emulator, where it is fast.
    fn kubectl(&self, line: &str, more: &[&str]) -> Result<String> {
        let server = format!("--server=https://127.0.0.1:{}", self.server.api_port);
        output(
            Command::new("kubectl")
                .env("HOME", &self.dir)
                .env("KUBECONFIG", self.dir.join("kubeconfig"))
                .arg(server)
                .args(line.split(' '))
                .args(more),
        )
    }

    fn shows(&self, line: &str, parts: &[&str]) -> Result<()> {
        until(line, TIMEOUT, || {
            self.kubectl(line, &[])
                .and_then(|it| has(&it, parts))
                .map_err(|error| error.to_string())
        })
    }

    /// Checks that cluster DNS, a Service, a node port and a host port work.
    fn works(&self) -> Result<()> {
        self.shows("exec db -- timeout 10 wget -qO- demo", &["hello"])?;
        self.server
            .eventually("curl --fail-early -fsSm5 192.168.9.1:30080 127.0.0.1:8088/log")
            .map(drop)
    }

    fn init(&mut self) -> Result<()> {
        step(&self.server.run("corten init --no-taint")?);
        std::fs::write(
            self.dir.join("kubeconfig"),
            self.server.run("cat $(corten kubeconfig)")?,
        )?;
        self.server
            .run("corten apply -f /opt/corten/[0-9]*/share/examples/demo/demo.yaml")?;
        self.kubectl("apply -f", &[&format!("{ROOT}/e2e/tests/vm/pods.yaml")])?;
        self.works()?;
        has(
            &self
                .server
                .eventually("corten status; corten member list; kubectl get node vm1")?,
            &["vm1"],
        )?;
        has(
            &self
                .server
                .run("! setpriv --reuid nobody corten member list 2>&1")?,
            &["as root"],
        )
    }

    fn confinement(&mut self) -> Result<()> {
        self.shows("get pods deaf greedy", &["3/3", "OOMKilled"])?;
        let inside = |container, script| {
            self.kubectl(&format!("exec deaf -c {container} -- sh -ec"), &[script])
        };
        let own =
            "cat /proc/1/attr/current /etc/resolv.conf; sleep 9 & kill $!; readlink /proc/1/exe";
        for container in ["confined", "restricted"] {
            let seen = inside(container, own)?;
            has(&seen, &["corten-default", "nameserver 192.168.9.254"])?;
            ensure!(!seen.contains("search"), "{seen}");
        }
        inside("confined", "! mount -t tmpfs none /etc")?;
        has(
            &inside(
                "privileged",
                "mkdir /m; mount -t tmpfs none /m; cat /proc/1/cgroup",
            )?,
            &["0::/kubepods/besteffort/pod"],
        )?;
        self.server
            .run(
                "grep vdb /proc/swaps; cd /sys/fs/cgroup; grep . kubepods/memory.max {kubepods,corten.slice}/cpu.weight
                 [ $(cat kubepods/memory.max) -lt 2400000000 ]; [ $(cat kubepods/cpu.weight) -lt 100 ]
                 [ $(cat corten.slice/cpu.weight) = 800 ]; [ -d corten.slice/corten-store.service ]
                 ! findmnt -lt tmpfs | grep corten",
            )
            .map(drop)
    }

    /// Checks that file leases (`F_SETLEASE`) on a container's cgroup files can delay neither the node agent's
    /// statistics nor a kill. This runs in a virtual machine because the kernel of the test machine may not support
    /// such leases.
    fn cgroup(&mut self) -> Result<()> {
        let id = self.kubectl(
            "get pod db -o jsonpath={.status.containerStatuses[0].containerID}",
            &[],
        )?;
        let lease = r#"use Fcntl "F_WRLCK"; $SIG{IO} = "IGNORE"; $F_SETLEASE = 1024;
            open K, "cgroup.procs" or die $!; fcntl K, $F_SETLEASE, F_WRLCK and die "leased";
            open S, "cpu.stat" or die $!; fcntl S, $F_SETLEASE, F_WRLCK or die $!;
            system "timeout 40 kubectl get --raw /api/v1/nodes/vm1/proxy/stats/summary" and die"#;
        let id = id.trim().trim_start_matches("corten://");
        self.server
            .run(&format!(
                "cd /sys/fs/cgroup/kubepods/*/pod*/{id}; perl -e '{lease}'"
            ))
            .map(drop)
    }

    fn restarts(&mut self) -> Result<()> {
        let processes = "cat /sys/fs/cgroup/corten/supervisors/cgroup.procs /sys/fs/cgroup/kubepods/{memory.max,cpu.weight} | sort";
        let before = self.server.run(processes)?;
        self.server
            .run("systemctl daemon-reload; systemctl restart 'corten-*'")?;
        self.server.eventually("corten status")?;
        self.works()?;
        ensure!(
            self.server.run(processes)? == before,
            "containers or limits have changed"
        );
        Ok(())
    }

    fn firewalls(&mut self) -> Result<()> {
        for change in [
            "systemctl restart nftables",
            // Set the DROP policy by hand, because Docker sets it only if Docker itself turns IP forwarding on.
            "systemctl start docker; iptables -P FORWARD DROP",
            &format!("ufw allow ssh; ufw --force enable; {FOLLOW_ADVICE}; ufw reload"),
        ] {
            self.server.run(change)?;
            self.works()?;
        }
        self.server
            .run("systemctl stop docker.socket docker containerd; ! corten check | grep ufw")
            .map(drop)
    }

    fn join(&mut self) -> Result<()> {
        install(&mut self.worker, ".tar.zst")?;
        let token = self.server.run("corten token create node")?;
        self.worker.run(&format!(
            "echo {} | corten join --token-file -",
            token.trim()
        ))?;
        self.kubectl(
            "run far --image=corten/demo:1 --overrides",
            &[r#"{"spec": {"nodeName": "vm2"}}"#],
        )?;
        self.shows("exec far -- timeout 10 wget -qO- demo", &["hello"])?;
        self.worker
            .run("systemctl restart systemd-networkd; sleep 3; ip route | grep 'via 192.168.9.1 '")
            .map(drop)
    }

    fn firewalld(&mut self) -> Result<()> {
        self.worker.run("systemctl start firewalld")?;
        self.shows("describe node vm2", &["a firewall of this host drops"])?;
        // Retry, because in an emulator a reload of firewalld may outlast the 25 s that firewall-cmd waits for D-Bus.
        self.worker
            .eventually(&format!("{FOLLOW_ADVICE}; corten check"))?;
        self.shows("exec far -- timeout 10 wget -qO- demo", &["hello"])?;
        has(&self.worker.run("corten reset")?, &["pods    stopped"])?;
        self.worker.cut_power();
        self.kubectl("delete node vm2", &[]).map(drop)
    }

    fn reboot(&mut self) -> Result<()> {
        let (took, console) = self.server.power_off()?;
        step(&format!("off after {took:.0?}"));
        let trouble = console
            .lines()
            .find(|it| it.contains("Waiting for process") || it.contains("Failed unmounting"));
        ensure!(
            trouble.is_none() && took < Duration::from_secs(80),
            "{trouble:?}"
        );
        self.server.boot()?;
        self.works()?;
        self.shows("exec db -- cat /d/log", &["start\nhook\nflushed\nstart"])?;
        self.shows("describe node vm1", &["Shutdown", "Rebooted"])
    }

    fn power_cut(&mut self) -> Result<()> {
        self.kubectl("create configmap last", &[])?;
        self.kubectl(
            "exec db -- sh -c",
            &["echo synced | dd of=/d/last conv=fsync"],
        )?;
        self.server.cut_power();
        self.server.boot()?;
        self.works()?;
        self.shows("get configmap/last pod/greedy", &["last", "OOMKilled"])?;
        self.shows("exec db -- cat /d/last", &["synced"])
    }

    fn reset(&mut self) -> Result<()> {
        self.server
            .run("corten reset --force; apt-get purge -y 'corten-*'")?;
        // The units are read from their directories, because `systemctl list-unit-files` has timed out on an emulated host.
        let all = "findmnt -l; losetup; ip -o link; ip route; nft list ruleset; ps -eo comm; find /{etc,run,usr/lib}/systemd/system
            ls /sys/fs/cgroup /usr/bin; find /var/lib/kubelet/pods -mindepth 1";
        let all = self.server.run(all)?;
        let left: Vec<_> = all
            .lines()
            .filter(|line| {
                ["corten", "kube", "10.244."]
                    .iter()
                    .any(|it| line.contains(it))
            })
            .collect();
        ensure!(left.is_empty(), "{left:#?}");
        Ok(())
    }
}
