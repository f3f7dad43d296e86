//! Tests of lists, watches and deletions of collections with a `shardSelector`.

use std::collections::BTreeSet;

use corten_api::selector::ShardSelector;

use super::watches::events_of;
use super::*;

const LOWER_HALF: &str =
    "shardRange(object.metadata.uid, '0x0000000000000000', '0x8000000000000000')";

/// The path of the ConfigMaps in the shard [`LOWER_HALF`], with `more` appended to the query.
fn path(more: &str) -> String {
    format!("{MAPS}?shardSelector={}{more}", LOWER_HALF.replace(' ', ""))
}

fn name(object: &Value) -> String {
    object["metadata"]["name"].as_str().unwrap().to_owned()
}

fn names(list: &Value) -> BTreeSet<String> {
    list["items"].as_array().unwrap().iter().map(name).collect()
}

/// Creates ConfigMaps until there are two inside the shard and two outside it. Returns the names of both groups.
async fn fill(api: &TestApi, prefix: &str) -> (BTreeSet<String>, BTreeSet<String>) {
    let shard = ShardSelector::parse(LOWER_HALF).unwrap();
    let mut inside = BTreeSet::new();
    let mut outside = BTreeSet::new();
    while inside.len() < 2 || outside.len() < 2 {
        let name = format!("{prefix}{}", inside.len() + outside.len());
        let object = config_map(&name, json!({}));
        let created = api.create("", "configmaps", "default", object).await;
        if shard.matches(corten_api::meta::uid(&created), "default") {
            inside.insert(name);
        } else {
            outside.insert(name);
        }
    }
    (inside, outside)
}

#[tokio::test]
async fn the_pages_of_a_list_hold_the_shard_and_name_it() {
    let api = TestApi::start().await;
    let (inside, _) = fill(&api, "a").await;
    let mut found = BTreeSet::new();
    let mut token = String::new();
    loop {
        let path = path(&format!("&limit=1&continue={token}"));
        let page = json_of(send(&api, call(Method::GET, &path)).await).await;
        assert_eq!(page["metadata"]["shardInfo"]["selector"], LOWER_HALF);
        assert!(page["metadata"]["remainingItemCount"].is_null());
        found.extend(names(&page));
        match page["metadata"]["continue"].as_str() {
            Some(next) => next.clone_into(&mut token),
            None => break,
        }
    }
    assert_eq!(found, inside);
}

#[tokio::test]
async fn every_form_of_a_list_but_a_table_names_the_shard() {
    let api = TestApi::start().await;
    let path = path("");
    for (accept, expected) in [
        ("application/vnd.kubernetes.protobuf", true),
        (
            "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
            true,
        ),
        ("application/json;as=Table;g=meta.k8s.io;v=v1", false),
    ] {
        let headers = &[("accept", accept)];
        let request = Call {
            headers,
            ..call(Method::GET, &path)
        };
        let response = send(&api, request).await;
        assert_eq!(response.status(), StatusCode::OK);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let is_named = String::from_utf8_lossy(&body).contains(LOWER_HALF);
        assert_eq!(is_named, expected, "{accept}");
    }
}

#[tokio::test]
async fn a_watch_sends_the_objects_and_changes_of_its_shard() {
    let api = TestApi::start().await;
    let (mut inside, _) = fill(&api, "a").await;
    let path = path("&watch=1&timeoutSeconds=3");
    let response = send(&api, call(Method::GET, &path)).await;
    inside.extend(fill(&api, "b").await.0);
    let events = events_of(response).await;
    let seen = BTreeSet::from_iter(events.iter().map(|event| name(&event["object"])));
    assert_eq!(seen, inside);
}

#[tokio::test]
async fn deleting_a_collection_keeps_the_other_shards() {
    let api = TestApi::start().await;
    let (inside, outside) = fill(&api, "a").await;
    let deleted = json_of(send(&api, call(Method::DELETE, &path(""))).await).await;
    assert_eq!(names(&deleted), inside);
    let left = json_of(send(&api, call(Method::GET, MAPS)).await).await;
    assert_eq!(names(&left), outside);
    assert!(left["metadata"]["shardInfo"].is_null());
}
