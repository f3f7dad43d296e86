//! Clusters with `--cloud-provider external`. The short test plays the cloud controller manager with kubectl. The long
//! tests in the submodules run upstream's controllers.

mod aws;
mod controller;
mod fake;
mod servers;

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::wait::{eventually, has};
use serde_json::{Value, json};

const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

#[test]
#[ignore = "takes minutes: make e2e SUITE=clouds"]
fn a_cluster_on_a_cloud_starts_without_its_controller_and_leaves_it_the_addresses() -> Result<()> {
    let cluster = Cluster::bare("cloud", 2)?;
    let node_ip = format!("--node-ip={}", ip(&cluster, "h1"));
    let flags = [
        "--cloud-provider=external",
        "--provider-id=fake://h1",
        &node_ip,
    ];
    has(
        &cluster.init("h1", &flags)?,
        &["once a cloud controller manager has initialized it"],
    )?;
    let token = cluster.token("h1", "node")?;
    let refused = cluster.join("h2", &token, &["--provider-id=fake://"]);
    has(&format!("{refused:?}"), &["lacks the machine's ID"])?;
    cluster.join("h2", &token, &["--node-ip=0.0.0.0"])?;
    for host in ["h1", "h2"] {
        let annotations = cluster.field("node", host, "/metadata/annotations")?;
        ensure!(
            annotations.contains("provided-node-ip") == (host == "h1"),
            "{annotations}"
        );
        has(
            &cluster.field("node", host, "/spec/taints")?,
            &[UNINITIALIZED],
        )?;
    }
    has(
        &why(&cluster, "node/h2")?,
        &["no cloud controller manager runs"],
    )?;
    keeps_the_clouds_addresses(&cluster, &token)?;
    frees_the_clouds_choice(&cluster)?;
    rejects_a_pod_of_an_earlier_machine(&cluster)?;
    refuses_anothers_provider_id(&cluster)?;
    answers_load_balancers(&cluster)
}

fn keeps_the_clouds_addresses(cluster: &Cluster, token: &str) -> Result<()> {
    step(
        "the cloud's addresses outlast a restart and a second join, and get into the certificates",
    );
    for host in ["h1", "h2"] {
        let addresses = json!([
            {"type": "ExternalIP", "address": ip(cluster, host)},
            {"type": "ExternalIP", "address": "203.0.113.7"},
        ]);
        let patch = json!({"status": {"addresses": addresses}}).to_string();
        cluster.kubectl(&[
            "patch",
            "node",
            host,
            "--subresource=status",
            "--type=merge",
            "-p",
            &patch,
        ])?;
        serves_as(cluster, host, "203.0.113.7")?;
    }
    cluster
        .lab()
        .override_setting("h2", Role::NodeAgent, "max_pods = 7")?;
    cluster.corten("h2", &["host", "restart", "node-agent"])?;
    cluster.join("h2", token, &[])?;
    shows(cluster, "h2", "/status/capacity/pods", "7")?;
    has(
        &cluster.field("node", "h2", "/status/addresses")?,
        &["203.0.113.7"],
    )?;
    has(
        &cluster.on("h1", &["ip", "route", "show", "10.244.1.0/24"])?,
        &["onlink"],
    )?;
    Ok(())
}

fn frees_the_clouds_choice(cluster: &Cluster) -> Result<()> {
    step("a host that was given its address can leave the choice to the cloud");
    cluster
        .lab()
        .override_setting("h1", Role::NodeAgent, "are_node_ips_detected = true")?;
    cluster.corten("h1", &["host", "restart", "node-agent"])?;
    eventually("the annotation goes", || {
        let annotations = cluster.field("node", "h1", "/metadata/annotations")?;
        ensure!(!annotations.contains("provided-node-ip"), "{annotations}");
        Ok(())
    })
}

