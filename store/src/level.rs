//! The policy for raising the cluster level: at once, or only after an upgrade has been finalized.
//!
//! A raised level locks older releases out, so holding it is what keeps a rollback possible. Invariant: the policy only
//! sets an upper limit; the level never exceeds what every member supports.

use corten_proto::etcd::etcdserverpb::RangeRequest;
use corten_store_core::{Store, level};
use serde::{Deserialize, Serialize};

/// The key whose value, a decimal number, is the highest level allowed under [`RaiseLevel::Held`]. An ordinary key is
/// replicated, backed up and writable with etcdctl without any new protocol.
pub const FINALIZED_LEVEL_KEY: &str = "/corten/finalized-level";

/// When the leader raises the cluster level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum RaiseLevel {
    /// As soon as all members support a higher one.
    #[default]
    Auto,
    /// At once in a new cluster; later only up to the number in the key /corten/finalized-level.
    Held,
}

/// The highest cluster level that this release supports.
pub fn known_level() -> u32 {
    corten_base::version::store_level_limit().map_or(level::KNOWN, |limit| limit.min(level::KNOWN))
}

impl RaiseLevel {
    /// The highest level that the leader may propose now.
    pub(crate) fn limit(self, store: &Store) -> u32 {
        // Every release supports a level above 0, so only a new cluster is at 0.
        if self == Self::Auto || store.level() == 0 {
            return level::KNOWN;
        }
        finalized(store).unwrap_or(0).min(level::KNOWN)
    }
}

fn finalized(store: &Store) -> Option<u32> {
    let request = RangeRequest {
        key: FINALIZED_LEVEL_KEY.into(),
        ..RangeRequest::default()
    };
    let found = store.range(&request).ok()?.kvs.pop()?;
    std::str::from_utf8(&found.value).ok()?.trim().parse().ok()
}
