//! Counts the stored values by encryption key, and writes again those that a write would now store differently.
//!
//! Invariant: a rewrite changes no plaintext and no expiry, and yields to any concurrent write.

use std::collections::BTreeMap;

use bytes::Bytes;
use corten_proto::etcd::mvccpb::KeyValue;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::resources::Resource;
use super::{CryptError, OLD_OBJECTS, OLD_SECRETS, PLAINTEXT, SECRETS, split};
use crate::storage::{Error, Guard, Op, ROOT, RangeQuery, Store, Txn};

/// Values per read, which are then written concurrently.
const PAGE: i64 = 64;
/// Rewrites per call, so that it ends well within the request timeout.
const REWRITES_MAX: usize = 2000;
/// Pages of other resources than Secrets per call, for the same reason.
const PAGES_MAX: usize = 100;

/// Numbers of values by the name of their key, before the rewrite.
type Counts = BTreeMap<String, usize>;

/// Which keys a part of the stored values use. The first part has all Secrets; release 0.1 knows no other.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Census {
    /// The key with which this server encrypts: a root key's ID, `kms:` and a key ID, or `plaintext`.
    pub primary: String,
    /// What this server is set to encrypt beside Secrets.
    pub resources: Vec<String>,
    /// Whether it does not do so yet, because of the API level.
    pub is_waiting: bool,
    pub secrets: Counts,
    /// The records of their history.
    pub history: Counts,
    /// The objects and records of each other resource, if they are encrypted or should be.
    pub others: BTreeMap<String, Counts>,
    /// The same, for those that a write would store differently.
    pub outdated: BTreeMap<String, Counts>,
    /// Values that this call wrote again. Go through all parts again until this is 0.
    pub rewritten: usize,
    /// Names the next part, unless this is the last.
    pub next: Option<String>,
}

impl Census {
    /// Adds the next part.
    pub fn add(&mut self, part: Self) {
        for (sums, counts) in [
            (&mut self.others, part.others),
            (&mut self.outdated, part.outdated),
        ] {
            for (resource, counts) in counts {
                let sums = sums.entry(resource).or_default();
                for (key, count) in counts {
                    *sums.entry(key).or_default() += count;
                }
            }
        }
        self.rewritten += part.rewritten;
        self.next = part.next;
    }

    /// Counts a value with the encryption key `found`. Returns whether it is outdated.
    fn count(&mut self, key: &str, found: String, is_encrypted: bool) -> bool {
        let is_outdated = found
            != if is_encrypted {
                &self.primary
            } else {
                PLAINTEXT
            };
        let count = |counts: &mut Counts| *counts.entry(found.clone()).or_default() += 1;
        if key.starts_with(SECRETS) {
            count(&mut self.secrets);
        } else if key.starts_with(OLD_SECRETS) {
            count(&mut self.history);
        } else if let Some(resource) = Resource::of_key(key).filter(|_| is_encrypted || is_outdated)
        {
            count(self.others.entry(resource.to_string()).or_default());
            if is_outdated {
                count(self.outdated.entry(resource.to_string()).or_default());
            }
        }
        is_outdated
    }
}

impl Store {
    /// Counts the first part of the values, or the one that [`Census::next`] has named; `None` if there is no such part.
    /// With `rewrite` it also brings the readable ones up to date.
    pub async fn census(&self, part: Option<&str>, rewrite: bool) -> Result<Option<Census>, Error> {
        let crypt = self.crypt();
        let mut census = Census {
            primary: split(&self.seal(SECRETS, &Bytes::new())?).0.key_name(),
            resources: crypt.resources.names().to_vec(),
            is_waiting: crypt.is_waiting(),
            ..Census::default()
        };
        let next = match part {
            None => {
                for prefix in [SECRETS, OLD_SECRETS] {
                    let mut query = paged(prefix);
                    while self
                        .count_page(prefix, &mut query, rewrite, &mut census)
                        .await?
                    {}
                }
                Some(OLD_OBJECTS.to_owned())
            }
            Some(part) => {
                let start = hex::decode(part)
                    .ok()
                    .and_then(|it| String::from_utf8(it).ok());
                let start = start.unwrap_or_default();
                let Some(root) = [OLD_OBJECTS, ROOT]
                    .into_iter()
                    .find(|it| start.starts_with(it))
                else {
                    return Ok(None);
                };
                let rest = self.count_some(root, start, rewrite, &mut census).await?;
                rest.or((root == OLD_OBJECTS).then(|| ROOT.to_owned()))
            }
        };
        census.next = next.map(hex::encode);
        Ok(Some(census))
    }

    /// Returns the key at which to go on, if some below `root` are left.
    async fn count_some(
        &self,
        root: &str,
        start: String,
        rewrite: bool,
        census: &mut Census,
    ) -> Result<Option<String>, Error> {
        let mut query = RangeQuery {
            start,
            ..paged(root)
        };
        for _ in 0..PAGES_MAX {
            if !self.count_page(root, &mut query, rewrite, census).await? {
                return Ok(None);
            }
            if census.rewritten >= REWRITES_MAX {
                break;
            }
        }
        Ok(Some(query.start))
    }

    /// Moves the query to the next page, and returns whether there is one.
    async fn count_page(
        &self,
        root: &str,
        query: &mut RangeQuery,
        rewrite: bool,
        census: &mut Census,
    ) -> Result<bool, Error> {
        let page = self.raw_range(query).await?;
        let mut writes = Vec::new();
        for kv in page.kvs {
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            query.start = format!("{key}\0");
            // The first part has had them.
            if root == ROOT && key.starts_with(SECRETS) {
                continue;
            }
            let is_encrypted =
                self.crypt()
                    .selects(&key)
                    .map_err(|source| Error::Unencryptable {
                        key: key.clone(),
                        source,
                    })?;
            let is_outdated = census.count(&key, split(&kv.value).0.key_name(), is_encrypted);
            if rewrite && is_outdated && census.rewritten < REWRITES_MAX {
                writes.push(self.rewrite(kv));
            }
        }
        let written = try_join_all(writes).await?;
        census.rewritten += written.into_iter().filter(|it| *it).count();
        Ok(page.more)
    }

    /// Returns false for a value that cannot be decrypted, or has no room for the header of encryption.
    async fn rewrite(&self, kv: KeyValue) -> Result<bool, Error> {
        match self.prepare(&kv).await {
            // A record that was missed by an older release's rotation expires by itself.
            Err(Error::Undecryptable {
                key,
                source: CryptError::NoKey,
            }) if key.starts_with(OLD_SECRETS) => return Ok(false),
            prepared => prepared?,
        }
        let Ok(stored) = self.open(kv) else {
            return Ok(false);
        };
        let key = stored.key.clone();
        let txn = Txn {
            guards: vec![Guard::Unchanged(stored.key.clone(), stored.mod_revision)],
            ops: vec![Op::Rewrite {
                key: stored.key,
                value: stored.value,
            }],
            record: None,
        };
        match self.commit(&txn).await {
            Err(Error::TooLarge) => {
                tracing::warn!(
                    key,
                    "a value is too large to be encrypted again; shrink or delete it"
                );
                Ok(false)
            }
            committed => committed.map(|_| true),
        }
    }
}

fn paged(prefix: &str) -> RangeQuery {
    RangeQuery {
        limit: PAGE,
        ..RangeQuery::prefix(prefix)
    }
}
