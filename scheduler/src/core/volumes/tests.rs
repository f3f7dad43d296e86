//! Tests of how the scheduler places pods with PersistentVolumeClaims, on the nodes `a` and `b`.

use corten_api::rules::keys::{LABEL_REGION, LABEL_ZONE, LABEL_ZONE_BETA};
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::*;
use crate::core::cluster::Cluster;
use crate::core::place::{place, rank};
use crate::core::pod::PodInfo;
use crate::core::preempt::preempt;

fn add<K: Object>(
    cluster: &mut Cluster,
    kind: fn(Change<K>) -> Update,
    name: &str,
    mut object: Value,
) {
    object["metadata"]["name"] = json!(name);
    object["metadata"]["uid"] = json!(name);
    object["metadata"]["namespace"] = json!("n");
    cluster.storage.apply(kind(Change::Added(Arc::new(
        serde_json::from_value(object).unwrap(),
    ))));
}

/// A test cluster with the nodes `a` and `b`, the StorageClass `s` with delayed binding, and the claims `0` to `9` of
/// that class, of 1 GiB each.
fn cluster(provisioner: &str, mode: &str) -> Cluster {
    let mut cluster = Cluster::new();
    for name in ["a", "b"] {
        cluster.set_node(name, crate::core::tests::node(name, &[]));
    }
    add(
        &mut cluster,
        Update::Class,
        "s",
        json!({"provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"}),
    );
    for name in 0..10 {
        let spec = json!({"storageClassName": "s", "accessModes": [mode], "resources": {"requests": {"storage": "1Gi"}}});
        add(
            &mut cluster,
            Update::Claim,
            &name.to_string(),
            json!({"spec": spec}),
        );
    }
    cluster
}

/// A pod that has a claim for each character of its name.
fn pod(name: &str) -> Arc<PodInfo> {
    let volumes: Vec<Value> = name
        .chars()
        .map(|claim| json!({"persistentVolumeClaim": {"claimName": claim}}))
        .collect();
    let pod = json!({"metadata": {"namespace": "n", "uid": name}, "spec": {"volumes": volumes}});
    Arc::new(PodInfo::read(&serde_json::from_value(pod).unwrap()))
}

/// Schedules and assumes the [`pod`] of this name. Returns its node, or why it is unschedulable.
fn schedule(cluster: &mut Cluster, name: &str) -> String {
    let pod = pod(name);
    match place(cluster, &pod, &mut StdRng::seed_from_u64(1)) {
        Ok(slot) => {
            let node = cluster.node(slot).name.clone();
            let bindings = filter::bindings(cluster, &pod, slot);
            cluster.storage.assume(name, &node, &bindings);
            cluster.add_pod(&pod, &node);
            node
        }
        Err(no_fit) => no_fit.message(cluster, None),
    }
}

#[track_caller]
fn refused(cluster: &mut Cluster, name: &str, cause: &str) {
    let message = schedule(cluster, name);
    assert!(message.contains(cause), "{message}");
}

#[test]
fn the_last_free_space_is_promised_once() {
    let cluster = &mut cluster(local::DRIVER, "ReadWriteOnce");
    add(
        cluster,
        Update::Node,
        "b",
        json!({"metadata": {"annotations": {local::POOL: "p", local::POOL_SIZE: "1536Mi"}}}),
    );
    refused(cluster, "01", "storage wants 2Gi, free 1536Mi");
    assert_eq!(
        schedule(cluster, "00"),
        "b",
        "a claim that is named twice counts once"
    );
    for pod in 1..10 {
        refused(
            cluster,
            &pod.to_string(),
            "2 node(s) did not have enough free storage",
        );
    }
    cluster.storage.finish("00", false);
    assert_eq!(schedule(cluster, "1"), "b");
    let spec = json!({"capacity": {"storage": "1Gi"}, "claimRef": {"namespace": "n", "name": "1"}, "csi": {"driver": local::DRIVER, "volumeAttributes": {local::POOL: "p"}}});
    add(cluster, Update::Volume, "pvc-1", json!({"spec": spec}));
    refused(cluster, "2", "storage wants 1Gi, free 512Mi");
}

