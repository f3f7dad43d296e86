//! Static pods: a node runs the manifests of a directory without the API, and shows them as mirror pods.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::{Cluster, Network, step};
use corten_e2e::image::web;
use corten_e2e::wait::{eventually, has};
use serde_json::{Value, json};

const MANIFEST: &str = "apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  hostNetwork: true
  terminationGracePeriodSeconds: 1
  containers:
  - {name: c, image: 'registry.test/web:1', env: [{name: VERSION, value: first}], resources: {limits: {memory: 64Mi}}}
";

#[test]
fn a_static_pod_follows_its_file_and_needs_no_api() -> Result<()> {
    let cluster = Cluster::start("static", 1, 1)?;
    cluster.push(&web("1"), "web:1")?;
    let serves = |version: &str| {
        eventually(version, || {
            has(&cluster.curl("h1", "127.0.0.1:8080")?, &[version])
        })
    };
    step("it starts while the API is down, also under an agent that has never reached it");
    cluster.lab().kill_host("h1", Some(Role::Apiserver))?;
    cluster.lab().kill_host("h1", Some(Role::NodeAgent))?;
    write(&cluster, "h1", MANIFEST)?;
    cluster.lab().start_host("h1", Some(Role::NodeAgent))?;
    serves("first")?;
    cluster.lab().start_host("h1", Some(Role::Apiserver))?;
    let first = ready_mirror(&cluster, "h1", &Value::Null)?;
    cluster.shows(&["logs", "web-h1"], &["serving first"])?;

    step(
        "a broken file, a restart of the agent and the deletion of the mirror pod leave the container alone",
    );
    write(
        &cluster,
        "h1",
        &MANIFEST.replace("hostNetwork", "hostnetwork"),
    )?;
    cluster.corten("h1", &["host", "restart", "node-agent"])?;
    cluster.shows(
        &["events", "--for=node/h1"],
        &["InvalidStaticPod", "web.yaml", "hostnetwork"],
    )?;
    cluster.kubectl(&["delete", "pod", "web-h1", "--wait=false"])?;
    let second = ready_mirror(&cluster, "h1", &first)?;
    ensure!(container(&second) == container(&first), "{second}");

    step("a change replaces the pod, and the removal of the file ends it");
    let file = write(&cluster, "h1", &MANIFEST.replace("first", "second"))?;
    serves("second")?;
    ready_mirror(&cluster, "h1", &second)?;
    std::fs::remove_file(file)?;
    cluster.kubectl(&["wait", "--for=delete", "pod/web-h1", "--timeout=60s"])?;
    ensure!(
        cluster.curl("h1", "127.0.0.1:8080").is_err(),
        "the pod still runs"
    );
    Ok(())
}

#[test]
#[ignore = "make e2e SUITE=kubelet"]
fn mirror_pods_equal_those_of_a_kubelet() -> Result<()> {
    let cluster = Cluster::start_on("mirror", 2, Network::Kubelet)?;
    cluster.push(&web("1"), "web:1")?;
    let with_policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all}, spec: {podSelector: {}, ingress: [{}]}}";
    cluster.apply(with_policy)?;
    let in_pod_network = MANIFEST.replace(
        "hostNetwork: true",
        "priorityClassName: system-node-critical",
    );
    let mut before = [Value::Null, Value::Null];
    for manifest in [MANIFEST, &in_pod_network] {
        write(&cluster, "h1", manifest)?;
        write(&cluster, "h2", manifest)?;
        let ours = ready_mirror(&cluster, "h1", &before[0])?;
        let kubelets = ready_mirror(&cluster, "h2", &before[1])?;
        let [left, right] = [essence(&ours, "h1"), essence(&kubelets, "h2")];
        ensure!(
            left == right,
            "\nours:          {left}\nthe kubelet's: {right}"
        );
        before = [ours, kubelets];
    }
    step("a drain leaves the pods, and a deleted mirror pod returns");
    for (host, old) in ["h1", "h2"].into_iter().zip(&before) {
        cluster.kubectl(&["drain", host, "--timeout=60s"])?;
        cluster.kubectl(&["delete", "pod", &format!("web-{host}"), "--wait=false"])?;
        let new = ready_mirror(&cluster, host, old)?;
        ensure!(container(&new) == container(old), "{new}");
        has(
            &cluster.shell(&format!("web-{host}"), "hostname")?,
            &[&format!("web-{host}")],
        )?;
    }
    Ok(())
}

/// Writes the file `web.yaml` into a host's directory of static pods, and returns its path.
fn write(cluster: &Cluster, host: &str, manifest: &str) -> Result<PathBuf> {
    let file = cluster
        .layout(host)?
        .config_dir()
        .join("static-pods/web.yaml");
    corten_base::pki::write_public(&file, manifest)?;
    Ok(file)
}

/// Waits for a ready mirror pod of `web` on `host` that is another object than `earlier`.
fn ready_mirror(cluster: &Cluster, host: &str, earlier: &Value) -> Result<Value> {
    eventually(&format!("the mirror pod on {host}"), || {
        let pod = cluster.get("pod", &format!("web-{host}"))?;
        let is_new = pod["metadata"]["uid"] != earlier["metadata"]["uid"];
        ensure!(
            is_new && pod["status"]["containerStatuses"][0]["ready"] == true,
            "{pod}"
        );
        Ok(pod)
    })
}

fn container(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]["containerID"]
}

/// All of a mirror pod that does not depend on its host or on the time. Corten's own annotation is left out.
fn essence(pod: &Value, host: &str) -> String {
    let metadata = &pod["metadata"];
    let annotations = metadata["annotations"].as_object().into_iter().flatten();
    let mut keys = Vec::from_iter(annotations.map(|(key, _)| key));
    keys.retain(|key| !key.starts_with("corten.dev/"));
    let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    let mut conditions =
        Vec::from_iter(conditions.map(|entry| format!("{} {}", entry["type"], entry["status"])));
    conditions.sort();
    let owner = &metadata["ownerReferences"][0];
    let essence = json!({
        "name": metadata["name"], "labels": metadata["labels"], "annotations": keys,
        "source": metadata["annotations"]["kubernetes.io/config.source"],
        "owner": [owner["kind"], owner["name"], owner["controller"], owner["blockOwnerDeletion"]],
        "spec": pod["spec"], "phase": pod["status"]["phase"], "qos": pod["status"]["qosClass"], "conditions": conditions,
    });
    essence.to_string().replace(host, "HOST")
}
