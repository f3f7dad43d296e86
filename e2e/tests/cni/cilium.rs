//! Cilium from its own chart, under Corten's Services and with its replacement of kube-proxy. Upstream's network tests run
//! on it with `make conformance CILIUM=`. These tests cover the parts of Corten that upstream's do not know.

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cilium::{self, Mode};
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::image::tools;
use corten_e2e::mount_namespaces::MountNamespaces;
use corten_e2e::wait::{eventually, has};

use super::LIMIT;

const WORKLOAD: &str = "apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  nodeName: h1
  terminationGracePeriodSeconds: 1
  containers: [{name: c, image: 'registry.test/tools:1'}]
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeName: h2
  terminationGracePeriodSeconds: 1
  containers: [{name: c, image: 'registry.test/tools:1', readinessProbe: {httpGet: {port: 8080}}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
";

const ONLY_WEB: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-web}
spec:
  podSelector: {matchLabels: {app: client}}
  policyTypes: [Egress]
  egress: [{to: [{podSelector: {matchLabels: {app: web}}}]}]
";

/// The policy with which `docs/guides/cni.md` lets pods reach Corten's DNS.
const ALLOW_DNS: &str = include_str!("../../../examples/network-policy/cilium-dns.yaml");

#[test]
#[ignore = "make e2e SUITE=cni"]
fn cilium_carries_cortens_services_dns_and_ingress() {
    test("cilium", Mode::WithProxy);
}

#[test]
#[ignore = "make e2e SUITE=cni"]
fn cilium_replaces_the_proxy_beside_cortens_dns_and_ingress() {
    test("ciliumkp", Mode::WithoutProxy);
}

fn test(name: &str, mode: Mode) {
    let cluster = Cluster::bare(name, 2).expect("lab");
    cilium::configure(&cluster, mode).expect("settings");
    let _namespaces = MountNamespaces::create(cluster.lab(), cilium::MOUNTS).expect("mounts");
    let cluster = cluster.run().expect("cluster");
    cilium::install(&cluster, mode)
        .and_then(|()| serves(&cluster))
        .and_then(|()| confines(&cluster))
        .and_then(|()| outlives_the_agent(&cluster))
        .unwrap_or_else(|error| {
            let logs = cluster.kubectl(&["-nkube-system", "logs", "-lk8s-app=cilium"]);
            panic!("{error:#}\n{logs:?}")
        });
}

fn fetch(cluster: &Cluster, url: &str) -> Result<()> {
    has(&cluster.exec("client", &["curl", "-fsSm3", url])?, &["web"])
}

fn serves(cluster: &Cluster) -> Result<()> {
    step("a pod answers by its Service's name, at node ports, through the ingress and the API");
    cluster.push(&tools("1"), "tools:1")?;
    eventually("the first pods", || cluster.apply(WORKLOAD))?;
    cluster.ready(&["client", "web"], 3 * LIMIT)?;
    eventually("the Service", || fetch(cluster, "web"))?;
    for host in &cluster.lab().plan().hosts {
        for port in [30080, 80] {
            let url = format!("{}:{port}", host.ip);
            eventually(&url, || {
                let mut curl = cluster.lab().beside("curl");
                let output = curl.args(["-fsSm3", &url]).output()?;
                has(&String::from_utf8_lossy(&output.stdout), &["web"])
            })?;
        }
    }
    let proxied = "/api/v1/namespaces/default/services/web:80/proxy/";
    cluster.shows(&["get", "--raw", proxied], &["web"])?;
    let api = "https://kubernetes.default/livez";
    cluster.exec("client", &["curl", "-ksSm5", api]).map(drop)
}

fn confines(cluster: &Cluster) -> Result<()> {
    step("Cilium enforces a NetworkPolicy, and the guide's policy lets DNS through");
    cluster.apply(ONLY_WEB)?;
    let address = cluster.field("service", "web", "/spec/clusterIP")?;
    eventually("DNS is blocked", || {
        ensure!(fetch(cluster, "web").is_err(), "the name was resolved");
        fetch(cluster, &address)
    })?;
    cluster.apply(ALLOW_DNS)?;
    eventually("DNS is allowed", || fetch(cluster, "web"))
}

fn outlives_the_agent(cluster: &Cluster) -> Result<()> {
    step("pods keep their network while the node agent restarts, and free it when they go");
    cluster.lab().kill_host("h2", Some(Role::NodeAgent))?;
    fetch(cluster, "web")?;
    cluster.lab().start_host("h2", Some(Role::NodeAgent))?;
    let links = || anyhow::Ok(cluster.on("h2", &["ip", "-br", "link"])?.lines().count());
    let before = links()?;
    cluster.kubectl(&["delete", "pod", "web", "--timeout=90s"])?;
    ensure!(links()? == before - 1, "the pod's link is still there");
    Ok(())
}