/// A spot machine can come back under its old name, with other labels.
fn rejects_a_pod_of_an_earlier_machine(cluster: &Cluster) -> Result<()> {
    step("a pod that the node now rejects is no longer Ready");
    cluster.lab().stop_host("h2", Some(Role::NodeAgent))?;
    cluster.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: earlier},
          spec: {nodeName: h2, nodeSelector: {pool: gone}, containers: [{name: c, image: none}]}}",
    )?;
    let container = json!({"name": "c", "image": "none", "imageID": "", "ready": true, "restartCount": 0, "state": {"running": {}}});
    let status = json!({"phase": "Running", "podIP": "10.244.1.9", "containerStatuses": [container],
        "conditions": [{"type": "Ready", "status": "True"}]});
    let patch = json!({"status": status}).to_string();
    cluster.kubectl(&[
        "patch",
        "pod",
        "earlier",
        "--subresource=status",
        "-p",
        &patch,
    ])?;
    cluster.lab().start_host("h2", Some(Role::NodeAgent))?;
    cluster.shows(&["get", "pod", "earlier"], &["0/1", "NodeAffinity"])?;
    let status = cluster.field("pod", "earlier", "/status")?;
    ensure!(
        !status.contains("Ready") && !status.contains("podIP"),
        "{status}"
    );
    Ok(())
}

fn refuses_anothers_provider_id(cluster: &Cluster) -> Result<()> {
    step("a node cannot take the provider ID of another");
    let claim = json!({"spec": {"providerID": "fake://h1"}}).to_string();
    let as_node = ["--as=system:node:h2", "--as-group=system:nodes"];
    let patch = [&["patch", "node", "h2", "-p", &claim], &as_node[..]].concat();
    has(
        &cluster.kubectl_fails(&patch, "")?,
        &["provider ID of node \"h1\""],
    )?;
    Ok(())
}

/// Google's load balancer leaves the destination of its probes unchanged, and its agent makes that address local.
fn answers_at_the_balancers_address(cluster: &Cluster) -> Result<()> {
    cluster.apply(
        "{apiVersion: v1, kind: Service, metadata: {name: passed}, spec: {type: LoadBalancer, selector: {app: none},
          externalTrafficPolicy: Local, healthCheckNodePort: 30999, ports: [{port: 80}]}}",
    )?;
    let status =
        json!({"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.50"}]}}}).to_string();
    cluster.kubectl(&[
        "patch",
        "service",
        "passed",
        "--subresource=status",
        "--type=merge",
        "-p",
        &status,
    ])?;
    cluster.on(
        "h2",
        &["ip", "route", "add", "local", "203.0.113.50", "dev", "lo"],
    )?;
    let get = |port: u16| {
        cluster.on(
            "h2",
            &[
                "curl",
                "-sim3",
                "--noproxy",
                "*",
                &format!("203.0.113.50:{port}/healthz"),
            ],
        )
    };
    eventually("the node's other ports are closed there", || {
        let set = cluster.on("h2", &["nft", "list", "set", "ip", "corten", "announced"])?;
        has(&set, &["203.0.113.50"])
    })?;
    eventually("the Service's health check", || has(&get(30999)?, &["503"]))?;
    has(&get(10256)?, &["200"])
}

fn answers_load_balancers(cluster: &Cluster) -> Result<()> {
    step("a load balancer sees whether the node stays, and nothing else");
    for (path, code) in [
        ("healthz", 200),
        ("livez", 200),
        ("metrics", 403),
        ("readyz", 403),
    ] {
        probe(cluster, "h2", &format!("10256/{path}"), code)?;
    }
    answers_at_the_balancers_address(cluster)?;
    cluster.kubectl(&[
        "taint",
        "node",
        "h2",
        &format!("{TO_BE_DELETED}=1:NoSchedule"),
    ])?;
    has(
        &probe(cluster, "h2", "10256/healthz", 503)?,
        &["\"nodeEligible\":false"],
    )?;
    probe(cluster, "h2", "10256/livez", 200).map(drop)
}

