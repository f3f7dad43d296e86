//! Tests copies of local volumes: clones, and snapshots under upstream's snapshot controller. Also tests the volume
//! layout `directory`, which supports neither.

use corten_e2e::cluster::{step, tool};
use corten_e2e::snapshots::install_controller;

use super::*;

/// A shell loop that appends each number to the file `a` and then to `b`. A point-in-time copy of the volume thus has
/// at most one line more in `a`.
const WRITE: &str = "n=0; while n=$((n+1)); do echo $n >> /0/a; echo $n >> /0/b; done";
const IS_OF_ONE_MOMENT: &str = "a=$(wc -l < /0/a) b=$(wc -l < /0/b); [ $b -gt 0 ] && [ $(tail -1 /0/a) = $a ] && [ $((a - b)) -le 1 ] && [ $a -ge $b ] && echo consistent";

/// A cluster whose pod `writer` on `h1` never stops writing to the claim `data`, which has the file `first`.
fn with_writer(name: &str) -> Result<Cluster> {
    let cluster = Cluster::start(name, 1, 2)?;
    cluster.push(&web("1"), "web:1")?;
    let mut writer = pod("writer", &[uses("data")]);
    let slowly = WRITE.replace("done", "sleep 0.01; done");
    writer["spec"]["containers"][0]["command"] =
        json!(["sh", "-c", format!("trap exit TERM; {slowly}")]);
    create(&cluster, &[&claim("data", "32Mi"), &writer])?;
    prints(
        &cluster,
        "writer",
        "until [ -s /0/b ]; do sleep 0.1; done; touch /0/first && echo done",
        "done",
    )?;
    Ok(cluster)
}

fn copy_of(kind: &str, source: &str, name: &str, size: &str) -> Value {
    let mut claim = claim(name, size);
    let group = (kind == "VolumeSnapshot").then_some("snapshot.storage.k8s.io");
    claim["spec"]["dataSource"] = json!({"apiGroup": group, "kind": kind, "name": source});
    claim
}

/// A pod that mounts `claim` and is named after it. The pod has no node selector, so the scheduler has to find the node
/// of the volume.
fn reader(claim: &str) -> Value {
    let mut pod = pod(claim, &[uses(claim)]);
    pod["spec"]["nodeSelector"] = json!({});
    pod
}

fn files_of_pool(cluster: &Cluster, count: usize) -> Result<()> {
    let pool = cluster.layout("h1")?.data_dir().join("volumes");
    eventually(&format!("{count} volumes are on the disk"), || {
        Ok(sh(&format!("ls {}", pool.display()))?.lines().count() == count)
    })
}

#[test]
#[ignore = "takes minutes: make e2e SUITE=storage"]
fn a_clone_has_the_data_of_one_moment_and_a_life_of_its_own() -> Result<()> {
    let cluster = &with_writer("clones")?;
    let clone = |source, name, size| copy_of("PersistentVolumeClaim", source, name, size);
    step("a larger clone of a volume in use");
    create(
        cluster,
        &[
            &clone("data", "copy", "64Mi"),
            &reader("copy"),
            &clone("data", "small", "16Mi"),
            &clone("later", "early", "32Mi"),
        ],
    )?;
    prints(cluster, "copy", IS_OF_ONE_MOMENT, "consistent")?;
    prints(
        cluster,
        "copy",
        "rm /0/first && dd if=/dev/zero of=/0/large bs=1M count=40 && echo fits",
        "fits",
    )?;
    prints(
        cluster,
        "writer",
        "touch /0/second; ls /0 | xargs",
        "a b first second\n",
    )?;

    step("a claim waits for its source, and says so");
    event(cluster, "small", "request at least the 32Mi of data")?;
    event(cluster, "early", "the claim later does not exist")?;
    let why = cluster
        .corten("h1", &["why", "pvc/early"])
        .unwrap_or_else(|error| format!("{error:#}"));
    ensure!(why.contains("the claim later does not exist"), "{why}");
    create(
        cluster,
        &[&clone("data", "later", "32Mi"), &reader("early")],
    )?;
    prints(cluster, "early", "ls /0 | xargs", "a b first second\n")?;

    step("the layout directory");
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "fast"}, "provisioner": "local.corten.dev",
        "volumeBindingMode": "WaitForFirstConsumer", "parameters": {"layout": "directory", "keepDeleted": "0"}});
    let mut fast = claim("fast", "16Mi");
    fast["spec"]["storageClassName"] = json!("fast");
    create(
        cluster,
        &[
            &class,
            &fast,
            &pod("fast", &[uses("fast")]),
            &clone("fast", "refused", "16Mi"),
        ],
    )?;
    prints(
        cluster,
        "fast",
        "echo kept > /0/file; grep ' /0 ' /proc/mounts | grep -c /dev/loop",
        "0",
    )?;
    event(cluster, "refused", "the layout directory cannot be copied")?;
    delete(cluster, "pod/fast")?;
    create(cluster, &[&pod("fast", &[uses("fast")])])?;
    prints(cluster, "fast", "cat /0/file", "kept")?;
    files_of_pool(cluster, 5)?;
    delete(cluster, "pod/fast pvc/fast")?;
    files_of_pool(cluster, 4)?;
    another_disk_gives_no_copy(cluster)
}

