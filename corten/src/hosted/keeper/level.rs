//! The keeper's step that raises the store's cluster level and the API level once an upgrade has run for its soak
//! period. Until then, `helm rollback` finds data that the previous release can read.
//!
//! The keeper runs the same image as the store, so its own highest level is the one that the members are waiting for.

use std::time::Duration;

use anyhow::Result;
use corten_api::rules::clock::is_in_future;
use corten_proto::etcd::etcdserverpb::kv_client::KvClient;
use corten_proto::etcd::etcdserverpb::{PutRequest, RangeRequest};
use corten_store::{FINALIZED_LEVEL_KEY, known_level};
use jiff::Timestamp;

use super::management::Data;
use crate::hosted::members::Connection;

/// The keys in the keeper's state Secret that hold the cluster level that all pods support, and since when they have
/// supported it (RFC 3339).
const LEVEL: &str = "level";
const SINCE: &str = "level-since";
/// The time limit for raising the API level. Without a quorum the store does not answer, and the other steps of the
/// keeper's pass must still run.
const RAISE_TIMEOUT: Duration = Duration::from_secs(2);

/// Records in `state` that all store and API server pods support the cluster level `level` as of `now`. This starts the
/// soak period, after which the upgrade is finalized. If `level` is already recorded, its start time is kept, so
/// restarting pods of the same release does not extend the period. A start time in the future is replaced, because
/// the clock was set back.
pub(super) fn start_soak(state: &mut Data, level: u32, now: Timestamp) {
    let since = state.get(SINCE).and_then(|text| text.parse().ok());
    let is_misdated = since.is_some_and(|since| is_in_future(since, now));
    if state.insert(LEVEL.to_owned(), level.to_string()) != Some(level.to_string()) || is_misdated {
        state.insert(SINCE.to_owned(), now.to_string());
    }
}

pub(super) async fn finalize_after(soak: Duration, state: &Data, store: &Connection) -> Result<()> {
    let level = known_level();
    if soaked(state, level, Timestamp::now()).is_none_or(|time| time < soak) {
        return Ok(());
    }
    let mut kv = KvClient::new(store.channel.clone());
    let request = RangeRequest {
        key: FINALIZED_LEVEL_KEY.into(),
        serializable: true,
        ..RangeRequest::default()
    };
    let stored = kv.range(request).await?.into_inner().kvs.pop();
    let finalized =
        stored.and_then(|stored| str::from_utf8(&stored.value).ok()?.parse::<u32>().ok());
    if finalized < Some(level) {
        kv.put(PutRequest {
            key: FINALIZED_LEVEL_KEY.into(),
            value: level.to_string().into(),
            ..PutRequest::default()
        })
        .await?;
        tracing::info!(cluster_level = level, "finalized the store's cluster level");
    } else {
        // The store's cluster level was raised in an earlier pass, so raise the API level now. The order matters,
        // because the raised cluster level keeps the previous release from starting.
        let raised = corten_apiserver::raise_api_level(store.channel.clone());
        tokio::time::timeout(RAISE_TIMEOUT, raised).await??;
    }
    Ok(())
}

/// For how long all store pods have supported `level`.
fn soaked(state: &Data, level: u32, now: Timestamp) -> Option<Duration> {
    state
        .get(LEVEL)
        .filter(|recorded| **recorded == level.to_string())?;
    now.duration_since(state.get(SINCE)?.parse().ok()?)
        .try_into()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soak_counts_from_the_latest_rollout_of_another_level() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let mut state = Data::new();
        start_soak(&mut state, 2, at(0));
        assert_eq!(soaked(&state, 3, at(90)), None);
        start_soak(&mut state, 3, at(100));
        start_soak(&mut state, 3, at(150));
        assert_eq!(soaked(&state, 3, at(160)), Some(Duration::from_secs(60)));
        // After a rollback and a second upgrade, the soak period starts again.
        start_soak(&mut state, 2, at(200));
        start_soak(&mut state, 3, at(300));
        assert_eq!(soaked(&state, 3, at(310)), Some(Duration::from_secs(10)));
        // The period also starts again after the clock was set back.
        start_soak(&mut state, 3, at(-7200));
        assert_eq!(soaked(&state, 3, at(-7195)), Some(Duration::from_secs(5)));
    }
}
