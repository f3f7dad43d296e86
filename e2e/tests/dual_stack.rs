//! IPv6 and dual stack for pods, Services, DNS, Ingress and NetworkPolicy.
//! Hosts h1 and h3 share a segment; h2 is reached through VXLAN.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten::cluster::Stack;
use corten::dev::lab::Shape;
use corten_e2e::cluster::{Cluster, Network, step};
use corten_e2e::image::tools;
use corten_e2e::vm::output;
use corten_e2e::wait::eventually;
use serde_json::json;

const HOSTS: [&str; 3] = ["h1", "h2", "h3"];
const LIMIT: Duration = Duration::from_secs(90);
const SERVICES: &str = "apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  ipFamilyPolicy: PreferDualStack
  selector: {app: on-h2}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
---
apiVersion: v1
kind: Service
metadata: {name: headless}
spec: {clusterIP: None, ipFamilyPolicy: PreferDualStack, selector: {app: on-h3}}
";
const BALANCER: &str = "apiVersion: v1
kind: Service
metadata: {name: six}
spec: {type: LoadBalancer, ipFamilies: [IPv6], selector: {app: on-h2}, ports: [{port: 8000, targetPort: 8080}]}
";
const POLICY: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-h3}
spec:
  podSelector: {matchLabels: {app: on-h2}}
  ingress: [{from: [{podSelector: {matchLabels: {app: on-h3}}}]}]
";

#[test]
#[ignore = "takes minutes: make e2e SUITE=dual_stack"]
fn a_running_ipv4_cluster_gains_ipv6() {
    let cluster = lab("dual", 1, Stack::Dual);
    add_ipv6(&cluster)
        .and_then(|()| check(&cluster, &["-4", "-6"]))
        .unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "make e2e SUITE=dual_stack"]
fn a_cluster_runs_on_hosts_with_only_ipv6() {
    let cluster = lab("ipv6", 3, Stack::Ipv6).run().expect("cluster");
    check(&cluster, &["-6"])
        .and_then(|()| observations(&cluster))
        .and_then(|()| pool(&cluster))
        .unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "make e2e SUITE=dual_stack"]
fn both_families_work_on_cni() {
    let shape = Shape {
        members: 1,
        nodes: 3,
        segments: 1,
    };
    let cluster = Cluster::prepare_stack("dualcni", shape, Stack::Dual)
        .and_then(|it| it.run_on(Network::Cni))
        .expect("cluster");
    cluster
        .push(&tools("1"), "tools:1")
        .and_then(|()| check(&cluster, &["-4", "-6"]))
        .unwrap_or_else(|error| panic!("{error:#}"));
}

fn lab(name: &str, members: u8, stack: Stack) -> Cluster {
    let shape = Shape {
        members,
        nodes: 3,
        segments: 2,
    };
    let cluster = Cluster::prepare_stack(name, shape, stack).expect("lab");
    cluster.push(&tools("1"), "tools:1").expect("image");
    cluster
}

fn pod(name: &str, host: &str, host_port: u16) -> String {
    let container = json!({
        "name": "web", "image": "registry.test/tools:1",
        "ports": [{"containerPort": 8080, "hostPort": host_port}],
        "env": [{"name": "IPS", "valueFrom": {"fieldRef": {"fieldPath": "status.podIPs"}}}],
        "readinessProbe": {"httpGet": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 10},
    });
    let spec = json!({"nodeName": host, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec}).to_string()
}

