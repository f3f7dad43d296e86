//! Tests each netlink request against the real kernel, and checks the result with iproute2, nft and conntrack. Needs
//! root.

use std::net::{IpAddr, TcpListener, TcpStream};
use std::process::Command;

use corten_net::link::Vxlan;
use corten_net::route::NextHop;
use corten_net::{address, conntrack, link, namespace, neighbor, nftables, route};
use ipnet::IpNet;
use nix::sched::{CloneFlags, unshare};

const MAC: link::Mac = [2, 0, 0, 0, 0, 9];

/// Runs `work` in a new network namespace.
fn alone<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let isolated = || {
        unshare(CloneFlags::CLONE_NEWNET).expect("network namespaces need root");
        work()
    };
    std::thread::scope(|scope| scope.spawn(isolated).join().expect("no panic"))
}

fn sh(script: &str) -> String {
    let output = Command::new("sh")
        .args(["-ec", script])
        .output()
        .expect("a shell");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn net(text: &str) -> IpNet {
    text.parse().expect("a network")
}

/// The state of the test's network namespace as `ip` and `bridge` show it, without values that are random or change by
/// themselves.
fn state() -> String {
    sh("ip -d link show vx0 | grep -o -e 'mtu [0-9]* q' -e 'ether [^ ]*' -e 'vxlan .*'; ip -o address show scope global
        ip -d -4 route; ip -d -6 route | sed /fe80/d; ip neighbour show nud permanent; bridge fdb show dev vx0")
}

#[test]
fn a_tunnel_is_what_iproute2_makes_of_it() -> corten_net::Result<()> {
    for (local, remote, pods) in [
        ("192.0.2.1", "192.0.2.2", "10.244.1.0/24"),
        ("fd00::1", "fd00::2", "fd01::/64"),
    ] {
        let gateway = net(pods).network();
        let nodad = if gateway.is_ipv6() { "nodad" } else { "" };
        let own = IpNet::from(ip(local));
        let [made, removed] = alone(|| {
            sh(&format!(
                "ip link add vx0 address 02:00:00:00:00:09 type vxlan id 1 local {local} dstport 8472 nolearning
                 ip link set vx0 mtu 1400 up; ip address replace {own} dev vx0 {nodad}"
            ));
            let removed = state();
            sh(&format!(
                "bridge fdb replace 02:00:00:00:00:09 dev vx0 dst {remote} self permanent
                 ip neighbour replace {gateway} lladdr 02:00:00:00:00:09 dev vx0 nud permanent
                 ip route replace {pods} via {gateway} dev vx0 onlink"
            ));
            [state(), removed]
        });
        alone(|| {
            let vxlan = Vxlan {
                id: 1,
                local: ip(local),
                port: 8472,
                mac: MAC,
            };
            link::add_vxlan("vx0", vxlan)?;
            link::set_up("vx0", Some(1400))?;
            for _ in 0..2 {
                address::replace("vx0", own)?;
                neighbor::replace_fdb("vx0", MAC, ip(remote))?;
                neighbor::replace("vx0", gateway, MAC)?;
                route::replace(net(pods), NextHop::OnLink(gateway, "vx0"))?;
            }
            assert_eq!(state(), made);
            for _ in 0..2 {
                route::delete(net(pods))?;
                neighbor::delete("vx0", gateway)?;
                neighbor::delete_fdb("vx0", MAC, ip(remote))?;
            }
            assert_eq!(state(), removed);
            link::delete("vx0")?;
            link::delete("vx0")?;
            address::delete("vx0", own)?;
            neighbor::delete("vx0", gateway)
        })?;
    }
    Ok(())
}

// Regression: the kernel adds the local route of an IPv6 address later, from a work queue, so a few connections to a
// new address failed.
#[test]
fn an_ipv6_address_receives_as_soon_as_it_is_set() {
    alone(|| {
        link::set_up("lo", None).expect("the link");
        let listener = TcpListener::bind("[::]:0").expect("a listener");
        let port = listener.local_addr().expect("a port").port();
        for number in 1..=500 {
            let own = ip(&format!("fd00::{number}"));
            address::replace_passive("lo", own, None).expect("the address");
            TcpStream::connect((own, port)).expect("a connection");
            listener.accept().expect("the other end");
        }
    });
}

#[test]
fn a_veth_pair_joins_a_bridge_to_another_namespace() -> corten_net::Result<()> {
    let inner = alone(|| std::fs::File::open("/proc/thread-self/ns/net").expect("a namespace"));
    let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&inner));
    alone(|| {
        link::add_bridge("br0", MAC)?;
        let taken = link::add_bridge("br0", MAC).expect_err("the name is taken");
        assert!(
            taken
                .to_string()
                .starts_with("cannot add the bridge br0: File exists"),
            "{taken}"
        );
        link::add_veth("ve0", "eth0", path.as_ref(), 1400)?;
        link::attach("ve0", "br0")?;
        let port = sh("ip -d link show ve0");
        for part in ["mtu 1400", "master br0", "hairpin on"] {
            assert!(port.contains(part), "{port}");
        }
        assert!(!link::exists("eth0")?);
        namespace::within(path.as_ref(), || {
            link::set_up("eth0", None)?;
            address::replace("eth0", net("10.0.0.2/24"))?;
            route::replace(
                net("10.96.0.0/16"),
                NextHop::Link("eth0", Some(ip("10.0.0.2"))),
            )?;
            assert!(!route::has_default(ip("10.0.0.2"))?);
            route::replace(net("0.0.0.0/0"), NextHop::Gateway(ip("10.0.0.1")))?;
            assert!(route::has_default(ip("10.0.0.2"))? && !route::has_default(ip("fd00::1"))?);
            let routes = sh("ip route; ip link show eth0");
            for part in [
                "default via 10.0.0.1 dev eth0",
                "10.96.0.0/16 dev eth0 scope link src 10.0.0.2",
                "mtu 1400",
            ] {
                assert!(routes.contains(part), "{routes}");
            }
            sh("ip address add 10.0.1.2/24 dev eth0 label eth0:1");
            let listed = address::list()?
                .into_iter()
                .filter(|it| it.link == "eth0" && it.address.addr().is_ipv4());
            let listed: Vec<_> = listed.map(|it| it.address).collect();
            assert_eq!(listed, ["10.0.0.2/24", "10.0.1.2/24"].map(net));
            Ok(())
        })?
    })
}

