//! Tests the default StorageClass on a pool of 128 MiB, and the volume types that need no CSI driver.

use corten_e2e::cluster::step;

use super::*;

pub(crate) fn run(cluster: &Cluster) -> Result<()> {
    sizes_are_real(cluster)?;
    a_replaced_disk_gives_no_empty_volume(cluster)?;
    the_last_space_goes_to_one_pod(cluster)?;
    the_trash_counts_as_free_space(cluster)?;
    other_types(cluster)
}

/// Mounts an empty file system over the pool of `h1`, and returns the path.
pub(crate) fn mount_empty_disk(cluster: &Cluster) -> Result<String> {
    let pool = cluster
        .layout("h1")?
        .data_dir()
        .join("volumes")
        .display()
        .to_string();
    sh(&format!(
        "mkdir -p {pool} && mount -t tmpfs -o size=128m none {pool}"
    ))?;
    Ok(pool)
}

/// A pod that refers to the claim `files` in two volumes, one of them read-only, and has the claim `raw` as a block
/// device.
fn writer() -> Value {
    let read_only = json!({"persistentVolumeClaim": {"claimName": "files", "readOnly": true}});
    let mut pod = pod("writer", &[uses("files"), read_only, uses("raw")]);
    pod["spec"]["securityContext"] = json!({"runAsUser": 1000, "fsGroup": 2000});
    let container = &mut pod["spec"]["containers"][0];
    container["volumeMounts"][2] = json!({"name": "v0", "mountPath": "/sub", "subPath": "a/b"});
    container["volumeDevices"] = json!([{"name": "v2", "devicePath": "/dev/raw"}]);
    pod
}

/// A second pod of the ReadWriteMany claim `files` goes to the volume's node, and sees what the first has written.
fn share_on_one_node(cluster: &Cluster) -> Result<()> {
    let mut reader = pod("sharer", &[uses("files")]);
    reader["spec"]["nodeSelector"] = json!({});
    create(cluster, &[&reader])?;
    prints(cluster, "sharer", "cat /0/a/b/f", "file")?;
    ensure!(cluster.field("pod", "sharer", "/spec/nodeName")? == "h1");
    delete(cluster, "pod/sharer")
}