/// Adds IPv6 to a running IPv4 cluster, following `docs/guides/dual-stack.md`.
fn add_ipv6(cluster: &Cluster) -> Result<()> {
    step("an IPv4 cluster gains IPv6, and its pods and Services stay as they are");
    cluster.init("h1", &["--no-taint"])?;
    cluster.join("h2", &cluster.token("h1", "node")?, &[])?;
    eventually("the first pod", || cluster.apply(&pod("old", "h2", 0)))?;
    cluster.kubectl(&["expose", "pod", "old", "--port=8080"])?;
    cluster.ready(&["old"], LIMIT)?;
    let before = cluster.get("pod", "old")?;
    let pods = "networks.pods=10.244.0.0/16,fd00:10:244::/56";
    let services = "networks.services=10.96.0.0/16,fd00:10:96::/112";
    cluster.corten("h1", &["config", "set", pods, services])?;
    let token = eventually("the API is back", || cluster.token("h1", "node"))?;
    cluster.join("h3", &token, &[])?;
    for host in HOSTS {
        eventually("the bridge has IPv6", || {
            contains(
                cluster.on(host, &["ip", "address", "show", "type", "bridge"]),
                "fd00:10:244",
            )
        })?;
    }
    contains(
        cluster.field("servicecidr", "kubernetes", "/spec/cidrs"),
        "fd00:10:96::/112",
    )?;
    let after = cluster.get("pod", "old")?;
    for field in ["/status/podIPs", "/status/containerStatuses/0/containerID"] {
        ensure!(before.pointer(field) == after.pointer(field), "{after}");
    }
    fetch(cluster, "old", "http://old:8080", "1 old")
}

/// Checks the networking of pods and Services in each IP family. `families` holds curl's flags for the cluster's
/// families, with the primary family first.
fn check(cluster: &Cluster, families: &[&str]) -> Result<()> {
    let manifest = HOSTS
        .map(|host| pod(&format!("on-{host}"), host, 8088))
        .concat();
    eventually("the pods are created", || cluster.apply(&manifest))?;
    cluster.apply(SERVICES)?;
    cluster.ready(&["on-h1", "on-h2", "on-h3"], LIMIT)?;
    fetch(
        cluster,
        "on-h2",
        "--cacert /var/run/secrets/kubernetes.io/serviceaccount/ca.crt https://kubernetes/version",
        "gitVersion",
    )?;
    for (index, flag) in families.iter().enumerate() {
        pods(cluster, index)?;
        services(cluster, index, flag)?;
    }
    let ipv6 = families.len() - 1;
    cluster.on("h3", &["nft", "delete", "table", "ip6", "corten"])?;
    from_outside(cluster, ipv6)?;
    policy(cluster, ipv6)?;
    step("the table that was deleted by hand is back");
    fetch(cluster, "on-h3", "-6 http://web", "on-h2")
}

fn from_outside(cluster: &Cluster, ipv6: usize) -> Result<()> {
    step("an Ingress and a LoadBalancer Service answer at a node's IPv6 address");
    cluster.apply(BALANCER)?;
    cluster.kubectl(&["create", "ingress", "six", "--rule=/*=six:8000"])?;
    let node = address(cluster, "on-h1", "hostIPs", ipv6)?;
    for port in [80, 8000] {
        contains(cluster.answers("h3", &url(node, port), LIMIT), "on-h2")?;
    }
    Ok(())
}

fn policy(cluster: &Cluster, ipv6: usize) -> Result<()> {
    step("a NetworkPolicy admits one pod and drops another over IPv6");
    cluster.apply(POLICY)?;
    let url = url(address(cluster, "on-h2", "podIPs", ipv6)?, 8080);
    fetch(
        cluster,
        "on-h1",
        &format!("-m1 {url} || echo exit $?."),
        "exit 28.",
    )?;
    fetch(cluster, "on-h3", &url, "on-h2")
}

