//! Tests of Service rules and conntrack cleanup in a real kernel. Each test has its own network namespace, in which the
//! addresses of pods are local. Needs root, `ip`, `nft` and `conntrack`.

use std::collections::BTreeSet;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use corten_api::rules::ip::Family;
use corten_base::command::run;
use corten_proxy::services::affinity;
use corten_proxy::services::conntrack::{self, Context, Flow};
use corten_proxy::services::model::{Model, service_ports};
use corten_proxy::services::ruleset::{Ruleset, Scope, Table, compute, diff, full};
use corten_proxy::{host, nft};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

const TABLE: Table = Table {
    family: Family::V4,
    name: "t",
};
const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 168, 77, 1));

/// Runs `test` in a new network namespace that has the addresses of a node and two pods. The whole test runs on one
/// thread, so the processes that it starts are in that namespace too.
fn on_a_node<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).expect("network namespaces need root");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.expect("a runtime").block_on(async {
            let links = format!(
                "link set lo up\nlink add uplink type veth peer name far\nlink set far up\nlink set uplink up\n\
                 address add {NODE}/24 dev uplink\nroute add default dev uplink src {NODE}\n\
                 address add 10.244.0.1/32 dev lo\naddress add 10.244.0.2/32 dev lo\n"
            );
            run("ip", &["-batch", "-"], &links).await.expect("links");
            test().await;
        });
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

fn scope() -> Scope {
    Scope {
        pod_cidr: "10.244.0.0/16".parse().expect("cidr"),
        service_cidr: "10.96.0.0/16".parse().expect("cidr"),
        masquerades_pods: true,
        api_ip: None,
        node_local: BTreeSet::new(),
    }
}

/// The model of one Service with one slice, seen from node `n1`.
fn model(service_spec: &Value, endpoints: &Value, ports: &Value) -> Model {
    let metadata = json!({"name": "s", "namespace": "d"});
    let service = json!({"metadata": metadata, "spec": service_spec});
    let slice = json!({
        "metadata": metadata, "addressType": "IPv4", "endpoints": endpoints, "ports": ports,
    });
    let service = serde_json::from_value(service).expect("service");
    let slice = serde_json::from_value(slice).expect("slice");
    service_ports(&service, &[&slice], "n1", Family::V4)
        .into_iter()
        .collect()
}

/// Loads the rules of `model` into the kernel in place of `applied`, and returns them. `None` rebuilds the table.
async fn apply(applied: Option<&Ruleset>, model: &Model) -> Ruleset {
    let rules = compute(model, &scope());
    let mut script = match applied {
        Some(applied) => diff(TABLE, applied, &rules),
        None => full(TABLE, &rules, &scope()),
    };
    let entries = affinity::read(TABLE).await;
    let emptied = affinity::emptied(applied, &rules);
    script.push_str(&affinity::restore(TABLE, &entries, &emptied));
    nft::apply(&script).await.expect("nft takes the script");
    rules
}

/// Starts a UDP server on a pod address that answers each datagram with its own port number.
async fn serve_udp(port: u16) {
    let socket = UdpSocket::bind((IpAddr::from([10, 244, 0, 1]), port)).await;
    let socket = socket.expect("bind");
    let response = async move {
        let mut buffer = [0; 16];
        while let Ok((_, peer)) = socket.recv_from(&mut buffer).await {
            let _ = socket.send_to(&port.to_be_bytes(), peer).await;
        }
    };
    corten_base::tasks::spawn("udp", corten_base::tasks::TaskKind::Background, response);
}

/// A UDP client that keeps its source port, and therefore its conntrack entry.
struct Client(UdpSocket);

impl Client {
    async fn new(server: SocketAddr) -> Self {
        let socket = UdpSocket::bind((NODE, 0)).await.expect("bind");
        socket.connect(server).await.expect("connect");
        Self(socket)
    }

    /// Sends a datagram, and returns the port of the server that answers.
    async fn ask(&self) -> u16 {
        self.0.send(b"?").await.expect("sent");
        let mut response = [0; 2];
        let received = tokio::time::timeout(Duration::from_secs(10), self.0.recv(&mut response));
        received
            .await
            .expect("an answer in time")
            .expect("an answer");
        u16::from_be_bytes(response)
    }
}

