//! Tests that copies of local volumes take turns by namespace, and stop with the agent.

use std::sync::{Arc, mpsc};

use corten_api::rules::storage::local::{DRIVER, POOL, SOURCE};
use corten_base::tenants::Tenant;
use futures::FutureExt;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;

use super::super::Driver;
use super::super::fill::{Copier, waiting_copies};
use super::*;

/// The PersistentVolume of a block volume that is claimed in `namespace`, and is a copy of `source` if that is given.
fn claimed(name: &str, namespace: &str, source: Option<&str>, pool: &str) -> PersistentVolume {
    let mut attributes = json!({POOL: pool});
    if let Some(source) = source {
        attributes[SOURCE] = source.into();
    }
    let spec = json!({
        "capacity": {"storage": "4Mi"},
        "volumeMode": "Block",
        "claimRef": {"namespace": namespace},
        "csi": {"driver": DRIVER, "volumeHandle": name, "volumeAttributes": attributes},
    });
    serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
}

#[test]
fn a_clone_is_charged_to_its_claim_and_a_snapshot_to_that_of_its_source() {
    let all = [
        claimed("data", "a", None, ""),
        claimed("snapshot", "", Some("data"), ""),
        claimed("restored", "b", Some("snapshot"), ""),
    ];
    let waiting = waiting_copies(&all.map(Arc::new));
    let tenants = Vec::from_iter(waiting.iter().map(|(tenant, _)| tenant.as_str()));
    assert_eq!(tenants, ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_copy_holds_up_only_its_namespace_and_stops_with_the_agent() {
    let Fixture { volume, .. } = &fixture();
    let pool = volume.pool.id().unwrap();
    let [long, next, other] = ["long", "next", "other"].map(|name| {
        let source = beside(volume, &format!("{name}-source"));
        fs::write(source.image(), vec![1; 4 << 20]).unwrap();
        claimed(name, "", Some(&source.name), &pool)
    });
    let driver = Driver::new(DRIVER, "n", &volume.pool.dir, 0);
    let copier = Copier::new(driver.clone());
    let [careless, quiet] = ["careless", "quiet"].map(Tenant::of);
    let (release, released) = mpsc::sync_channel::<()>(0);
    let unfinished = beside(volume, "long").state("new");
    let is_running = unfinished.clone();
    // Once the long copy has begun to write, it stands still until `release` is dropped.
    let stall = move || !is_running.exists() || released.recv().is_err();
    let mut long = Box::pin(copier.attempt(&careless, &long, stall));
    let mut next = Box::pin(copier.attempt(&careless, &next, || true));
    while !unfinished.exists() {
        assert!((&mut long).now_or_never().is_none());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    tokio::select! {
        biased;
        _ = &mut next => panic!("a namespace has two copies at once"),
        attempt = copier.attempt(&quiet, &other, || true) => assert!(attempt.outcome.is_ok()),
    }
    assert!(!beside(volume, "next").image().exists());
    drop(long);
    drop(release);
    next.await.outcome.unwrap();
    while driver.lock("long").is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(!beside(volume, "long").image().exists() && !unfinished.exists());
}
