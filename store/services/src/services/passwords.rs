//! Hashes and verifies the passwords of the store's users with bcrypt, as etcd does.
//!
//! This module knows no users. Invariant: hashing is slow on purpose, so it runs off the async threads, with limited
//! concurrency so that logins cannot exhaust the CPU.

use std::sync::Arc;

use corten_store_core::Error;
use tokio::sync::Semaphore;
use tonic::Status;

use super::context::refused;

/// The maximum number of concurrent bcrypt computations. Further computations wait.
const CONCURRENCY_MAX: usize = 2;

/// Hashes and verifies passwords with bcrypt, with limited concurrency.
pub(super) struct Passwords {
    cost: u32,
    turns: Arc<Semaphore>,
}

impl Passwords {
    #[expect(
        clippy::disallowed_methods,
        reason = "the store's clients are not tenants"
    )]
    pub(super) fn new(cost: u32) -> Self {
        let turns = Arc::new(Semaphore::new(CONCURRENCY_MAX));
        Self { cost, turns }
    }

    /// Returns the bcrypt hash to store for `password`. bcrypt uses only 72 bytes, so a longer password is refused
    /// rather than truncated.
    pub(super) async fn hash(&self, password: String) -> Result<String, Status> {
        let cost = self.cost;
        let hashed = self.slow(move || bcrypt::non_truncating_hash(password, cost));
        hashed.await?.map_err(|error| match error {
            bcrypt::BcryptError::Truncation(_) => {
                Status::unknown("bcrypt: password length exceeds 72 bytes")
            }
            error => Status::internal(format!("corten: cannot hash the password: {error}")),
        })
    }

    /// Succeeds if the password matches the hash.
    pub(super) async fn verify(&self, password: String, hash: String) -> Result<(), Status> {
        let same = self.slow(move || bcrypt::non_truncating_verify(password, &hash));
        match same.await? {
            Ok(true) => Ok(()),
            // A malformed hash matches no password.
            Ok(false) | Err(_) => Err(refused(Error::AuthFailed)),
        }
    }

    async fn slow<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let stopped = |_| Status::unavailable("etcdserver: server stopped");
        // The permit moves to the blocking thread, because that thread keeps running if the request is cancelled.
        let turn = Arc::clone(&self.turns)
            .acquire_owned()
            .await
            .map_err(stopped)?;
        let done = tokio::task::spawn_blocking(move || (work(), turn).0).await;
        done.map_err(|error| Status::internal(format!("corten: hashing failed: {error}")))
    }
}
