//! The cluster's API level and the form of its objects, in the store: docs/decisions/0045 and 0054.
//!
//! Invariant: no write here goes back to an earlier level or form.

use corten_api::level::{ApiLevel, UnknownLevel};

use super::{Committed, Error, Guard, Store, Txn};

/// The value is a decimal number. The key lies below the watch cache's prefix, so each server sees the level rise before
/// it sees an object of that level. No custom resource has this prefix, as their groups contain a dot.
pub(crate) const KEY: &str = "/registry/corten/api-level";
/// Exists once objects are stored in Go's form: in a new cluster, and after the upgrade from release 0.2 is finalized.
pub(crate) const GO_FORM_KEY: &str = "/registry/corten/go-form";
/// Every cluster that has run has this namespace, and it cannot be deleted.
const SYSTEM_NAMESPACE: &str = "/registry/namespaces/kube-system";

/// The level that a value of [`KEY`] stands for.
pub(crate) fn parse(value: Option<&[u8]>) -> Result<ApiLevel, UnknownLevel> {
    value.map_or(Ok(ApiLevel::OLDEST), |value| {
        String::from_utf8_lossy(value).trim().parse()
    })
}

/// What a server turns on in an existing cluster when it starts. A new cluster gets all that is not limited here.
#[derive(Debug, Clone, Copy, Default)]
pub enum Raise {
    /// The cluster stays as it is.
    #[default]
    Nothing,
    /// The cluster gets at least this API level.
    ToLevel(ApiLevel),
    /// All that waits for the end of an upgrade.
    Everything,
}

impl Store {
    /// Writes the keys that `raise` asks for, and those of a new cluster.
    pub async fn raise(&self, raise: Raise) -> Result<(), Error> {
        let mut go_form = Txn::create(GO_FORM_KEY, "true".into(), None);
        let mut is_due = self.get(GO_FORM_KEY).await?.is_none();
        if is_due && !matches!(raise, Raise::Everything) {
            // A full store refuses even a write whose guard fails, and a server must still start on it.
            is_due = self.get(SYSTEM_NAMESPACE).await?.is_none();
            go_form
                .guards
                .push(Guard::Absent(SYSTEM_NAMESPACE.to_owned()));
        }
        if is_due {
            self.commit(&go_form).await?;
        }
        let level = match raise {
            Raise::Nothing => None,
            Raise::ToLevel(level) => Some(level),
            Raise::Everything => Some(ApiLevel::LATEST),
        };
        self.raise_api_level(level).await
    }

    /// Raises the level to `wanted`, unless it is as high or is one of a newer release. Without `wanted`, only a new
    /// cluster is changed: it gets the latest level.
    async fn raise_api_level(&self, wanted: Option<ApiLevel>) -> Result<(), Error> {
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
