//! Caches over a scripted watch: initial state, changes, resuming, relisting, indexes, subscriptions.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use super::*;
use crate::testing::{Script, Step, bookmark, pod_json, start};

const LIMIT: Duration = Duration::from_secs(60);

fn by_node() -> CacheOptions<Pod> {
    CacheOptions::all().index("node", |pod: &Pod| {
        pod.spec
            .iter()
            .filter_map(|spec| spec.node_name.clone())
            .collect()
    })
}

async fn drain(changes: &mut Changes<Pod>, count: usize) -> Vec<String> {
    let mut seen = Vec::new();
    for _ in 0..count {
        let change = tokio::time::timeout(LIMIT, changes.next())
            .await
            .expect("in time");
        seen.push(match change.expect("cache runs") {
            Change::Added(pod) => format!("+{}", ObjectName::of(&*pod)),
            Change::Updated { new, .. } => format!("~{}", ObjectName::of(&*new)),
            Change::Deleted(pod) => format!("-{}", ObjectName::of(&*pod)),
        });
    }
    seen
}

#[tokio::test(start_paused = true)]
async fn holds_the_initial_state_and_follows() {
    let script = Script::new(vec![vec![
        Step::added(pod_json("a", "one", 5, "n1")),
        Step::added(pod_json("a", "two", 3, "n2")),
        bookmark(7, true),
        Step::modified(pod_json("a", "one", 8, "n2")),
        Step::deleted(pod_json("a", "two", 9, "n2")),
        Step::Hang,
    ]]);
    let (client, shutdown) = start(script.clone()).await;
    let cache = Cache::<Pod>::start(&client, by_node(), &shutdown);
    let mut changes = cache.subscribe();
    cache.wait_synced().await;
    assert!(cache.wait_revision(Revision(9), LIMIT).await);
    assert_eq!(cache.len(), 1);
    assert!(cache.by_index("node", "n1").is_empty());
    assert_eq!(cache.by_index("node", "n2").len(), 1);
    assert_eq!(
        drain(&mut changes, 4).await,
        ["+a/one", "+a/two", "~a/one", "-a/two"]
    );
    assert_eq!(script.resumes(), [""]);
    shutdown.trigger();
}

#[tokio::test(start_paused = true)]
async fn resumes_after_the_last_revision() {
    let script = Script::new(vec![
        vec![
            Step::added(pod_json("a", "one", 5, "")),
            bookmark(7, true),
            Step::Fail(503),
        ],
        vec![Step::added(pod_json("a", "two", 8, "")), Step::Hang],
    ]);
    let (client, shutdown) = start(script.clone()).await;
    let cache = Cache::<Pod>::start(&client, CacheOptions::all(), &shutdown);
    assert!(cache.wait_revision(Revision(8), LIMIT).await);
    assert_eq!(cache.len(), 2);
    assert_eq!(script.resumes(), ["", "7"]);
    shutdown.trigger();
}

#[tokio::test(start_paused = true)]
async fn relists_after_410_and_reports_only_differences() {
    let script = Script::new(vec![
        vec![
            Step::added(pod_json("a", "gone", 4, "")),
            Step::added(pod_json("a", "kept", 5, "")),
            bookmark(7, true),
            Step::Fail(410),
        ],
        vec![
            Step::added(pod_json("a", "kept", 5, "")),
            Step::added(pod_json("a", "new", 12, "")),
            bookmark(20, true),
            Step::Hang,
        ],
    ]);
    let (client, shutdown) = start(script.clone()).await;
    let cache = Cache::<Pod>::start(&client, CacheOptions::all(), &shutdown);
    let mut changes = cache.subscribe();
    assert!(cache.wait_revision(Revision(20), LIMIT).await);
    assert_eq!(
        drain(&mut changes, 4).await,
        ["+a/gone", "+a/kept", "+a/new", "-a/gone"]
    );
    assert_eq!(script.resumes(), ["", ""]);
    assert!(changes.try_next().is_none(), "`kept` did not change");
    shutdown.trigger();
}

#[tokio::test(start_paused = true)]
async fn a_replaced_object_is_deleted_and_added() {
    let cache = Cache::<Pod>::fixed([], by_node());
    let mut changes = cache.subscribe();
    let pod = |uid: &str| -> Pod {
        serde_json::from_value(json!({"metadata": {"namespace": "a", "name": "b", "uid": uid}}))
            .expect("pod")
    };
    cache.put_for_test(pod("1")).await;
    cache.put_for_test(pod("2")).await;
    assert_eq!(drain(&mut changes, 3).await, ["+a/b", "-a/b", "+a/b"]);
}