fn another_disk_gives_no_copy(cluster: &Cluster) -> Result<()> {
    step("the pool is no longer that of the source");
    std::fs::write(
        cluster.layout("h1")?.data_dir().join("volumes/.state/id"),
        "another-disk",
    )?;
    cluster.shows(&["get", "csinode", "h1", "-o", "yaml"], &["another-disk"])?;
    create(
        cluster,
        &[&copy_of("PersistentVolumeClaim", "data", "lost", "32Mi")],
    )?;
    event(cluster, "lost", "the disk was replaced")
}

fn object(kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = json!("snapshot.storage.k8s.io/v1");
    (fields["kind"], fields["metadata"]) = (json!(kind), json!({"name": name}));
    fields
}

fn snapshot(cluster: &Cluster, name: &str, spec: &Value) -> Result<()> {
    create(
        cluster,
        &[&object("VolumeSnapshot", name, json!({"spec": spec}))],
    )?;
    wait_for(
        cluster,
        "jsonpath={.status.readyToUse}=true",
        &format!("volumesnapshot/{name}"),
    )
}

#[test]
#[ignore = "make e2e SUITE=snapshots"]
fn upstreams_controller_takes_restores_and_deletes_snapshots() -> Result<()> {
    let cluster = &with_writer("snapshot")?;
    install_controller(cluster, &tool("")?)?;
    let restored = |source, name| copy_of("VolumeSnapshot", source, name, "32Mi");
    for policy in ["Delete", "Retain"] {
        let name = policy.to_lowercase();
        create(
            cluster,
            &[&object(
                "VolumeSnapshotClass",
                &name,
                json!({"driver": "local.corten.dev", "deletionPolicy": policy}),
            )],
        )?;
    }
    step("a claim may come before its snapshot");
    create(cluster, &[&restored("delete", "one"), &reader("one")])?;
    event(cluster, "one", "the VolumeSnapshot delete does not exist")?;
    for class in ["delete", "retain"] {
        snapshot(
            cluster,
            class,
            &json!({"volumeSnapshotClassName": class, "source": {"persistentVolumeClaimName": "data"}}),
        )?;
    }
    ensure!(cluster.field("volumesnapshot", "delete", "/status/restoreSize")? == "32Mi");
    prints(cluster, "one", IS_OF_ONE_MOMENT, "consistent")?;

    step("a snapshot outlives later writes, and its source");
    prints(cluster, "writer", "rm /0/first && echo done", "done")?;
    let source = cluster.field("pvc", "data", "/spec/volumeName")?;
    delete(cluster, &format!("pod/writer pvc/data pv/{source}"))?;
    files_of_pool(cluster, 3)?;
    create(cluster, &[&restored("delete", "two"), &reader("two")])?;
    prints(cluster, "two", "ls /0 | xargs", "a b first\n")?;

    step("the policy Delete frees the disk; a retained snapshot can be bound again");
    let handle = cluster.field(
        "volumesnapshot",
        "retain",
        "/status/boundVolumeSnapshotContentName",
    )?;
    delete(
        cluster,
        &format!("volumesnapshot/delete volumesnapshot/retain volumesnapshotcontent/{handle}"),
    )?;
    files_of_pool(cluster, 3)?;
    let spec = json!({"driver": "local.corten.dev", "deletionPolicy": "Delete", "source": {"snapshotHandle": handle},
        "volumeSnapshotRef": {"namespace": "default", "name": "again"}});
    create(
        cluster,
        &[&object(
            "VolumeSnapshotContent",
            "again",
            json!({"spec": spec}),
        )],
    )?;
    snapshot(
        cluster,
        "again",
        &json!({"source": {"volumeSnapshotContentName": "again"}}),
    )?;
    create(cluster, &[&restored("again", "three"), &reader("three")])?;
    prints(cluster, "three", "ls /0 | xargs", "a b first\n")?;
    delete(cluster, "volumesnapshot/again")?;
    files_of_pool(cluster, 3)?;
    eventually("only the claims' volumes are left", || {
        Ok(!kubectl(cluster, "get pv")?.contains("snapcontent"))
    })
}
