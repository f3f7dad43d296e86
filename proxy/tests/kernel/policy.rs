//! NetworkPolicy rules and address announcements in a real kernel, for both IP families. Each test has its own network
//! namespaces. Needs root, `ip`, `nft` and `conntrack`.

mod node;

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use corten_proxy::announce::Interface;
use corten_proxy::policy::veth_name;
use corten_proxy_core::policy::{Connection, Party, explain};
use node::{DEADLINE, NAMES, Node, check, info, ips, pod, shell};
use serde_json::{Value, json};

/// Sends UDP between all test endpoints to ports 80 and 81, and asserts that the kernel agrees with the policy
/// evaluator. Returns the endpoints that reach the pod `b`, and those that `b` reaches. In the result, `a` means
/// endpoint `a` on both ports, and `a80` on port 80 only.
fn reachability(node: &Node, family: usize) -> (String, String) {
    let party = |index: usize| {
        let pod = node.snapshot.pods.get(index).map(|pod| &**pod);
        let namespace_labels = pod.and_then(|pod| node.snapshot.namespaces.get(pod.namespace()));
        Party {
            ip: ips(index)[family],
            pod,
            namespace_labels,
        }
    };
    let mut ingress = Vec::new();
    let mut egress = Vec::new();
    for (from, to) in (0..25)
        .map(|pair| (pair / 5, pair % 5))
        .filter(|(from, to)| from != to)
    {
        let open = [80, 81].map(|port| {
            let connection = Connection {
                from: party(from),
                to: party(to),
                protocol: "udp",
                port,
            };
            let (allowed, _) = explain(&node.snapshot.policies, &connection);
            let address = SocketAddr::new(connection.to.ip, port);
            check(
                &node.udp(from, (connection.from.ip, 0)),
                address,
                &node.udp(to, address),
                allowed,
            );
            allowed
        });
        let ports = match open {
            [true, true] => "",
            [true, false] => "80",
            [false, true] => "81",
            [false, false] => continue,
        };
        ingress.extend((to == 1).then(|| format!("{}{ports}", NAMES[from])));
        egress.extend((from == 1).then(|| format!("{}{ports}", NAMES[to])));
    }
    (ingress.join(" "), egress.join(" "))
}

/// The test cases. Each has a list of policy rules, in which `peers` stands for `from` or `to`. The two strings say
/// what these rules allow the pod `b` when used as ingress rules and as egress rules.
fn cases() -> Vec<(Value, &'static str, &'static str)> {
    let web = json!({"matchLabels": {"app": "web"}});
    let y = json!({"matchLabels": {"team": "y"}});
    let not_web =
        json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["web"]}]});
    let udp = |port: Value| json!([{"protocol": "UDP", "port": port}]);
    let range =
        |first: u16, last: u16| json!([{"protocol": "UDP", "port": first, "endPort": last}]);
    let remote =
        json!([{"ipBlock": {"cidr": "10.244.1.7/24"}}, {"ipBlock": {"cidr": "fd00:1::/64"}}]);
    let not_d = json!([
        {"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.244.1.13/32"]}},
        {"ipBlock": {"cidr": "::/0", "except": ["fd00:1::13/128"]}},
    ]);
    let both = |rules: Value, allowed| (rules, allowed, allowed);
    vec![
        both(json!([{}]), "a c d e"),
        both(json!([]), ""),
        both(json!([{"peers": [{"podSelector": web}]}]), "a"),
        both(json!([{"peers": [{"namespaceSelector": {}}]}]), "a c d"),
        both(
            json!([{"peers": [{"namespaceSelector": y, "podSelector": web}]}]),
            "c",
        ),
        both(
            json!([{"peers": [{"namespaceSelector": {}, "podSelector": not_web}]}]),
            "d",
        ),
        both(
            json!([{"peers": [{"namespaceSelector": y}, {"podSelector": web}], "ports": udp(json!(80))}]),
            "a80 c80 d80",
        ),
        both(
            json!([{"peers": [], "ports": [{"protocol": "UDP"}]}]),
            "a c d e",
        ),
        both(
            json!([{"ports": [{"protocol": "SCTP", "port": 80}, {"protocol": "TCP"}]}]),
            "",
        ),
        both(json!([{"peers": not_d}]), "a c e"),
        both(json!([{"peers": not_d}, {"peers": remote}]), "a c d e"),
        both(
            json!([{"peers": not_d, "ports": range(1, 80)}, {"peers": remote, "ports": range(70, 65535)}]),
            "a80 c80 d e",
        ),
        both(
            json!([{"peers": [{"namespaceSelector": y}], "ports": range(81, 90)}]),
            "c81 d81",
        ),
        both(json!([{"ports": udp(json!("unknown"))}]), ""),
        (
            json!([{"ports": udp(json!("dns"))}]),
            "a81 c81 d81 e81",
            "a80 c80 d81",
        ),
        (
            json!([{"peers": [{"namespaceSelector": y}], "ports": udp(json!("dns"))}]),
            "c81 d81",
            "c80 d81",
        ),
        (
            json!([{"peers": remote, "ports": udp(json!("dns"))}]),
            "d81 e81",
            "",
        ),
    ]
}

