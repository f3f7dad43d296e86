//! Drops the records that are too old or beyond the budget. Every server does so, and deleting a key twice is harmless.
//!
//! Invariant: records go oldest first, so what is left of the history has no gaps. Writes never wait for it.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use jiff::Timestamp;

use super::{History, Scope};
use crate::storage::{Error, Op, Txn};

/// Readers skip expired records, so this only bounds for how long they stay on disk.
const EVERY: Duration = Duration::from_secs(600);
/// A trim leaves this part of the budget free, and the next one is due when this server has used that up. It reads all
/// keys, for which the store decompresses all values, so each record is read one time less than this.
const SLACK_DIVISOR: u64 = 4;
/// Deletions per transaction, below the store's limit of 128 operations.
const TXN_OPS_MAX: usize = 120;

impl History {
    /// Trims until shutdown.
    pub async fn trim_regularly(&self, shutdown: Shutdown) {
        let work = async {
            loop {
                drop(tokio::time::timeout(EVERY, self.is_due.notified()).await);
                if let Err(error) = self.trim(Timestamp::now()).await {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "trimming the history failed; trying again later"
                    );
                }
            }
        };
        // Cancel-safe: the next trim continues from what is stored.
        tokio::select! {
            biased;
            () = shutdown.wait() => {}
            _ = work => {}
        }
    }

    pub(super) fn count(&self, bytes: u64) {
        if self.written.fetch_add(bytes, Relaxed) + bytes > self.limits.budget / SLACK_DIVISOR {
            self.written.store(0, Relaxed);
            self.is_due.notify_one();
        }
    }

    /// Trims once.
    pub async fn trim(&self, now: Timestamp) -> Result<(), Error> {
        let (entries, _) = self.scan(Scope::default()).await?;
        let (mut bytes, allowed) = (0, self.limits.budget - self.limits.budget / SLACK_DIVISOR);
        let fitting = entries.iter().take_while(|it| {
            bytes += it.bytes;
            bytes <= allowed
        });
        let fitting = &entries[..fitting.count()];
        // One server's slow clock must not take the older records of the others along.
        let kept = fitting
            .iter()
            .rposition(|it| !self.has_expired(it, now))
            .map_or(0, |it| it + 1);
        for batch in entries[kept..].rchunks(TXN_OPS_MAX) {
            let ops = batch
                .iter()
                .map(|it| Op::Delete {
                    key: it.key.clone(),
                })
                .collect();
            self.store
                .commit(&Txn {
                    ops,
                    ..Txn::default()
                })
                .await?;
        }
        Ok(())
    }
}