#[test]
fn a_claim_that_is_not_provisioned_holds_no_space() {
    let source = json!({"kind": "PersistentVolumeClaim", "name": "missing"});
    for (part, field, value, holds) in [
        ("spec", "volumeMode", json!("Filesystem"), true),
        ("spec", "accessModes", json!(["ReadWriteMany"]), true),
        ("spec", "volumeAttributesClassName", json!("fast"), false),
        ("spec", "volumeName", json!("missing"), false),
        ("spec", "dataSourceRef", source, false),
        (
            "metadata",
            "deletionTimestamp",
            json!("2026-01-01T00:00:00Z"),
            false,
        ),
    ] {
        let cluster = &mut cluster(local::DRIVER, "ReadWriteOnce");
        let pool =
            json!({"metadata": {"annotations": {local::POOL: "p", local::POOL_SIZE: "1Gi"}}});
        add(cluster, Update::Node, "b", pool);
        let mut claim = json!({"metadata": {"annotations": {SELECTED_NODE: "b"}},
            "spec": {"storageClassName": "s", "resources": {"requests": {"storage": "1Gi"}}}});
        claim[part][field] = value;
        add(cluster, Update::Claim, "x", claim);
        assert_eq!(schedule(cluster, "0") != "b", holds, "{field}");
    }
}

#[test]
fn a_bound_claim_holds_space_only_for_a_provisioned_volume() {
    for (volume, holds) in [("pvc-x", true), ("missing", false)] {
        let cluster = &mut cluster(local::DRIVER, "ReadWriteOnce");
        let pool =
            json!({"metadata": {"annotations": {local::POOL: "p", local::POOL_SIZE: "1Gi"}}});
        add(cluster, Update::Node, "b", pool);
        let claim = json!({"metadata": {"annotations": {SELECTED_NODE: "b", storage::BIND_COMPLETED: "yes"}},
            "spec": {"storageClassName": "s", "volumeName": volume, "resources": {"requests": {"storage": "1Gi"}}}});
        add(cluster, Update::Claim, "x", claim);
        assert_eq!(schedule(cluster, "0") != "b", holds, "{volume}");
    }
}

#[test]
fn a_free_volume_draws_one_claim_to_its_node() {
    let cluster = &mut cluster(storage::NO_PROVISIONER, "ReadWriteOnce");
    let on_b = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["b"]}]});
    let spec = json!({"storageClassName": "s", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [on_b]}}});
    add(
        cluster,
        Update::Volume,
        "v",
        json!({"spec": spec, "status": {"phase": "Available"}}),
    );
    refused(cluster, "01", "didn't find available persistent volumes");
    assert_eq!(schedule(cluster, "0"), "b");
    refused(cluster, "1", "didn't find available persistent volumes");
    assert_eq!(schedule(cluster, "00"), "b");
}

#[test]
fn attach_limits_count_volumes_that_are_not_detached_yet() {
    let cluster = &mut cluster("d", "ReadWriteOnce");
    for node in ["a", "b"] {
        add(
            cluster,
            Update::Node,
            node,
            json!({"spec": {"drivers": [{"name": "d", "allocatable": {"count": 1}}]}}),
        );
    }
    add(
        cluster,
        Update::Volume,
        "v",
        json!({"spec": {"csi": {"driver": "d", "volumeHandle": "h"}}}),
    );
    add(
        cluster,
        Update::Attachment,
        "x",
        json!({"spec": {"nodeName": "a", "source": {"persistentVolumeName": "v"}}}),
    );
    // Deleting a second VolumeAttachment of the same volume frees no attach slot, because the first still exists.
    add(
        cluster,
        |added: Change<k8s_openapi::api::storage::v1::VolumeAttachment>| {
            Update::Attachment(Change::Deleted(added.object().clone()))
        },
        "second",
        json!({"spec": {"nodeName": "a", "source": {"persistentVolumeName": "v"}}}),
    );
    assert_eq!(schedule(cluster, "0"), "b");
    assert_eq!(schedule(cluster, "00"), "b");
    refused(cluster, "1", "2 node(s) exceed max volume count");
}

#[test]
fn only_the_limits_of_a_pods_own_drivers_apply() {
    let cluster = &mut cluster("d", "ReadWriteOnce");
    for (node, driver) in [("a", "d"), ("b", "other")] {
        let drivers = json!([{"name": driver, "allocatable": {"count": 0}}]);
        add(
            cluster,
            Update::Node,
            node,
            json!({"spec": {"drivers": drivers}}),
        );
    }
    assert_eq!(schedule(cluster, "0"), "b");
}

