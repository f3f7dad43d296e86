//! The API level: the Kubernetes release that a cluster behaves as. See docs/decisions/0045.
//!
//! Invariant: a cluster at an API level stores nothing that the Corten release which introduced that level cannot
//! handle.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The API level of a cluster: the minor version of Kubernetes whose API the cluster serves. In text and in
/// configuration files it is written as the minor number, such as `37`.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(try_from = "u32", into = "u32")]
pub enum ApiLevel {
    /// Kubernetes 1.35, the API level of Corten 0.1. That release did not record the cluster's API level in the store.
    V35 = 35,
    /// Kubernetes 1.37, the API level introduced by Corten 0.2.
    V37 = 37,
    /// Kubernetes 1.38, the API level introduced by Corten 0.3.
    #[default]
    V38 = 38,
}

impl ApiLevel {
    /// The levels that this release can serve, in ascending order.
    pub const ALL: [Self; 3] = [Self::V35, Self::V37, Self::V38];
    /// The API level of a cluster that has no stored level.
    pub const OLDEST: Self = Self::V35;
    /// The newest API level, at which a new cluster starts.
    pub const LATEST: Self = Self::V38;

    /// The index of this API level in [`Self::ALL`], for looking it up in arrays that have one value for each level.
    pub fn index(self) -> usize {
        Self::ALL.partition_point(|level| *level < self)
    }

    /// All levels as the text of a message, such as `35, 37 and 38`. `name` gives the text of one level.
    pub fn list(name: impl Fn(&Self) -> String) -> String {
        let [older @ .., latest] = Self::ALL.each_ref().map(name);
        format!("{} and {latest}", older.join(", "))
    }
}

/// The error for an API level that this release cannot serve.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this release serves the API levels {levels}, not {0:?}", levels = ApiLevel::list(ToString::to_string))]
pub struct UnknownLevel(String);

impl FromStr for ApiLevel {
    type Err = UnknownLevel;

    fn from_str(text: &str) -> Result<Self, UnknownLevel> {
        let known = Self::ALL
            .into_iter()
            .find(|level| level.to_string() == text);
        known.ok_or_else(|| UnknownLevel(text.to_owned()))
    }
}

impl TryFrom<u32> for ApiLevel {
    type Error = UnknownLevel;

    fn try_from(minor: u32) -> Result<Self, UnknownLevel> {
        minor.to_string().parse()
    }
}

impl From<ApiLevel> for u32 {
    fn from(level: ApiLevel) -> Self {
        level as Self
    }
}

impl fmt::Display for ApiLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        u32::from(*self).fmt(f)
    }
}