#[test]
fn kernel_and_evaluator_agree_on_every_form_of_peer_and_port() {
    let mut node = Node::new();
    for (rules, ingress, egress) in cases() {
        println!("{rules}");
        let with = |field| {
            rules
                .to_string()
                .replace("peers", field)
                .parse::<Value>()
                .unwrap()
        };
        node.enforce(&json!([{"ingress": with("from")}]));
        for family in [0, 1] {
            assert_eq!(reachability(&node, family).0, ingress);
        }
        let db = json!({"matchLabels": {"app": "db"}});
        node.enforce(
            &json!([{"podSelector": db, "egress": []}, {"podSelector": db, "egress": with("to")}]),
        );
        for family in [0, 1] {
            assert_eq!(
                reachability(&node, family),
                ("a c d e".into(), egress.into())
            );
        }
    }
    // After all of these incremental changes, the rule set must be no larger than after a full rebuild.
    let size = || shell("nft list ruleset | wc -w");
    node.enforce(&json!([]));
    let before = size();
    node.applied = None;
    node.enforce(&json!([]));
    assert_eq!(size(), before);
}

/// Asserts whether a datagram from one endpoint reaches another, in both families.
#[track_caller]
fn reaches(node: &Node, from: usize, to: usize, expected: bool) {
    for (source, destination) in ips(from).into_iter().zip(ips(to)) {
        let address = SocketAddr::new(destination, 80);
        check(
            &node.udp(from, (source, 0)),
            address,
            &node.udp(to, address),
            expected,
        );
    }
}

#[test]
fn a_local_address_without_a_pod_is_closed_and_blocks_no_other_pod() {
    let mut node = Node::new();
    reaches(&node, 0, 2, true);
    let mut pending = pod(0);
    pending["status"] = json!({});
    node.snapshot.pods[0] = info(pending);
    node.enforce(&json!([{"ingress": [{"from": [{"namespaceSelector": {}}]}]}]));
    reaches(&node, 0, 2, false);
    reaches(&node, 2, 0, false);
    reaches(&node, 2, 1, true);
}

// Regression test: a pod could reach the VXLAN port of any node, which trusts the source address of the inner packet.
#[test]
fn no_pod_reaches_the_tunnel_port_of_its_own_or_another_node() {
    let mut node = Node::new();
    node.enforce(&json!([]));
    for (family, bridge) in ["10.244.0.1", "fd00::1"].into_iter().enumerate() {
        let client = node.udp(0, (ips(0)[family], 0));
        for (port, expected) in [(8473, true), (8472, false)] {
            let own = SocketAddr::new(bridge.parse().unwrap(), port);
            let server = std::net::UdpSocket::bind(own).unwrap();
            check(&client, own, &server, expected);
            let other = SocketAddr::new(ips(4)[family], port);
            let server = node.udp(4, other);
            check(&client, other, &server, expected);
            // The pod cannot reach the VXLAN port with a reply packet either.
            let client = node.udp(0, (ips(0)[family], 0));
            check(&server, client.local_addr().unwrap(), &client, true);
            check(&client, other, &server, expected);
        }
    }
}

