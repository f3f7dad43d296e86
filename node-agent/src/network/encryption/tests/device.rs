//! Long tests with real WireGuard devices, judged by `wg` and tcpdump. On a kernel without WireGuard, each test runs
//! itself in a guest with Debian's kernel.

use std::net::TcpListener;
use std::process::Command;

use super::kernel::Namespace;
use super::mesh::{Mesh, Traffic, until};
use super::*;

const ALL: [usize; 3] = [1, 2, 3];
const POD_OF_N2: [&str; 2] = ["[::ffff:10.244.2.5]:9000", "[fd01:0:0:2::5]:9000"];

/// Runs `test` here if this kernel has WireGuard, and else runs the calling test in a guest.
fn with_wireguard(test: fn()) {
    if Namespace::new().run(|| link::add_wireguard(DEVICE)).is_ok() {
        return test();
    }
    let thread = std::thread::current();
    let status = Command::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../e2e/tools/guest/run.sh"
    ))
    .arg(std::env::current_exe().expect("this program"))
    .args([
        "--ignored",
        "--nocapture",
        "--exact",
        thread.name().expect("the test's name"),
    ])
    .status();
    assert!(
        status.expect("QEMU").success(),
        "the test has failed in the guest"
    );
}

fn key(mesh: &Mesh, number: usize) -> String {
    let published = mesh.report(number).announcement;
    published
        .map(|published| published.public_key)
        .unwrap_or_default()
}

/// Waits until `wg show` on `n2` has its own key, and exactly the keys and allowed addresses of the nodes `peers`.
/// `n1` is also allowed `more`.
fn wg_agrees(mesh: &Mesh, peers: &[usize], more: &[&str]) {
    until("`wg show` agrees with the Nodes", || {
        let mut expected = BTreeSet::from([BTreeSet::from([key(mesh, 2)])]);
        for number in peers {
            let own = [
                key(mesh, *number),
                format!("10.244.{number}.0/24"),
                format!("fd01:0:0:{number}::/64"),
            ];
            let more = more
                .iter()
                .filter(|_| *number == 1)
                .map(ToString::to_string);
            expected.insert(own.into_iter().chain(more).collect());
        }
        let shown = mesh
            .host(2)
            .node
            .sh("wg show corten-wg public-key; wg show corten-wg allowed-ips");
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect();
        shown
            .lines()
            .map(words)
            .collect::<BTreeSet<BTreeSet<String>>>()
            == expected
    });
}

/// Whether the pod of the node `from` gets an answer from the pod of the node `to`.
fn answers(mesh: &Mesh, from: usize, to: usize) -> bool {
    let script = format!("if ping -c 1 -W 3 10.244.{to}.5 >/dev/null; then echo yes; fi");
    mesh.host(from).pod.sh(&script).contains("yes")
}

fn rotate_key(mesh: &Mesh, number: usize) {
    let old = key(mesh, number);
    mesh.edit(number, |node| {
        let annotations = node.metadata.annotations.get_or_insert_default();
        annotations.insert(rules::ROTATE_ANNOTATION.to_owned(), "now".to_owned());
        true
    });
    until("the node has a new key", || key(mesh, number) != old);
}

/// Opens connections to the pod of `n2`: from the pod and the host of `n1`, and through a node port of `n1`.
fn connect(traffic: &mut Traffic, mesh: &Mesh, listener: &TcpListener) {
    let n1 = mesh.host(1);
    for address in POD_OF_N2 {
        traffic.connect(&n1.pod, address, listener);
        traffic.connect(&n1.node, address, listener);
    }
    traffic.connect(&n1.pod, "10.96.0.5:9000", listener);
    traffic.connect(&mesh.router, "192.0.2.1:30900", listener);
}

#[test]
#[ignore = "needs QEMU, or a kernel with WireGuard: make test-long"]
fn connections_survive_turning_encryption_on_and_off() {
    with_wireguard(|| {
        let mut mesh = Mesh::new(false);
        for number in ALL {
            mesh.start_agent(number, false);
        }
        until("pods reach each other", || answers(&mesh, 1, 2));
        let listener = mesh
            .host(2)
            .pod
            .run(|| TcpListener::bind("[::]:9000"))
            .expect("a listener");
        let mut traffic = Traffic::default();
        connect(&mut traffic, &mesh, &listener);
        traffic.flood(&mesh.host(1).pod, &POD_OF_N2);
        mesh.capture().wait_for_marker();

        mesh.start_agent(1, true);
        mesh.start_agent(2, true);
        let waits_for_n3 = |number| {
            mesh.report(number)
                .condition
                .is_some_and(|(_, text)| text.contains("with n3 is"))
        };
        until("two nodes wait only for the third", || {
            waits_for_n3(1) && waits_for_n3(2)
        });
        traffic.is_alive();
        assert!(answers(&mesh, 1, 3));
        mesh.start_agent(3, true);
        until("n1 is encrypted", || {
            mesh.state(1) == Some(State::Encrypted)
        });
        let capture = mesh.capture();
        connect(&mut traffic, &mesh, &listener);
        let host_of_n1 = ["192.0.2.1/32", "fd00::1/128"];
        wg_agrees(&mesh, &[1, 3], &host_of_n1);
        for number in [1, 2] {
            let before = key(&mesh, number);
            mesh.stop_agent(number);
            traffic.is_alive();
            mesh.start_agent(number, true);
            traffic.is_alive();
            assert_eq!(key(&mesh, number), before);
            rotate_key(&mesh, number);
            traffic.is_alive();
        }
        wg_agrees(&mesh, &[1, 3], &host_of_n1);

        mesh.start_agent(1, false);
        until("n1 is stopping", || mesh.state(1) == Some(State::Stopping));
        traffic.is_alive();
        assert!(!capture.has_marker());
        mesh.start_agent(2, false);
        mesh.start_agent(3, false);
        until("all nodes have stopped", || {
            ALL.iter().all(|number| mesh.state(*number).is_none())
        });
        traffic.is_alive();
        capture.wait_for_marker();
        let left = mesh
            .host(1)
            .node
            .sh("ip link; ip rule; ip route; nft list tables");
        assert!(!left.contains("corten") && !left.contains("8471"), "{left}");
    });
}

