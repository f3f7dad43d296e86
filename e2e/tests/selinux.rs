//! SELinux labels. The worker is a guest that enforces Debian's policy.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::{Cluster, binary, step};
use corten_e2e::guest::Guest;
use corten_e2e::image::web;
use corten_e2e::wait::has;
use serde_json::{Value, json};

const NODE: &str = "h2";
const IMAGE: &str = "registry.test/web:1";
const TIMEOUT: Duration = Duration::from_secs(300);
const POLICY_MODULE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../examples/selinux/debian.cil"
);
const OBJECTS: &str =
    "{apiVersion: v1, kind: Secret, metadata: {name: secret}, stringData: {key: first}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}";

#[test]
#[ignore = "make e2e SUITE=selinux"]
fn an_enforcing_host_keeps_pods_from_each_others_files() -> Result<()> {
    let cluster = Cluster::bare("selinux", 2)?;
    cluster.push(&web("1"), "web:1")?;
    let lab = cluster.lab();
    lab.override_setting(NODE, Role::NodeAgent, "selinux = true")?;
    let mut guest = Guest::create(&cluster, NODE)?;
    guest.kernel_arguments = "security=selinux enforcing=0";
    guest.power_on()?;
    cluster.init("h1", &[])?;
    guest.wait_until_up()?;
    guest.copy(POLICY_MODULE.as_ref(), "/root/corten.cil")?;
    let enforce = "semodule -i /root/corten.cil && setenforce 1 && getenforce";
    has(&cluster.on(NODE, &["sh", "-c", enforce])?, &["Enforcing"])?;
    cluster.join(NODE, &cluster.token("h1", "node")?, &[])?;
    cluster.corten(NODE, &["host", "stop"])?;
    as_service(&cluster, &["host", "start"])?;
    cluster.apply(OBJECTS)?;
    run(&cluster).with_context(|| {
        let denials = cluster.on(NODE, &["sh", "-c", "dmesg | grep avc: | tail -n 40"]);
        format!("the last denials are:\n{}", denials.unwrap_or_default())
    })
}

fn run(cluster: &Cluster) -> Result<()> {
    let level = a_pod_uses_all_its_volumes(cluster)?;
    only_a_pod_with_the_same_level_reads_its_files(cluster, &level)?;
    a_claim_follows_its_next_pod(cluster, &level)?;

    step("a type that the policy lacks is named");
    let context = json!({"seLinuxOptions": {"type": "absent_t"}});
    create(cluster, "wrong", &context, &[])?;
    cluster.shows(
        &["events", "--for=pod/wrong"],
        &["has no label", "absent_t"],
    )
}

/// Runs `corten` on the worker in the domain that Debian's policy gives to a service in `/opt`. The guest has no systemd, so
/// the roles that this starts inherit the domain.
fn as_service(cluster: &Cluster, args: &[&str]) -> Result<()> {
    let corten = binary()?.display().to_string();
    let runcon = ["runcon", "system_u:system_r:initrc_t:s0", "env", &corten];
    cluster.on(NODE, &[&runcon, args].concat()).map(drop)
}

/// Starts the pod `owner`, and returns its level.
fn a_pod_uses_all_its_volumes(cluster: &Cluster) -> Result<String> {
    step("a pod is confined, and uses each kind of volume");
    let volumes = [
        json!({"name": "scratch", "emptyDir": {}}),
        json!({"name": "memory", "emptyDir": {"medium": "Memory"}}),
        json!({"name": "secret", "secret": {"secretName": "secret"}}),
        json!({"name": "image", "image": {"reference": IMAGE}}),
        claim(),
    ];
    create(cluster, "owner", &json!({}), &volumes)?;
    cluster.ready(&["owner"], TIMEOUT)?;
    let level = level_of(cluster, "owner")?;
    let line = "set -e; for dir in / /scratch /memory /data /dev/shm; do echo mine > $dir/file; done
        echo last > /dev/termination-log
        cat /secret/key /image/bin/web /etc/hosts /var/run/secrets/kubernetes.io/serviceaccount/namespace";
    let expected = ["first", "httpd", "owner", "default"];
    has(&cluster.shell("owner", line)?, &expected)?;
    cluster.shows(&["logs", "owner"], &["serving 1"])?;
    let url = format!("{}:8080", cluster.field("pod", "owner", "/status/podIP")?);
    has(&cluster.curl("h1", &url)?, &["1 owner"])?;

    step("a changed Secret stays readable, and a restarted agent keeps the level");
    cluster.apply(&OBJECTS.replace("first", "second"))?;
    as_service(cluster, &["host", "restart", "node-agent"])?;
    cluster.shows(&["exec", "owner", "--", "cat", "/secret/key"], &["second"])?;
    // The command may be killed together with its container.
    let _ = cluster.shell("owner", "kill 1");
    let restarted = "--for=jsonpath={.status.containerStatuses[0].restartCount}=1";
    cluster.kubectl(&["wait", "pod/owner", restarted, "--timeout=120s"])?;
    cluster.ready(&["owner"], TIMEOUT)?;
    ensure!(level_of(cluster, "owner")? == level, "the level is new");
    Ok(level)
}