// A node must not forward a reply packet or a DNATed packet to the VXLAN port, whatever the packet's source address is.
// The sender may be a pod on another node, whose own address NAT has hidden.
#[test]
fn a_node_passes_no_reply_and_no_redirected_packet_to_the_tunnel_port() {
    let mut node = Node::new();
    node.enforce(&json!([]));
    let near = ips(3)[0];
    let far = ips(4)[0];
    shell(&format!(
        "nft 'add table ip t; add chain ip t p {{ type nat hook prerouting priority -100; }}
              add rule ip t p udp dport 18472 dnat to {far}:8472; add rule ip t p udp dport 18473 dnat to {far}:8473'"
    ));
    for (port, expected) in [(8473, true), (8472, false)] {
        let to = SocketAddr::new(far, port);
        let client = node.udp(3, (near, 0));
        let server = node.udp(4, to);
        check(&server, client.local_addr().unwrap(), &client, true);
        check(&client, to, &server, expected);
        let redirected = SocketAddr::new([10, 244, 1, 1].into(), port + 10_000);
        check(&node.udp(3, (near, 0)), redirected, &server, expected);
        // A packet that is sent directly to the VXLAN port, and is neither a reply nor DNATed, still passes. Another
        // program's VXLAN tunnel sends such packets.
        check(&node.udp(3, (near, 0)), to, &server, true);
    }
}

// Regression test: IP packets in link-local control frames bypassed the check of the pod's source address.
#[test]
fn the_host_takes_no_ip_packet_in_a_control_frame_of_the_bridge() {
    let mut node = Node::new();
    let to: SocketAddr = "10.244.0.1:80".parse().unwrap();
    let server = std::net::UdpSocket::bind(to).unwrap();
    let client = node.udp(0, (ips(0)[0], 0));
    // Turn off `rp_filter`, which a new network namespace inherits from the host, because it could drop the packet too.
    shell(&format!(
        "sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.{}.rp_filter=0",
        veth_name(NAMES[0])
    ));
    node.enforce(&json!([]));
    check(&client, to, &server, true);
    node.inside(0, || {
        shell("ip neighbor replace 10.244.0.1 lladdr 01:80:c2:00:00:0e dev eth0")
    });
    check(&client, to, &server, false);
}

#[test]
fn a_reused_address_has_no_rights_of_its_earlier_pod() {
    let mut node = Node::new();
    let policies =
        json!([{"ingress": [{"from": [{"namespaceSelector": {"matchLabels": {"team": "y"}}}]}]}]);
    let mut pods = [(); 4].map(|()| pod(3));
    pods[0]["metadata"]["deletionTimestamp"] = json!("2020-01-01T00:00:00Z");
    pods[1]["status"]["phase"] = json!("Succeeded");
    pods[2]["spec"]["hostNetwork"] = json!(true);
    for (pod, expected) in pods.into_iter().zip([true, false, false, true]) {
        node.snapshot.pods[3] = info(pod);
        node.enforce(&policies);
        reaches(&node, 3, 1, expected);
    }
    let mut newer = pod(3);
    newer["metadata"] = json!({"namespace": "x", "creationTimestamp": "2020-01-01T00:00:00Z"});
    node.snapshot.pods.insert(0, info(newer));
    node.enforce(&policies);
    reaches(&node, 3, 1, false);
}

// Regression test: source addresses were not checked on the interface of a pod that the proxy did not know yet, or no
// longer knew.
#[test]
fn an_unknown_pod_cannot_send_from_another_address() {
    let mut node = Node::new();
    node.inside(2, || shell("ip address add 10.244.1.99 dev eth0"));
    node.snapshot.pods.remove(2);
    let to = SocketAddr::new(ips(1)[0], 80);
    let client = node.udp(2, ([10_u8, 244, 1, 99], 0));
    let server = node.udp(1, to);
    check(&client, to, &server, true);
    node.enforce(&json!([{"ingress": [{"from": [{"ipBlock": {"cidr": "10.244.1.0/24"}}]}]}]));
    check(&client, to, &server, false);
    check(&node.udp(4, (ips(4)[0], 0)), to, &server, true);
}

