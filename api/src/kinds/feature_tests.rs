//! Tests that the strategies of all kinds drop or reject the fields of disabled features.

use corten_json::{Value, json};

use crate::features::Feature;
use crate::kinds::{registry, served_at};
use crate::level::ApiLevel;
use crate::schema;
use crate::strategy::Operation;

/// Builds a JSON object that contains only `value`, at the slash-separated `path`. A step `0` creates a list.
fn nested(path: &str, value: Value) -> Value {
    path.rsplit('/').fold(value, |value, step| match step {
        "0" => json!([value]),
        name => json!({name: value}),
    })
}

/// Asserts that a write at API level 35 drops the field at `path` from an object of this kind, unless the old object
/// has the field.
fn check(api_version: &str, kind: &str, path: &str) {
    let strategy = registry()
        .type_meta(api_version, kind)
        .expect("a kind")
        .strategy;
    let given = nested(path, json!("x"));
    let pointer = format!("/{path}");
    let is_kept = |old: Option<&Value>| {
        let mut new = given.clone();
        (new["apiVersion"], new["kind"]) = (api_version.into(), kind.into());
        strategy.default(&mut new);
        match old {
            None => Operation::Create.prepare_at(ApiLevel::V35, strategy, &mut new),
            Some(old) if path.starts_with("status") => {
                Operation::Status(old).prepare_at(ApiLevel::V35, strategy, &mut new)
            }
            Some(old) => Operation::Update(old).prepare_at(ApiLevel::V35, strategy, &mut new),
        }
        new.pointer(&pointer).is_some()
    };
    let kept = [None, Some(&json!({})), Some(&given)].map(is_kept);
    assert_eq!(kept, [false, false, true], "{kind} {path}");
}

#[test]
fn disabled_fields_of_pod_specs_stay_only_where_they_are_in_use() {
    for (api_version, kind, spec) in [
        ("v1", "Pod", "spec"),
        ("v1", "PodTemplate", "template/spec"),
        ("v1", "ReplicationController", "spec/template/spec"),
        ("apps/v1", "DaemonSet", "spec/template/spec"),
        ("apps/v1", "Deployment", "spec/template/spec"),
        ("apps/v1", "ReplicaSet", "spec/template/spec"),
        ("apps/v1", "StatefulSet", "spec/template/spec"),
        ("batch/v1", "Job", "spec/template/spec"),
        ("batch/v1", "CronJob", "spec/jobTemplate/spec/template/spec"),
    ] {
        for field in [
            "schedulingGroup",
            "initContainers/0/lifecycle/stopSignal",
            "volumes/0/projected/sources/0/clusterTrustBundle",
            "volumes/0/projected/sources/0/podCertificate",
        ] {
            check(api_version, kind, &format!("{spec}/{field}"));
        }
    }
}

#[test]
fn other_disabled_fields_stay_only_where_they_are_in_use() {
    check("v1", "Node", "status/declaredFeatures");
    check("v1", "Node", "spec/configSource");
    check("v1", "Node", "spec/podPreemptionPolicy");
    check("v1", "Pod", "status/extendedResourceClaimStatus");
    check("v1", "Pod", "status/allocatedResources");
    check(
        "v1",
        "Pod",
        "status/containerStatuses/0/allocatedResourcesStatus",
    );
    check("coordination.k8s.io/v1", "Lease", "spec/strategy");
    for (kind, path) in [
        ("DeviceClass", "spec/extendedResourceName"),
        ("ResourceSlice", "spec/devices/0/taints"),
        (
            "ResourceSlice",
            "spec/devices/0/capacity/memory/requestPolicy",
        ),
        (
            "ResourceClaim",
            "spec/devices/requests/0/exactly/tolerations",
        ),
        (
            "ResourceClaim",
            "status/allocation/devices/results/0/shareID",
        ),
        (
            "ResourceClaimTemplate",
            "spec/spec/devices/constraints/0/distinctAttribute",
        ),
    ] {
        check("resource.k8s.io/v1", kind, path);
    }
}

#[test]
fn a_lifecycle_goes_with_its_only_field() {
    let mut pod = json!({"spec": {"containers": [{"lifecycle": {"stopSignal": "SIGINT"}}, {"lifecycle": {}}]}});
    let kind = registry().type_meta("v1", "Pod").expect("a kind");
    crate::features::drop_disabled(
        schema::lookup(&kind.gvk()).unwrap(),
        &mut pod,
        &Value::Null,
        ApiLevel::V37,
    );
    assert_eq!(pod["spec"]["containers"], json!([{}, {"lifecycle": {}}]));
}

#[test]
fn a_disabled_toleration_operator_is_allowed_only_where_it_is_in_use() {
    let strategy = registry().type_meta("v1", "Pod").unwrap().strategy;
    let pod = |tolerations: Value| {
        let mut pod = json!({"metadata": {"name": "p", "namespace": "n", "resourceVersion": "1"},
            "spec": {"containers": [{"name": "c", "image": "i"}], "tolerations": tolerations}});
        strategy.default(&mut pod);
        pod
    };
    let with = pod(json!([{"key": "k", "operator": "Gt", "value": "1"}]));
    let without = pod(json!([]));
    assert_eq!(
        Operation::Update(&with).validate(strategy, &with).finish(),
        []
    );
    assert_ne!(
        Operation::Update(&without)
            .validate(strategy, &with)
            .finish(),
        []
    );
}

#[test]
fn the_table_names_only_fields_and_resources_that_exist() {
    for name in Feature::additions() {
        if let [group, version, plural] = name.split('/').collect::<Vec<_>>()[..] {
            let served = ApiLevel::ALL
                .map(|level| served_at(level).resource(group, version, plural).is_some());
            assert_eq!(served, [false, true, true], "{name}");
        } else {
            let (holder, field) = name.split_once('.').unwrap();
            assert!(
                schema::types()
                    .iter()
                    .any(|ty| ty.go_name() == holder && ty.field(field).is_some()),
                "{name}"
            );
        }
    }
}