#[test]
fn a_udp_client_follows_the_target_port_and_flows_of_other_ports_stay() {
    on_a_node(|| async {
        serve_udp(5001).await;
        serve_udp(5002).await;
        let spec = json!({"clusterIP": "10.96.0.3", "ports": [
            {"name": "a", "port": 53, "nodePort": 30053, "protocol": "UDP"},
            {"name": "b", "port": 54, "protocol": "UDP"},
        ]});
        let leading_to = |target: u16| {
            let ports = json!([{"name": "a", "port": target}, {"name": "b", "port": 5001}]);
            model(&spec, &json!([{"addresses": ["10.244.0.1"]}]), &ports)
        };
        let before = leading_to(5001);
        let now = leading_to(5002);
        let rules = apply(None, &before).await;
        let at = |ip, port| SocketAddr::new(ip, port);
        let cluster_ip = IpAddr::from([10, 96, 0, 3]);
        let by_address = Client::new(at(cluster_ip, 53)).await;
        let by_node_port = Client::new(at(NODE, 30053)).await;
        let other = Client::new(at(cluster_ip, 54)).await;
        for client in [&by_address, &by_node_port, &other] {
            assert_eq!(client.ask().await, 5001);
        }
        apply(Some(&rules), &now).await;
        assert_eq!(by_address.ask().await, 5001, "the kernel keeps to the flow");
        assert!(conntrack::may_make_flows_stale(&before, &now));
        let context = Context {
            scope: scope(),
            node_addresses: host::addresses(),
            others: BTreeSet::new(),
        };
        let stale = conntrack::delete_stale(&before, &now, &context).expect("flows");
        let endpoint = at(IpAddr::from([10, 244, 0, 1]), 5001);
        let flow = |service| Flow { service, endpoint };
        assert_eq!(
            stale,
            [at(cluster_ip, 53), at(NODE, 30053)].map(flow).into()
        );
        assert_eq!(by_address.ask().await, 5002);
        assert_eq!(by_node_port.ask().await, 5002);
        assert_eq!(other.ask().await, 5001);
    });
}

#[test]
fn a_new_affinity_time_out_counts_at_once_and_moves_no_client() {
    on_a_node(|| async {
        let with_timeout = |seconds: u32| {
            let spec = json!({"clusterIP": "10.96.0.3", "ports": [{"port": 80}],
                "sessionAffinity": "ClientIP",
                "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": seconds}}});
            let pods = json!([{"addresses": ["10.244.0.1"]}, {"addresses": ["10.244.0.2"]}]);
            model(&spec, &pods, &json!([{"port": 8080}]))
        };
        let mut pods = Vec::new();
        for ip in ["10.244.0.1:8080", "10.244.0.2:8080"] {
            pods.push(TcpListener::bind(ip).await.expect("bind"));
        }
        // `ask` opens a connection to the Service and returns the index of the pod that accepts it.
        let ask = async || {
            let _connection = TcpStream::connect("10.96.0.3:80").await.expect("connect");
            tokio::select! {
                _ = pods[0].accept() => 0,
                _ = pods[1].accept() => 1,
            }
        };
        let mut rules = apply(None, &with_timeout(600)).await;
        let pod = ask().await;
        for seconds in [3600, 60] {
            rules = apply(Some(&rules), &with_timeout(seconds)).await;
            let listed = run("nft", &["-j", "list", "sets"], "").await.expect("sets");
            let expires = listed
                .split(r#""expires": "#)
                .nth(1)
                .expect("the client is held");
            let digits = expires.split(|c: char| !c.is_ascii_digit()).next();
            let left = digits.and_then(|d| d.parse().ok()).expect("seconds");
            assert!(
                (seconds - 30..=seconds).contains(&left),
                "{left} of {seconds} s are left"
            );
            assert_eq!(ask().await, pod, "the client stays");
        }
    });
}

/// The outcome of a connection attempt to an address.
async fn meets(address: &str) -> &'static str {
    let connected = TcpStream::connect(address);
    match tokio::time::timeout(Duration::from_millis(300), connected).await {
        Ok(Ok(_)) => "served",
        Ok(Err(_)) => "refused",
        Err(_) => "waits",
    }
}

