//! Elections under paused time, over a scripted server that stores one lease.

use super::*;
use crate::cache::{Cache, CacheOptions};
use crate::testing::{Script, Step, bookmark, pod_json, start};

fn config(identity: &str) -> LeaderConfig {
    LeaderConfig::new("test", identity)
}

fn enter(script: &Script, identity: &str, client: &Client) -> (Leadership, Shutdown) {
    let _ = script;
    let (elector, leadership) = LeaderElector::new(client.clone(), config(identity));
    let shutdown = Shutdown::new();
    corten_base::tasks::spawn(
        "elector",
        corten_base::tasks::TaskKind::Background,
        elector.run(shutdown.clone()),
    );
    (leadership, shutdown)
}

#[tokio::test(start_paused = true)]
async fn one_leads_and_hands_over_at_shutdown() {
    let script = Script::new(Vec::new());
    let (client, _stop) = start(script.clone()).await;
    let (first, stop_first) = enter(&script, "a", &client);
    first.wait_leading().await;
    let (second, _stop_second) = enter(&script, "b", &client);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(first.is_leading() && !second.is_leading());
    let begin = Instant::now();
    stop_first.trigger();
    first.wait_lost().await;
    second.wait_leading().await;
    assert!(
        begin.elapsed() < Duration::from_secs(4),
        "the lease was given back: {:?}",
        begin.elapsed()
    );
    let lease: Lease = client.get("kube-system", "test").await.expect("lease");
    assert_eq!(lease.spec.expect("spec").lease_transitions, Some(1));
}