#[test]
fn revoking_cuts_open_connections_but_not_those_that_the_pod_opened() {
    let passes = |mut from: &TcpStream, mut to: &TcpStream, wait| {
        from.write_all(b"?").unwrap();
        to.set_read_timeout(Some(wait)).unwrap();
        to.read_exact(&mut [0]).is_ok()
    };
    let mut node = Node::new();
    for family in [0, 1] {
        node.enforce(&json!([{"ingress": [{}]}]));
        let connect = |from, to| {
            let address = SocketAddr::new(ips(to)[family], 80);
            let listener = node.inside(to, || TcpListener::bind(address)).unwrap();
            let client = node.inside(from, || TcpStream::connect_timeout(&address, DEADLINE));
            (client.unwrap(), listener.accept().unwrap().0)
        };
        let inbound = connect(3, 1);
        let outbound = connect(1, 3);
        // Losing its conntrack entry does not cut a connection that the policies allow.
        shell("conntrack -F");
        assert!(passes(&inbound.0, &inbound.1, DEADLINE));
        assert!(passes(&outbound.0, &outbound.1, DEADLINE));
        node.enforce(
            &json!([{"ingress": [{"ports": [{"protocol": "UDP"}, {"protocol": "SCTP"}]}]}]),
        );
        assert!(!passes(&inbound.0, &inbound.1, Duration::from_millis(100)));
        assert!(passes(&outbound.1, &outbound.0, DEADLINE));
    }
}

#[tokio::test]
async fn a_conntrack_entry_from_before_the_first_policy_admits_no_new_tcp_connection() {
    let mut node = Node::new();
    let server = SocketAddr::new(ips(1)[0], 80);
    let _listener = node.inside(1, || TcpListener::bind(server)).unwrap();
    // These entries say that the server has opened the connections, so the client's packets count as replies.
    for port in [4000, 4001] {
        let addresses = format!("-s {} -d {}", server.ip(), ips(2)[0]);
        shell(&format!(
            "conntrack -I -p tcp {addresses} --sport 80 --dport {port} --state SYN_SENT -t 600"
        ));
    }
    node.enforce(&json!([{"ingress": []}]));
    let connects = async |port: u16, wait: Duration| {
        let socket = node.inside(2, tokio::net::TcpSocket::new_v4).unwrap();
        socket.bind((ips(2)[0], port).into()).unwrap();
        tokio::time::timeout(wait, socket.connect(server))
            .await
            .is_ok_and(|result| result.is_ok())
    };
    assert!(!connects(4000, Duration::from_millis(200)).await);
    // A rule that trusts all replies shows that the entries have the effect that the test assumes.
    shell("nft insert rule inet corten-policy forward ct direction reply accept");
    assert!(connects(4001, DEADLINE).await);
}

#[test]
fn a_pod_sends_only_from_its_own_address_and_receives_only_at_it() {
    let mut node = Node::new();
    node.inside(1, || shell("ip address add fe80::b/64 dev eth0 nodad"));
    let link = node.inside(2, || shell("ip address add 10.244.1.99 dev eth0; ip address add fd00:1::99 dev eth0 nodad; ip -o link show eth0 | cut -d: -f1"));
    reaches(&node, 2, 1, true);
    let server = node.udp(1, (Ipv6Addr::UNSPECIFIED, 80));
    for expected in [true, false] {
        for (from, to) in [
            ("10.244.1.99", "10.244.0.11:80"),
            ("fd00:1::99", "[fd00::11]:80"),
            ("10.244.0.12", "255.255.255.255:80"),
            ("10.244.0.12", "10.244.0.255:80"),
            ("fd00::12", "[ff02::1%LINK]:80"),
            ("fd00::12", "[fe80::b%LINK]:80"),
            ("::", "[fe80::b%LINK]:80"),
        ] {
            let client = node.udp(2, (from.parse::<IpAddr>().unwrap(), 0));
            client.set_broadcast(true).unwrap();
            check(
                &client,
                to.replace("LINK", link.trim()).parse().unwrap(),
                &server,
                expected,
            );
        }
        node.enforce(&json!([{"ingress": [{"from": [{"ipBlock": {"cidr": "10.244.1.0/24"}}, {"ipBlock": {"cidr": "fd00:1::/64"}}]}]}]));
    }
}

#[test]
fn on_the_bridge_of_a_cni_plugin_an_isolated_pod_receives_only_at_its_address() {
    let mut node = Node::new();
    shell(
        "n=0; for port in $(ip -o link show master br0 | grep -o 've[0-9a-f]*@' | tr -d @); do
             n=$((n+1)); ip link set $port down; ip link set $port name veth$n up; done",
    );
    (node.snapshot.has_cni, node.snapshot.cni_bridge) = (true, Some("br0".to_owned()));
    node.inside(1, || shell("ip address add fe80::b/64 dev eth0 nodad"));
    let link = node.inside(2, || shell("ip -o link show eth0 | cut -d: -f1"));
    reaches(&node, 2, 1, true);
    let server = node.udp(1, (Ipv6Addr::UNSPECIFIED, 80));
    for expected in [true, false] {
        for (from, to) in [
            ("10.244.0.12", "255.255.255.255:80"),
            ("10.244.0.12", "10.244.0.255:80"),
            ("fd00::12", "[ff02::1%LINK]:80"),
            ("fd00::12", "[fe80::b%LINK]:80"),
        ] {
            let client = node.udp(2, (from.parse::<IpAddr>().unwrap(), 0));
            client.set_broadcast(true).unwrap();
            check(
                &client,
                to.replace("LINK", link.trim()).parse().unwrap(),
                &server,
                expected,
            );
        }
        node.enforce(&json!([{"ingress": [{"from": [{"ipBlock": {"cidr": "10.244.1.0/24"}}]}]}]));
    }
}

