//! The lab of the WireGuard suite, its traffic, and the judges.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten::cluster::Stack;
use corten::cluster::roles::Role;
use corten::dev::lab::{Host, Shape};
use corten_e2e::Cluster;
use corten_e2e::background::Background;
use corten_e2e::cluster::step;
use corten_e2e::guest::Guest;
use corten_e2e::image::web;
use corten_e2e::wait::until;
use serde_json::Value;

pub(super) const ON: &str = "networks.encryption=wireguard";
pub(super) const WORKERS: [&str; 2] = ["h2", "h3"];
/// The text in every packet of the test's traffic.
pub(super) const MARKER: &str = "in-the-clear";
/// The address at which h2 can be reached through the router, in a lab with two segments.
pub(super) const EXTERNAL_IP: &str = "2001:db8::2";
const TIMEOUT: Duration = Duration::from_secs(300);

/// Each worker has a pod with the worker's name. The Service and the Ingress lead to the pod h3.
const OBJECTS: &str = "---
{apiVersion: v1, kind: Pod, metadata: {name: h2},
  spec: {nodeName: h2, containers: [{name: web, image: 'registry.test/web:1'}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: h3, labels: {app: echo}},
  spec: {nodeName: h3, containers: [{name: web, image: 'registry.test/web:1'}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: echo}, spec: {type: NodePort, selector: {app: echo},
  ports: [{name: tcp, port: 9000, nodePort: 30900}, {name: udp, port: 9000, protocol: UDP}, {name: web, port: 8080}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: echo},
  spec: {defaultBackend: {service: {name: echo, port: {number: 8080}}}}}";

/// A cluster of the server h1 and two workers that are guests.
pub(super) struct Hosts {
    /// The guests of h2 and h3. They are dropped before the cluster.
    pub(super) guests: Vec<Guest>,
    pub(super) cluster: Cluster,
}

impl Hosts {
    /// Installs the hosts, and starts a pod on each worker. `setting` is made before the workers join. With two
    /// segments, h2 is alone in the second one.
    pub(super) fn start(
        name: &str,
        stack: Stack,
        segments: u8,
        setting: Option<&str>,
    ) -> Result<Self> {
        let shape = Shape {
            members: 1,
            nodes: 3,
            segments,
        };
        let cluster = Cluster::prepare_stack(name, shape, stack)?;
        cluster
            .lab()
            .override_setting("h1", Role::NodeAgent, "encryption = 'none'")?;
        let mut guests = Vec::new();
        for host in WORKERS {
            let mut guest = Guest::create(&cluster, host)?;
            guest.power_on()?;
            guests.push(guest);
        }
        let mut hosts = Self { guests, cluster };
        hosts.init_server(stack, setting)?;
        hosts.guests.iter_mut().try_for_each(Guest::wait_until_up)?;
        let cluster = &hosts.cluster;
        let token = cluster.token("h1", "node")?;
        let external = ["--node-external-ip", EXTERNAL_IP];
        let flags_of_h2 = if segments > 1 { &external[..] } else { &[] };
        std::thread::scope(|scope| {
            let other = scope.spawn(|| cluster.join("h3", &token, &[]));
            cluster.join("h2", &token, flags_of_h2)?;
            other.join().expect("no panic")
        })?;
        step("the workers have joined");
        cluster.push(&web("1"), "web:1")?;
        cluster.apply(OBJECTS)?;
        cluster.ready(&WORKERS, TIMEOUT)?;
        step("the pods are ready");
        Ok(hosts)
    }

    fn init_server(&self, stack: Stack, setting: Option<&str>) -> Result<()> {
        self.cluster.init("h1", &["--ip-family", stack.name()])?;
        if let Some(setting) = setting {
            self.cluster
                .corten("h1", &["config", "set", "--no-wait", setting])?;
            self.cluster.corten("h1", &["config", "status", "--wait"])?;
        }
        Ok(())
    }

    pub(super) fn host(&self, name: &str) -> Result<&Host> {
        let mut hosts = self.cluster.lab().plan().hosts.iter();
        hosts.find(|host| host.name == name).context("no such host")
    }

    /// A command line that runs its further arguments on `host`.
    pub(super) fn entry_command(&self, host: &str) -> Result<String> {
        let command = self.cluster.lab().on_host(host, "env")?;
        let root = self.cluster.lab().plan().host_dir(self.host(host)?);
        let words = command.get_args().map(|word| word.to_string_lossy());
        let words = words.collect::<Vec<_>>().join(" ");
        Ok(format!(
            "env CORTEN_ROOT={} nsenter {words}",
            root.display()
        ))
    }

    /// Runs a bash script on a host. In it, `pod COMMAND` runs a command in the network of the host's pod.
    pub(super) fn bash(&self, host: &str, script: &str) -> Result<String> {
        let script = format!("{}\n{script}", include_str!("functions.sh"));
        self.cluster.on(host, &["bash", "-ec", &script])
    }

    /// Runs a shell script on the router between the hosts.
    pub(super) fn on_router(&self, script: &str) -> Result<String> {
        corten_e2e::machine::output(self.cluster.lab().beside("sh").args(["-ec", script]))
    }

    /// The addresses of the pod on a worker, with the primary one first.
    pub(super) fn pod_ips(&self, host: &str) -> Result<Vec<IpAddr>> {
        let pod = self.cluster.get("pod", host)?;
        let ips = pod["status"]["podIPs"].as_array().context("no addresses")?;
        let parse = |entry: &Value| Ok(entry["ip"].as_str().unwrap_or_default().parse()?);
        ips.iter().map(parse).collect()
    }

    pub(super) fn service_ip(&self) -> Result<IpAddr> {
        Ok(self
            .cluster
            .field("service", "echo", "/spec/clusterIP")?
            .parse()?)
    }

    /// What a node publishes about its device.
    pub(super) fn announcement(&self, host: &str) -> Result<Value> {
        let pointer = "/metadata/annotations/corten.dev~1wireguard";
        Ok(serde_json::from_str(
            &self.cluster.field("node", host, pointer)?,
        )?)
    }

    /// The reason and the message of a node's condition `PodTrafficEncrypted`.
    pub(super) fn condition(&self, host: &str) -> Result<String> {
        let condition = r#".status.conditions[?(@.type=="PodTrafficEncrypted")]"#;
        let path = format!("jsonpath={{{condition}.reason}}: {{{condition}.message}}");
        self.cluster.kubectl(&["get", "node", host, "-o", &path])
    }

    /// Replaces a node's key as the guide says, and waits until the node has published the new one.
    pub(super) fn rotate_key(&self, host: &str) -> Result<()> {
        let old = self.announcement(host)?;
        self.cluster.kubectl(&[
            "annotate",
            "node",
            host,
            "corten.dev/rotate-wireguard-key=now",
        ])?;
        wait("the node has a new key", || {
            ensure!(
                self.announcement(host)?["publicKey"] != old["publicKey"],
                "it is the old one"
            );
            Ok(())
        })
    }

    /// Waits until `wg show` on each worker has the worker's own key, and the other one as its only peer. The peer's
    /// allowed addresses must be its pod CIDRs, and those of `more` that are the peer's addresses.
    pub(super) fn wg_agrees_with_nodes(&self, more: &[IpAddr]) -> Result<()> {
        let check = |host, other| {
            let dump = self
                .cluster
                .on(host, &["wg", "show", "corten-wg", "dump"])?;
            let lines: Vec<Vec<&str>> = dump
                .lines()
                .map(|line| line.split('\t').collect())
                .collect();
            let [own, peer] = &lines[..] else {
                anyhow::bail!("{host} has {} peers", lines.len().saturating_sub(1));
            };
            let published = self.announcement(host)?;
            ensure!(
                published["publicKey"] == own[1] && published["port"] == own[2].parse::<u16>()?,
                "{published}"
            );
            ensure!(
                !self.cluster.get("node", host)?.to_string().contains(own[0]),
                "the private key is public"
            );
            ensure!(
                self.announcement(other)?["publicKey"] == peer[0],
                "{host} has {peer:?}"
            );
            let cidrs = self.cluster.get("node", other)?["spec"]["podCIDRs"].take();
            let mut expected: BTreeSet<String> = serde_json::from_value(cidrs)?;
            let addresses = self.cluster.lab().plan().addresses(self.host(other)?);
            let of_other = more
                .iter()
                .filter(|ip| addresses.iter().any(|own| own.addr() == **ip));
            expected
                .extend(of_other.map(|ip| format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 })));
            let allowed: BTreeSet<String> = peer[3].split(',').map(str::to_owned).collect();
            ensure!(
                allowed == expected && peer[4] != "0" && peer[7] == "25",
                "{host} has {peer:?}"
            );
            Ok(())
        };
        wait("`wg show` agrees with the Nodes", || {
            check("h2", "h3").and_then(|()| check("h3", "h2"))
        })
    }

    /// Waits until the pod on each worker gets an answer from the other one, to a packet of exactly `mtu` bytes that must
    /// not be fragmented.
    pub(super) fn pods_have_mtu(&self, mtu: u32) -> Result<()> {
        for (from, to) in [("h2", "h3"), ("h3", "h2")] {
            for ip in self.pod_ips(to)? {
                let data = mtu - if ip.is_ipv4() { 28 } else { 48 };
                let script = format!(
                    "pod ip link show eth0 | grep 'mtu {mtu} '; pod ping -c 1 -W 5 -M do -s {data} {ip}"
                );
                wait("a full packet passes", || self.bash(from, &script))?;
            }
        }
        Ok(())
    }

    /// What `corten why` with `args` prints, whether or not it finds a problem.
    pub(super) fn why(&self, args: &[&str]) -> Result<String> {
        let mut why = self
            .cluster
            .corten_command("h1", &[&["why"], args].concat())?;
        let output = why
            .env("KUBECONFIG", self.cluster.lab().kubeconfig())
            .output()?;
        Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    /// Waits until `corten why` with `args` says each of `parts`.
    pub(super) fn why_says(&self, args: &[&str], parts: &[&str]) -> Result<()> {
        wait("`corten why` names the cause", || {
            corten_e2e::wait::has(&self.why(args)?, parts)
        })
    }

    /// Starts tcpdump on the links of both workers. It leaves out what outside clients exchange with h2.
    pub(super) fn capture(&self) -> Result<Capture> {
        let mut capture = Capture {
            files: Vec::new(),
            processes: Vec::new(),
        };
        for link in ["v2", "v3"] {
            let file = self.cluster.dir().join(format!("{link}.pcap"));
            let mut command = self.cluster.lab().beside("tcpdump");
            command
                .args(["-i", link, "-U", "--immediate-mode", "-Z", "root", "-w"])
                .arg(&file);
            command.arg("not tcp port 30900 and not tcp port 80 and not tcp port 6443");
            let process = Background::spawn(command, file.with_extension("out"))?;
            process.until_it_says("listening on")?;
            capture.files.push(file);
            capture.processes.push(process);
        }
        Ok(capture)
    }
}

/// The packets on the workers' links, from the moment at which this value was made.
pub(super) struct Capture {
    files: Vec<PathBuf>,
    processes: Vec<Background>,
}

impl Capture {
    /// How often [`MARKER`] is in the packets.
    pub(super) fn markers(&self) -> Result<usize> {
        let mut count = 0;
        for file in &self.files {
            count += String::from_utf8_lossy(&std::fs::read(file)?)
                .matches(MARKER)
                .count();
        }
        Ok(count)
    }

    /// Fails if a packet has the marker, or if tcpdump has seen no packet of WireGuard.
    pub(super) fn has_only_ciphertext(&self) -> Result<()> {
        for file in &self.files {
            let read = |filter: &str| {
                let script = format!(
                    "tcpdump -n -r {} {filter} 2>/dev/null || true",
                    file.display()
                );
                corten_e2e::machine::sh(&script)
            };
            let leaked = read(&format!("-A | grep -B 2 -m 5 {MARKER}"))?;
            ensure!(
                leaked.is_empty(),
                "in the clear on {}:\n{leaked}",
                file.display()
            );
            ensure!(
                !read("-c 1 udp port 8471")?.is_empty(),
                "{} has no WireGuard",
                file.display()
            );
        }
        Ok(())
    }
}

/// Repeats `attempt` until it succeeds, with a time limit that suits emulated hosts.
pub(super) fn wait<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    until(what, TIMEOUT, || {
        attempt().map_err(|error| {
            // Each attempt starts programs in a guest, which takes CPU time from what is waited for.
            std::thread::sleep(Duration::from_secs(1));
            format!("{error:#}")
        })
    })
}

/// Fails if `host` has a device, a rule or a key for encryption, or if its Node mentions one.
pub(super) fn is_clean(cluster: &Cluster, host: &str) -> Result<()> {
    let script = r#"ip link; ip rule; ip -6 rule; ip route; ip -6 route; nft list tables; find "$CORTEN_ROOT/var/lib" -maxdepth 3"#;
    let mut found = cluster.on(host, &["sh", "-c", script])?;
    found += &cluster.kubectl(&["get", "node", host, "--ignore-not-found", "-o", "yaml"])?;
    let traces = [
        "corten-wg",
        "corten-wireguard",
        "/wireguard",
        "table 8471",
        "metric 8471",
        "PodTrafficEncrypted",
    ];
    let is_trace =
        |line: &&str| line.starts_with("8471:") || traces.iter().any(|trace| line.contains(trace));
    let left: Vec<&str> = found.lines().filter(is_trace).collect();
    ensure!(left.is_empty(), "{host} still has {left:?}");
    Ok(())
}
