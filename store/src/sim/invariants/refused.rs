//! What was refused as "not proposed" never happens.
//!
//! Clients repeat such requests without asking whether they took effect (etcd's client does for Unavailable without a
//! leader). Not about failures whose outcome is said to be unknown.

use std::collections::BTreeSet;

use super::Verdict;
use super::revisions::History;
use crate::replica::ProposeError;
use crate::sim::client::{KvRequest, Operation, Outcome};

/// Checks all rejected writes against the history. Values are unique.
pub(in crate::sim) fn verify(operations: &[Operation], history: &History) -> Verdict {
    let certain = [ProposeError::NoLeader, ProposeError::TooManyRequests];
    let certain = certain.map(|error| error.to_string());
    let written: BTreeSet<&str> = history.changes().filter_map(|(.., value)| value).collect();
    for operation in operations {
        let Some((_, Outcome::Failed(why))) = &operation.outcome else {
            continue;
        };
        let (KvRequest::Put { value, .. } | KvRequest::Swap { value, .. }) = &operation.ask else {
            continue;
        };
        if certain.contains(why) && written.contains(value.as_str()) {
            return Err(format!("{operation:?} took effect"));
        }
    }
    Ok(())
}
