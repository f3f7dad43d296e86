//! Plans of the storage controllers over fixed caches.

use corten_api::rules::storage::local::{DRIVER, FINALIZER, NODE_LABEL, POOL, POOL_SIZE};
use corten_api::rules::storage::{BIND_COMPLETED, SELECTED_NODE};
use corten_client::cache::CacheOptions;
use corten_client::runner::{Action, Controller};

use super::*;

const BINDING: [&str; 4] = [
    "patch persistentvolumes v",
    "patch persistentvolumes v (status)",
    "patch persistentvolumeclaims n/c",
    "patch persistentvolumeclaims n/c (status)",
];
const NOTHING: [&str; 0] = [];

fn cache<K: Object>(objects: &[&Value]) -> Cache<K> {
    let of_kind = objects.iter().filter(|it| it["kind"] == K::KIND);
    Cache::fixed(
        of_kind.map(|it| serde_json::from_value((*it).clone()).unwrap()),
        CacheOptions::all(),
    )
}

/// The plan for `key`, ten minutes after the epoch.
fn plan<C: Controller>(controller: fn(Storage) -> C, key: &C::Key, all: &[&Value]) -> Vec<String> {
    plan_changed(controller, key, all, |_| {})
}

fn plan_changed<C: Controller>(
    controller: fn(Storage) -> C,
    key: &C::Key,
    all: &[&Value],
    change: impl Fn(&mut C::View),
) -> Vec<String> {
    actions(controller, key, all, change)
        .iter()
        .map(Action::to_string)
        .map(|it| it.replace(".storage.k8s.io", ""))
        .collect()
}

fn actions<C: Controller>(
    controller: fn(Storage) -> C,
    key: &C::Key,
    all: &[&Value],
    change: impl Fn(&mut C::View),
) -> Vec<Action> {
    let storage = Storage {
        claims: cache(all),
        volumes: cache(all),
        classes: cache(all),
        drivers: cache(all),
        attachments: cache(all),
        csi_nodes: cache(all),
        nodes: cache(all),
        snapshots: cache(all),
        contents: cache(all),
        pods: cache(all),
    };
    let controller = controller(storage.indexed());
    let mut view = controller.view(key);
    change(&mut view);
    let plan = controller.plan(&view, jiff::Timestamp::from_second(600).unwrap());
    plan.actions
}

fn bind(all: &[&Value]) -> Vec<String> {
    plan(binder::Binder, &ObjectName::new("n", "c"), all)
}

fn reclaim(all: &[&Value]) -> Vec<String> {
    plan(reclaim::Reclaimer, &"v".to_owned(), all)
}

fn claim() -> Value {
    json!({"kind": "PersistentVolumeClaim", "metadata": {"namespace": "n", "name": "c", "uid": "u"},
        "spec": {"storageClassName": "s", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}})
}

fn volume(name: &str, size: &str) -> Value {
    json!({"kind": "PersistentVolume", "metadata": {"name": name}, "status": {"phase": "Available"},
        "spec": {"storageClassName": "s", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}}})
}

/// Builds a claim and a volume of the CSI `driver`, as they are after the first `writes` of the four writes that bind
/// them.
fn pair(driver: &str, writes: usize) -> (Value, Value) {
    let mut claim = claim();
    let mut volume = volume("v", "2Gi");
    volume["metadata"]["labels"] = json!({NODE_LABEL: "h"});
    volume["spec"]["csi"] =
        json!({"driver": driver, "volumeHandle": "x", "volumeAttributes": {POOL: "p"}});
    if writes > 0 {
        volume["spec"]["claimRef"] = claim["metadata"].clone();
    }
    if writes > 1 {
        volume["status"]["phase"] = json!("Bound");
    }
    if writes > 2 {
        claim["spec"]["volumeName"] = json!("v");
        claim["metadata"]["annotations"] = json!({BIND_COMPLETED: "yes"});
    }
    if writes > 3 {
        claim["status"] = json!({"phase": "Bound", "capacity": {"storage": "2Gi"}});
    }
    (claim, volume)
}

