//! Tests that each built-in networking component can be switched off in a running cluster, and on again.

use anyhow::{Result, ensure};
use corten::cluster::{Part, Plugin};
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::image::tools;
use corten_e2e::wait::{eventually, has};

use super::{LIMIT, pod};

const DENY: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {matchLabels: {a: b}}}}";
const KERNEL: &str =
    "nft list tables; ip -br address; ip route; ip route show table local proto boot; ss -Hltn";
/// Strings that show, in the output of the script [`KERNEL`] on `h1`, that the built-in networking components are
/// active.
const TRACES: [&str; 10] = [
    "ip corten\n",
    "corten-dns",
    "corten-policy",
    "corten-hostports",
    "br-h1",
    "10.96.0.10",
    "10.244.1.0/24",
    ":10253 ",
    ":10256 ",
    ":80 ",
];

#[test]
#[ignore = "takes minutes: make e2e SUITE=cni"]
fn a_part_that_is_switched_off_leaves_nothing_behind() {
    let cluster = Cluster::start("switches", 1, 2).expect("cluster");
    run(&cluster).unwrap_or_else(|error| panic!("{error:#}"));
}

/// Switches the cluster to the network plugin `plugin` and turns off the built-in components in `disable`, following
/// `docs/guides/cni.md`.
pub(crate) fn switch(cluster: &Cluster, plugin: Plugin, disable: &[Part]) -> Result<()> {
    let plugin = format!("networks.plugin={}", serde_json::to_string(&plugin)?);
    let disable = format!("networks.disable={}", serde_json::to_string(disable)?);
    cluster.corten("h1", &["config", "set", &plugin, &disable])?;
    cluster.lab().plan().hosts.iter().try_for_each(|host| {
        eventually("all units are ready", || {
            cluster.corten(&host.name, &["host", "status"]).map(drop)
        })
    })
}

fn run(cluster: &Cluster) -> Result<()> {
    let kubectl = |line: &str| cluster.kubectl(&Vec::from_iter(line.split(' ')));
    let kernel = || cluster.on("h1", &["sh", "-c", KERNEL]);
    cluster.push(&tools("1"), "tools:1")?;
    let mut web = pod("web");
    web["metadata"]["labels"] = serde_json::json!({"app": "web"});
    cluster.apply(&format!("{DENY}\n---\n{web}"))?;
    kubectl("expose pod web --port 8080")?;
    kubectl("create ingress web --rule=/*=web:8080")?;
    let works = || {
        eventually("all parts run", || has(&kernel()?, &TRACES))?;
        cluster.answers("h1", &cluster.lab().plan().hosts[1].ip.to_string(), LIMIT)?;
        eventually("DNS and Services", || {
            cluster.exec("web", &["curl", "-fsSm3", "web:8080"])
        })
    };
    works()?;

    step("with the built-in network, a CNI configuration gives a warning");
    let file = cluster
        .layout("h1")?
        .root
        .join("etc/cni/net.d/05-cilium.conflist");
    corten_base::pki::write_public(&file, "{}")?;
    cluster.shows(
        &["describe", "node", "h1"],
        &["CNIConfigIgnored", "05-cilium.conflist is ignored"],
    )?;
    has(
        &cluster.corten("h1", &["check"])?,
        &["05-cilium.conflist is ignored"],
    )?;
    std::fs::remove_file(file)?;

    step("all parts are switched off");
    switch(
        cluster,
        Plugin::Cni,
        &[
            Part::Services,
            Part::Policies,
            Part::Dns,
            Part::Ingress,
            Part::LoadBalancer,
        ],
    )?;
    eventually("nothing is left", || {
        let left = kernel()?;
        ensure!(TRACES.iter().all(|it| !left.contains(it)), "{left}");
        ensure!(!kubectl("get node h1 -o yaml")?.contains("ingress-ports"));
        Ok(())
    })?;
    cluster.shows(
        &["get", "ingressclass", "corten", "-o", "yaml"],
        &["is-default-class: \"false\""],
    )?;

    kubectl("expose pod web --name balanced --port 81 --target-port 8080 --type LoadBalancer")?;

    step("the pod starts again on CNI, and does not wait for its policies");
    cluster.install_bridge("h1")?;
    cluster.shows(
        &[
            "get",
            "pod",
            "web",
            "-o",
            "jsonpath={.status.containerStatuses[0].restartCount}",
        ],
        &["1"],
    )?;
    cluster.answers(
        "h1",
        &format!("{}:8000", cluster.lab().plan().hosts[0].ip),
        LIMIT,
    )?;
    has(&kubectl("get service balanced")?, &["<pending>"])?;

    step("and all come back");
    // Delete the CNI plugin's bridge by hand. Corten does not remove the links of another network provider.
    cluster.on("h1", &["ip", "link", "delete", "cni0"])?;
    switch(cluster, Plugin::BuiltIn, &[])?;
    works()?;
    cluster.answers(
        "h1",
        &format!("{}:81", cluster.lab().plan().hosts[1].ip),
        LIMIT,
    )?;
    let leases = cluster.on(
        "h1",
        &[
            "ls",
            &cluster
                .layout("h1")?
                .root
                .join("var/lib/cni/pods")
                .to_string_lossy(),
        ],
    )?;
    ensure!(!leases.contains("10.244"), "{leases}");
    Ok(())
}