#[tokio::test]
async fn a_late_subscriber_starts_with_the_cached_objects() {
    let pod: Pod =
        serde_json::from_value(json!({"metadata": {"namespace": "a", "name": "b"}})).expect("pod");
    let cache = Cache::<Pod>::fixed([pod], by_node());
    let mut changes = cache.subscribe();
    cache.remove_for_test("a", "b").await;
    assert_eq!(drain(&mut changes, 2).await, ["+a/b", "-a/b"]);
}

#[tokio::test(start_paused = true)]
async fn metadata_caches_read_any_kind() {
    let thing = json!({"apiVersion": "x.io/v1", "kind": "Thing", "spec": {"a": [1]},
        "metadata": {"namespace": "a", "name": "t", "uid": "u", "resourceVersion": "3"}});
    let script = Script::new(vec![vec![
        Step::added(thing),
        bookmark(4, true),
        Step::Hang,
    ]]);
    let (client, shutdown) = start(script).await;
    let target = Target::resource("x.io", "v1", "things");
    let cache = MetaCache::start_for(&client, &target, CacheOptions::all(), &shutdown);
    cache.wait_synced().await;
    assert_eq!(cache.get("a", "t").expect("held").kind, "Thing");
    shutdown.trigger();
}

#[tokio::test(start_paused = true)]
async fn caches_are_shared_by_type_and_selector_and_all_must_sync() {
    let (client, _stop) = start(Script::new(Vec::new())).await;
    let shutdown = Shutdown::new();
    let caches = Caches::new(&client, &shutdown);
    let all = caches.of::<Pod>();
    let named = caches.named::<Pod>("one");
    assert!(Arc::ptr_eq(&all.shared, &caches.of::<Pod>().shared));
    assert!(!Arc::ptr_eq(&all.shared, &named.shared));
    all.shared.advance(true);
    assert_eq!(caches.check_synced().unwrap_err(), "not synced yet: pods");
    named.shared.advance(true);
    assert_eq!(caches.check_synced(), Ok(()));
    shutdown.trigger();
}