#[test]
fn only_the_selected_connections_are_deleted() -> corten_net::Result<()> {
    alone(|| {
        sh("for client in 10.0.0.1 10.0.0.2; do
                conntrack -I -p udp -s $client -d 10.96.0.1 --sport 9 --dport 53 -r 10.0.0.7 -q $client --reply-port-src 5353 --reply-port-dst 9 -t 600
                conntrack -I -p tcp -s $client -d 10.96.0.1 --sport 9 --dport 80 --state ESTABLISHED -t 600 --zone 3
                conntrack -I -p icmp -s $client -d 10.96.0.1 --icmp-type 8 --icmp-code 0 --icmp-id 4 -t 600
            done
            conntrack -I -p udp -s fd00::1 -d fd00::9 --sport 9 --dport 53 -t 600");
        let gone = [ip("10.0.0.1"), ip("fd00::1")];
        let deleted = conntrack::delete(&|it| gone.contains(&it.source.ip()))?;
        assert_eq!(deleted.len(), 4, "{deleted:?}");
        assert!(deleted.contains(&conntrack::Connection {
            is_udp: true,
            source: (gone[0], 9).into(),
            destination: (ip("10.96.0.1"), 53).into(),
            reply_source: (ip("10.0.0.7"), 5353).into(),
            reply_destination: (gone[0], 9).into(),
        }));
        let left = sh("conntrack -L -f ipv4; conntrack -L -f ipv6");
        assert_eq!(
            (left.lines().count(), left.matches("src=10.0.0.2").count()),
            (3, 3),
            "{left}"
        );
        Ok(())
    })
}

#[test]
fn the_connections_of_an_address_are_deleted_without_reading_those_of_others()
-> corten_net::Result<()> {
    alone(|| {
        // The entries of one address fill several datagrams of a dump.
        sh("for pod in 10.0.0.1 10.0.0.2; do
                for port in $(seq 300); do echo -I -p udp -s $pod -d 10.96.0.1 --sport $port --dport 53 -t 600; done | conntrack -R -
                conntrack -I -p tcp -s $pod -d 10.96.0.1 --sport 9 --dport 80 --state ESTABLISHED -t 600 --zone 3
                conntrack -I -p udp -s 192.0.2.1 -d 10.96.0.${pod##*.} --sport 9 --dport 53 -r $pod -q 192.0.2.1 --reply-port-src 5353 --reply-port-dst 9 -t 600
            done
            for pod in fd00::1 fd00::2; do
                conntrack -I -p udp -s $pod -d fd00::9 --sport 9 --dport 53 -t 600
                conntrack -I -p udp -s fd00::9 -d $pod --sport 9 --dport 53 -t 600
            done");
        assert_eq!(conntrack::delete_of(ip("10.0.0.1"))?, 302);
        conntrack::delete_of(ip("fd00::1"))?;
        let left = sh("conntrack -L -f ipv4; conntrack -L -f ipv6");
        assert_eq!(left.lines().count(), 304, "{left}");
        assert!(!left.contains("=10.0.0.1 ") && !left.contains("=fd00::1 "));
        Ok(())
    })
}

#[test]
fn the_tables_that_filter_ip_packets_are_listed() -> corten_net::Result<()> {
    alone(|| {
        assert!(nftables::tables()?.is_empty());
        sh(
            "nft 'add table ip a; add table ip b; add table ip6 a; add table inet c; add table netdev d'",
        );
        let expected = [("ip", "a"), ("ip", "b"), ("ip6", "a"), ("inet", "c")];
        assert_eq!(
            nftables::tables()?,
            expected.map(|(family, name)| (family, name.to_owned()))
        );
        Ok(())
    })
}

#[test]
fn the_comment_of_a_set_element_is_found() -> corten_net::Result<()> {
    alone(|| {
        assert_eq!(nftables::comment("t", "v4", ip("10.0.0.1"))?, None);
        sh(r#"nft 'add table inet t
            add set inet t v4 { type ipv4_addr; elements = { 10.0.0.1 comment "one", 10.0.0.2 }; }
            add set inet t v6 { type ipv6_addr; elements = { fd00::1 comment "six" }; }'"#);
        for (set, address, expected) in [
            ("v4", "10.0.0.1", Some("one")),
            ("v4", "10.0.0.2", None),
            ("v4", "10.0.0.3", None),
            ("v6", "fd00::1", Some("six")),
            ("absent", "10.0.0.1", None),
        ] {
            assert_eq!(
                nftables::comment("t", set, ip(address))?.as_deref(),
                expected,
                "{address}"
            );
        }
        Ok(())
    })
}