fn class() -> Value {
    json!({"kind": "StorageClass", "metadata": {"name": "s", "annotations": {storage::DEFAULT_CLASS[0]: "true"}},
        "provisioner": DRIVER, "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true})
}

fn node() -> Value {
    json!({"kind": "Node", "metadata": {"name": "h", "labels": {}}})
}

fn pool(size: &str) -> Value {
    json!({"kind": "CSINode", "metadata": {"name": "h", "annotations": {POOL: "p", POOL_SIZE: size}}})
}

fn pod(node: &str) -> Value {
    json!({"kind": "Pod", "metadata": {"namespace": "n", "name": node, "uid": node},
        "spec": {"nodeName": node, "volumes": [{"name": "d", "persistentVolumeClaim": {"claimName": "c"}}]}})
}

#[test]
fn a_binding_is_completed_after_a_crash_at_any_write() {
    for writes in 0..=4 {
        let (claim, own) = pair("d", writes);
        let other = volume("other", if writes == 0 { "3Gi" } else { "2Gi" });
        let all = [&claim, &own, &other, &volume("small", "1Gi")];
        assert_eq!(bind(&all), BINDING[writes..]);
        assert_eq!(reclaim(&all), NOTHING);
    }
}

#[test]
fn a_claim_shows_the_old_size_of_a_volume_whose_file_system_has_yet_to_grow() {
    let (claim, mut volume) = pair("d", 3);
    volume["metadata"]["annotations"] =
        json!({"volume.alpha.kubernetes.io/pre-resize-capacity": "1Gi"});
    let key = ObjectName::new("n", "c");
    let writes = format!(
        "{:?}",
        actions(binder::Binder, &key, &[&claim, &volume], |_| {})
    );
    assert!(
        writes.contains("1Gi") && !writes.contains("2Gi"),
        "{writes}"
    );
}

#[test]
fn a_volume_that_differs_from_the_request_is_not_bound() {
    let mut claim = claim();
    claim["spec"]["volumeName"] = json!("v");
    for (field, value, event) in [
        ("storageClassName", json!("t"), "event VolumeMismatch"),
        ("volumeMode", json!("Block"), "event VolumeMismatch"),
        (
            "accessModes",
            json!(["ReadOnlyMany"]),
            "event VolumeMismatch",
        ),
        (
            "claimRef",
            json!({"namespace": "n", "name": "c", "uid": "earlier"}),
            "event FailedBinding",
        ),
    ] {
        let mut volume = volume("v", "2Gi");
        volume["spec"][field] = value;
        assert_eq!(bind(&[&claim, &volume]), [event], "{field}");
    }
}

#[test]
fn a_claim_is_lost_only_after_a_live_read() {
    assert_eq!(
        bind(&[&pair("d", 4).0]),
        [
            "expect no persistentvolumes v",
            BINDING[3],
            "event ClaimLost"
        ]
    );
}

#[test]
fn a_later_default_class_applies_unless_the_claim_opted_out() {
    let mut claim = claim();
    for (name, action) in [
        (Value::Null, BINDING[2]),
        (json!(""), "event FailedBinding"),
    ] {
        claim["spec"]["storageClassName"] = name;
        assert_eq!(bind(&[&claim, &class()]), [action]);
    }
}

#[test]
fn a_pod_that_bypasses_the_scheduler_gets_its_volume() {
    let all = [
        &claim(),
        &class(),
        &node(),
        &pool("2Gi"),
        &pod("h"),
        &volume("v", "2Gi"),
    ];
    assert_eq!(bind(&all[..4]), ["event WaitForFirstConsumer"]);
    assert_eq!(bind(&all[..5])[1], "event ProvisioningSucceeded");
    assert_eq!(bind(&all), BINDING);
}

#[test]
fn a_selected_node_that_is_gone_or_full_is_cleared() {
    let mut claim = claim();
    claim["metadata"]["annotations"] = json!({SELECTED_NODE: "h"});
    assert_eq!(bind(&[&claim, &class()]), ["expect no nodes h", BINDING[2]]);
    assert_eq!(
        bind(&[&claim, &class(), &node(), &pool("1Gi")]),
        ["event ProvisioningFailed", BINDING[2]]
    );
}

#[test]
fn a_failed_expansion_can_be_retried_with_a_smaller_request() {
    let (mut claim, volume) = pair(DRIVER, 4);
    for (size, action) in [("5Gi", "event VolumeResizeFailed"), ("4Gi", BINDING[0])] {
        claim["spec"]["resources"]["requests"]["storage"] = json!(size);
        assert_eq!(
            bind(&[&claim, &volume, &class(), &node(), &pool("4Gi")]),
            [action]
        );
    }
}

#[test]
fn a_pool_is_read_only_to_provision_or_grow_a_volume() {
    let (bound, volume) = pair(DRIVER, 4);
    let mut grown = bound.clone();
    let mut copy = claim();
    grown["spec"]["resources"]["requests"]["storage"] = json!("3Gi");
    copy["metadata"]["name"] = json!("copy");
    copy["spec"]["dataSourceRef"] = json!({"kind": "PersistentVolumeClaim", "name": "missing"});
    for (name, claim, pools) in [("c", bound, 0), ("c", grown, 1), ("copy", copy, 0)] {
        plan_changed(
            binder::Binder,
            &ObjectName::new("n", name),
            &[&claim, &volume, &class(), &node(), &pool("4Gi")],
            |view: &mut Option<binder::View>| assert_eq!(view.as_ref().unwrap().pools.len(), pools),
        );
    }
}

/// Builds a released local volume of 2 GiB whose claim was deleted `minute` minutes after the Unix epoch.
fn trashed(name: &str, minute: u8) -> Value {
    let (_, mut volume) = pair(DRIVER, 4);
    volume["metadata"]["name"] = json!(name);
    volume["spec"]["claimRef"]["name"] = json!("deleted");
    volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Delete");
    volume["status"] = json!({"phase": "Released", "lastPhaseTransitionTime": format!("1970-01-01T00:0{minute}:00Z")});
    volume
}

#[test]
fn the_trash_keeps_data_until_its_time_is_over_or_the_disk_is_full() {
    const PURGE: &str = "delete persistentvolumes v";
    let mut volume = trashed("v", 5);
    let older = trashed("older", 1);
    assert_eq!(reclaim(&[&volume, &node(), &pool("3Gi")]), NOTHING);
    assert_eq!(
        reclaim(&[&volume, &node(), &pool("1Gi")]),
        [PURGE, "event PurgedFromTrash"]
    );
    assert_eq!(reclaim(&[&volume, &older, &node(), &pool("3Gi")]), NOTHING);
    for (time, expected) in [("6m", &NOTHING[..]), ("4m", &[PURGE]), ("0", &[PURGE])] {
        volume["spec"]["csi"]["volumeAttributes"]["keepDeleted"] = json!(time);
        assert_eq!(
            reclaim(&[&volume, &node(), &pool("3Gi")]),
            expected,
            "{time}"
        );
    }
}

#[test]
fn a_new_volume_purges_the_oldest_trash_and_no_more_than_it_needs() {
    let mut claim = claim();
    let mut older = trashed("z", 1);
    let newer = trashed("a", 5);
    claim["metadata"]["annotations"] = json!({SELECTED_NODE: "h"});
    let with = |older: &Value, size| bind(&[&claim, &class(), &node(), &pool(size), older, &newer]);
    assert_eq!(with(&older, "6Gi")[1], "event ProvisioningSucceeded");
    assert_eq!(
        with(&older, "5Gi"),
        ["delete persistentvolumes z", "event PurgedFromTrash"]
    );
    assert_eq!(with(&older, "1Gi")[0], "event ProvisioningFailed");
    older["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:09:00Z");
    assert_eq!(with(&older, "5Gi"), NOTHING, "it waits for the node");
}

#[test]
fn a_deleted_node_does_not_hold_back_its_released_volumes() {
    let (_, mut volume) = pair(DRIVER, 4);
    assert_eq!(
        reclaim(&[&volume]),
        [
            "expect no persistentvolumeclaims n/c with uid u",
            BINDING[1]
        ]
    );
    volume["status"]["phase"] = json!("Released");
    assert_eq!(reclaim(&[&volume]), NOTHING, "Retain");
    volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Delete");
    assert_eq!(reclaim(&[&volume]), ["delete persistentvolumes v"]);
    volume["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:00Z");
    volume["metadata"]["finalizers"] = json!([FINALIZER]);
    assert_eq!(reclaim(&[&volume, &node()]), NOTHING);
    assert_eq!(reclaim(&[&volume]), ["expect no nodes h", BINDING[0]]);
}

#[test]
fn a_single_node_volume_is_detached_before_it_is_attached_elsewhere() {
    let attach = |all: &[&Value]| plan(attach::Attacher::new, &"v".to_owned(), all);
    let (claim, volume) = pair("d", 4);
    let both = attach(&[&claim, &volume, &pod("h"), &pod("i")]);
    assert!(both[0].starts_with("create volumeattachments"), "{both:?}");
    assert_eq!(both[1..], ["event FailedAttachVolume"]);
    let attachment = json!({"kind": "VolumeAttachment", "metadata": {"name": "csi-1"},
        "spec": {"nodeName": "h", "source": {"persistentVolumeName": "v"}}});
    let actions = ["delete volumeattachments csi-1", "event FailedAttachVolume"];
    for (in_use, ready, minutes, taint, waits) in [
        ("x", "True", 9, "", true),
        ("other", "True", 0, "", false),
        ("x", "Unknown", 5, "", true),
        ("x", "Unknown", 6, "", false),
        (
            "x",
            "Unknown",
            0,
            "node.kubernetes.io/out-of-service",
            false,
        ),
    ] {
        let mut node = node();
        let unneeded = [("h".to_owned(), std::time::Duration::from_secs(60 * minutes))];
        let wait = |view: &mut attach::View| view.unneeded = unneeded.clone().into();
        node["spec"] = json!({"taints": [{"key": taint}]});
        node["status"] = json!({"volumesInUse": [storage::unique_name("d", in_use)],
            "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": "1970-01-01T00:00:00Z"}]});
        assert_eq!(
            plan_changed(
                attach::Attacher::new,
                &"v".to_owned(),
                &[&claim, &volume, &attachment, &node, &pod("i")],
                wait
            ),
            actions[usize::from(waits)..],
            "{node}"
        );
    }
}