fn sizes_are_real(cluster: &Cluster) -> Result<()> {
    step("a file system and a block volume");
    let mut raw = claim("raw", "16Mi");
    let mut files = claim("files", "16Mi");
    raw["spec"]["volumeMode"] = json!("Block");
    files["spec"]["accessModes"] = json!(["ReadWriteMany"]);
    create(cluster, &[&files, &raw])?;
    event(cluster, "files", "waiting for first consumer")?;
    create(cluster, &[&writer()])?;
    let write = "echo file > /sub/f; echo block > /dev/raw; stat -c %g /1/a/b/f; touch /1/x";
    prints(
        cluster,
        "writer",
        write,
        "2000\ntouch: /1/x: Read-only file system",
    )?;
    share_on_one_node(cluster)?;
    prints(
        cluster,
        "writer",
        "dd if=/dev/zero of=/0/big bs=1M count=20",
        "No space left",
    )?;
    let metrics = cluster.curl("h1", "http://127.0.0.1:10248/metrics")?;
    ensure!(metrics.contains(r#"kubelet_volume_stats_capacity_bytes{namespace="default",persistentvolumeclaim="raw"} 16777216"#), "{metrics}");
    let summary = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/h1/proxy/stats/summary"])?;
    let summary: serde_json::Value = serde_json::from_str(&summary)?;
    let pods = summary["pods"].as_array().into_iter().flatten();
    let mut volumes = pods.flat_map(|pod| pod["volume"].as_array().into_iter().flatten());
    let raw = volumes.find(|volume| volume["pvcRef"]["name"] == "raw");
    ensure!(
        raw.is_some_and(|volume| volume["capacityBytes"] == 16 << 20),
        "{summary}"
    );

    step("they grow");
    grow(cluster, "files", "1Gi")?;
    event(cluster, "files", "free for volumes")?;
    grow(cluster, "files", "40Mi")?;
    grow(cluster, "raw", "20Mi")?;
    // Wait for the controller to allocate the new sizes before recreating the pod. A mount grows a volume only to the
    // size allocated by then.
    for (claim, size) in [("pvc/files", "40Mi"), ("pvc/raw", "20Mi")] {
        let allocated = "-o=jsonpath={.status.allocatedResources.storage}";
        cluster.shows(&["get", claim, allocated], &[size])?;
    }
    delete(cluster, "pod/writer")?;
    create(cluster, &[&writer()])?;
    prints(
        cluster,
        "writer",
        "dd if=/dev/zero of=/0/big bs=1M count=20 && blockdev --getsize64 /dev/raw",
        "\n20971520\n",
    )?;
    wait_for(
        cluster,
        "jsonpath={.status.capacity.storage}=40Mi",
        "pvc/files",
    )?;
    delete(cluster, "pod/writer")
}

fn a_replaced_disk_gives_no_empty_volume(cluster: &Cluster) -> Result<()> {
    step("the disk is replaced, and put back");
    let pool = mount_empty_disk(cluster)?;
    create(cluster, &[&writer()])?;
    event(cluster, "writer", "the disk was replaced or is not mounted")?;
    ensure!(sh(&format!("ls {pool}; umount -l {pool}"))?.is_empty());
    prints(
        cluster,
        "writer",
        "cat /sub/f; head -c 5 /dev/raw",
        "file\nblock",
    )?;

    step(
        "Delete keeps the data until it is purged, Retain keeps it for a volume that is written by hand",
    );
    let [deleted, kept] = ["files", "raw"].map(|it| cluster.field("pvc", it, "/spec/volumeName"));
    let deleted = deleted?;
    let kept = kept?;
    kubectl(
        cluster,
        &format!(
            "patch pv {kept} -p {}",
            json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
        ),
    )?;
    delete(cluster, &format!("pod/writer pvc/files pvc/raw pv/{kept}"))?;
    wait_for(
        cluster,
        "jsonpath={.status.phase}=Released",
        &format!("pv/{deleted}"),
    )?;
    ensure!(
        sh(&format!("ls {pool}"))?.contains(&deleted),
        "the trash has no file"
    );
    delete(cluster, &format!("pv/{deleted}"))?;
    ensure!(sh(&format!("ls {pool}"))?.trim() == format!("{kept}.img"));
    let [mut volume, mut raw] = static_pair(
        "raw",
        json!({"csi": {"driver": "local.corten.dev", "volumeHandle": kept}}),
    );
    volume["spec"]["volumeMode"] = json!("Block");
    raw["spec"]["volumeMode"] = json!("Block");
    create(
        cluster,
        &[&volume, &raw, &claim("files", "16Mi"), &writer()],
    )?;
    prints(cluster, "writer", "head -c 5 /dev/raw", "block")?;
    delete(cluster, "pod/writer")?;
    eventually("the loop device is released", || {
        Ok(!sh("losetup --list")?.contains(&kept))
    })
}

fn the_last_space_goes_to_one_pod(cluster: &Cluster) -> Result<()> {
    step("ten pods with ephemeral volumes compete for room for one");
    let volume =
        [json!({"ephemeral": {"volumeClaimTemplate": {"spec": claim("", "70Mi")["spec"]}}})];
    let mut pods: Vec<Value> = (0..10)
        .map(|it| pod(&format!("rival-{it}"), &volume))
        .collect();
    pods.iter_mut()
        .for_each(|it| it["metadata"]["labels"] = json!({"app": "rival"}));
    create(cluster, &pods.iter().collect::<Vec<_>>())?;
    eventually("one runs, and nine know why they do not", || {
        let pods = cluster.list("pods", "app=rival")?;
        let with = |text| {
            pods.iter()
                .filter(|it| it["status"].to_string().contains(text))
                .count()
        };
        Ok(with("Running") == 1 && with("storage wants 70Mi") == 9)
    })?;
    delete(cluster, "pods -l app=rival")?;
    eventually("their claims and volumes are gone", || {
        Ok(!kubectl(cluster, "get pv,pvc")?.contains("rival"))
    })
}

fn the_trash_counts_as_free_space(cluster: &Cluster) -> Result<()> {
    step("a new volume takes the space of the oldest one in the trash");
    let mut volumes = Vec::new();
    for (name, size) in [("older", "40Mi"), ("newer", "20Mi"), ("next", "45Mi")] {
        create(cluster, &[&claim(name, size), &pod(name, &[uses(name)])])?;
        cluster.ready(&[name], TIMEOUT)?;
        volumes.push(cluster.field("pvc", name, "/spec/volumeName")?);
        delete(cluster, &format!("pod/{name} pvc/{name}"))?;
    }
    event(
        cluster,
        &volumes[0],
        "claim default/older is purged early: claim default/next needs the space",
    )?;
    let left = kubectl(cluster, "get pv")?;
    ensure!(
        !left.contains(&volumes[0]) && left.contains(&volumes[1]),
        "{left}"
    );
    Ok(())
}

fn other_types(cluster: &Cluster) -> Result<()> {
    step("local, hostPath and image volumes");
    let dir = cluster.dir().display();
    let device = sh(&format!(
        "cd {dir}; mkdir host; truncate -s 8M blank; losetup --find --show blank"
    ))?;
    let on_h1 = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["h1"]}]}]}});
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "device"},
        "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"});
    create(cluster, &[&class])?;
    let pairs = [
        static_pair(
            "device",
            json!({"local": {"path": device.trim()}, "nodeAffinity": on_h1}),
        ),
        static_pair(
            "folder",
            json!({"local": {"path": format!("{dir}/host")}, "nodeAffinity": on_h1}),
        ),
        static_pair("host", json!({"hostPath": {"path": format!("{dir}/host")}})),
    ];
    let image = json!({"image": {"reference": "registry.test/web:1"}});
    let mut pod = pod(
        "types",
        &[uses("device"), uses("folder"), uses("host"), image],
    );
    pod["spec"]["containers"][0]["volumeMounts"][3]["subPath"] = json!("srv/cgi-bin");
    create(
        cluster,
        &pairs.iter().flatten().chain([&pod]).collect::<Vec<_>>(),
    )?;
    prints(
        cluster,
        "types",
        "echo a > /0/f; echo b > /1/f; ls /3; touch /3/x",
        "whoami\ntouch: /3/x: Read-only",
    )?;
    delete(cluster, "pod/types")?;
    create(cluster, &[&pod])?;
    prints(cluster, "types", "cat /0/f /2/f", "a\nb\n")
}
