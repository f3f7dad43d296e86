//! Watches of tables and of bare metadata.

use super::*;

const WATCH: &str = "/api/v1/namespaces/default/configmaps?watch=1&timeoutSeconds=1&sendInitialEvents=true\
    &resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";

/// The events of a map that is there, one that is made, and the deletion of the first, up to the end of the watch.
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
        // The columns are named once.
        let named = |event: &Value| event["object"]["columnDefinitions"].is_array();
        assert_eq!(
            events.iter().map(named).collect::<Vec<_>>(),
            [true, false, false, false]
        );
        // The annotation is sent even with `includeObject=None`.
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
        let object = event["object"].as_object().unwrap();
        assert_eq!(object["kind"], "PartialObjectMetadata");
        assert_eq!(object["apiVersion"], "meta.k8s.io/v1");
        assert_eq!(object["metadata"]["name"], name);
        assert_eq!(object.len(), 3, "{event}");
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
