//! Converts store and cache errors into API Statuses.
//!
//! Invariant: the client learns what to do (try again, list again, send less); the cause goes to the log.

use corten_api::status::Status;

use crate::storage::{self, cache};

/// `Retry-After` while the store is unavailable, in seconds.
const RETRY_AFTER: u32 = 1;

impl From<storage::Error> for Status {
    fn from(error: storage::Error) -> Self {
        use storage::Error as E;
        match error {
            E::Unavailable { .. } => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "the store is unavailable"
                );
                Self::service_unavailable(
                    "the store is unavailable: no member answers, or there is no quorum",
                )
                .retry_after(RETRY_AFTER)
            }
            E::UnknownOutcome { .. } => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "the outcome of a write is unknown"
                );
                // The timeout has no `Retry-After`. With one, clients would automatically repeat a write that may
                // already have taken effect.
                Self::timeout(
                    "the store did not answer: the request may or may not have taken effect",
                    0,
                )
            }
            E::Compacted { revision } => Self::expired(format!(
                "The resourceVersion for the provided list is too old: {revision} has been compacted"
            )),
            E::FutureRevision { revision } => too_large(revision, revision),
            E::TooLarge => Self::request_too_large("the object is larger than the store allows"),
            E::NoSpace { cause: Some(cause) } => Self::service_unavailable(format!(
                "the store has no space left: {cause}; until there is space, objects can only be read and deleted"
            )),
            E::NoSpace { cause: None } => Self::service_unavailable(
                "the store has no space left: delete objects, raise its quota, or free space on its disk",
            ),
            E::Undecodable(error) => error.into(),
            E::Undecryptable { .. }
            | E::Unencryptable { .. }
            | E::Refused { .. }
            | E::Malformed { .. } => {
                tracing::error!(
                    error = &error as &dyn std::error::Error,
                    "unusable response from the store"
                );
                Self::internal(&error)
            }
        }
    }
}

impl From<cache::Error> for Status {
    fn from(error: cache::Error) -> Self {
        match error {
            cache::Error::Store(error) => error.into(),
            // The code is 429 because clients then repeat their watch from the same revision. Any other error would
            // make them list again.
            cache::Error::Loading => {
                Self::too_many_requests("storage is (re)initializing", RETRY_AFTER)
            }
            cache::Error::Level(error) => Self::service_unavailable(error.to_string()),
            cache::Error::Behind { observed, wanted } => too_large(wanted, observed),
            cache::Error::TooOld { wanted, floor } => {
                Self::expired(format!("too old resource version: {wanted} ({floor})"))
            }
        }
    }
}

impl From<cache::DecodeError> for Status {
    fn from(error: cache::DecodeError) -> Self {
        tracing::error!(
            error = &error as &dyn std::error::Error,
            "failed to decode a stored object"
        );
        Self::internal(&error)
    }
}

/// The 504 error for a request whose resource version `wanted` is newer than `observed`. Clients recognize the cause
/// `ResourceVersionTooLarge` and try again.
fn too_large(wanted: storage::Revision, observed: storage::Revision) -> Status {
    Status::timeout(
        &format!("Too large resource version: {wanted}, current: {observed}"),
        RETRY_AFTER,
    )
    .cause("ResourceVersionTooLarge", "", "Too large resource version")
}