#[test]
fn clients_of_policy_local_wait_while_pods_are_elsewhere_and_are_refused_when_there_is_none() {
    on_a_node(|| async {
        let spec = json!({"clusterIP": "10.96.0.3", "ports": [{"port": 80}], "internalTrafficPolicy": "Local"});
        let elsewhere = json!([{"addresses": ["10.244.0.1"], "nodeName": "n2"}]);
        let here = json!([{"addresses": ["10.244.0.1"], "nodeName": "n1"}]);
        let _pod = TcpListener::bind("10.244.0.1:8080").await.expect("bind");
        let mut rules = None;
        for (pods, expected) in [
            (elsewhere, "waits"),
            (json!([]), "refused"),
            (here, "served"),
        ] {
            let now = model(&spec, &pods, &json!([{"port": 8080}]));
            rules = Some(apply(rules.as_ref(), &now).await);
            assert_eq!(meets("10.96.0.3:80").await, expected, "{pods}");
        }
    });
}

#[test]
fn a_port_that_a_service_does_not_have_is_refused_and_an_address_without_a_service_is_silent() {
    on_a_node(|| async {
        let spec = json!({"clusterIP": "10.96.0.3", "ports": [{"port": 80}]});
        let now = model(
            &spec,
            &json!([{"addresses": ["10.244.0.1"]}]),
            &json!([{"port": 8080}]),
        );
        let _pod = TcpListener::bind("10.244.0.1:8080").await.expect("bind");
        apply(None, &now).await;
        assert_eq!(meets("10.96.0.3:80").await, "served");
        assert_eq!(meets("10.96.0.3:81").await, "refused");
        assert_eq!(meets("10.96.0.4:80").await, "waits");
        host::dns_address([10, 96, 0, 10].into()).expect("the address");
        let _dns = TcpListener::bind("10.96.0.10:53").await.expect("bind");
        assert_eq!(
            meets("10.96.0.10:53").await,
            "served",
            "cluster DNS is on the node"
        );
    });
}

#[test]
fn only_clients_in_the_source_ranges_reach_a_load_balancer_address() {
    on_a_node(|| async {
        let _pod = TcpListener::bind("10.244.0.1:8080").await.expect("bind");
        let mut rules = None;
        for (ranges, expected) in [
            (json!([]), "served"),
            (json!([" 192.168.77.9/24 "]), "served"),
            (json!(["192.0.2.0/24"]), "waits"),
            (json!([" 192.0.2.0/24"]), "waits"),
            (json!(["2001:db8::/32"]), "waits"),
        ] {
            let spec = json!({"clusterIP": "10.96.0.3", "ports": [{"port": 80}], "loadBalancerSourceRanges": ranges});
            let mut now = model(
                &spec,
                &json!([{"addresses": ["10.244.0.1"]}]),
                &json!([{"port": 8080}]),
            );
            for port in now.values_mut() {
                port.balancer_ips = vec![NODE];
            }
            rules = Some(apply(rules.as_ref(), &now).await);
            assert_eq!(meets(&format!("{NODE}:80")).await, expected, "{ranges}");
        }
    });
}

/// Applies a LoadBalancer Service whose source ranges admit `client`. `ip` turns a subnet and a host number into an address.
async fn apply_balancer(family: Family, ip: impl Fn(u8, u8) -> IpAddr, client: IpAddr) {
    let subnet = |number| ipnet::IpNet::new_assert(ip(number, 0), family.choose(24, 64));
    let service = json!({
        "metadata": {"annotations": {corten_api::rules::ip::SOURCE_RANGES: ipnet::IpNet::from(client)}},
        "spec": {
            "clusterIP": ip(2, 3), "externalIPs": [ip(3, 5), ip(3, 9)], "sessionAffinity": "ClientIP",
            "ports": [{"port": 80, "nodePort": 30080}],
        },
        "status": {"loadBalancer": {"ingress": [{"ip": ip(3, 1)}, {"ip": ip(3, 9)}, {"ip": ip(3, 7), "ipMode": "Proxy"}]}},
    });
    let slice = json!({"addressType": family.as_str(), "endpoints": [{"addresses": [ip(1, 1)]}], "ports": [{"port": 8080}]});
    let service = serde_json::from_value(service).expect("service");
    let slice = serde_json::from_value(slice).expect("slice");
    let model = service_ports(&service, &[&slice], "n1", family)
        .into_iter()
        .collect();
    let scope = Scope {
        pod_cidr: subnet(1),
        service_cidr: subnet(2),
        ..scope()
    };
    let mut rules = compute(&model, &scope);
    rules.close_announced(&[ip(3, 1), ip(3, 9)], &scope, &[ip(3, 1)].into());
    nft::apply(&full(Table { family, ..TABLE }, &rules, &scope))
        .await
        .expect("nft takes the script");
}

