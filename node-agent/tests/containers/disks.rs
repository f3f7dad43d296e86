//! The Node's conditions name a disk of the agent that is read-only, full or silent, and recover with the disk.

use std::path::Path;
use std::process::Command;

use corten_client::options::Patch;
use corten_node_agent::testing::HungMount;
use k8s_openapi::api::core::v1::{Node, Pod};
use nix::mount::{MntFlags, umount2};
use serde_json::json;

use crate::cluster::{Cluster, NODE, until};
use crate::harness::{is_running, shell};

/// Waits until the Node's condition `type_` has `status`, and returns its message.
async fn until_condition(cluster: &Cluster, type_: &str, status: &str) -> String {
    until(&format!("{type_} is {status}"), async || {
        let node: Node = cluster.client.get("", NODE).await.ok()?;
        let mut conditions = node.status?.conditions?.into_iter();
        let found = conditions.find(|condition| condition.type_ == type_)?;
        found.message.filter(|_| found.status == status)
    })
    .await
}

/// Runs a shell script with the path `point` as `$1`, and returns its output without the line break.
fn script(text: &str, point: &Path) -> String {
    let mut command = Command::new("sh");
    let output = command
        .args(["-euc", text, "sh"])
        .arg(point)
        .output()
        .expect("sh");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Regression: the Ready condition depended only on the pod network, so such a node took pods that never started.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_not_ready_while_an_error_has_made_its_disk_read_only() {
    let cluster = Cluster::start("read-only").await;
    until_condition(&cluster, "Ready", "True").await;
    let data = &cluster.config.data_dir;
    let device = script(
        r#"truncate -s 16M "$1.ext4"; mkfs.ext4 -q "$1.ext4"
           mount -o loop,errors=remount-ro "$1.ext4" "$1"
           device=$(findmnt -no SOURCE "$1")
           echo test > "/sys/fs/ext4/${device##*/}/trigger_fs_error"; echo "$device""#,
        data,
    );
    let message = until_condition(&cluster, "Ready", "False").await;
    let mount = format!("{device} on {}", data.display());
    assert_eq!(
        message,
        format!("the disk of {data:?} ({mount}) is read-only")
    );
    umount2(data, MntFlags::MNT_DETACH).expect("unmounted");
    until_condition(&cluster, "Ready", "True").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_is_named_as_disk_pressure_and_leaves_the_node_ready() {
    let cluster = Cluster::start("full-disk").await;
    let logs = &cluster.config.pod_log_dir;
    script(
        r#"mount -t tmpfs -o size=64k small "$1"; cat /dev/zero > "$1/large" || true"#,
        logs,
    );
    let message = until_condition(&cluster, "DiskPressure", "True").await;
    let disk = format!("the disk of {logs:?} (small on {}) is full", logs.display());
    assert!(message.ends_with(&disk), "{message}");
    until_condition(&cluster, "Ready", "True").await;
    std::fs::remove_file(logs.join("large")).expect("removed");
    until_condition(&cluster, "DiskPressure", "False").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_blocks_every_async_worker_still_makes_its_node_not_ready() {
    let mut cluster = Cluster::start("silent-disk").await;
    cluster.config.disk_timeout_seconds = 5.try_into().expect("not zero");
    cluster.restart_agent().await;
    // A pod that runs shows that the new agent has finished its start.
    cluster
        .create_pod(json!({"containers": [shell("c", "sleep 600")]}))
        .await;
    cluster.wait("running", is_running).await;
    until_condition(&cluster, "Ready", "True").await;
    let data = &cluster.config.data_dir;
    let hung = HungMount::at(data).expect("a FUSE mount");
    // The agent writes each new version of a pod to the disk, on its only async worker.
    let labels = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
    let patched = cluster.client.patch::<Pod>("default", "p", &labels);
    patched.await.expect("patched");
    let message = until_condition(&cluster, "Ready", "False").await;
    assert!(message.contains(&*data.to_string_lossy()), "{message}");
    assert!(message.ends_with("does not answer"), "{message}");
    drop(hung);
    until_condition(&cluster, "Ready", "True").await;
}
