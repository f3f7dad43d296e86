//! What keeps the tenants of a shared role from hurting each other. A tenant is a namespace.
//!
//! Whatever a role spends is charged to a tenant in the [`Ledger`]. Where tenants wait for the same thing, a
//! [`FairQueue`] serves the one that has used least. When memory is short, the [`Budget`] says who must stop growing.
//! What a tenant may keep for long, such as a stream, is divided by [`Shares`].
//! `docs/decisions/0082-tenants.md` has the design.
//!
//! Invariant: nothing here has a setting, or limits the rate of a tenant that is alone.

mod budget;
mod channel;
mod cpu;
mod ledger;
mod metrics;
mod queue;
mod semaphore;
mod shares;
mod usage;

use std::fmt;

use serde::{Deserialize, Serialize};
use smol_str::{SmolStr, format_smolstr};

pub use budget::{Budget, Shortage};
pub use channel::FairChannel;
pub use cpu::cpu_time_of;
pub use ledger::{Account, Ledger, Open, Running, Spent};
pub use queue::{FairQueue, Ticket};
pub use semaphore::{FairPermit, FairSemaphore};
pub use shares::{Share, Shares};
pub use usage::{Report, RoleUsage, Usage, heaviest};

const CLUSTER: &str = "(cluster)";
const USER_PREFIX: &str = "user:";
/// The length in bytes at which the name of a tenant is cut. Names come from requests, and end up in metrics.
const NAME_BYTES_MAX: usize = 128;

/// The owner of a cost: a namespace, a user who works outside any namespace, or the cluster itself.
///
/// It is written as the namespace's name, as `user:NAME` or as `(cluster)`. No namespace can have either of the last two
/// names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tenant(SmolStr);

impl Tenant {
    /// The tenant of cluster-scoped objects, and of the work that keeps the cluster alive, such as the nodes' Leases.
    pub const CLUSTER: Self = Self(SmolStr::new_inline(CLUSTER));

    /// The tenant of the objects in `namespace`. For the empty namespace, that is [`Tenant::CLUSTER`].
    pub fn of(namespace: &str) -> Self {
        match namespace {
            "" => Self::CLUSTER,
            name => Self(shortened(name).into()),
        }
    }

    /// The tenant of a user's requests that concern no single namespace.
    pub fn user(name: &str) -> Self {
        Self(format_smolstr!("{USER_PREFIX}{}", shortened(name)))
    }

    /// The tenant's namespace. `None` for a user and for the cluster.
    pub fn namespace(&self) -> Option<&str> {
        let is_namespace = *self != Self::CLUSTER && !self.0.starts_with(USER_PREFIX);
        is_namespace.then_some(&self.0)
    }

    /// The tenant as it is shown to people.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for Tenant {
    fn default() -> Self {
        Self::CLUSTER
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&self.0)
    }
}

fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
}