#[test]
fn a_pool_address_serves_only_its_ports_and_a_node_address_keeps_the_others() {
    for family in Family::ALL {
        on_a_node(move || async move {
            let ip = |subnet: u8, host: u8| -> IpAddr {
                let v6 = [0xfd00, subnet.into(), 0, 0, 0, 0, 0, u16::from(host)];
                family.choose([10, 0, subnet, host].into(), v6.into())
            };
            let node = ip(3, 1);
            let external = ip(3, 5);
            let proxied = ip(3, 7);
            let pool = ip(3, 9);
            let lines = [ip(1, 1), node, external, proxied, pool]
                .map(|ip| format!("address add {ip} dev lo {}\n", family.choose("", "nodad")));
            run("ip", &["-batch", "-"], &lines.concat())
                .await
                .expect("addresses");
            let _pod_and_host = TcpListener::bind((family.unspecified(), 8080))
                .await
                .expect("bind");
            // In each test case, `client` is the address that the Service's `loadBalancerSourceRanges` admit. The test
            // does not bind its socket to that address. The connection's real source is `address`, because a connection
            // to a local address has that address as its source.
            for (client, address, port, expected) in [
                (pool, pool, 80, "served"),
                (pool, pool, 8080, "refused"),
                (pool, pool, 30080, "refused"),
                (node, pool, 80, "waits"),
                (pool, node, 8080, "served"),
                (pool, node, 30080, "served"),
                (pool, external, 80, "served"),
                (proxied, proxied, 80, "refused"),
            ] {
                apply_balancer(family, ip, client).await;
                let target = SocketAddr::new(address, port).to_string();
                assert_eq!(meets(&target).await, expected, "{target} open to {client}");
            }
        });
    }
}

// Regression test: a pod's host port also answered on load balancer pool addresses, ahead of their Services and source
// ranges.
#[test]
fn host_ports_do_not_answer_on_a_pool_address() {
    on_a_node(|| async {
        let ip = |subnet: u8, host: u8| IpAddr::from([10, 0, subnet, host]);
        let pod = ip(1, 1);
        let node = ip(3, 1);
        let pool = ip(3, 9);
        let lines = [pod, node, pool].map(|ip| format!("address add {ip} dev lo\n"));
        run("ip", &["-batch", "-"], &lines.concat())
            .await
            .expect("addresses");
        let _pod = TcpListener::bind((pod, 8080)).await.expect("bind");
        // These are host port rules as the node agent writes them.
        let host_ports = format!(
            "add table ip h
             add chain ip h output {{ type nat hook output priority -101; }}
             add rule ip h output fib daddr type local tcp dport {{ 80, 81 }} dnat to {pod}:8080
            "
        );
        nft::apply(&host_ports).await.expect("nft takes the script");
        apply_balancer(Family::V4, ip, node).await;
        for (address, port, expected) in [
            (node, 81, "served"),
            (pool, 80, "waits"),
            (pool, 81, "refused"),
        ] {
            let target = SocketAddr::new(address, port).to_string();
            assert_eq!(meets(&target).await, expected, "{target}");
        }
    });
}