#[test]
fn an_ephemeral_volume_does_not_take_a_foreign_claim() {
    let mut pod = pod("h");
    let mut claim = claim();
    pod["spec"]["volumes"] =
        json!([{"name": "d", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}]);
    claim["metadata"]["name"] = json!("h-d");
    let key = ObjectName::new("n", "h");
    assert_eq!(
        plan(ephemeral::Ephemeral, &key, &[&pod]),
        ["create persistentvolumeclaims n/h-d"]
    );
    assert_eq!(
        plan(ephemeral::Ephemeral, &key, &[&pod, &claim]),
        ["event FailedBinding"]
    );
}

#[test]
fn a_deleted_local_class_stays_deleted() {
    let driver = json!({"kind": "CSIDriver", "metadata": {"name": DRIVER}});
    let controller = |storage| default_class::DefaultClass {
        storage,
        has_directories: false,
    };
    assert_eq!(plan(controller, &"local", &[]).len(), 2);
    assert_eq!(plan(controller, &"local", &[&driver]), NOTHING);
}

/// A VolumeSnapshot `n/s`, its content, and the volume `v` that holds it.
fn snapshot() -> [Value; 3] {
    let (_, mut volume) = pair(DRIVER, 2);
    volume["metadata"]["annotations"] = json!({storage::local::COPIED_AT: "1970-01-01T00:00:01Z"});
    volume["spec"]["claimRef"] =
        json!({"kind": "VolumeSnapshotContent", "name": "v", "uid": "content"});
    volume["spec"]["csi"]["volumeAttributes"][storage::local::SOURCE] = json!("gone");
    volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Retain");
    [
        json!({"kind": "VolumeSnapshot", "metadata": {"namespace": "n", "name": "s", "uid": "s"}, "spec": {}, "status": {"boundVolumeSnapshotContentName": "v"}}),
        json!({"kind": "VolumeSnapshotContent", "metadata": {"name": "v"}, "spec": {"driver": DRIVER, "volumeSnapshotRef": {"uid": "s"}}}),
        volume,
    ]
}