/// Regression: a shutdown between the write and its response left the lease held by a stopped process.
#[tokio::test(start_paused = true)]
async fn a_lease_acquired_during_shutdown_is_released() {
    let script = Script::new(Vec::new());
    let (client, _stop) = start(script.clone()).await;
    script.delay_responses(Duration::from_secs(1));
    let (first, stop_first) = enter(&script, "a", &client);
    let called = async || {
        while !script.calls().iter().any(|call| call.starts_with("create")) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    called().await;
    stop_first.trigger();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(!first.is_leading());
    let lease: Lease = client.get("kube-system", "test").await.expect("lease");
    assert_eq!(
        lease.spec.expect("spec").holder_identity.as_deref(),
        Some("")
    );
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_cannot_renew_stops_before_another_may_begin() {
    let script = Script::new(Vec::new());
    let (client, _stop) = start(script.clone()).await;
    let (first, _stop_first) = enter(&script, "a", &client);
    first.wait_leading().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    script.refuse_all(true);
    let cut = Instant::now();
    first.wait_lost().await;
    let after = cut.elapsed();
    assert!(after <= Duration::from_secs(10), "{after:?}");
    script.refuse_all(false);
}

/// Regression: with answers this slow, each term ended at its first renewal.
#[tokio::test(start_paused = true)]
async fn a_leader_keeps_its_term_while_each_request_takes_seconds() {
    let script = Script::new(Vec::new());
    let (client, _stop) = start(script.clone()).await;
    script.delay_responses(Duration::from_secs(4));
    let (first, _stop_first) = enter(&script, "a", &client);
    first.wait_leading().await;
    let lost = tokio::time::timeout(Duration::from_secs(120), first.wait_lost()).await;
    assert!(lost.is_err());
    assert_eq!(first.term(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_conflict_does_not_end_a_term_while_the_lease_names_the_leader() {
    let script = Script::new(Vec::new());
    let (client, _stop) = start(script.clone()).await;
    let (first, _stop_first) = enter(&script, "a", &client);
    first.wait_leading().await;
    script.refuse_once("update", 409, "Conflict");
    script.refuse_once("update", 409, "Conflict");
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(first.term(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_term_ends_at_the_next_renewal_when_the_lease_names_another_holder() {
    let script = Script::new(Vec::new());
    let (client, _stop) = start(script.clone()).await;
    let (first, _stop_first) = enter(&script, "a", &client);
    first.wait_leading().await;
    let lease: Lease = client.get("kube-system", "test").await.expect("lease");
    let taken = claim(&config("b"), lease, clock::now());
    client.update(&taken).await.expect("updated");
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(!first.is_leading());
}

#[tokio::test(start_paused = true)]
async fn a_dead_holders_lease_expires_by_the_local_clock() {
    let script = Script::new(Vec::new());
    let (client, _stop) = start(script.clone()).await;
    // A lease whose renew time lies far in the future, as from a host with a wrong clock.
    let future = clock::now() + jiff::SignedDuration::from_hours(9);
    client
        .create(&claim(&config("dead"), Lease::default(), future))
        .await
        .expect("created");
    let begin = Instant::now();
    let (second, _stop_second) = enter(&script, "b", &client);
    second.wait_leading().await;
    let waited = begin.elapsed();
    assert!(
        waited >= Duration::from_secs(15) && waited < Duration::from_secs(20),
        "{waited:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_deleted_lease_binds_others_for_its_duration() {
    let (client, _stop) = start(Script::new(Vec::new())).await;
    let [mut first, mut second] =
        ["a", "b"].map(|it| LeaderElector::new(client.clone(), config(it)).0);
    let delete = async || {
        let options = crate::options::DeleteOptions::default();
        let deleted = client.delete::<Lease>("kube-system", "test", &options);
        deleted.await.expect("deleted");
    };
    let holds = async |elector: &mut LeaderElector| elector.attempt().await.expect("an answer");
    assert!(holds(&mut first).await && !holds(&mut second).await);
    delete().await;
    assert!(!holds(&mut second).await && holds(&mut first).await);
    assert!(!holds(&mut second).await);
    delete().await;
    assert!(!holds(&mut second).await);
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert!(holds(&mut second).await);
    // The second replica holds the Lease now, but the first has not yet noticed that it lost it. When the Lease is
    // deleted, the first replica must not treat it as its own and create it again at once.
    delete().await;
    assert!(!holds(&mut first).await);
}

#[tokio::test(start_paused = true)]
async fn a_term_begins_only_when_the_caches_are_fresh() {
    let mut watches = vec![vec![bookmark(7, true), Step::Hang]];
    // These watch failures last longer than the lease duration, so the lease must be renewed while the cache is not
    // fresh.
    watches.extend(vec![vec![Step::Fail(503)]; 50]);
    let missed = Step::added(pod_json("a", "missed", 8, ""));
    watches.push(vec![missed, bookmark(9, false), Step::Hang]);
    let script = Script::new(watches);
    let (client, stop) = start(script.clone()).await;
    let pods = Cache::<k8s_openapi::api::core::v1::Pod>::start(&client, CacheOptions::all(), &stop);
    pods.wait_synced().await;
    let (first, _stop_first) = enter(&script, "a", &client);
    first.wait_leading().await;
    assert_eq!((pods.len(), first.term()), (1, Some(1)));
}

#[tokio::test(start_paused = true)]
async fn a_term_ends_at_its_deadline_without_the_elector() {
    let deadline = Some(Instant::now() + Duration::from_secs(10));
    let (_elector, term) = watch::channel(Some(Term {
        number: 1,
        deadline,
    }));
    let leadership = Leadership(term);
    assert!(leadership.is_leading());
    tokio::time::advance(Duration::from_secs(10)).await;
    assert!(!leadership.is_leading());
}

#[test]
fn a_renewal_keeps_the_time_of_acquisition() {
    let early = Timestamp::from_second(1_000).expect("time");
    let late = Timestamp::from_second(2_000).expect("time");
    let mut lease = claim(&config("a"), Lease::default(), early);
    lease.metadata.resource_version = Some("1".to_owned());
    let renewed = claim(&config("a"), lease.clone(), late).spec.expect("spec");
    assert_eq!(
        (renewed.acquire_time, renewed.lease_transitions),
        (Some(MicroTime(early)), Some(0))
    );
    let taken = claim(&config("b"), lease, late).spec.expect("spec");
    assert_eq!(
        (taken.acquire_time, taken.lease_transitions),
        (Some(MicroTime(late)), Some(1))
    );
}