// Regression test: any user could bind the DNS port while the proxy restarted.
#[test]
fn dns_queries_reach_only_a_socket_that_took_a_capability() {
    for dns in ["10.96.0.10", "fd00:96::a"] {
        on_a_node(move || async move {
            let dns: IpAddr = dns.parse().expect("an address");
            host::dns_address(dns).expect("the address");
            host::write_dns_table(dns, true).await.expect("the table");
            let listener = SocketAddr::new(dns, host::DNS_PORT);
            let any = Family::of(dns).choose("0.0.0.0", "::");
            let other_udp = UdpSocket::bind((any, host::DNS_PORT)).await.expect("bind");
            let other_tcp = TcpListener::bind((any, host::DNS_PORT))
                .await
                .expect("bind");
            let client = UdpSocket::bind((any, 0)).await.expect("bind");
            let public = SocketAddr::new(dns, 53);
            client.send_to(b"first", public).await.expect("sent");
            assert_eq!(meets(&public.to_string()).await, "waits");
            other_udp.try_recv(&mut [0; 6]).expect_err("no query");
            drop((other_udp, other_tcp));
            let (udp, _tcp) = host::bind_dns(listener).expect("tests run as root");
            let udp = UdpSocket::from_std(udp).expect("a socket");
            assert_eq!(meets(&public.to_string()).await, "served");
            client.send_to(b"second", public).await.expect("sent");
            let mut query = [0; 6];
            let received = tokio::time::timeout(Duration::from_secs(10), udp.recv(&mut query));
            received.await.expect("in time").expect("a query");
            assert_eq!(&query, b"second");
        });
    }
}

#[test]
fn a_masqueraded_flow_never_gets_the_port_of_the_tunnel() {
    on_a_node(|| async {
        let spec = json!({"clusterIP": "10.96.0.3", "ports": [{"port": 53, "protocol": "UDP"}]});
        let pods = json!([{"addresses": ["10.244.0.1"]}]);
        apply(None, &model(&spec, &pods, &json!([{"port": 5001}]))).await;
        let pod = UdpSocket::bind("10.244.0.1:5001").await.expect("bind");
        for port in (2000..2100).chain([700]) {
            let client = UdpSocket::bind((NODE, port)).await.expect("bind");
            client.send_to(b"?", "10.96.0.3:53").await.expect("sent");
            let mut buffer = [0];
            let received =
                tokio::time::timeout(Duration::from_secs(10), pod.recv_from(&mut buffer));
            let (_, seen) = received.await.expect("in time").expect("a datagram");
            assert!(seen.port() > host::VXLAN_PORT || port < 1024, "{seen}");
            assert_eq!(seen.port() < 1024, port < 1024, "{seen}");
        }
    });
}

#[test]
fn no_link_has_the_dns_address_and_it_answers_across_an_upgrade_and_a_rollback() {
    for dns in ["10.96.0.10", "fd00:96::a"] {
        on_a_node(move || async move {
            let dns: IpAddr = dns.parse().expect("an address");
            let public = SocketAddr::new(dns, 53).to_string();
            host::write_dns_table(dns, true).await.expect("the table");
            let _sockets = host::bind_dns((dns, host::DNS_PORT).into()).expect("bind");
            for _ in 0..2 {
                corten_net::address::replace_passive("lo", dns, None).expect("as release 0.2 does");
                assert_eq!(meets(&public).await, "served");
                host::dns_address(dns).expect("the address");
                assert_eq!(meets(&public).await, "served");
                assert!(!host::addresses().contains(&dns));
            }
            host::remove_dns(dns).await.expect("removed");
            let routes = run("ip", &["route", "show", "table", "all"], "")
                .await
                .expect("routes");
            assert!(!routes.contains(&dns.to_string()), "{routes}");
        });
    }
}

#[test]
fn a_network_namespace_gets_the_timeouts_of_kube_proxy_and_leaves_the_size_of_the_table() {
    let read = |name: &str| {
        let path = format!("/proc/sys/net/netfilter/nf_conntrack_{name}");
        std::fs::read_to_string(path).expect("a sysctl")
    };
    on_a_node(move || async move {
        host::sysctls(false).await;
        let size = ["max", "buckets"].map(read);
        let config = corten_proxy::conntrack_limits::ConntrackConfig {
            min: Some(size[0].trim().parse::<u32>().expect("a number") + 1),
            udp_stream_seconds: Some(77),
            ..Default::default()
        };
        config.apply();
        assert_eq!(["max", "buckets"].map(read), size);
        let timeouts = [
            "tcp_timeout_established",
            "tcp_timeout_close_wait",
            "udp_timeout_stream",
        ];
        assert_eq!(timeouts.map(read), ["86400\n", "3600\n", "77\n"]);
    });
}
