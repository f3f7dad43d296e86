//! Counts the stored Secrets by key, and encrypts those of older keys anew.
//!
//! Invariant: a rewrite changes no plaintext, and yields to any concurrent write.

use std::collections::BTreeMap;

use bytes::Bytes;
use corten_proto::etcd::mvccpb::KeyValue;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::{OLD_SECRETS, SECRETS, split};
use crate::storage::{Error, RangeQuery, Store, Txn};

/// Values per read, which are then written concurrently.
const PAGE: i64 = 64;
/// Rewrites per call, so that it ends well within the request timeout.
const REWRITES_MAX: usize = 2000;

/// Which keys the stored Secrets use.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Census {
    /// The key with which this server encrypts: a root key's ID, `kms:` and a key ID, or `plaintext`.
    pub primary: String,
    /// Numbers of Secrets by key, before the rewrite.
    pub secrets: BTreeMap<String, usize>,
    /// The same for the records of their history.
    #[serde(default)]
    pub history: BTreeMap<String, usize>,
    /// Secrets and records that this call wrote again. Repeat it until this is 0.
    pub rewritten: usize,
}

impl Store {
    /// Counts Secrets by key. With `rewrite` it also moves readable ones to the primary key.
    pub async fn census(&self, rewrite: bool) -> Result<Census, Error> {
        let primary = split(&self.seal(SECRETS, &Bytes::new())?).0.key_name();
        let mut census = Census {
            primary,
            ..Census::default()
        };
        census.secrets = self.count(SECRETS, rewrite, &mut census).await?;
        census.history = self.count(OLD_SECRETS, rewrite, &mut census).await?;
        Ok(census)
    }

    async fn count(
        &self,
        prefix: &str,
        rewrite: bool,
        census: &mut Census,
    ) -> Result<BTreeMap<String, usize>, Error> {
        let mut counts = BTreeMap::new();
        let mut query = RangeQuery {
            limit: PAGE,
            ..RangeQuery::prefix(prefix)
        };
        loop {
            let page = self.raw_range(&query).await?;
            let mut writes = Vec::new();
            for kv in page.kvs {
                query.start = format!("{}\0", String::from_utf8_lossy(&kv.key));
                let key = split(&kv.value).0.key_name();
                if rewrite && key != census.primary && census.rewritten < REWRITES_MAX {
                    writes.push(self.rewrite(kv));
                }
                *counts.entry(key).or_default() += 1;
            }
            census.rewritten += try_join_all(writes)
                .await?
                .into_iter()
                .filter(|written| *written)
                .count();
            if !page.more {
                return Ok(counts);
            }
        }
    }

    /// Returns false for a value that cannot be decrypted.
    async fn rewrite(&self, kv: KeyValue) -> Result<bool, Error> {
        match self.prepare(&kv).await {
            // A record that was missed by an older release's rotation expires by itself.
            Err(Error::Undecryptable {
                key,
                source: super::CryptError::NoKey,
            }) if key.starts_with(OLD_SECRETS) => return Ok(false),
            prepared => prepared?,
        }
        let Ok(stored) = self.open(kv) else {
            return Ok(false);
        };
        self.commit(&Txn::update(
            &stored.key,
            stored.value,
            stored.mod_revision,
            None,
        ))
        .await?;
        Ok(true)
    }
}