/// Expects the policy of [`policy`] in a cluster with only IPv6.
fn observations(cluster: &Cluster) -> Result<()> {
    step("the drops and the failed lookups of pods with IPv6 addresses are observed");
    let observed = |pod: &str| {
        let path = format!("/apis/observations.corten.dev/v1/namespaces/default/pods/{pod}");
        cluster.kubectl(&["get", "--raw", &path])
    };
    let client = address(cluster, "on-h1", "podIPs", 0)?;
    eventually("the drop", || {
        contains(observed("on-h2"), &format!(r#""client":"{client}""#))
    })?;
    eventually("the lookup", || {
        cluster.shell(
            "on-h1",
            "nslookup absent.default.svc.cluster.local. || true",
        )?;
        contains(observed("on-h1"), r#""name":"absent"#)
    })
}

/// Expects the Service of [`from_outside`] in a cluster with only IPv6.
fn pool(cluster: &Cluster) -> Result<()> {
    step("a machine that is no node reaches a load balancer at an IPv6 address from a pool");
    cluster.kubectl(&["delete", "networkpolicy", "only-h3"])?;
    let IpAddr::V6(node) = address(cluster, "on-h1", "hostIPs", 0)? else {
        bail!("the node has no IPv6 address");
    };
    let ip = IpAddr::V6((node.to_bits() & !0xff | 0x96).into());
    let pools = format!("--from-literal=default={ip}");
    cluster.kubectl(&[
        "-n",
        "kube-system",
        "create",
        "configmap",
        "load-balancer-pools",
        &pools,
    ])?;
    eventually("the address answers", || {
        let mut curl = cluster.lab().beside("curl");
        contains(output(curl.args(["-fsSm3", &url(ip, 8000)])), "on-h2")
    })
}

fn pods(cluster: &Cluster, family: usize) -> Result<()> {
    let own = address(cluster, "on-h1", "podIPs", family)?.to_string();
    step(&format!(
        "the pod {own} knows its address, and others see it"
    ));
    for source in ["echo $IPS", "cat /etc/hosts"] {
        contains(cluster.shell("on-h1", source), &own)?;
    }
    let far = if cluster.lab().plan().segments > 1 {
        "dev corten-vxlan"
    } else {
        "dev u0"
    };
    for (pod, link) in [("on-h2", far), ("on-h3", "dev u0")] {
        let ip = address(cluster, pod, "podIPs", family)?;
        let url = url(ip, 8080);
        fetch(cluster, "on-h1", &format!("{url}/cgi-bin/whoami"), &own)?;
        eventually("the route", || {
            contains(
                cluster.on("h1", &["ip", "route", "get", &ip.to_string()]),
                link,
            )
        })?;
        cluster.answers("h1", &url, LIMIT)?;
        cluster.shell(pod, "head -c 100000 /dev/zero > /tmp/www/large")?;
        fetch(cluster, "on-h1", &format!("{url}/large | wc -c"), "100000")?;
    }
    Ok(())
}

fn services(cluster: &Cluster, family: usize, flag: &str) -> Result<()> {
    let ip: IpAddr = cluster
        .field("service", "web", &format!("/spec/clusterIPs/{family}"))?
        .parse()?;
    step(&format!(
        "the Service {ip} answers by name, address and node port"
    ));
    for client in ["on-h1", "on-h2"] {
        fetch(cluster, client, &format!("{flag} http://web"), "on-h2")?;
    }
    fetch(
        cluster,
        "on-h1",
        &format!("{flag} http://headless:8080"),
        "on-h3",
    )?;
    contains(
        cluster.exec("on-h1", &["nslookup", &ip.to_string()]),
        "web.default.svc",
    )?;
    let closed = format!("{} || echo exit $?.", url(ip, 81));
    fetch(cluster, "on-h1", &closed, "exit 7.")?;
    let node = address(cluster, "on-h1", "hostIPs", family)?;
    for (url, pod) in [
        (url(ip, 80), "on-h2"),
        (url(node, 30080), "on-h2"),
        (url(node, 8088), "on-h1"),
    ] {
        contains(cluster.answers("h3", &url, LIMIT), pod)?;
    }
    Ok(())
}

fn address(cluster: &Cluster, pod: &str, list: &str, family: usize) -> Result<IpAddr> {
    let text = cluster.field("pod", pod, &format!("/status/{list}/{family}/ip"))?;
    text.parse()
        .with_context(|| format!("{list}[{family}] of {pod}"))
}

fn url(ip: IpAddr, port: u16) -> String {
    format!("http://{}", SocketAddr::new(ip, port))
}

/// Waits until curl in a pod prints `expected`.
fn fetch(cluster: &Cluster, pod: &str, arguments: &str, expected: &str) -> Result<()> {
    let line = format!("curl -fsSm3 {arguments}");
    eventually(&line, || contains(cluster.shell(pod, &line), expected))
}

fn contains(output: Result<String>, expected: &str) -> Result<()> {
    let output = output?;
    ensure!(output.contains(expected), "no {expected:?} in {output:?}");
    Ok(())
}
