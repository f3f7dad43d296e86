//! Another program fills the disk that has the only server's store and all its logs, and keeps it full. kubectl must
//! still get and delete objects, also after the store and the API server have restarted.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::background::Background;
use corten_e2e::cluster::step;
use corten_e2e::machine::output;
use corten_e2e::wait::{has, until};
use corten_e2e::{Cluster, image};

/// How long the test waits for a condition. No wait takes this long unless something is broken.
const LIMIT: Duration = Duration::from_secs(180);

const OBJECTS: &str = "---
{apiVersion: v1, kind: Namespace, metadata: {name: doomed}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: inside, namespace: doomed}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: kept}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: plain}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: guarded, finalizers: [example.org/guard]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeName: h2
      terminationGracePeriodSeconds: 2
      containers: [{name: web, image: 'registry.test/web:1'}]
";

/// Mounts an ext4 file system of 2 GiB at `$1/var`. Removing the lab unmounts it.
const MOUNT: &str = r#"mkdir -p "$1/var"
    mkfs.ext4 -q -m0 "$1/var.ext4" 2G
    mount -o loop "$1/var.ext4" "$1/var""#;

/// Takes all free space with the file `$1`, and goes on taking what is freed.
const FILL: &str = r#": > "$1"
    while sleep 0.2; do
        for bytes in 64M 1M 4K; do
            while fallocate -o "$(stat -c %s "$1")" -l $bytes "$1" 2>/dev/null; do :; done
        done
    done"#;

#[test]
#[ignore = "takes over a minute; run it with `make e2e SUITE=full_disk`"]
fn with_a_full_disk_objects_are_read_and_deleted_and_the_cluster_heals() {
    let cluster = Cluster::bare("fulldisk", 2).expect("hosts");
    // Turn an error into a panic, because the test cluster prints its logs only when it is dropped during a panic.
    scenario(&cluster).unwrap_or_else(|error| panic!("{error:#}"));
}

fn scenario(cluster: &Cluster) -> Result<()> {
    let root = cluster.layout("h1")?.root;
    output(Command::new("sh").args(["-ec", MOUNT, "sh"]).arg(&root))?;
    cluster.init("h1", &[])?;
    cluster.join("h2", &cluster.token("h1", "node")?, &[])?;
    cluster.push(&image::web("1"), "web:1")?;
    cluster.apply(OBJECTS)?;
    cluster.rolled_out("deployment/web", LIMIT)?;

    step("the disk is full");
    let file = root.join("var/filler");
    let mut fill = Command::new("sh");
    fill.args(["-c", FILL, "sh"]).arg(&file);
    let mut filler = Background::spawn(fill, cluster.dir().join("filler.out"))?;
    wait("writes are refused", || refuses_a_create(cluster))?;
    cluster.kubectl(&["delete", "configmap", "plain"])?;
    cluster.kubectl(&["delete", "service", "web"])?;
    cluster.kubectl(&["delete", "configmap", "guarded", "--wait=false"])?;

    step("the control plane restarts on the full disk");
    for role in [Role::Store, Role::Apiserver, Role::Controllers] {
        let before = cluster.lab().role_pid("h1", role)?.context("it runs")?;
        cluster.on("h1", &["kill", "-KILL", &before.to_string()])?;
    }
    wait("objects are read", || cluster.get("configmap", "kept"))?;
    wait("writes are refused", || refuses_a_create(cluster))?;
    deletions_complete(cluster)?;

    step("there is space again");
    filler.end()?;
    std::fs::remove_file(file)?;
    wait("writes are accepted", || {
        cluster.kubectl(&["create", "configmap", "new"])
    })?;
    wait("all units are ready", || {
        cluster.corten("h1", &["host", "status"])
    })?;
    let left = cluster.kubectl(&["get", "configmaps", "-o", "name"])?;
    ensure!(
        left == "configmap/kept\nconfigmap/kube-root-ca.crt\nconfigmap/new\n",
        "{left}"
    );
    Ok(())
}

fn wait<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    until(what, LIMIT, || {
        attempt().map_err(|error| format!("{error:#}"))
    })
}

fn refuses_a_create(cluster: &Cluster) -> Result<()> {
    let args = ["-n", "kube-public", "create", "-f", "-"];
    let manifest = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {generateName: refused-}}";
    let refusal = cluster.kubectl_fails(&args, manifest)?;
    has(&refusal, &["the disk of member h1 is full"])
}

/// Deletes objects that go away only with the help of updates: by a client, the controllers and a node agent.
fn deletions_complete(cluster: &Cluster) -> Result<()> {
    let release = r#"--patch={"metadata":{"finalizers":null}}"#;
    cluster.kubectl(&["patch", "configmap", "guarded", "--type=merge", release])?;
    cluster.kubectl(&["delete", "deployment", "web"])?;
    cluster.kubectl(&["delete", "namespace", "doomed", "--wait=false"])?;
    wait("the pod and the namespace are gone", || {
        let left = cluster.kubectl(&["get", "replicasets,pods,namespaces", "-o", "name"])?;
        ensure!(!left.contains("/web") && !left.contains("doomed"), "{left}");
        Ok(())
    })
}
