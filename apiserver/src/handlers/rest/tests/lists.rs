//! Tests of list semantics for resourceVersion, resourceVersionMatch, limit and continue.

use super::*;
use crate::storage::Revision;

/// Lists ConfigMaps with `query`. Returns their concatenated names and the list's metadata, or the error's status code
/// and message.
async fn list(api: &TestApi, query: &str) -> Result<(String, Value), (u16, String)> {
    let path = format!("{MAPS}?{query}");
    let response = send(api, call(Method::GET, &path)).await;
    let code = response.status().as_u16();
    let body = json_of(response).await;
    if code != 200 {
        return Err((code, body["message"].as_str().unwrap().to_owned()));
    }
    let items = body["items"].as_array().unwrap().iter();
    let names = items.map(|item| item["metadata"]["name"].as_str().unwrap());
    Ok((names.collect(), body["metadata"].clone()))
}

/// Starts an API server with the ConfigMaps `a`, `b` and `c`, then replaces `a` with `d`. Returns the server and the
/// resource version from before that change.
async fn prepared() -> (TestApi, String) {
    let api = TestApi::start().await;
    for name in ["a", "b", "c"] {
        api.create("", "configmaps", "default", config_map(name, json!({})))
            .await;
    }
    let (_, metadata) = list(&api, "").await.unwrap();
    let then = metadata["resourceVersion"].as_str().unwrap().to_owned();
    let delete = call(Method::DELETE, "/api/v1/namespaces/default/configmaps/a");
    assert_eq!(send(&api, delete).await.status(), StatusCode::OK);
    api.create("", "configmaps", "default", config_map("d", json!({})))
        .await;
    // After this consistent read the cache is current.
    assert_eq!(list(&api, "").await.unwrap().0, "bcd");
    (api, then)
}

