//! Tests of the guard and of the switch in a real kernel, which need root. They hold whether or not the kernel has
//! WireGuard. The module `device` has those that need WireGuard.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::process::Command;

use corten_client::cache::CacheOptions;
use corten_net::namespace;

use super::mesh::{Mesh, until};
use super::*;
use crate::network::routes::ROUNDS_PER_INTERVAL;
use crate::network::{NetworkConfig, mtu};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A network namespace, which lasts as long as this value.
pub(super) struct Namespace(std::fs::File);

impl Namespace {
    pub(super) fn new() -> Self {
        let thread = std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("needs root");
            std::fs::File::open("/proc/thread-self/ns/net").expect("a namespace")
        });
        Self(thread.join().expect("no panic"))
    }

    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd()).into()
    }

    pub(super) fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        namespace::within(&self.path(), work).expect("entered")
    }

    pub(super) fn sh(&self, script: &str) -> String {
        let output = self.run(|| Command::new("sh").args(["-ec", script]).output());
        let output = output.expect("a shell");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// Connects this namespace to `other` with a veth pair that has the name `link` at both ends.
    pub(super) fn connect(&self, link: &str, other: &Self) {
        let path = other.path();
        self.sh(&format!(
            "ip link add {link} up type veth peer name {link} netns {}",
            path.display()
        ));
        other.sh(&format!("ip link set {link} up; ip link set lo up"));
    }
}

/// The node `n1`, a pod on its bridge, and its gateway, which answers for all addresses outside the node.
struct Hosts {
    node: Namespace,
    pod: Namespace,
    gateway: Namespace,
}

impl Hosts {
    fn new() -> Self {
        let [node, pod, gateway] = [(); 3].map(|()| Namespace::new());
        node.connect("u0", &gateway);
        node.connect("eth0", &pod);
        node.sh("ip link set lo up; ip address add 192.0.2.1/24 dev u0; ip route add default via 192.0.2.2
            ip link add br0 up type bridge; ip link set eth0 master br0; ip address add 10.244.1.1/24 dev br0
            ip address add 10.96.0.10 dev lo
            sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.u0.rp_filter=0");
        pod.sh("ip address add 10.244.1.5/24 dev eth0; ip route add default via 10.244.1.1");
        gateway.sh(
            "ip address add 192.0.2.2/24 dev u0; ip route add 10.244.1.0/24 via 192.0.2.1
            ip route add 10.96.0.10 via 192.0.2.1
            for ip in 10.244.2.5 10.96.0.5; do ip address add $ip dev lo; done",
        );
        Self { node, pod, gateway }
    }

    /// Whether the gateway gets what the pod sends to another node's pod and to a Service, and what the host sends to
    /// that pod.
    fn leaving(&self) -> [bool; 3] {
        [
            (&self.pod, "10.244.1.5", "10.244.2.5"),
            (&self.pod, "10.244.1.5", "10.96.0.5"),
            (&self.node, "192.0.2.1", "10.244.2.5"),
        ]
        .map(|(sender, from, to)| passes(sender, &self.gateway, [from, to], [from, "192.0.2.2"]))
    }

    /// Whether the node gets what the gateway sends from a pod's address, to an address of the pod network, and to the
    /// address of a Service.
    fn entering(&self) -> [bool; 3] {
        let open = ["192.0.2.2", "192.0.2.1"];
        [
            ["10.244.2.5", "192.0.2.1"],
            ["192.0.2.2", "10.244.1.1"],
            ["192.0.2.2", "10.96.0.10"],
        ]
        .map(|addresses| passes(&self.gateway, &self.node, addresses, open))
    }
}

/// Whether a datagram from the address `from` in `sender` arrives at the address `to` in `receiver`. It is followed by
/// one between the addresses `open`, which take the same way and are not filtered.
fn passes(
    sender: &Namespace,
    receiver: &Namespace,
    [from, to]: [&str; 2],
    open: [&str; 2],
) -> bool {
    let listener = receiver
        .run(|| UdpSocket::bind("0.0.0.0:0"))
        .expect("a socket");
    listener.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let port = listener.local_addr().expect("a port").port();
    let send = |[from, to]: [&str; 2], text: &[u8]| {
        sender.run(|| UdpSocket::bind((from, 0))?.send_to(text, (to, port)))
    };
    // A refusal by the sender's own kernel counts as a packet that does not arrive.
    let _ = send([from, to], b"1");
    send(open, b"2").expect("sent");
    let mut first = [0];
    listener.recv(&mut first).expect("a datagram");
    first == *b"1"
}

/// The routes of a node whose only other node is `n2`.
struct Recorded {
    peers: BTreeMap<IpNet, Peer>,
    paths: BTreeMap<IpNet, Path>,
}

impl Routes for Recorded {
    fn peers(&self) -> &BTreeMap<IpNet, Peer> {
        &self.peers
    }