/// ICMPv6 sockets of two endpoints, each connected to the other.
fn icmpv6_pair(node: &Node, one: usize, other: usize) -> [std::net::UdpSocket; 2] {
    use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

    [(one, other), (other, one)].map(|(own, peer)| {
        let raw = node.inside(own, || {
            socket(
                AddressFamily::Inet6,
                SockType::Raw,
                SockFlag::SOCK_CLOEXEC,
                SockProtocol::IcmpV6,
            )
        });
        let raw = std::net::UdpSocket::from(raw.expect("a raw socket"));
        raw.connect((ips(peer)[1], 0)).expect("connect");
        raw.set_read_timeout(Some(DEADLINE)).expect("timeout");
        raw
    })
}

#[test]
fn a_pod_advertises_only_its_own_address_and_only_in_one_piece() {
    let mut node = Node::new();
    node.enforce(&json!([]));
    node.inside(0, || shell("sysctl -qw net.ipv6.conf.eth0.hop_limit=255"));
    reaches(&node, 0, 1, true);
    let [client, server] = icmpv6_pair(&node, 0, 1);
    for (target, length, expected) in [
        ("fd00::10", 24, true),
        ("2001:db8::1", 24, false),
        ("fd00::10", 2000, false),
    ] {
        let mut advertisement = vec![0; length];
        advertisement[0] = 136;
        advertisement[8..24].copy_from_slice(&target.parse::<Ipv6Addr>().unwrap().octets());
        client.send(&advertisement).unwrap();
        server.set_nonblocking(!expected).unwrap();
        // The test's packet is recognized by its length, because the kernel's own ICMPv6 messages have other lengths.
        let mut lengths = std::iter::from_fn(|| server.recv(&mut [0; 2000]).ok());
        assert_eq!(lengths.any(|it| it == length), expected, "{target}");
    }
}

// Regression test: neighbor discovery packets passed every policy, to and from any address.
#[test]
fn neighbor_discovery_is_exempt_only_on_the_bridge() {
    let mut node = Node::new();
    let [client, server] = icmpv6_pair(&node, 3, 1);
    let mut solicitation = [0; 24];
    solicitation[0] = 135;
    for expected in [true, false] {
        client.send(&solicitation).unwrap();
        server.set_nonblocking(!expected).unwrap();
        assert_eq!(server.recv(&mut [0; 24]).is_ok(), expected);
        node.enforce(&json!([{"ingress": []}]));
    }
}

#[tokio::test]
async fn an_announcement_updates_neighbors_and_the_address_expires_by_itself() {
    let node = Node::new();
    reaches(&node, 4, 0, true);
    let until = |holds: &dyn Fn() -> bool| {
        let began = Instant::now();
        while !holds() {
            assert!(began.elapsed() < DEADLINE);
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    assert!(Interface::on_link([192, 0, 2, 1].into()).unwrap().is_none());
    for ip in ["10.244.1.200", "fd00:1::200"].map(|ip| ip.parse::<IpAddr>().unwrap()) {
        node.inside(4, || {
            shell(&format!(
                "ip neighbor add {ip} lladdr 02:00:00:00:00:99 dev eth0 nud stale"
            ))
        });
        let interface = Interface::on_link(ip).unwrap().unwrap();
        assert!(interface.add(ip, Instant::now()).await.unwrap());
        assert!(Interface::with_address(ip).unwrap().is_some());
        until(&|| {
            node.inside(4, || shell(&format!("ip neighbor show {ip}")))
                .contains("02:00:00:00:00:01")
        });
        until(&|| Interface::with_address(ip).unwrap().is_none());
        interface.remove(ip).await.unwrap();
    }
}