#[test]
fn published_capacity_limits_provisioning() {
    let cluster = &mut cluster("d", "ReadWriteOnce");
    add(
        cluster,
        Update::Driver,
        "d",
        json!({"spec": {"storageCapacity": true}}),
    );
    let on = |node, size| json!({"storageClassName": "s", "capacity": size, "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": node}}});
    add(cluster, Update::Capacity, "a", on("a", "1Mi"));
    refused(cluster, "0", "did not have enough free storage");
    add(cluster, Update::Capacity, "b", on("b", "1Gi"));
    assert_eq!(schedule(cluster, "0"), "b");
}

#[test]
fn claims_that_are_missing_unbound_or_in_exclusive_use_hold_a_pod_back() {
    let cluster = &mut cluster("d", "ReadWriteOncePod");
    refused(
        cluster,
        "x",
        "0/2 nodes are available: persistentvolumeclaim \"x\" not found.",
    );
    add(cluster, Update::Claim, "x", json!({}));
    refused(
        cluster,
        "x",
        "pod has unbound immediate PersistentVolumeClaims",
    );
    let node = schedule(cluster, "0");
    refused(cluster, "00", "ReadWriteOncePod");
    cluster.remove_pod("0");
    assert_eq!(schedule(cluster, "00"), node);
}

#[test]
fn the_node_with_most_free_storage_wins() {
    for (large, small) in [("a", "b"), ("b", "a")] {
        for driver in [local::DRIVER, "example.com"] {
            let cluster = &mut cluster(driver, "ReadWriteOnce");
            add(
                cluster,
                Update::Driver,
                driver,
                json!({"spec": {"storageCapacity": true}}),
            );
            for (node, size) in [(large, "10Gi"), (small, "2Gi")] {
                add(
                    cluster,
                    Update::Node,
                    node,
                    json!({"metadata": {"annotations": {local::POOL: node, local::POOL_SIZE: size}}}),
                );
                let nodes = json!({"matchLabels": {"kubernetes.io/hostname": node}});
                add(
                    cluster,
                    Update::Capacity,
                    node,
                    json!({"storageClassName": "s", "capacity": size, "nodeTopology": nodes}),
                );
            }
            assert_eq!(schedule(cluster, "0"), large, "{driver}");
        }
    }
}

#[test]
fn a_driver_can_keep_pods_from_nodes_that_lack_it() {
    let cluster = &mut cluster("d", "ReadWriteOnce");
    add(
        cluster,
        Update::Driver,
        "d",
        json!({"spec": {"preventPodSchedulingIfMissing": true}}),
    );
    refused(cluster, "0", "2 d CSI driver is not installed on the node");
    add(
        cluster,
        Update::Node,
        "b",
        json!({"spec": {"drivers": [{"name": "d"}]}}),
    );
    assert_eq!(schedule(cluster, "0"), "b");
}

#[test]
fn a_pod_stays_in_the_zones_that_its_volume_has_in_labels() {
    for (key, zones, fits) in [
        (LABEL_ZONE, "east", false),
        (LABEL_ZONE, "east__west", true),
        (LABEL_ZONE, "", true),
        (LABEL_ZONE_BETA, "west", true),
        (LABEL_REGION, "west", false),
    ] {
        let cluster = &mut Cluster::new();
        cluster.set_node(
            "a",
            crate::core::tests::node("a", &[("label", &format!("{LABEL_ZONE}=west"))]),
        );
        add(
            cluster,
            Update::Volume,
            "v",
            json!({"metadata": {"labels": {key: zones}}}),
        );
        let metadata = json!({"annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
        add(
            cluster,
            Update::Claim,
            "0",
            json!({"metadata": metadata, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}}),
        );
        if fits {
            assert_eq!(schedule(cluster, "0"), "a");
        } else {
            refused(cluster, "0", "had no available volume zone");
        }
    }
}

#[test]
fn a_nominated_pod_holds_its_volumes_and_a_victim_frees_them() {
    let cluster = &mut cluster("csi", "ReadWriteOncePod");
    cluster.remove_node("b");
    add(
        cluster,
        Update::Node,
        "a",
        json!({"spec": {"drivers": [{"name": "csi", "allocatable": {"count": 1}}]}}),
    );
    cluster.nominate(&pod("0"), "a");
    refused(cluster, "00", "ReadWriteOncePod");
    refused(cluster, "1", "exceed max volume count");

    assert_eq!(schedule(cluster, "0"), "a");
    let mut high = pod("1");
    Arc::make_mut(&mut high).priority = 1;
    let no_fit = rank(cluster, &high).unwrap_err();
    assert_eq!(
        preempt(cluster, &high, &no_fit, &[], 0).unwrap().victims,
        [pod("0")]
    );
}