#[tokio::test]
async fn an_added_index_covers_earlier_and_later_objects() {
    let pod = |name: &str| -> Pod {
        serde_json::from_value(json!({"metadata": {"name": name}})).unwrap()
    };
    let cache = Cache::fixed([pod("earlier")], CacheOptions::all());
    let cache = cache.with_index("all", |_| vec!["key".to_owned()]);
    cache.put_for_test(pod("later")).await;
    assert_eq!(cache.by_index("all", "key").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_refresh_reopens_the_watch_and_waits_for_its_bookmark() {
    let mut watches = vec![vec![bookmark(7, true), Step::Hang]];
    // After these eight failed watches, the reflector's backoff has reached its maximum.
    watches.extend(vec![vec![Step::Fail(503)]; 8]);
    let missed = Step::added(pod_json("a", "missed", 8, ""));
    watches.push(vec![missed, bookmark(9, false), Step::Hang]);
    let script = Script::new(watches);
    let (client, shutdown) = start(script.clone()).await;
    let cache = Cache::<Pod>::start(&client, CacheOptions::all(), &shutdown);
    cache.wait_synced().await;
    assert!(cache.refresh(Duration::from_secs(5)).await);
    assert_eq!((cache.len(), cache.revision()), (1, Revision(9)));
    assert_eq!(script.resumes()[1..], ["7"; 9]);
    shutdown.trigger();
    assert!(
        !cache.refresh(LIMIT).await,
        "a stopped cache is never fresh"
    );
}

#[tokio::test(start_paused = true)]
async fn a_relist_follows_410_at_once_and_may_lower_the_revision() {
    let script = Script::new(vec![
        vec![
            Step::added(pod_json("a", "later", 90, "")),
            bookmark(99, true),
            Step::Fail(410),
        ],
        vec![
            Step::added(pod_json("a", "restored", 5, "")),
            bookmark(7, true),
            Step::Fail(503),
        ],
    ]);
    let (client, shutdown) = start(script.clone()).await;
    let cache = Cache::<Pod>::start(&client, CacheOptions::all(), &shutdown);
    let restored = |cache: &Cache<Pod>| cache.revision() == Revision(7);
    assert!(cache.wait_until(Duration::from_millis(50), restored).await);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(script.resumes(), ["", "", "7"]);
    shutdown.trigger();
}

#[tokio::test(start_paused = true)]
async fn a_watch_without_bookmarks_is_reopened() {
    let script = Script::new(vec![
        vec![bookmark(7, true), Step::Hang],
        vec![Step::added(pod_json("a", "one", 8, "")), Step::Hang],
    ]);
    let (client, shutdown) = start(script).await;
    let cache = Cache::<Pod>::start(&client, CacheOptions::all(), &shutdown);
    assert!(
        !cache
            .wait_revision(Revision(8), Duration::from_secs(41))
            .await
    );
    assert!(
        cache
            .wait_revision(Revision(8), Duration::from_secs(9))
            .await
    );
    shutdown.trigger();
}

#[tokio::test(start_paused = true)]
async fn no_content_of_an_object_keeps_an_earlier_version_in_the_cache() {
    let started = |revision, time: &str| {
        let mut pod = pod_json("a", "one", revision, "n1");
        pod["status"] = json!({"startTime": time});
        pod
    };
    let script = Script::new(vec![vec![
        Step::added(pod_json("a", "one", 5, "n1")),
        bookmark(7, true),
        Step::modified(started(8, "9999-12-31T23:59:59Z")),
        Step::deleted(started(9, "no time")),
        Step::Hang,
    ]]);
    let (client, shutdown) = start(script).await;
    let cache = Cache::<Pod>::start(&client, by_node(), &shutdown);
    assert_eq!(
        drain(&mut cache.subscribe(), 3).await,
        ["+a/one", "~a/one", "-a/one"]
    );
    shutdown.trigger();
}

/// Starts a cache with compression that holds the pods `one` and `two`.
async fn compressed_pods() -> (Cache<Pod>, Shutdown) {
    let script = Script::new(vec![vec![
        Step::added(pod_json("a", "one", 5, "n1")),
        Step::added(pod_json("a", "two", 6, "n1")),
        bookmark(7, true),
        Step::Hang,
    ]]);
    let (client, shutdown) = start(script).await;
    let cache = Cache::start(&client, by_node().compressed(), &shutdown);
    cache.wait_synced().await;
    (cache, shutdown)
}

fn decoded(cache: &Cache<Pod>) -> usize {
    let store = cache.shared.store.read();
    store.iter().filter(|slot| slot.is_decoded()).count()
}

#[tokio::test(start_paused = true)]
async fn an_idle_object_is_compressed_and_reads_as_before() {
    let (cache, _shutdown) = compressed_pods().await;
    let before = cache.list();
    tokio::time::sleep(LIMIT).await;
    assert_eq!(decoded(&cache), 0);
    assert_eq!(cache.by_index("node", "n1"), before);
    let by_name = cache.indexed("name", |pod| Vec::from_iter(pod.metadata.name.clone()));
    assert_eq!(by_name.by_index("name", "two"), before[1..]);
    let mut changes = cache.subscribe();
    assert_eq!(drain(&mut changes, 2).await, ["+a/one", "+a/two"]);
    assert_eq!(decoded(&cache), 0, "a few reads keep nothing");

    let moved = serde_json::from_value(pod_json("a", "one", 8, "n2")).expect("a pod");
    cache.put_for_test(moved).await;
    cache.remove_for_test("a", "two").await;
    let update = changes.next().await.expect("a change");
    assert_eq!(update.old(), Some(&before[0]));
    assert_eq!(changes.next().await.expect("a change").object(), &before[1]);
    assert_eq!(cache.index_keys("node"), ["n2"]);
}

#[tokio::test(start_paused = true)]
async fn an_object_stays_decoded_only_while_it_is_read() {
    let (cache, _shutdown) = compressed_pods().await;
    tokio::time::sleep(LIMIT).await;
    for _ in 0..10 {
        cache.get("a", "one").expect("cached");
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(decoded(&cache), 1);
    tokio::time::sleep(LIMIT).await;
    assert_eq!(decoded(&cache), 0);
}

#[tokio::test(start_paused = true)]
async fn reading_all_objects_again_and_again_keeps_only_a_part_of_them_decoded() {
    use crate::store::slot::DECODED_MIN;

    let (cache, _shutdown) = compressed_pods().await;
    for number in 0..DECODED_MIN + 100 {
        let pod = pod_json("b", &number.to_string(), 8, "n1");
        let pod = serde_json::from_value(pod).expect("a pod");
        cache.put_for_test(pod).await;
    }
    let before = cache.list();
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(cache.list(), before);
        assert_eq!(decoded(&cache), DECODED_MIN);
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_that_json_would_change_stays_decoded() {
    let (cache, _shutdown) = compressed_pods().await;
    let mut pod = Pod::clone(&cache.get("a", "one").expect("cached"));
    // Kubernetes writes this time without its fraction of a second.
    let time = jiff::Timestamp::from_millisecond(1500).expect("a time");
    pod.metadata.creation_timestamp =
        Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(time));
    cache.put_for_test(pod.clone()).await;
    tokio::time::sleep(LIMIT).await;
    assert_eq!(decoded(&cache), 1);
    assert_eq!(cache.get("a", "one").as_deref(), Some(&pod));
}
