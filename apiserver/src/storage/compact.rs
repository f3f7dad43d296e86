//! The API server's periodic compaction of the store's history that is older than five minutes.
//!
//! Several API servers share the work through one key, which lists the revisions of the latest rounds. The server whose
//! guarded write of that key succeeds compacts. Invariant: a revision is compacted only `ROUNDS_KEPT` whole intervals
//! after it was current, so that watches and paginated lists have that long to resume.

use std::time::Duration;

use bytes::Bytes;
use corten_base::shutdown::Shutdown;

use super::{Committed, Error, Exemption, ROOT, Revision, Store, Txn};

/// The interval between rounds of compaction. A revision is kept for three to four rounds. That is at least upstream's
/// five minutes, and well under the ten minutes after which clients expect a continue token to have expired. With one
/// round every five minutes, a revision could last the full ten.
const EVERY: Duration = Duration::from_secs(100);
const ROUNDS_KEPT: usize = 3;

/// Compacts the store's old revisions periodically, until shutdown.
pub async fn compact_regularly(store: Store, shutdown: Shutdown) {
    let key = format!("{ROOT}corten/compaction");
    let mut seen = None;
    loop {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            () = tokio::time::sleep(EVERY) => {}
        }
        match round(&store, &key, seen).await {
            Ok(now) => seen = now,
            Err(error) => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "compaction failed; trying again later"
                );
            }
        }
    }
}

/// Runs one round of compaction, unless another server has changed the coordination key `key` since revision `seen`.
/// Returns the key's revision, which is `seen` for the next round.
async fn round(
    store: &Store,
    key: &str,
    seen: Option<Revision>,
) -> Result<Option<Revision>, Error> {
    let present = store.get(key).await?;
    let current = store.current_revision().await?;
    let (txn, compactable) = match present {
        None => (Txn::create(key, advance(b"", current).0, None), None),
        Some(stored) if seen == Some(stored.mod_revision) => {
            let (value, compactable) = advance(&stored.value, current);
            (
                Txn::update(key, value, stored.mod_revision, None),
                compactable,
            )
        }
        // The coordination key has changed since the last round, so another server did this round's compaction.
        Some(stored) => return Ok(Some(stored.mod_revision)),
    };
    // A full store must accept the write of the coordination key, because only compaction frees deleted objects' space.
    let txn = txn.exempt(Some(Exemption::Deletion));
    let Committed::Applied(revision) = store.commit(&txn).await? else {
        return Ok(None);
    };
    if let Some(compactable) = compactable {
        match store.compact(compactable).await {
            // A restore from a backup, or an operator with etcdctl, may have compacted further already.
            Ok(()) | Err(Error::Compacted { .. }) => {
                tracing::debug!(revision = %compactable, "compacted the store");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Some(revision))
}

/// Appends `current` to the revisions in the coordination key's value. Returns the new value, and the revision that
/// drops out of it and can be compacted. The value lists the revisions oldest first, separated by spaces.
fn advance(stored: &[u8], current: Revision) -> (Bytes, Option<Revision>) {
    let words = std::str::from_utf8(stored).unwrap_or("").split_whitespace();
    let mut kept = Vec::from_iter(words.filter_map(|word| Revision::parse(word).ok()));
    kept.push(current);
    let compactable = kept
        .drain(..kept.len().saturating_sub(ROUNDS_KEPT))
        .next_back();
    let words = Vec::from_iter(kept.iter().map(Revision::to_string));
    (words.join(" ").into(), compactable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Endpoints;

    #[tokio::test]
    async fn a_round_succeeds_if_the_store_is_compacted_further_already() {
        let channel = corten_store_services::memory::channel();
        let store = Store::new(Endpoints::in_process(channel), None);
        let key = format!("{ROOT}corten/compaction");
        let mut seen = None;
        for _ in 0..2 * ROUNDS_KEPT {
            seen = round(&store, &key, seen).await.expect("a round");
            let current = store.current_revision().await.expect("a revision");
            store.compact(current).await.expect("compacted");
        }
    }

    /// Checks that a revision is compacted after five to nine minutes. The upper bound matters because Kubernetes'
    /// conformance suite waits only ten minutes for a continue token to expire, checking every 20 s.
    #[test]
    fn a_revision_is_kept_for_five_minutes_and_gone_within_nine() {
        // In this test a revision equals the time in seconds. The stored value starts with a single revision, as
        // release 0.1 has left it.
        let mut stored = Bytes::from("1");
        let mut compacted = 1;
        for now in (1..20).map(|round| 1 + round * EVERY.as_secs()) {
            assert!(now - compacted <= 540, "at {now} s");
            let current = Revision::parse(&now.to_string()).expect("a revision");
            let (next, compactable) = advance(&stored, current);
            stored = next;
            if let Some(revision) = compactable {
                compacted = revision.to_string().parse().expect("a number");
                assert!(now - compacted >= 300, "at {now} s");
            }
        }
    }
}
