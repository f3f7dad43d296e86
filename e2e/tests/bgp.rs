//! MetalLB announces the addresses of LoadBalancer Services to a real router, BIRD, by BGP.
//!
//! ```text
//!  the nodes h1 and h3 ── segment 0 ── the lab's router, with BIRD ── segment 1 ── the client h2
//! ```

mod metallb;
mod router;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten::cluster::Stack;
use corten::dev::lab::Shape;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::image::web;
use corten_e2e::wait::{eventually, has};
use serde_json::json;

use metallb::Mode;
use router::{HOLD_TIME, PASSWORD, Router};

const NODES: [&str; 2] = ["h1", "h3"];
/// The lab's host that is no node.
const CLIENT: &str = "h2";
const TIMEOUT: Duration = Duration::from_secs(300);
/// How many connections a client makes. With two equal paths, all take the same one in one of 500 million runs.
const CONNECTIONS: usize = 30;

const SERVICE: &str = "apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, ipFamilyPolicy: PreferDualStack, selector: {app: web}, ports: [{port: 8000, targetPort: 8080}]}";

/// A cluster with MetalLB, and the router in front of it.
struct Site<'a> {
    cluster: &'a Cluster,
    router: Router<'a>,
    /// The addresses that MetalLB gives to the Service `web`, one of each IP family of the lab.
    addresses: Vec<IpAddr>,
}

#[test]
#[ignore = "make e2e SUITE=bgp"]
fn metallb_with_frr_attracts_the_traffic_of_both_families() {
    test("bgpfrr", Mode::Frr, Stack::Dual);
}

/// MetalLB's own implementation of BGP has no IPv6.
#[test]
#[ignore = "make e2e SUITE=bgp"]
fn metallb_in_native_mode_attracts_ipv4_traffic() {
    test("bgp", Mode::Native, Stack::Ipv4);
}

fn test(name: &str, mode: Mode, stack: Stack) {
    let shape = Shape {
        members: 1,
        nodes: 3,
        segments: 2,
    };
    let cluster = Cluster::prepare_stack(name, shape, stack).expect("lab");
    run(&cluster, mode).unwrap_or_else(|error| panic!("{error:#}"));
}

fn run(cluster: &Cluster, mode: Mode) -> Result<()> {
    let stack = cluster.lab().plan().stack;
    cluster.push(&web("1"), "web:1")?;
    metallb::push_images(cluster, mode)?;
    cluster.init("h1", &["--no-taint", "--ip-family", stack.name()])?;
    cluster.join("h3", &cluster.token("h1", "node")?, &[])?;
    let ipv4: IpAddr = "198.51.100.1".parse()?;
    let addresses = stack.select(ipv4, "2001:db8:b::1".parse()?);
    let site = Site {
        cluster,
        router: Router::start(cluster)?,
        addresses: addresses.to_vec(),
    };
    metallb::install(cluster, mode, &site.addresses)?;
    the_load_balancers_share_the_services(&site)?;
    a_session_needs_the_password(&site, mode)?;
    traffic_follows_the_policy(&site)?;
    restarts_keep_the_sessions(&site)?;
    a_lost_node_is_withdrawn(&site)?;
    step("the Service is deleted");
    cluster.kubectl(&["delete", "service", "web"])?;
    site.is_routed_to(&[])
}

fn the_load_balancers_share_the_services(site: &Site) -> Result<()> {
    step("beside the built-in load balancer, MetalLB gets the Services without a class");
    let cluster = site.cluster;
    let has_addresses = |service: &str, addresses: &[IpAddr]| {
        let query = "-o=jsonpath=<{.status.loadBalancer.ingress[*].ip}>";
        let list = Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(" ");
        cluster.shows(&["get", "service", service, query], &[&format!("<{list}>")])
    };
    cluster.apply(SERVICE)?;
    has_addresses("web", &site.addresses)?;

    step("the two do not fight over a Service for which MetalLB has no address left");
    let spare = SERVICE.replace("name: web", "name: spare");
    cluster.apply(&spare.replace("8000", "8001"))?;
    let watch = "get service spare --watch-only --no-headers --request-timeout=10s";
    let changes = cluster.kubectl_output(&Vec::from_iter(watch.split(' ')), "")?;
    let changes = String::from_utf8(changes.stdout)?.lines().count();
    ensure!(changes < 5, "the Service changed {changes} times in 10 s");
    let setting = "roles.controllers.load_balancer_require_class=true";
    eventually("corten why names the setting", || {
        let why = ["why", "service/spare"];
        let answer = cluster.corten_command("h1", &why)?.output()?;
        has(&String::from_utf8(answer.stdout)?, &[setting])
    })?;

    step("with that setting, the built-in load balancer serves only its own classes");
    cluster.corten("h1", &["config", "set", setting])?;
    let own = SERVICE.replace("name: web", "name: own");
    cluster.apply(&own.replace("8000", "8002").replace(
        "ipFamilyPolicy: PreferDualStack",
        "loadBalancerClass: corten.dev/node",
    ))?;
    has_addresses("own", &NODES.map(|node| addresses_of(cluster, node)[0]))?;
    has_addresses("spare", &[])?;
    has_addresses("web", &site.addresses)?;
    cluster.kubectl(&["delete", "service", "spare", "own"])?;
    Ok(())
}