#[test]
fn a_host_behind_nat_has_its_external_address_without_a_cloud() -> Result<()> {
    let cluster = Cluster::bare("extip", 2)?;
    cluster.init("h1", &["--node-external-ip=203.0.113.1"])?;
    let flags = ["--node-external-ip=203.0.113.2", "--provider-id=metal://h2"];
    cluster.join("h2", &cluster.token("h1", "node")?, &flags)?;
    let spec = &cluster.get("node", "h2")?["spec"];
    ensure!(
        spec["providerID"] == "metal://h2" && !spec.to_string().contains(UNINITIALIZED),
        "{spec}"
    );
    serves_as(&cluster, "h2", "203.0.113.2")?;
    verify(&cluster, "ca.crt", "203.0.113.1", &ip(&cluster, "h1"), 6443)?;
    cluster.kubectl(&["create", "service", "loadbalancer", "web", "--tcp=8080"])?;
    cluster.shows(&["get", "service", "web"], &["203.0.113.1,203.0.113.2"])?;

    step("the built-in load balancer leaves out a node that goes");
    cluster.kubectl(&[
        "taint",
        "node",
        "h2",
        &format!("{TO_BE_DELETED}=1:NoSchedule"),
    ])?;
    cluster.shows(&["get", "service", "web"], &[" 203.0.113.1 "])
}

/// The address with which a host of the lab was created.
fn ip(cluster: &Cluster, host: &str) -> String {
    let mut hosts = cluster.lab().plan().hosts.iter();
    let found = hosts.find(|other| other.name == host);
    found.expect("a host of the lab").ip.to_string()
}

/// What `corten why` prints about `object`, whether or not it finds a problem.
fn why(cluster: &Cluster, object: &str) -> Result<String> {
    let output = cluster.corten_command("h1", &["why", object])?.output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// Waits until the field of a Node at the JSON `pointer` contains `text`.
fn shows(cluster: &Cluster, node: &str, pointer: &str, text: &str) -> Result<()> {
    eventually(&format!("{pointer} of {node}"), || {
        has(&cluster.field("node", node, pointer)?, &[text])
    })
}

/// Waits until the cloud has initialized a Node, and returns that Node.
fn initialized(cluster: &Cluster, name: &str) -> Result<Value> {
    eventually(&format!("{name} is initialized"), || {
        let node = cluster.get("node", name)?;
        ensure!(
            !node["spec"].to_string().contains(UNINITIALIZED),
            "it has the taint"
        );
        Ok(node)
    })
}

/// Waits until `PORT/PATH` of a host answers a client outside the cluster with the status `code`. Returns the response.
fn probe(cluster: &Cluster, host: &str, port_and_path: &str, code: u16) -> Result<String> {
    let url = format!("http://{}:{port_and_path}", ip(cluster, host));
    eventually(&url, || {
        let mut curl = cluster.lab().beside("curl");
        let output = curl.args(["-sim3", "--noproxy", "*", &url]).output()?;
        let response = String::from_utf8(output.stdout)?;
        has(&response, &[&format!(" {code} ")]).map(|()| response)
    })
}

/// Waits until port 10250 of a host has a certificate that is valid for `name`.
fn serves_as(cluster: &Cluster, host: &str, name: &str) -> Result<()> {
    eventually(&format!("{host} serves as {name}"), || {
        verify(cluster, "node-ca.crt", name, &ip(cluster, host), 10250)
    })
}

/// Connects to `address`, and verifies that the cluster's CA in the file `ca` has signed a certificate for `name`.
fn verify(cluster: &Cluster, ca: &str, name: &str, address: &str, port: u16) -> Result<()> {
    let ca = cluster.layout("h1")?.pki_dir().join(ca);
    let script = format!(
        "curl -sSm5 --noproxy '*' --cacert {} --connect-to ::{address}: https://{name}:{port}/healthz",
        ca.display()
    );
    cluster.on("h1", &["sh", "-c", &script]).map(drop)
}