fn only_a_pod_with_the_same_level_reads_its_files(cluster: &Cluster, level: &str) -> Result<()> {
    step("another pod cannot read the files, though it runs as root and has their directory");
    let uid = cluster.field("pod", "owner", "/metadata/uid")?;
    let pod_dir = cluster.kubelet_dir(NODE)?.join("pods").join(uid);
    let scratch = pod_dir.join("volumes/kubernetes.io~empty-dir/scratch");
    let volumes = [
        json!({"name": "theirs", "hostPath": {"path": scratch}}),
        json!({"name": "host", "hostPath": {"path": "/root"}}),
    ];
    create(cluster, "stranger", &json!({}), &volumes)?;
    let same_level = json!({"seLinuxOptions": {"level": level}});
    create(cluster, "friend", &same_level, &volumes)?;
    cluster.ready(&["stranger", "friend"], TIMEOUT)?;
    let read = |pod| cluster.shell(pod, "cat /theirs/file /host/corten.cil 2>&1; true");
    let denied =
        ["/theirs/file", "/host/corten.cil"].map(|it| format!("'{it}': Permission denied"));
    has(&read("stranger")?, &[&denied[0], &denied[1]])?;
    has(&read("friend")?, &["mine", &denied[1]])?;

    step("it is SELinux that refuses");
    cluster.on(NODE, &["setenforce", "0"])?;
    let permitted = read("stranger");
    cluster.on(NODE, &["setenforce", "1"])?;
    has(&permitted?, &["mine"])
}

fn a_claim_follows_its_next_pod(cluster: &Cluster, earlier_level: &str) -> Result<()> {
    step("the next pod of a claim gets its files");
    cluster.kubectl(&["delete", "pod", "owner", "--timeout=120s"])?;
    create(cluster, "heir", &json!({}), &[claim()])?;
    cluster.ready(&["heir"], TIMEOUT)?;
    ensure!(
        level_of(cluster, "heir")? != earlier_level,
        "the same level"
    );
    has(&cluster.shell("heir", "cat /data/file")?, &["mine"])
}

fn claim() -> Value {
    json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}})
}

/// Creates a pod with this security `context`. It mounts each of the `volumes` under the volume's name.
fn create(cluster: &Cluster, name: &str, context: &Value, volumes: &[Value]) -> Result<()> {
    let names = volumes.iter().filter_map(|volume| volume["name"].as_str());
    let mounts = names.map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
    let container = json!({"name": "c", "image": IMAGE, "volumeMounts": Vec::from_iter(mounts)});
    let spec = json!({"securityContext": context, "containers": [container], "volumes": volumes});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    cluster.apply(&pod.to_string()).map(drop)
}

/// The level of a pod's first process. Fails unless that process and a command of `kubectl exec` have the same confined label.
fn level_of(cluster: &Cluster, pod: &str) -> Result<String> {
    let labels = cluster.shell(pod, "cat /proc/1/attr/current /proc/self/attr/current")?;
    let (first, of_exec) = labels
        .trim_end_matches('\0')
        .split_once('\0')
        .unwrap_or_default();
    ensure!(first == of_exec, "the labels are {labels:?}");
    let level = first.strip_prefix("system_u:system_r:container_t:");
    let level = level.filter(|level| level.starts_with("s0:c"));
    Ok(level
        .with_context(|| format!("the label is {first}"))?
        .to_owned())
}