    fn path(&self, pods: &IpNet) -> Option<Path> {
        self.paths.get(pods).copied()
    }

    fn set(&mut self, paths: BTreeMap<IpNet, Path>) {
        self.paths = paths;
    }
}

// The device fails either because the kernel lacks the module, or else because its port is taken.
#[test]
fn a_node_without_a_device_is_not_ready_and_neither_sends_nor_accepts_pod_traffic() {
    let hosts = Hosts::new();
    let node = &hosts.node;
    assert_eq!((hosts.leaving(), hosts.entering()), ([true; 3], [true; 3]));

    let directory = tempfile::tempdir().expect("a directory");
    PrivateKey::create(&directory.path().join(KEY_FILE), "n1").expect("a key");
    let network = Arc::new(BridgeNetwork::new(NetworkConfig {
        state_dir: directory.path().to_owned(),
        bridge: "br0".to_owned(),
        table: "test".to_owned(),
        mtu: 1440,
    }));
    let _taken = node
        .run(|| UdpSocket::bind("0.0.0.0:8471"))
        .expect("the port");
    let nodes = [keyed(2, Phase::Enforcing)];
    let cache = Cache::fixed(nodes.clone(), CacheOptions::all());
    let mut encryption =
        node.run(|| Encryption::start(config(directory.path()), Arc::clone(&network), cache));
    let fault = network.faults.check().expect_err("not Ready").to_string();
    assert!(
        fault.contains("kernel has no WireGuard") || fault.contains("UDP port 8471"),
        "{fault}"
    );
    assert_eq!(
        (hosts.leaving(), hosts.entering()),
        ([false; 3], [false; 3])
    );

    node.sh("nft flush ruleset");
    assert_eq!(hosts.leaving(), [false; 3]);

    let mut routes = Recorded {
        peers: routed(&nodes),
        paths: BTreeMap::new(),
    };
    node.run(|| encryption.round(&[net("10.244.1.0/24")], &mut routes));
    assert_eq!(routes.path(&net("10.244.2.0/24")), Some(Path::Blocked));
    let report = encryption.reports.borrow().clone().expect("a report");
    assert_eq!(report.announcement, None);
    let events = report.events(&Report::default(), &nodes[0]);
    assert!(matches!(&events[..], [(_, "WireGuardFailed", message)] if fault.contains(message)));
    node.sh("ip route add 10.244.2.0/24 via 192.0.2.2");
    assert_eq!(
        (hosts.leaving(), hosts.entering()),
        ([false; 3], [false; 3])
    );

    std::fs::remove_file(directory.path().join(KEY_FILE)).expect("the key");
    let cache = Cache::fixed(nodes.clone(), CacheOptions::all());
    node.run(|| Encryption::start(config(directory.path()), Arc::clone(&network), cache));
    assert_eq!(hosts.entering(), [false; 3]);

    node.run(remove).expect("removed");
    assert_eq!((hosts.leaving(), hosts.entering()), ([true; 3], [true; 3]));
    let left = node.sh("ip rule; ip route show table all; ip link; nft list tables");
    assert!(!left.contains("8471") && !left.contains("corten"), "{left}");
}

// A veth pair stands for the device.
#[test]
fn the_devices_own_packets_never_enter_it_but_those_of_a_pod_with_its_port_do() {
    let Hosts { node, pod, gateway } = Hosts::new();
    node.connect(DEVICE, &gateway);
    node.sh("ip route add 10.244.2.0/24 dev corten-wg
        nft 'add table ip t
            add chain ip t out { type nat hook output priority -100; }
            add chain ip t post { type nat hook postrouting priority 100; }
            add rule ip t out ip daddr 10.96.0.5 dnat to 10.244.2.5
            add rule ip t post ct status dnat masquerade fully-random'");
    gateway.sh("sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.corten-wg.rp_filter=0");
    let listener = gateway.run(|| UdpSocket::bind("0.0.0.0:9000"));
    let listener = listener.expect("a socket");
    listener.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let first_to_arrive = || {
        for (sender, to, text) in [
            (&node, "10.244.2.5", "device"),
            (&node, "10.96.0.5", "device"),
            (&pod, "10.244.2.5", "pod"),
        ] {
            let socket = sender.run(|| UdpSocket::bind("0.0.0.0:8471"));
            // The kernel tells the sender that it has dropped the packet.
            let _ = socket
                .expect("the port")
                .send_to(text.as_bytes(), (to, 9000));
        }
        let mut text = [0; 8];
        let length = listener.recv(&mut text).expect("a datagram");
        String::from_utf8_lossy(&text[..length]).into_owned()
    };
    let mut guard = Guard::new("br0".to_owned(), &config("/nonexistent".as_ref()));
    node.run(|| guard.permit(&BTreeSet::new()))
        .expect("a table");
    assert_eq!(first_to_arrive(), "pod");
    node.run(|| guard.enforce()).expect("a table");
    assert_eq!(first_to_arrive(), "pod");
    node.sh("nft flush chain inet corten-wireguard loops");
    assert_eq!(first_to_arrive(), "device");
}

// A veth pair stands for the device.
#[test]
fn a_peer_reaches_the_pods_of_a_node_but_not_the_network_behind_it() {
    let Hosts { node, pod, gateway } = Hosts::new();
    let peer = Namespace::new();
    node.connect(DEVICE, &peer);
    node.sh("ip route add 10.244.2.0/24 dev corten-wg
        nft 'add table ip t
            add chain ip t pre { type nat hook prerouting priority -100; }
            add rule ip t pre ip daddr 10.96.0.5 dnat to 192.0.2.2'");
    peer.sh("ip address add 10.244.2.6/24 dev corten-wg; ip route add default via 10.244.1.1 dev corten-wg onlink");
    let to_pod = ["10.244.2.6", "10.244.1.5"];
    let to_service = ["10.244.2.6", "10.96.0.5"];
    let reaches_network = || passes(&peer, &gateway, ["10.244.2.6", "192.0.2.2"], to_service);
    assert!(reaches_network());

    let mut guard = Guard::new("br0".to_owned(), &config("/nonexistent".as_ref()));
    node.run(|| guard.permit(&BTreeSet::new()))
        .expect("a table");
    assert!(!reaches_network());
    assert!(passes(&peer, &pod, to_pod, to_pod));
}

#[test]
fn a_switch_begins_without_a_run_directory_and_a_node_cannot_speed_up_its_rounds() {
    let mut mesh = Mesh::new(false);
    mesh.start_agent(1, true);
    until("the agent reports", || mesh.state(1).is_some());
    assert!(
        mesh.host(1)
            .directory
            .path()
            .join("run")
            .join(SWITCH_FILE)
            .exists()
    );

    let begin = Instant::now();
    let before = mesh.rounds(1);
    for change in 0..500 {
        mesh.edit(2, |node| {
            let annotations = node.metadata.annotations.get_or_insert_default();
            annotations.insert(rules::ANNOTATION.to_owned(), change.to_string());
            true
        });
        std::thread::sleep(Duration::from_millis(4));
    }
    let rounds = mesh.rounds(1) - before;
    let allowed = (begin.elapsed().as_secs() + 2) * u64::from(ROUNDS_PER_INTERVAL);
    assert!(rounds <= allowed, "{rounds} rounds");
}

#[test]
fn a_forwarded_connection_survives_a_change_of_its_route() {
    let Hosts { node, pod, gateway } = Hosts::new();
    node.connect("u1", &gateway);
    node.sh(
        "ip address add 198.51.100.1/24 dev u1; ip route add 10.244.2.0/24 via 192.0.2.2
        nft 'add table ip t
            add chain ip t pre { type nat hook prerouting priority -100; }
            add chain ip t post { type nat hook postrouting priority 100; }
            add rule ip t pre tcp dport 30900 dnat to 10.244.2.5:9000
            add rule ip t post ip daddr 10.244.2.5 masquerade fully-random'",
    );
    gateway.sh("ip address add 198.51.100.2/24 dev u1
        sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.u1.rp_filter=0");
    let listener = gateway
        .run(|| TcpListener::bind("0.0.0.0:9000"))
        .expect("a listener");
    let mut client = pod
        .run(|| TcpStream::connect("192.0.2.1:30900"))
        .expect("a connection");
    let (mut server, _) = listener.accept().expect("the other end");
    let send = |from: &mut TcpStream, to: &mut TcpStream| {
        to.set_read_timeout(Some(TIMEOUT))?;
        from.write_all(b"x")?;
        to.read_exact(&mut [0])
    };
    for next_hop in ["198.51.100.2", "192.0.2.2"] {
        let reroute = || drop(node.sh(&format!("ip route replace 10.244.2.0/24 via {next_hop}")));
        node.run(|| connections::keep_masqueraded(&[net("10.244.2.0/24")], reroute));
        send(&mut client, &mut server).expect("a request");
        send(&mut server, &mut client).expect("a reply");
    }
    assert_eq!(node.sh("nft list tables").trim(), "table ip t");
}

#[test]
fn running_pods_get_the_new_mtu_and_other_namespaces_keep_theirs() {
    let Hosts { node, pod, gateway } = Hosts::new();
    gateway.sh("ip link add eth0 type veth peer name other; ip address add 172.17.0.2/16 dev eth0");
    for mtu in [1440, 1450] {
        node.run(|| mtu::change("br0", mtu, &[gateway.path(), pod.path()]))
            .expect("changed");
        let links = [
            (&node, "br0"),
            (&node, "eth0"),
            (&pod, "eth0"),
            (&gateway, "eth0"),
        ];
        let found =
            links.map(|(namespace, name)| namespace.run(|| link::mtu(name)).expect("an MTU"));
        assert_eq!(found, [mtu, mtu, mtu, 1500]);
    }
}
