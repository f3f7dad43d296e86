//! Tests Corten's local CSI driver with upstream's `csi-sanity`, and with upstream's unmodified CSI sidecars. For the
//! sidecars, the driver has another name and one pool for both nodes, which makes it look like an external driver with
//! network storage.

use std::path::Path;
use std::process::Command;

use corten_base::tasks::{TaskKind, spawn};
use corten_e2e::background::Background;
use corten_e2e::cluster::step;
use corten_node_agent::plugins;
use corten_node_agent::volumes::csi::local::Driver;

use super::*;

const NAME: &str = "shared.example.com";

#[test]
#[ignore = "make e2e SUITE=sidecars"]
fn csi_sanity_and_the_sidecars_accept_corten() {
    let cluster = Cluster::start("csi", 1, 2).expect("cluster");
    let results = [sanity(&cluster), sidecars(&cluster)];
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

fn sanity(cluster: &Cluster) -> Result<()> {
    let dir = cluster.dir().display();
    let socket = kubelet_dir(cluster, "h1")?.join("plugins/local.corten.dev/csi.sock");
    for access in ["mount", "block"] {
        let flags = format!(
            "--csi.endpoint={} --csi.mountdir={dir}/mount --csi.stagingdir={dir}/staging --csi.testvolumeaccesstype={access} \
             --csi.testvolumesize={} --csi.testvolumeexpandsize={} --ginkgo.no-color",
            socket.display(),
            16 << 20,
            32 << 20,
        );
        let output = Command::new("csi-sanity").args(flags.split(' ')).output()?;
        let report = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{report}");
        step(&format!(
            "csi-sanity, {access}: {}",
            report
                .lines()
                .rfind(|it| it.contains("Passed"))
                .unwrap_or_default()
        ));
    }
    Ok(())
}

fn sidecar(
    cluster: &Cluster,
    program: &str,
    socket: &Path,
    flags: &[String],
) -> Result<Background> {
    let mut command = cluster.lab().beside(program);
    command.arg("--csi-address").arg(socket).args(flags);
    Background::spawn(command, socket.with_extension(program))
}

fn sidecars(cluster: &Cluster) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let _entered = runtime.enter();
    let pool = cluster.dir().join("shared");
    let mut running = Vec::new();
    let socket = |host| cluster.dir().join(format!("{host}.sock"));
    for host in ["h1", "h2"] {
        spawn(
            "driver",
            TaskKind::Background,
            Driver::new(NAME, host, &pool, 0).serve(plugins::listen(&socket(host))?),
        );
        let flags = [
            format!("--kubelet-registration-path={}", socket(host).display()),
            format!(
                "--plugin-registration-path={}/plugins_registry",
                kubelet_dir(cluster, host)?.display()
            ),
        ];
        running.push(sidecar(
            cluster,
            "csi-node-driver-registrar",
            &socket(host),
            &flags,
        )?);
    }
    for program in ["csi-provisioner", "csi-attacher", "csi-resizer"] {
        running.push(sidecar(
            cluster,
            program,
            &socket("h1"),
            &[format!(
                "--kubeconfig={}",
                cluster.lab().kubeconfig().display()
            )],
        )?);
    }
    let logs = || running.iter().map(Background::said).collect::<String>();
    move_a_volume(cluster)
        .and_then(|()| fail_over_with_a_volume(cluster))
        .map_err(|error| error.context(logs()))?;
    ensure!(sh(&format!("ls {}", pool.display()))?.is_empty());
    Ok(())
}