#[test]
fn a_claim_is_filled_only_from_a_snapshot_whose_content_names_it() {
    let mut claim = claim();
    claim["spec"]["dataSourceRef"] =
        json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"});
    let first = |[a, b, c]: &[Value; 3]| {
        bind(&[&claim, &class(), &node(), &pool("4Gi"), a, b, c]).remove(0)
    };
    assert_eq!(first(&snapshot()), "create persistentvolumespvc-u");
    for (index, path, value) in [
        (0, "/metadata/namespace", "other"),
        (1, "/spec/volumeSnapshotRef/uid", "other"),
        (1, "/spec/driver", "other"),
        (2, "/spec/claimRef/kind", "PersistentVolumeClaim"),
        (2, "/spec/persistentVolumeReclaimPolicy", "Delete"),
    ] {
        let mut all = snapshot();
        *all[index].pointer_mut(path).unwrap() = json!(value);
        assert_eq!(first(&all), "event ProvisioningFailed", "{path}");
    }
}

#[test]
fn the_absence_of_its_content_does_not_delete_a_snapshot() {
    assert_eq!(reclaim(&[&snapshot()[2], &node(), &pool("1Gi")]), NOTHING);
}

#[test]
fn the_deleted_volume_of_a_snapshot_is_released_once_it_has_no_content() {
    let [_, content, mut volume] = snapshot();
    volume["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:01Z");
    assert_eq!(reclaim(&[&volume, &content, &node()]), NOTHING);
    assert_eq!(reclaim(&[&volume, &node()]).len(), 1);
}

#[test]
fn a_full_disk_does_not_purge_what_a_clone_still_has_to_copy() {
    let source = trashed("v", 5);
    let (_, mut clone) = pair(DRIVER, 1);
    clone["metadata"]["name"] = json!("clone");
    clone["spec"]["csi"]["volumeHandle"] = json!("y");
    clone["spec"]["csi"]["volumeAttributes"][storage::local::SOURCE] = json!("x");
    assert_eq!(reclaim(&[&source, &clone, &node(), &pool("1Gi")]), NOTHING);
    clone["metadata"]["annotations"] = json!({storage::local::COPIED_AT: "1970-01-01T00:00:01Z"});
    assert_eq!(
        reclaim(&[&source, &clone, &node(), &pool("1Gi")])[0],
        "delete persistentvolumes v"
    );
}