// kubectl sends an object's fields in alphabetical order, so `data` comes between `apiVersion` and `kind`.
#[tokio::test]
async fn list_items_omit_their_type_in_whatever_order_the_client_sent_the_fields() {
    let api = TestApi::start().await;
    let object = json!({
        "apiVersion": "v1", "data": {"size": "small"}, "kind": "ConfigMap", "metadata": {"name": "a"},
    });
    api.create("", "configmaps", "default", object).await;
    let list = json_of(send(&api, call(Method::GET, MAPS)).await).await;
    let item = list["items"][0].as_object().unwrap();
    assert_eq!(Vec::from_iter(item.keys()), ["data", "metadata"]);
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one table of cases")]
async fn every_combination_shows_the_state_it_asks_for() {
    let (api, then) = prepared().await;
    // Each case has the query, the names that are listed, whether the list is from the earlier revision `then`, and the
    // number of remaining items.
    let cases = [
        ("", "bcd", false, None),
        ("resourceVersion=0", "bcd", false, None),
        ("resourceVersion=THEN", "bcd", false, None),
        (
            "resourceVersion=0&resourceVersionMatch=NotOlderThan",
            "bcd",
            false,
            None,
        ),
        (
            "resourceVersion=THEN&resourceVersionMatch=NotOlderThan",
            "bcd",
            false,
            None,
        ),
        (
            "resourceVersion=THEN&resourceVersionMatch=Exact",
            "abc",
            true,
            None,
        ),
        ("limit=2", "bc", false, Some(1)),
        ("limit=2&resourceVersion=0", "bcd", false, None),
        (
            "limit=2&resourceVersion=0&resourceVersionMatch=NotOlderThan",
            "bcd",
            false,
            None,
        ),
        ("limit=2&resourceVersion=THEN", "ab", true, Some(1)),
        (
            "limit=2&resourceVersion=THEN&resourceVersionMatch=NotOlderThan",
            "bc",
            false,
            Some(1),
        ),
        (
            "limit=2&resourceVersion=THEN&resourceVersionMatch=Exact",
            "ab",
            true,
            Some(1),
        ),
        (
            "limit=3&resourceVersion=THEN&resourceVersionMatch=Exact",
            "abc",
            true,
            None,
        ),
        ("limit=-1", "bcd", false, None),
    ];
    for (query, names, exact, remaining) in cases {
        let query = query.replace("THEN", &then);
        let (found, metadata) = list(&api, &query).await.unwrap();
        assert_eq!(found, names, "{query}");
        let shown = metadata["resourceVersion"].as_str().unwrap();
        assert_eq!(shown == then, exact, "{query}");
        assert_eq!(
            metadata["remainingItemCount"].as_i64(),
            remaining,
            "{query}"
        );
        assert_eq!(
            metadata["continue"].is_string(),
            remaining.is_some(),
            "{query}"
        );
        let Some(token) = metadata["continue"].as_str() else {
            continue;
        };
        // The following pages of a paginated list show the same revision as its first page, so they do not include
        // later writes.
        let last = if exact { "c" } else { "d" };
        for more in ["", "&limit=1", "&limit=0&resourceVersion=0"] {
            let next = format!("continue={token}{more}");
            let (found, metadata) = list(&api, &next).await.unwrap();
            assert_eq!(
                (&*found, &metadata["resourceVersion"]),
                (last, &json!(shown)),
                "{query} {more}"
            );
        }
    }
}

#[tokio::test]
async fn conflicting_list_options_are_rejected() {
    let (api, then) = prepared().await;
    let (_, metadata) = list(&api, "limit=1").await.unwrap();
    let token = metadata["continue"].as_str().unwrap();
    let invalid = "ListOptions.meta.k8s.io \"\" is invalid: ";
    let cases = [
        (
            "resourceVersionMatch=Exact",
            422,
            "resourceVersionMatch is forbidden unless resourceVersion is provided",
        ),
        (
            "resourceVersionMatch=NotOlderThan&limit=2",
            422,
            "resourceVersionMatch is forbidden unless resourceVersion is provided",
        ),
        (
            "resourceVersion=0&resourceVersionMatch=Exact",
            422,
            "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
        ),
        (
            "resourceVersion=THEN&resourceVersionMatch=Newer",
            422,
            "supported values: \"Exact\", \"NotOlderThan\", \"\"",
        ),
        (
            "sendInitialEvents=true",
            422,
            "sendInitialEvents is forbidden for list",
        ),
        (
            "continue=TOKEN&resourceVersion=THEN",
            400,
            "specifying resource version is not allowed when using continue",
        ),
        (
            "continue=TOKEN&resourceVersion=0&resourceVersionMatch=NotOlderThan",
            422,
            "resourceVersionMatch is forbidden when continue is provided",
        ),
        ("continue=nonsense", 400, "continue key is not valid"),
        ("resourceVersion=nonsense", 400, "resourceVersion"),
        ("resourceVersion=-1", 400, "resourceVersion"),
    ];
    for (query, code, words) in cases {
        let query = query.replace("THEN", &then).replace("TOKEN", token);
        let (found, message) = list(&api, &query).await.unwrap_err();
        assert_eq!(found, code, "{query}: {message}");
        assert!(message.contains(words), "{query}: {message}");
        assert_eq!(
            message.starts_with(invalid),
            code == 422,
            "{query}: {message}"
        );
    }
}

#[tokio::test]
async fn compacted_and_future_revisions_are_reported() {
    let (api, then) = prepared().await;
    let first: Revision = Revision::parse(&then).unwrap();
    let future = first.get() + 1_000;
    let ahead = ["Exact", "NotOlderThan"]
        .map(|wanted| format!("resourceVersion={future}&resourceVersionMatch={wanted}"));
    let (one, other) = tokio::join!(list(&api, &ahead[0]), list(&api, &ahead[1]));
    for refused in [one, other] {
        let (code, message) = refused.unwrap_err();
        assert_eq!(code, 504, "{message}");
        let words = format!("Timeout: Too large resource version: {future}, current: ");
        assert!(message.starts_with(&words), "{message}");
    }
    api.store
        .compact(api.registry.caches().observed())
        .await
        .unwrap();
    let exact = format!("resourceVersion={then}&resourceVersionMatch=Exact");
    let (code, message) = list(&api, &exact).await.unwrap_err();
    assert_eq!(code, 410, "{message}");
    assert!(
        message.starts_with("The resourceVersion for the provided list is too old"),
        "{message}"
    );
    let newer = format!("resourceVersion={then}&resourceVersionMatch=NotOlderThan");
    assert_eq!(list(&api, &newer).await.unwrap().0, "bcd");
}

#[tokio::test]
async fn each_page_reports_the_remaining_item_count() {
    let api = TestApi::start().await;
    for name in ["a", "b", "c", "d", "e"] {
        api.create(
            "",
            "configmaps",
            "default",
            config_map(name, json!({"x": "y"})),
        )
        .await;
    }
    for (path, selector, expected) in [
        ("/api/v1/configmaps", "", [Some(3), Some(1), None]),
        (MAPS, "", [Some(3), Some(1), None]),
        (MAPS, "&labelSelector=x", [None, None, None]),
    ] {
        let mut token = String::new();
        let mut found = Vec::new();
        for remaining in expected {
            let path = format!("{path}?limit=2{selector}&continue={token}");
            let body = json_of(send(&api, call(Method::GET, &path)).await).await;
            let metadata = &body["metadata"];
            assert_eq!(metadata["remainingItemCount"].as_i64(), remaining, "{path}");
            token = metadata["continue"].as_str().unwrap_or("").to_owned();
            let items = body["items"].as_array().unwrap().iter();
            found.extend(items.map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()));
        }
        assert_eq!(
            (found.concat().as_str(), token.as_str()),
            ("abcde", ""),
            "{path}"
        );
    }
}

#[tokio::test]
async fn a_list_with_its_own_copies_does_not_count_as_streamed() {
    use crate::http::respond::Buffering::{self, Private, Streamed};

    let api = TestApi::start().await;
    for name in ["a", "b", "c"] {
        let mut object = config_map(name, json!({}));
        object["metadata"]["annotations"] = json!({"text": "x".repeat(70_000)});
        api.create("", "configmaps", "default", object).await;
    }
    let metadata = ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
    for (format, view, expected) in [
        ("json", "", Streamed),
        ("json", metadata, Streamed),
        ("vnd.kubernetes.protobuf", "", Streamed),
        ("vnd.kubernetes.protobuf", metadata, Private),
    ] {
        let accept = format!("application/{format}{view}");
        let headers = &[("accept", accept.as_str())];
        let request = Call {
            headers,
            ..call(Method::GET, MAPS)
        };
        let response = send(&api, request).await;
        let found = response.extensions().get::<Buffering>();
        assert_eq!(found, Some(&expected), "{accept}");
    }
}
