//! Tests that a test cluster refuses the requests that upstream refuses, although a real cluster of Corten accepts them.
//!
//! The expected responses are those of kube-apiserver 1.37.2.

use serde_json::{Value, json};

use crate::harness::{Api, Cluster, until};

const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

fn apply(api: &Api, path: &str, query: &str, body: &Value) -> (u16, Value) {
    let headers = [("content-type", "application/apply-patch+yaml")];
    api.request_with("PATCH", &format!("{path}?{query}"), &headers, body)
}

fn cluster_with_widgets() -> Cluster {
    let text = json!({"type": "string"});
    let map = json!({"type": "object", "additionalProperties": text});
    let spec = json!({"type": "object", "properties": {
        "text": text,
        "defaulted": {"type": "string", "default": "x"},
        "untyped": {"x-kubernetes-preserve-unknown-fields": true},
        "map": map,
        "nullable": {"type": "object", "additionalProperties": text, "nullable": true},
        "object": {"type": "object", "properties": {"map": map}},
        "list": {
            "type": "array",
            "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["key"],
            "items": {"type": "object", "required": ["key"], "properties": {"key": text, "map": map}},
        },
    }});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let cluster = Cluster::start(&[]);
    cluster.create(
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        &json!({"metadata": {"name": "widgets.example.com"}, "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        }}),
    );
    until("widgets are served", || cluster.find(WIDGETS));
    cluster
}

fn widget(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec})
}

