//! A file system that does not answer holds up only the pods that use it, and each of them gets an event that names it.
//! The agent of these tests has one async worker, so a single call that blocks it would stop the node.

use std::path::Path;

use corten_api::rules::storage::BIND_COMPLETED;
use corten_client::options::{DeleteOptions, ListOptions};
use corten_node_agent::testing::HungMount;
use k8s_openapi::api::core::v1::{Event, PersistentVolume, PersistentVolumeClaim, Pod};
use serde_json::{Value, json};

use crate::cluster::{Cluster, NODE, until};
use crate::harness::shell;

/// Creates a pod whose container runs `line`, with `source` as the volume at `/data`.
pub async fn create_pod(cluster: &Cluster, name: &str, line: &str, mut source: Value) {
    source["name"] = json!("data");
    let mut container = shell("c", line);
    container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let spec = json!({"nodeName": NODE, "automountServiceAccountToken": false,
        "containers": [container], "volumes": [source]});
    let pod = json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec});
    cluster.create::<Pod>(pod).await;
}

pub async fn until_running(cluster: &Cluster, name: &str) {
    until(&format!("{name} runs"), async || {
        let pod: Pod = cluster.client.get("default", name).await.ok()?;
        (pod.status?.phase? == "Running").then_some(())
    })
    .await;
}

pub async fn delete(cluster: &Cluster, name: &str) {
    let options = DeleteOptions::default().grace(1);
    let deleted = cluster
        .client
        .delete::<Pod>("default", name, &options)
        .await;
    deleted.expect("deleted");
    until(&format!("{name} is gone"), async || {
        let pod = cluster.client.get_opt::<Pod>("default", name).await.ok()?;
        pod.is_none().then_some(())
    })
    .await;
}

/// Waits for an event of the pod `name` which says that `path` does not answer.
async fn until_told(cluster: &Cluster, name: &str, path: &Path) {
    let expected = format!("the file system at {path:?} does not answer");
    until_event(cluster, name, &expected).await;
}

/// Waits for an event of the pod `name` whose message ends with `expected`.
pub async fn until_event(cluster: &Cluster, name: &str, expected: &str) {
    let of_pod = ListOptions::default().fields(&format!("involvedObject.name={name}"));
    until(&format!("{name} has the event: {expected}"), async || {
        let events = cluster.client.list::<Event>(&of_pod).await.ok()?;
        let mut messages = events.items.into_iter().filter_map(|event| event.message);
        messages.find(|message| message.ends_with(expected))
    })
    .await;
}

/// Creates a `local` PersistentVolume at `path`, and the claim `local` that is bound to it.
async fn create_local_volume(cluster: &Cluster, path: &Path) {
    let modes = ["ReadWriteOnce"];
    let size = json!({"storage": "1Gi"});
    let bound = json!({BIND_COMPLETED: "yes"});
    let claim = json!({"metadata": {"name": "local", "namespace": "default", "annotations": bound},
        "spec": {"accessModes": modes, "resources": {"requests": size}, "volumeName": "local"}});
    let claim: PersistentVolumeClaim = cluster.create(claim).await;
    let on_linux = json!({"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]});
    let spec = json!({"accessModes": modes, "capacity": size, "local": {"path": path},
        "claimRef": {"namespace": "default", "name": "local", "uid": claim.metadata.uid},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_linux]}]}}});
    let volume = json!({"metadata": {"name": "local"}, "spec": spec});
    cluster.create::<PersistentVolume>(volume).await;
}

/// Regression: `stat` on a `hostPath` ran on an async worker, so one waiting pod for each core froze the node.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_pods_on_a_hung_mount_wait_and_each_is_told_for_what() {
    let mut cluster = Cluster::start("hung-mount").await;
    let path = cluster.dir.join("nfs");
    let hung = HungMount::at(&path).expect("a FUSE mount");
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut waiting = Vec::from_iter((0..=cores.min(8)).map(|number| format!("host-{number}")));
    for name in &waiting {
        let source = json!({"hostPath": {"path": path, "type": "Directory"}});
        create_pod(&cluster, name, "sleep 600", source).await;
    }
    create_local_volume(&cluster, &path).await;
    let source = json!({"persistentVolumeClaim": {"claimName": "local"}});
    create_pod(&cluster, "claim", "sleep 600", source).await;
    waiting.push("claim".to_owned());
    for name in &waiting {
        until_told(&cluster, name, &path).await;
    }
    assert_eq!(
        hung.take_requests(),
        [HungMount::STATFS],
        "all pods share one call"
    );

    cluster.restart_agent().await;
    create_pod(&cluster, "other", "sleep 600", json!({"emptyDir": {}})).await;
    until_running(&cluster, "other").await;
    futures::future::join(delete(&cluster, "other"), delete(&cluster, "host-0")).await;

    drop(hung);
    until_running(&cluster, "host-1").await;
    until_running(&cluster, "claim").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_does_not_restart_on_a_volume_that_has_stopped_answering() {
    let cluster = Cluster::start("hung-later").await;
    let path = cluster.dir.join("nfs");
    let source = json!({"hostPath": {"path": path, "type": "DirectoryOrCreate"}});
    create_pod(&cluster, "crashing", "sleep 1; exit 1", source).await;
    until_running(&cluster, "crashing").await;
    let _hung = HungMount::at(&path).expect("a FUSE mount");
    until_told(&cluster, "crashing", &path).await;
    delete(&cluster, "crashing").await;
}

/// A sidecar that serves a FUSE file system leaves such a mount in an `emptyDir` when it hangs.
#[tokio::test(flavor = "multi_thread")]
async fn a_pod_with_a_hung_mount_in_its_empty_dir_is_measured_and_removed() {
    let cluster = Cluster::start("hung-inside").await;
    let source = json!({"emptyDir": {"sizeLimit": "1Mi"}});
    create_pod(&cluster, "writer", "sleep 600", source).await;
    until_running(&cluster, "writer").await;
    let pod: Pod = cluster
        .client
        .get("default", "writer")
        .await
        .expect("the pod");
    let uid = pod.metadata.uid.expect("a UID");
    let pod_dir = cluster.config.data_dir.join("pods").join(uid);
    let volume = corten_node_agent::paths::volume_dir(&pod_dir, "empty-dir", "data");
    let _hung = HungMount::at(&volume.join("fuse")).expect("a FUSE mount");
    std::fs::write(volume.join("large"), vec![1; 2 << 20]).expect("written");
    until(
        "the pod is evicted for the size of its volume",
        async || {
            let pod: Pod = cluster.client.get("default", "writer").await.ok()?;
            (pod.status?.reason? == "Evicted").then_some(())
        },
    )
    .await;
    until("the volume is removed", async || {
        (!volume.exists()).then_some(())
    })
    .await;
}
