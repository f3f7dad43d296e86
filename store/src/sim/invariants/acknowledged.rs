//! Durability, as etcd's robustness tests call it: every acknowledged write is present at its revision with its value,
//! after any crash.

use super::Verdict;
use super::revisions::History;
use crate::sim::client::{KvRequest, Operation, Outcome};

/// Checks all acknowledged writes against the final history.
pub(in crate::sim) fn verify(operations: &[Operation], history: &History) -> Verdict {
    for operation in operations {
        let Some((_, outcome)) = &operation.outcome else {
            continue;
        };
        let written = match (&operation.ask, outcome) {
            (KvRequest::Put { key, value }, Outcome::Put { revision })
            | (
                KvRequest::Swap { key, value, .. },
                Outcome::Swapped {
                    revision,
                    done: true,
                },
            ) => (*revision, key, Some(value.as_str())),
            (
                KvRequest::Delete { key },
                Outcome::Deleted {
                    revision,
                    any: true,
                },
            ) => (*revision, key, None),
            _ => continue,
        };
        let (revision, key, value) = written;
        if history.at(revision) != Some((key, value)) {
            let found = history.at(revision);
            return Err(format!("{operation:?} is lost: there is {found:?}"));
        }
    }
    Ok(())
}
