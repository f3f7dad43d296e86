//! Tests of object names that are taken, deleted or invalid.

use super::*;

async fn post(api: &TestApi, path: &str, body: &Value) -> Response<Body> {
    let body = body.to_string();
    send(
        api,
        Call {
            body,
            ..call(Method::POST, path)
        },
    )
    .await
}

#[tokio::test]
async fn an_update_with_the_uid_of_a_deleted_object_conflicts() {
    let api = TestApi::start().await;
    let path = "/apis/coordination.k8s.io/v1/namespaces/default/leases/a";
    let put = |metadata: Value| Call {
        body: json!({"metadata": metadata}).to_string(),
        ..call(Method::PUT, path)
    };
    let old = json_of(send(&api, put(json!({"name": "a", "uid": "1"}))).await).await;
    assert_eq!(old["code"], 409);
    let message = old["message"].as_str().unwrap();
    assert!(
        message.ends_with("UID in precondition: 1, UID in object meta: "),
        "{message}"
    );
    let applied = Call {
        headers: &[("content-type", "application/apply-patch+yaml")],
        body:
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "uid": "1"}})
                .to_string(),
        ..call(
            Method::PATCH,
            "/api/v1/namespaces/default/configmaps/a?fieldManager=me",
        )
    };
    let applied = json_of(send(&api, applied).await).await;
    assert_eq!(applied["code"], 409);
    assert!(
        applied["message"]
            .as_str()
            .unwrap()
            .contains("uid mismatch")
    );
    assert_eq!(send(&api, put(json!({"name": "a"}))).await.status(), 201);
}

#[tokio::test]
async fn creating_over_a_terminating_object_reports_the_deletion() {
    let api = TestApi::start().await;
    let mut object = config_map("a", json!({}));
    let taken = "configmaps \"a\" already exists";
    object["metadata"]["finalizers"] = json!(["example.com/hold"]);
    assert_eq!(post(&api, MAPS, &object).await.status(), 201);
    for (path, expected) in [
        (MAPS, taken.to_owned()),
        (&*format!("{MAPS}?dryRun=All"), taken.to_owned()),
    ] {
        assert_eq!(
            json_of(post(&api, path, &object).await).await["message"],
            expected
        );
    }
    send(&api, call(Method::DELETE, &format!("{MAPS}/a"))).await;
    for path in [MAPS, &*format!("{MAPS}?dryRun=All")] {
        let message = json_of(post(&api, path, &object).await).await["message"].clone();
        assert_eq!(message, format!("object is being deleted: {taken}"));
    }
}

#[tokio::test]
async fn apply_rejects_duplicate_list_keys() {
    let api = TestApi::start().await;
    let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "finalizers": ["a/b", "a/b"]}});
    let apply = Call {
        headers: &[("content-type", "application/apply-patch+yaml")],
        body: body.to_string(),
        ..call(
            Method::PATCH,
            "/api/v1/namespaces/default/configmaps/a?fieldManager=me",
        )
    };
    let refused = json_of(send(&api, apply).await).await;
    assert_eq!(
        refused["message"],
        "failed to create typed patch object (/a; /v1, Kind=ConfigMap): .metadata.finalizers: duplicate entries for key [=\"a/b\"]"
    );
}