/// Applies `spec` to a widget. Returns the resulting spec, or the field that is refused for being null.
fn apply_widget(api: &Api, name: &str, spec: &Value) -> Result<Value, String> {
    let path = format!("{WIDGETS}/{name}");
    match apply(api, &path, "fieldManager=x&force=true", &widget(name, spec)) {
        (200 | 201, object) => Ok(object["spec"].clone()),
        (422, status) => {
            let cause = &status["details"]["causes"][0];
            let message = cause["message"].as_str().unwrap();
            assert!(message.starts_with(r#"Invalid value: "null""#), "{status}");
            Err(cause["field"].as_str().unwrap().to_owned())
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_applied_null_in_a_custom_object_is_validated_and_not_pruned() {
    let cluster = cluster_with_widgets();
    let cases = [
        (json!(null), Err("spec")),
        (json!({"text": null}), Err("spec.text")),
        (json!({"map": {"a": null}}), Err("spec.map.a")),
        (json!({"list": null}), Err("spec.list")),
        (json!({"defaulted": null}), Ok(json!({"defaulted": "x"}))),
        (json!({"untyped": null}), Ok(json!({"defaulted": "x"}))),
        (
            json!({"nullable": null}),
            Ok(json!({"defaulted": "x", "nullable": null})),
        ),
    ];
    for (index, (spec, expected)) in cases.into_iter().enumerate() {
        let found = apply_widget(&cluster, &format!("w{index}"), &spec);
        assert_eq!(found, expected.map_err(str::to_owned), "{spec}");
    }
}

#[test]
fn what_an_apply_empties_in_a_custom_object_becomes_null_while_it_has_a_manager() {
    let cluster = cluster_with_widgets();
    let map = json!({"a": "b"});
    let cases = [
        (json!({"map": map}), json!({"map": {}}), Err("spec.map")),
        (
            json!({"map": map}),
            json!({}),
            Ok(json!({"defaulted": "x"})),
        ),
        (
            json!({"object": {"map": map}}),
            json!({"object": {}}),
            Err("spec.object"),
        ),
        (
            json!({"object": {"map": map}}),
            json!({"object": {"map": {}}}),
            Err("spec.object.map"),
        ),
        (
            json!({"list": [{"key": "a", "map": map}]}),
            json!({"list": [{"key": "a", "map": {}}]}),
            Err("spec.list[0].map"),
        ),
        (
            json!({"nullable": map}),
            json!({"nullable": {}}),
            Ok(json!({"defaulted": "x", "nullable": null})),
        ),
    ];
    for (index, (first, second, expected)) in cases.into_iter().enumerate() {
        let name = format!("w{index}");
        apply_widget(&cluster, &name, &first).unwrap();
        let found = apply_widget(&cluster, &name, &second);
        assert_eq!(found, expected.map_err(str::to_owned), "{first} {second}");
    }

    // Whoever creates an object with a POST keeps the map, also after losing its only entry.
    cluster.create(WIDGETS, &widget("posted", &json!({"map": map})));
    apply_widget(&cluster, "posted", &json!({"map": {"a": "c"}})).unwrap();
    let found = apply_widget(&cluster, "posted", &json!({}));
    assert_eq!(found, Err("spec.map".to_owned()));
}

#[test]
fn an_apply_fails_if_the_version_of_a_manager_lacks_a_field_or_is_removed() {
    let cluster = cluster_with_widgets();
    apply_widget(&cluster, "a", &json!({"text": "a"})).unwrap();
    let definition = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com";
    let mut first = cluster.get(definition)["spec"]["versions"][0].clone();
    let mut second = first.clone();
    second["name"] = json!("v2");
    second["storage"] = json!(false);
    second["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["new"] =
        json!({"type": "string"});
    cluster.patch(definition, &json!({"spec": {"versions": [first, second]}}));
    let path = "/apis/example.com/v2/namespaces/default/widgets/a";
    until("the second version is served", || cluster.find(path));

    let apply_second = |spec: Value| {
        let mut object = widget("a", &spec);
        object["apiVersion"] = json!("example.com/v2");
        apply(&cluster, path, "fieldManager=y", &object)
    };
    let (code, status) = apply_second(json!({"new": "a"}));
    assert_eq!(code, 500, "{status}");
    assert_eq!(apply_second(json!({"text": "a"})).0, 200);

    second["storage"] = json!(true);
    first["storage"] = json!(false);
    cluster.patch(definition, &json!({"spec": {"versions": [first, second]}}));
    cluster.patch(path, &json!({"metadata": {"labels": {"migrated": "true"}}}));
    let stored = json!({"status": {"storedVersions": ["v2"]}});
    cluster.patch(&format!("{definition}/status"), &stored);
    cluster.patch(definition, &json!({"spec": {"versions": [second]}}));
    until("the first version is gone", || {
        cluster.find(WIDGETS).is_none().then_some(())
    });
    let (code, status) = apply_second(json!({"text": "a"}));
    assert_eq!(code, 500, "{status}");
}

/// A Deployment without `replicas`, whose pod spec has the field `name`.
fn deployment(name: &str, value: &Value) -> Value {
    let labels = json!({"app": "a"});
    let pod = json!({"containers": [{"name": "c", "image": "i"}], name: value});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name.to_lowercase()}, "spec": {
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }})
}

#[test]
fn an_applied_zero_value_that_go_omits_conflicts_with_its_other_manager() {
    let cluster = Cluster::start(&[]);
    // Go keeps the second field in a pointer, so `false` is stored and can be shared.
    for (field, code) in [("hostNetwork", 409), ("automountServiceAccountToken", 200)] {
        let path = format!("{DEPLOYMENTS}/{}", field.to_lowercase());
        let object = deployment(field, &json!(false));
        let codes = ["x", "x", "y", "y&force=true"]
            .map(|manager| apply(&cluster, &path, &format!("fieldManager={manager}"), &object).0);
        assert_eq!(codes, [201, 200, code, 200], "{field}");
    }
}

#[test]
fn the_first_apply_to_replicas_without_a_manager_conflicts() {
    let cluster = Cluster::start(&[]);
    let path = format!("{DEPLOYMENTS}/hostname");
    let object = deployment("hostname", &json!("a"));
    assert_eq!(apply(&cluster, &path, "fieldManager=x", &object).0, 201);
    let scale = |replicas: u32, query: &str| {
        let scale = json!({
            "apiVersion": "autoscaling/v1",
            "kind": "Scale",
            "metadata": {"name": "hostname"},
            "spec": {"replicas": replicas},
        });
        apply(&cluster, &format!("{path}/scale"), query, &scale).0
    };
    assert_eq!(scale(2, "fieldManager=y"), 409);
    assert_eq!(scale(2, "fieldManager=y&force=true"), 200);
    assert_eq!(scale(3, "fieldManager=y"), 200);
}

#[test]
fn the_declared_features_of_a_node_are_validated() {
    let cluster = Cluster::start(&[]);
    cluster.create("/api/v1/nodes", &json!({"metadata": {"name": "a"}}));
    for (features, code) in [
        (json!(["A/b", "B1"]), 200),
        (json!(["a"]), 422),
        (json!(["A/"]), 422),
        (json!(["A", "A"]), 422),
        (json!(["B", "A"]), 422),
    ] {
        let patch = json!({"status": {"declaredFeatures": features}});
        let (found, _) = cluster.request("PATCH", "/api/v1/nodes/a/status", &patch);
        assert_eq!(found, code, "{features}");
    }
}

#[test]
fn malformed_requests_that_corten_tolerates_are_refused() {
    let cluster = Cluster::start(&[]);
    let get = |path: &str, headers: &[(&str, &str)]| {
        cluster.request_with("GET", path, headers, &Value::Null).0
    };
    assert_eq!(get("/api/v1//nodes", &[]), 404);
    assert_eq!(get("/api/v1/nodes/", &[]), 200);
    assert_eq!(
        get(
            "/apis/apps/v1/replicasets?fieldSelector=status.replicas%3D1",
            &[]
        ),
        400
    );

    let unversioned = json!({"apiVersion": ""});
    let (code, _) = cluster.request("PATCH", "/api/v1/namespaces/default", &unversioned);
    assert_eq!(code, 400);

    let handshake = [
        ("connection", "Upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA=="),
        ("origin", "http://localhost"),
        ("sec-websocket-protocol", "a, b"),
    ];
    let watch = "/api/v1/nodes?watch=true";
    assert_eq!(get(watch, &handshake[..4]), 403);
    assert_eq!(get(watch, &handshake[..5]), 101);
    assert_eq!(get(watch, &handshake), 400);
}

// LeaderWorkerSet reacts only to the deletionTimestamp of a pod, and never saw one.
#[test]
fn watchers_see_an_unscheduled_pod_terminate_before_it_is_removed() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let cluster = Cluster::start(&[]);
    let spec = json!({"containers": [{"name": "c", "image": "i"}]});
    let pod = cluster.create(PODS, &json!({"metadata": {"name": "a"}, "spec": spec}));
    cluster.delete(&format!("{PODS}/a"));
    assert_eq!(cluster.find(&format!("{PODS}/a")), None);

    let version = pod["metadata"]["resourceVersion"].as_str().unwrap();
    let stream = cluster.get(&format!(
        "{PODS}?watch=true&timeoutSeconds=1&resourceVersion={version}"
    ));
    let lines = stream.as_str().expect("several events").lines();
    let events = Vec::from_iter(lines.map(|line| serde_json::from_str::<Value>(line).unwrap()));
    let types = Vec::from_iter(events.iter().map(|event| &event["type"]));
    assert_eq!(types, ["MODIFIED", "DELETED"]);
    assert!(events[0]["object"]["metadata"]["deletionTimestamp"].is_string());
}
