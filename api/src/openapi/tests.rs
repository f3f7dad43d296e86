//! Tests of the OpenAPI documents: references resolve, and what kubectl looks for is there.

use super::*;

fn references(value: &Value, out: &mut BTreeSet<String>) {
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                match value.as_str() {
                    Some(text) if key == "$ref" => drop(out.insert(text.to_owned())),
                    _ => references(value, out),
                }
            }
        }
        Value::Array(items) => items.iter().for_each(|item| references(item, out)),
        _ => {}
    }
}

fn resolve(document: &Value) {
    let mut found = BTreeSet::new();
    references(document, &mut found);
    assert!(!found.is_empty());
    for reference in found {
        let pointer = reference.trim_start_matches('#');
        assert!(document.pointer(pointer).is_some(), "{reference}");
    }
}

#[test]
fn references_resolve() {
    for group in kinds::registry().groups() {
        for version in &group.versions {
            resolve(&v3(group.name, version, ApiLevel::LATEST));
        }
    }
    resolve(&v2(ApiLevel::LATEST));
}

#[test]
fn kubectl_finds_what_it_needs() {
    let document = v3("apps", "v1", ApiLevel::LATEST);
    let path = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
    let patch = &path["patch"];
    let kind = json!({"group": "apps", "kind": "Deployment", "version": "v1"});
    assert_eq!(patch["x-kubernetes-group-version-kind"], kind);
    assert_eq!(patch["x-kubernetes-action"], "patch");
    assert!(patch["requestBody"]["content"]["application/strategic-merge-patch+json"].is_object());
    let names: Vec<&str> = patch["parameters"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|p| p["name"].as_str())
        .collect();
    assert!(names.contains(&"dryRun") && names.contains(&"fieldValidation"));
    let schemas = &document["components"]["schemas"];
    assert_eq!(
        schemas["io.k8s.api.apps.v1.Deployment"]["x-kubernetes-group-version-kind"],
        json!([kind])
    );
    let containers = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
    assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
    assert_eq!(containers["x-kubernetes-patch-strategy"], "merge");
    assert_eq!(containers["x-kubernetes-list-map-keys"], json!(["name"]));
    let spec = &schemas["io.k8s.api.apps.v1.Deployment"]["properties"]["spec"];
    assert_eq!(
        spec["allOf"][0]["$ref"],
        "#/components/schemas/io.k8s.api.apps.v1.DeploymentSpec"
    );
}

#[test]
fn v2_says_the_same() {
    let document = v2(ApiLevel::LATEST);
    let spec = &document["definitions"]["io.k8s.api.apps.v1.Deployment"]["properties"]["spec"];
    assert_eq!(
        spec["$ref"],
        "#/definitions/io.k8s.api.apps.v1.DeploymentSpec"
    );
    let patch = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}"]["patch"];
    assert_eq!(patch["consumes"][0], "application/json-patch+json");
    let protobuf = v2_protobuf(&document);
    assert_eq!(&protobuf[..5], b"\x0a\x032.0");
    assert!(protobuf.len() > 100_000);
}

#[test]
fn operation_ids_match_upstream() {
    let document = v2(ApiLevel::LATEST);
    for (method, path, id, tag) in [
        (
            "delete",
            "/api/v1/namespaces/{namespace}/pods",
            "deleteCoreV1CollectionNamespacedPod",
            "core_v1",
        ),
        (
            "post",
            "/api/v1/namespaces/{namespace}/pods/{name}/exec",
            "connectCoreV1PostNamespacedPodExec",
            "core_v1",
        ),
        (
            "head",
            "/api/v1/nodes/{name}/proxy/{path}",
            "connectCoreV1HeadNodeProxyWithPath",
            "core_v1",
        ),
        (
            "get",
            "/api/v1/namespaces/{namespace}/pods/{name}/log",
            "readCoreV1NamespacedPodLog",
            "core_v1",
        ),
        (
            "get",
            "/apis/rbac.authorization.k8s.io/v1/roles",
            "listRbacAuthorizationV1RoleForAllNamespaces",
            "rbacAuthorization_v1",
        ),
        ("get", "/apis/apps/", "getAppsAPIGroup", "apps"),
        (
            "get",
            "/api/v1/watch/namespaces/{namespace}/pods",
            "watchCoreV1NamespacedPodList",
            "core_v1",
        ),
        (
            "get",
            "/api/v1/watch/pods",
            "watchCoreV1PodListForAllNamespaces",
            "core_v1",
        ),
        (
            "get",
            "/api/v1/watch/nodes/{name}",
            "watchCoreV1Node",
            "core_v1",
        ),
    ] {
        let operation = &document["paths"][path][method];
        assert_eq!(
            (&operation["operationId"], &operation["tags"][0]),
            (&json!(id), &json!(tag))
        );
    }
    let exec = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}/exec"]["parameters"];
    let names = exec.as_array().expect("a list").iter();
    assert!(
        names.into_iter().any(|one| one["name"] == "command"),
        "{exec}"
    );
}

#[test]
fn definitions_list_enums_defaults_and_required_fields() {
    let document = v3("", "v1", ApiLevel::LATEST);
    let schemas = &document["components"]["schemas"];
    let container = &schemas["io.k8s.api.core.v1.Container"]["properties"];
    assert_eq!(
        container["imagePullPolicy"]["enum"],
        json!(["Always", "IfNotPresent", "Never"])
    );
    assert_eq!(container["name"]["default"], "");
    let modes =
        &schemas["io.k8s.api.core.v1.PersistentVolumeClaimSpec"]["properties"]["accessModes"];
    assert_eq!(modes["items"]["enum"][0], "ReadOnlyMany");
    let reference = &schemas["io.k8s.api.core.v1.LocalObjectReference"];
    assert!(
        reference["required"].is_null(),
        "its name has a default: {reference}"
    );
    let patch = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}"]["patch"];
    assert!(patch["requestBody"]["content"]["application/apply-patch+yaml"].is_object());
}