fn a_session_needs_the_password(site: &Site, mode: Mode) -> Result<()> {
    step("the router refuses a wrong MD5 password, and accepts the right one");
    site.start_pod("h3")?;
    metallb::set_peers(site.cluster, mode, "wrong")?;
    eventually("the router sees a wrong signature", || {
        ensure!(site.router.wrong_signatures()? > 0, "it has seen none");
        Ok(())
    })?;
    site.is_routed_to(&[])?;
    metallb::set_peers(site.cluster, mode, PASSWORD)?;
    site.is_routed_to(&NODES)
}

fn traffic_follows_the_policy(site: &Site) -> Result<()> {
    let cluster = site.cluster;
    step("with the policy Cluster, both nodes pass traffic to the one pod");
    site.is_answered_by(&["h3"])?;

    step(
        "with the policy Local, only the pod's node attracts traffic, and the pod sees the client",
    );
    let patch = json!({"spec": {"externalTrafficPolicy": "Local"}}).to_string();
    cluster.kubectl(&["patch", "service", "web", "-p", &patch])?;
    site.is_routed_to(&["h3"])?;
    site.is_answered_by(&["h3"])?;
    for (address, client) in site.addresses.iter().zip(addresses_of(cluster, CLIENT)) {
        let seen = cluster.curl(CLIENT, &format!("{}/cgi-bin/whoami", url(*address)))?;
        let seen: IpAddr = seen.trim_start_matches('[').parse()?;
        ensure!(seen == client, "the pod sees {seen} instead of {client}");
    }

    step("a second pod adds an equal path");
    site.start_pod("h1")?;
    site.is_routed_to(&NODES)?;
    site.is_answered_by(&NODES)
}

fn restarts_keep_the_sessions(site: &Site) -> Result<()> {
    step("the node agent and the proxy restart");
    let sessions = site.router.sessions()?;
    for role in ["node-agent", "proxy"] {
        site.cluster.corten("h3", &["host", "restart", role])?;
    }
    site.is_answered_by(&NODES)?;
    let after = site.router.sessions()?;
    ensure!(after == sessions, "{sessions}has become\n{after}");
    Ok(())
}

fn a_lost_node_is_withdrawn(site: &Site) -> Result<()> {
    step("a node is cut off");
    site.cluster.lab().cut("h3")?;
    let cut = Instant::now();
    site.is_routed_to(&["h1"])?;
    let took = cut.elapsed();
    step(&format!("its routes are gone after {took:.1?}"));
    // The pause between two looks at the routes is up to a second, and each look starts a program.
    ensure!(
        took < HOLD_TIME + Duration::from_secs(3),
        "that is too late"
    );
    site.is_answered_by(&["h1"])?;

    step("the node returns");
    site.cluster.lab().heal("h3")?;
    site.is_routed_to(&NODES)?;
    site.is_answered_by(&NODES)
}

impl Site<'_> {
    /// Starts a pod of the Service on `node`. The pod has the name of its node.
    fn start_pod(&self, node: &str) -> Result<()> {
        let container = json!({"name": "web", "image": "registry.test/web:1"});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node, "labels": {"app": "web"}},
            "spec": {"nodeName": node, "containers": [container]}});
        self.cluster.apply(&pod.to_string())?;
        self.cluster.ready(&[node], TIMEOUT)
    }

    /// Waits until the router's kernel sends each of the Service's addresses to exactly these `nodes`.
    fn is_routed_to(&self, nodes: &[&str]) -> Result<()> {
        eventually(&format!("the routes lead to {nodes:?}"), || {
            for (family, address) in self.addresses.iter().enumerate() {
                let of_node = |node: &&str| addresses_of(self.cluster, node)[family];
                let expected = BTreeSet::from_iter(nodes.iter().map(of_node));
                let found = self.router.next_hops(*address)?;
                ensure!(found == expected, "{address} goes to {found:?}");
            }
            Ok(())
        })
    }

    /// Waits until all of the client's connections to each of the Service's addresses work, and reach exactly `pods`.
    fn is_answered_by(&self, pods: &[&str]) -> Result<()> {
        let expected = BTreeSet::from_iter(pods.iter().map(|pod| format!("1 {pod}")));
        for address in &self.addresses {
            let url = url(*address);
            let mut curl = vec!["curl", "-fsS", "--max-time", "3", "--fail-early"];
            curl.extend([url.as_str(); CONNECTIONS]);
            eventually(&format!("{pods:?} answer at {url}"), || {
                let answers = self.cluster.on(CLIENT, &curl)?;
                let found = BTreeSet::from_iter(answers.lines().map(str::to_owned));
                ensure!(found == expected, "the answers are {found:?}");
                Ok(())
            })?;
        }
        Ok(())
    }
}

fn url(address: IpAddr) -> String {
    format!("http://{}", std::net::SocketAddr::new(address, 8000))
}

/// The addresses of the lab's `host`, one of each IP family.
fn addresses_of(cluster: &Cluster, host: &str) -> Vec<IpAddr> {
    let plan = cluster.lab().plan();
    let found = plan.hosts.iter().find(|it| it.name == host);
    let addresses = plan.addresses(found.expect("the lab has this host"));
    addresses.iter().map(|it| it.addr()).collect()
}