fn move_a_volume(cluster: &Cluster) -> Result<()> {
    step("provision and attach on h1, expand, move to h2, delete");
    cluster.push(&web("1"), "web:1")?;
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "shared"},
        "provisioner": NAME, "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true});
    let mut claim = claim("data", "16Mi");
    let mut second = pod("second", &[uses("data")]);
    claim["spec"]["storageClassName"] = json!("shared");
    second["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "h2"});
    create(cluster, &[&class, &claim, &pod("first", &[uses("data")])])?;
    prints(cluster, "first", "echo moved | tee /0/f", "moved")?;
    create(cluster, &[&second])?;
    event(cluster, "second", "Waiting for detach")?;
    grow(cluster, "data", "40Mi")?;
    event(cluster, "data", "FileSystemResizeRequired")?;
    delete(cluster, "pod/first")?;
    prints(
        cluster,
        "second",
        "dd if=/dev/zero of=/0/big bs=1M count=20 && cat /0/f",
        "moved",
    )?;
    wait_for(
        cluster,
        "jsonpath={.status.capacity.storage}=40Mi",
        "pvc/data",
    )?;
    delete(cluster, "pod/second")
}

/// Moves a fenced pod off a node that is cut off. The pod uses the claim `data`, and writes its node's name to it.
fn fail_over_with_a_volume(cluster: &Cluster) -> Result<()> {
    step("h2 is cut off with a fenced pod, whose replacement waits until the volume is detached");
    create(cluster, &[&fenced_writer()])?;
    wait_for(cluster, "create", "pod/db-0")?;
    let writers = |expected| prints(cluster, "db-0", "echo [$(uniq /0/writers)]", expected);
    writers("[h2]")?;
    // The finalizer stands for a driver that takes long to detach.
    let attachment = kubectl(cluster, "get volumeattachments -o name")?;
    let set_finalizers = |finalizers: Value| {
        let patch = json!({"metadata": {"finalizers": finalizers}});
        let line = format!("patch {} --type=merge -p {patch}", attachment.trim());
        kubectl(cluster, &line)
    };
    set_finalizers(json!(["example.com/slow"]))?;
    cluster.lab().cut("h2")?;
    event(cluster, "db-0", "Fenced")?;
    event(cluster, "db-0", "it is still attached to node h2")?;
    let deleted = "jsonpath={.metadata.deletionTimestamp}";
    wait_for(cluster, deleted, attachment.trim())?;
    ensure!(cluster.field("pod", "db-0", "/status/phase")? == "Pending");
    set_finalizers(Value::Null)?;
    writers("[h2 h1]")?;

    step("h2 returns and gives up its mounts, and can then take the volume again");
    ensure!(
        !cluster
            .field("node", "h2", "/status/volumesInUse")?
            .is_empty()
    );
    cluster.lab().heal("h2")?;
    let mounts_of_h2 = kubelet_dir(cluster, "h2")?.display().to_string();
    eventually("h2 has no taint and no volume", || {
        let node = cluster.get("node", "h2")?;
        let mounts = std::fs::read_to_string("/proc/self/mounts")?;
        let is_volume = |line: &str| line.starts_with("/dev/loop") && line.contains(&mounts_of_h2);
        Ok(node["spec"]["taints"][0].is_null()
            && node["status"]["volumesInUse"][0].is_null()
            && !mounts.lines().any(is_volume))
    })?;
    writers("[h2 h1]")?;
    delete(cluster, "pod/db-0")?;
    wait_for(cluster, "create", "pod/db-0")?;
    writers("[h2 h1 h2]")?;
    delete(cluster, "statefulset/db pvc/data")?;
    eventually("volume and attachment are deleted", || {
        Ok(cluster.list("pv,volumeattachments", "")?.is_empty())
    })
}

/// The StatefulSet `db` with one fenced pod that prefers `h2`, and appends its node's name to a file on the claim `data`.
fn fenced_writer() -> Value {
    let mut spec = pod("db", &[uses("data")])["spec"].take();
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["h2"]}]});
    let script = "trap exit TERM; while :; do echo $NODE >> /0/writers; sleep 0.1; done";
    spec["nodeSelector"] = Value::Null;
    spec["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] =
        json!([{"weight": 100, "preference": term}]);
    spec["containers"][0]["command"] = json!(["sh", "-c", script]);
    spec["containers"][0]["env"] =
        json!([{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}]);
    let metadata =
        json!({"labels": {"app": "db"}, "annotations": {"corten.dev/failover": "fenced"}});
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": {
        "selector": {"matchLabels": {"app": "db"}},
        "template": {"metadata": metadata, "spec": spec},
    }})
}