#[test]
#[ignore = "needs QEMU, or a kernel with WireGuard: make test-long"]
fn faults_and_nat_never_expose_pod_traffic() {
    with_wireguard(|| {
        let mut mesh = Mesh::new(true);
        for number in ALL {
            mesh.start_agent(number, true);
        }
        until("all are encrypted", || {
            ALL.iter()
                .all(|number| mesh.state(*number) == Some(State::Encrypted))
        });
        let traffic = Traffic::default();
        traffic.flood(&mesh.host(1).node, &POD_OF_N2);
        traffic.flood(&mesh.host(1).pod, &POD_OF_N2);
        traffic.flood(&mesh.host(1).pod, &["[::ffff:10.96.0.5]:9000"]);
        let capture = mesh.capture();
        wg_agrees(&mesh, &[1, 3], &[]);

        mesh.stop_agent(1);
        for fault in ["ip link delete corten-wg", "nft flush ruleset"] {
            mesh.host(1).node.sh(fault);
            assert!(!answers(&mesh, 1, 2));
            std::thread::sleep(Duration::from_secs(2));
        }
        mesh.start_agent(1, true);
        until("the restarted agent has made the device", || {
            answers(&mesh, 1, 2)
        });
        mesh.host(1).node.sh("ip link delete corten-wg");
        until("the running agent has made the device", || {
            answers(&mesh, 1, 2)
        });
        behind_nat(&mesh);
        foreign_key_and_removal(&mut mesh);
        assert!(!capture.has_marker());
    });
}

/// Cuts `n1` and `n2` off from each other, and then lets `n1` reach an external address of `n2` through masquerade.
fn behind_nat(mesh: &Mesh) {
    mesh.router.sh("nft 'add table bridge wall; add chain bridge wall forward { type filter hook forward priority 0; }
        add rule bridge wall forward ip6 saddr { fd00::1, fd00::2 } ip6 daddr { fd00::1, fd00::2 } drop'");
    // A node counts a session as alive for minutes, unless its peer has a new key.
    rotate_key(mesh, 1);
    rotate_key(mesh, 2);
    let problem = Problem {
        node: "n2".to_owned(),
        cause: Cause::NoHandshake,
    };
    until("n1 names n2", || {
        mesh.report(1).problems == [problem.clone()]
    });
    mesh.router.sh("nft 'add table ip6 nat
        add chain ip6 nat pre { type nat hook prerouting priority -100; }
        add chain ip6 nat post { type nat hook postrouting priority 100; }
        add rule ip6 nat pre ip6 daddr 2001:db8::2 dnat to fd00::2
        add rule ip6 nat post ct status dnat masquerade fully-random'");
    mesh.edit(2, |node| {
        let external =
            serde_json::from_value(json!({"type": "ExternalIP", "address": "2001:db8::2"}));
        let addresses = node
            .status
            .get_or_insert_default()
            .addresses
            .get_or_insert_default();
        addresses.push(external.expect("an address"));
        true
    });
    until("the pod behind NAT is reached", || answers(mesh, 2, 1));
    let endpoints = |number| mesh.host(number).node.sh("wg show corten-wg endpoints");
    assert!(endpoints(1).contains("[2001:db8::2]:8471") && endpoints(2).contains("[fd00::254]:"));
    for number in [1, 2] {
        rotate_key(mesh, number);
        wg_agrees(mesh, &[1, 3], &[]);
        until("it is reached with a new key", || answers(mesh, 2, 1));
    }
    until("the problem is gone", || mesh.report(1).problems.is_empty());
}

/// Lets `n1`, the oldest node, publish the key and the address of `n3`. Then removes `n3`, which keeps its device.
fn foreign_key_and_removal(mesh: &mut Mesh) {
    mesh.stop_agent(1);
    let copied = json!(mesh.report(3).announcement).to_string();
    let address = json!([{"type": "InternalIP", "address": mesh.host(3).ip}]);
    mesh.edit(1, |node| {
        *node = with_addresses(node.clone(), address);
        let annotations = node.metadata.annotations.get_or_insert_default();
        annotations.insert(rules::ANNOTATION.to_owned(), copied);
        true
    });
    wg_agrees(mesh, &[3], &[]);
    until("n3 still reaches n2", || answers(mesh, 3, 2));
    mesh.stop_agent(3);
    mesh.edit(1, |_| false);
    mesh.edit(3, |_| false);
    wg_agrees(mesh, &[], &[]);
    assert!(!answers(mesh, 3, 2));
}
