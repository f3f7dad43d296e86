//! The node agent's part of NFS volumes, with a script in place of `mount.nfs` that makes a bind mount, fails or hangs.
//! The suite `nfs` of the end-to-end tests uses a real server.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use corten_api::rules::storage::BIND_COMPLETED;
use corten_node_agent::host::mounts;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::{Value, json};

use crate::cluster::{Cluster, until};
use crate::harness::shell;
use crate::hung_mounts::{create_pod, delete, until_event, until_running};

/// The stand-in for `mount.nfs`. The server's name chooses what it does. It logs its source and its options.
const HELPER: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
echo "$1 $5" >> calls
case $1 in
    denies:*) echo "mount.nfs: access denied by server while mounting $1" >&2; exit 32 ;;
    lies:*) exit 0 ;;
    hangs:*) echo $$ > pid; exec sleep 600 ;;
    *) mount --bind share "$2" ;;
esac
"#;

/// Starts a cluster with the stand-in. Returns it with the directory of the share, which has the file `kept`.
async fn start(name: &str) -> (Cluster, PathBuf) {
    let cluster = Cluster::start(name).await;
    let [helper, share] = ["mount.nfs", "share"].map(|it| cluster.dir.join(it));
    std::fs::write(&helper, HELPER).expect("written");
    std::fs::set_permissions(helper, PermissionsExt::from_mode(0o755)).expect("executable");
    std::fs::create_dir(&share).expect("made");
    std::fs::write(share.join("kept"), "").expect("written");
    (cluster, share)
}

fn inline(server: &str) -> Value {
    json!({"nfs": {"server": server, "path": "/export"}})
}

fn read(cluster: &Cluster, file: &str) -> String {
    std::fs::read_to_string(cluster.dir.join(file)).unwrap_or_default()
}

/// Creates an NFS PersistentVolume for the group 77, and the claim `media` that is bound to it.
async fn create_claim(cluster: &Cluster) {
    let modes = ["ReadWriteMany"];
    let size = json!({"storage": "1Gi"});
    let bound = json!({BIND_COMPLETED: "yes"});
    let claim = json!({"metadata": {"name": "media", "namespace": "default", "annotations": bound},
        "spec": {"accessModes": modes, "resources": {"requests": size}, "volumeName": "media"}});
    let claim: PersistentVolumeClaim = cluster.create(claim).await;
    let spec = json!({"accessModes": modes, "capacity": size, "mountOptions": ["vers=3", "bg"],
        "nfs": {"server": "2001:db8::1", "path": "/media"},
        "claimRef": {"namespace": "default", "name": "media", "uid": claim.metadata.uid}});
    let metadata = json!({"name": "media", "annotations": {"pv.beta.kubernetes.io/gid": "77"}});
    let volume = json!({"metadata": metadata, "spec": spec});
    cluster.create::<PersistentVolume>(volume).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_is_mounted_once_and_outlives_its_pod_unchanged() {
    let (mut cluster, share) = start("nfs-share").await;
    create_claim(&cluster).await;
    let line = "touch /inline/x || id -G > /sub/groups; sleep 600";
    let mut container = shell("c", line);
    container["volumeMounts"] = json!([{"name": "media", "mountPath": "/inline"},
        {"name": "claim", "mountPath": "/sub", "subPath": "a/b"}]);
    // The inline volume has the name of the PersistentVolume, after which the claim's mount is named too.
    let volumes = json!([{"name": "media", "nfs": {"server": "nas", "path": "/export", "readOnly": true}},
        {"name": "claim", "persistentVolumeClaim": {"claimName": "media"}}]);
    let context = json!({"fsGroup": 2000});
    let spec = json!({"containers": [container], "volumes": volumes, "securityContext": context});
    cluster.create_pod(spec).await;
    until("the pod has written its groups", async || {
        (read(&cluster, "share/a/b/groups") == "0 77 2000\n").then_some(())
    })
    .await;
    assert_eq!(share.join("kept").metadata().expect("there").gid(), 0);

    cluster.restart_agent().await;
    create_pod(&cluster, "other", "sleep 600", json!({"emptyDir": {}})).await;
    until_running(&cluster, "other").await;
    delete(&cluster, "other").await;
    cluster.delete_pod().await;
    assert_eq!(
        read(&cluster, "calls"),
        "nas:/export fg,retry=0,ro\n[2001:db8::1]:/media vers=3,fg,retry=0\n"
    );
    let pods = cluster.config.resolved_kubelet_dir().join("pods");
    assert_eq!(mounts::below(&pods), [] as [PathBuf; 0]);
    assert!(share.join("kept").exists() && share.join("a/b/groups").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_whose_share_cannot_be_mounted_is_told_why_and_can_be_deleted() {
    let (cluster, _) = start("nfs-faults").await;
    let cases = [
        (
            "denies",
            "the server denies this node access (mount.nfs: access denied by server while mounting denies:/export)",
        ),
        ("lies", "NFS share \"lies:/export\": it cannot be mounted"),
        (
            "hangs",
            "NFS share \"hangs:/export\": the server does not answer (mount.nfs is still waiting)",
        ),
    ];
    for (server, _) in cases {
        create_pod(&cluster, server, "sleep 600", inline(server)).await;
    }
    create_pod(&cluster, "works", "sleep 600", inline("nas")).await;
    until_running(&cluster, "works").await;
    for (server, message) in cases {
        until_event(&cluster, server, message).await;
        delete(&cluster, server).await;
    }
    let helper = PathBuf::from(format!("/proc/{}", read(&cluster, "pid").trim()));
    assert!(!helper.exists(), "the helper that hangs is killed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_never_restarts_on_the_directory_under_its_share() {
    let (cluster, share) = start("nfs-unmounted").await;
    let line = "until [ -e /data/exit ]; do sleep 0.1; done";
    create_pod(&cluster, "web", line, inline("nas")).await;
    until_running(&cluster, "web").await;
    let mut points = mounts::below(&cluster.config.resolved_kubelet_dir()).into_iter();
    let point = points.find(|point| point.ends_with("kubernetes.io~nfs/data"));
    mounts::unmount_tree(&point.expect("the kubelet's path")).expect("unmounted");
    std::fs::write(share.join("exit"), "").expect("written");
    until_event(&cluster, "web", "was unmounted; replace the pod").await;
}
