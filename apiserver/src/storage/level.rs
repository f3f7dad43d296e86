//! The cluster's API level in the store: docs/decisions/0045. Invariant: no write here lowers it.

use corten_api::level::{ApiLevel, UnknownLevel};

use super::{Committed, Error, Guard, Store, Txn};

/// The value is a decimal number. The key lies below the watch cache's prefix, so each server sees the level rise before
/// it sees an object of that level. No custom resource has this prefix, as their groups contain a dot.
pub(crate) const KEY: &str = "/registry/corten/api-level";
/// Every cluster that has run has this namespace, and it cannot be deleted.
const SYSTEM_NAMESPACE: &str = "/registry/namespaces/kube-system";

/// The level that a value of [`KEY`] stands for.
pub(crate) fn parse(value: Option<&[u8]>) -> Result<ApiLevel, UnknownLevel> {
    value.map_or(Ok(ApiLevel::OLDEST), |value| {
        String::from_utf8_lossy(value).trim().parse()
    })
}

impl Store {
    /// Raises the level to `wanted`, unless it is as high or is one of a newer release. Without `wanted`, only a new
    /// cluster is changed: it gets the latest level.
    pub async fn raise_api_level(&self, wanted: Option<ApiLevel>) -> Result<(), Error> {
        let level = wanted.unwrap_or(ApiLevel::LATEST);
        loop {
            let stored = self.get(KEY).await?;
            let is_due = match (&stored, wanted) {
                (None, Some(_)) => true,
                (None, None) => self.get(SYSTEM_NAMESPACE).await?.is_none(),
                (Some(stored), _) => parse(Some(&stored.value)).is_ok_and(|now| Some(now) < wanted),
            };
            if !is_due {
                return Ok(());
            }
            let mut txn = Txn::put(
                KEY,
                level.to_string().into(),
                stored.map(|it| it.mod_revision),
                None,
            );
            if wanted.is_none() {
                // A server of 0.1 may be founding the cluster at this moment.
                txn.guards.push(Guard::Absent(SYSTEM_NAMESPACE.to_owned()));
            }
            if let Committed::Applied(_) = self.commit(&txn).await? {
                return Ok(());
            }
        }
    }
}
