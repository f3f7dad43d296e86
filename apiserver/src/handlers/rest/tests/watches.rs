//! Tests of REST watches, including those that ask for Tables or for `PartialObjectMetadata`.

use super::*;

const WATCH: &str = "/api/v1/namespaces/default/configmaps?watch=1&timeoutSeconds=4&sendInitialEvents=true\
    &resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";

/// Watches ConfigMaps while one already exists, a second is created and the first is deleted. Returns all events up to
/// the end of the watch.
async fn events(accept: &str, more: &str) -> Vec<Value> {
    let api = TestApi::start().await;
    api.create("", "configmaps", "default", config_map("a", json!({})))
        .await;
    let path = format!("{WATCH}{more}");
    let headers = &[("accept", accept)];
    let response = send(
        &api,
        Call {
            headers,
            ..call(Method::GET, &path)
        },
    );
    let response = response.await;
    assert_eq!(response.status(), StatusCode::OK);
    api.create("", "configmaps", "default", config_map("b", json!({})))
        .await;
    let delete = call(Method::DELETE, "/api/v1/namespaces/default/configmaps/a");
    assert_eq!(send(&api, delete).await.status(), StatusCode::OK);
    events_of(response).await
}

pub(super) async fn events_of(response: Response<Body>) -> Vec<Value> {
    assert_eq!(response.status(), StatusCode::OK);
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    let lines = bytes.split(|byte| *byte == b'\n');
    let lines = lines.filter(|line| !line.is_empty());
    lines
        .map(|line| serde_json::from_slice(line).unwrap())
        .collect()
}

fn types(events: &[Value]) -> Vec<&str> {
    let types = events.iter().map(|event| event["type"].as_str().unwrap());
    types.collect()
}

#[tokio::test]
async fn a_watch_of_tables_has_a_row_in_each_event() {
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    for (more, carried) in [
        ("", "PartialObjectMetadata"),
        ("&includeObject=Object", "ConfigMap"),
        ("&includeObject=None", ""),
    ] {
        let events = events(table, more).await;
        assert_eq!(types(&events), ["ADDED", "BOOKMARK", "ADDED", "DELETED"]);
        for (event, name) in events.iter().zip(["a", "", "b", "a"]) {
            let table = &event["object"];
            assert_eq!(table["kind"], "Table", "{more}");
            assert!(table["metadata"]["resourceVersion"].is_string());
            let rows = table["rows"].as_array().unwrap();
            assert_eq!((rows.len(), &rows[0]["cells"][0]), (1, &json!(name)));
            if event["type"] != "BOOKMARK" {
                assert_eq!(rows[0]["object"]["kind"].as_str().unwrap_or(""), carried);
            }
        }
        // Only the first event of the watch has the Table's column definitions.
        let named = |event: &Value| event["object"]["columnDefinitions"].is_array();
        assert_eq!(
            events.iter().map(named).collect::<Vec<_>>(),
            [true, false, false, false]
        );
        // The bookmark that ends the initial events carries the annotation `k8s.io/initial-events-end` even with
        // `includeObject=None`.
        let end = &events[1]["object"]["rows"][0]["object"]["metadata"]["annotations"];
        assert_eq!(end["k8s.io/initial-events-end"], "true", "{more}");
    }
}

#[tokio::test]
async fn a_watch_of_metadata_has_nothing_else() {
    let events = events(
        "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
        "",
    )
    .await;
    assert_eq!(types(&events), ["ADDED", "BOOKMARK", "ADDED", "DELETED"]);
    for (event, name) in events
        .iter()
        .zip([json!("a"), Value::Null, json!("b"), json!("a")])
    {
        let object = &event["object"];
        assert_eq!(object["kind"], "PartialObjectMetadata");
        assert_eq!(object["apiVersion"], "meta.k8s.io/v1");
        assert_eq!(object["metadata"]["name"], name);
        assert_eq!(object.as_object().unwrap().len(), 3, "{event}");
    }
    let end = &events[1]["object"]["metadata"]["annotations"];
    assert_eq!(end["k8s.io/initial-events-end"], "true");
}

#[test]
fn batched_events_have_no_excess_capacity() {
    let line = bytes::Bytes::from(vec![b'x'; 700]);
    let chunk = super::super::stream::joined(vec![line.clone(); 12], 12 * line.len());
    let room = chunk.try_into_mut().expect("the only one").capacity();
    assert_eq!(room, 12 * line.len());
    // A single line is not copied.
    let alone = super::super::stream::joined(vec![line.clone()], line.len());
    assert_eq!(alone.as_ptr(), line.as_ptr());
}

#[tokio::test]
async fn an_unusable_revision_is_reported_in_an_error_event() {
    let channel = corten_store_services::memory::channel();
    let endpoints = || crate::storage::Endpoints::in_process(channel.clone());
    let first = TestApi::on(endpoints()).await;
    first
        .create("", "configmaps", "default", config_map("missed", json!({})))
        .await;
    let current = first.store.current_revision().await.unwrap();
    first.store.compact(current).await.unwrap();
    let restarted = TestApi::on_used(endpoints());
    let old = format!("{MAPS}?watch=1&resourceVersion=1");
    for accept in [
        "application/json",
        "application/json;as=Table;v=v1;g=meta.k8s.io",
        "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
    ] {
        let request = Call {
            headers: &[("accept", accept)],
            ..call(Method::GET, &old)
        };
        let events = events_of(send(&restarted, request).await).await;
        assert_eq!(types(&events), ["ERROR"]);
        let status = &events[0]["object"];
        assert_eq!(
            json!([status["kind"], status["code"], status["reason"]]),
            json!(["Status", 410, "Expired"])
        );
    }
    let request = Call {
        headers: &[("accept", "application/vnd.kubernetes.protobuf")],
        ..call(Method::GET, &old)
    };
    let frame = send(&restarted, request)
        .await
        .into_body()
        .collect()
        .await
        .unwrap()
        .to_bytes();
    let text = String::from_utf8_lossy(&frame);
    assert!(
        text.contains("ERROR") && text.contains("too old resource version"),
        "{text}"
    );

    let ahead = format!("{WATCH}&resourceVersion=99999");
    let events = events_of(send(&restarted, call(Method::GET, &ahead)).await).await;
    assert_eq!(types(&events), ["ERROR"]);
    assert_eq!(
        events[0]["object"]["details"]["causes"][0]["reason"],
        "ResourceVersionTooLarge"
    );
}

#[tokio::test]
async fn a_watch_from_a_future_revision_starts_after_it() {
    let api = TestApi::start().await;
    let create = async |name| {
        api.create("", "configmaps", "default", config_map(name, json!({})))
            .await
    };
    let now = corten_api::meta::resource_version(&create("a").await)
        .parse::<u64>()
        .unwrap();
    let path = format!(
        "{MAPS}?watch=1&timeoutSeconds=4&resourceVersion={}",
        now + 1
    );
    let response = send(&api, call(Method::GET, &path)).await;
    create("b").await;
    create("c").await;
    let events = events_of(response).await;
    assert_eq!(types(&events), ["ADDED"]);
    assert_eq!(events[0]["object"]["metadata"]["name"], "c");
}
