//! The budget that the Ingresses and Gateway API routes of all namespaces share, and what their parts cost.
//!
//! Invariant: a cost is known without compiling or merging anything, so an object that is cut causes neither.

use super::PartKey;
use crate::shares::Shares;

/// The size of the routes of all Ingresses and Gateway API routes together. A route counts 1 KiB and its own text for each
/// port, and a regular expression 8 KiB more. That allows 200,000 paths of Ingresses, or 25,000 with regular expressions.
///
/// Beyond this limit, the youngest objects of the namespaces that use most are not served, and get the event
/// `TooManyRoutes`.
const BYTES_MAX: usize = 512 << 20;
/// The cost of one route on one port, without its texts.
pub(super) const ROUTE_BYTES: usize = 1 << 10;
/// The cost of an ordinary regular expression. The ingress process has its own limit on what they really take.
pub(super) const REGEX_BYTES: usize = 8 << 10;
/// The cost of a Secret that an Ingress names, which every node watches.
pub(super) const SECRET_BYTES: usize = 16 << 10;

/// The reason of the event for an object that is cut, and what the event says that the object has.
pub(super) const REASON: &str = "TooManyRoutes";
pub(super) const EXCESS: &str =
    "no room in the route table, of which its namespace uses more than its share";

pub(super) struct Budget {
    pub(super) shares: Shares<PartKey>,
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            shares: Shares::new(bytes_max),
        }
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(BYTES_MAX)
    }
}
