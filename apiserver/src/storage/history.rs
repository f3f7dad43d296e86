//! The records behind `history.corten.dev`. They are outside the watch cache's prefix, so they cost a server no memory.
//!
//! ```text
//! /history/objects/<namespace or _>/<resource>/<name>/<Unix seconds>.<C, U or D>.<bytes>.<unique>
//! /history/secrets/…                the same for Secrets, which are always encrypted
//! value:  one line of JSON with the user; then JSON with the content, compressed if it is large
//! ```
//!
//! A key has all that filters and the budget need. Invariant: a record is written in the transaction of its change, so
//! its key's create revision is the revision of the change.

mod trim;

use std::fmt::Write as _;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use corten_api::history::{Operation, SECRETS};
use jiff::{SignedDuration, Timestamp};
use tokio::sync::Notify;

use super::crypt::{OLD_OBJECTS, OLD_SECRETS};
use super::{Error, RangeQuery, Revision, Store, revision_of};

/// Stands for the namespace of a cluster-scoped object. No namespace has this name.
const NO_NAMESPACE: &str = "_";
/// What a record counts beside its content and key: the user, and the store's indexes. It also bounds the number of keys.
const OVERHEAD_BYTES: u64 = 1024;
/// The store's default limit for a request, less room for keys and guards.
const TXN_BYTES_MAX: usize = (3 << 19) - (16 << 10);
/// Smaller content is not worth the time to compress it.
const PLAIN_BYTES_MAX: usize = 64 << 10;
/// Room for most keys, so that one is built without growing.
const KEY_BYTES_USUAL: usize = 160;
/// Keys per read: about 2 MiB.
const PAGE: i64 = 10_000;

/// How much history is kept. With either at zero, none is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The age at which a record is dropped.
    pub window: Duration,
    /// Bytes of all records together, before compression.
    pub budget: u64,
}

/// The history of one store.
pub struct History {
    store: Store,
    limits: Limits,
    /// Bytes that this server has recorded since it last trimmed.
    written: AtomicU64,
    is_due: Notify,
}

/// A record that is yet to be stored.
#[derive(Debug, Clone)]
pub struct Record {
    pub(super) key: String,
    pub(super) value: Bytes,
}

/// The object of a record, or the objects of several. Each part narrows the one before, and may be unknown.
#[derive(Debug, Clone, Copy, Default)]
pub struct Scope<'a> {
    /// Empty for cluster-scoped objects.
    pub namespace: Option<&'a str>,
    /// Plural and group, as in `deployments.apps`.
    pub resource: Option<&'a str>,
    pub name: Option<&'a str>,
}

/// What a record's key says.
#[derive(Debug)]
pub struct Entry {
    key: String,
    pub revision: Revision,
    pub time: Timestamp,
    pub operation: Operation,
    /// What it counts toward the budget.
    pub bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            window: Duration::from_secs(24 * 3600),
            budget: 128 << 20,
        }
    }
}

impl History {
    /// The caller must keep [`History::trim_regularly`] running.
    pub fn new(store: Store, limits: Limits) -> Self {
        Self {
            store,
            limits,
            written: AtomicU64::new(0),
            is_due: Notify::new(),
        }
    }

    /// Whether changes are recorded.
    pub fn is_on(&self) -> bool {
        !self.limits.window.is_zero() && self.limits.budget > 0
    }

    /// A record with these JSON documents. `unique` tells it from the object's other records of that second.
    ///
    /// The content is left out if the transaction has no room for it beside `other_bytes`.
    pub fn record(
        &self,
        object: Scope<'_>,
        (time, operation, unique): (Timestamp, Operation, &str),
        (mut head, content): (Vec<u8>, &[u8]),
        other_bytes: usize,
    ) -> Record {
        let room = TXN_BYTES_MAX.saturating_sub(other_bytes + head.len());
        let compress = content.len() > PLAIN_BYTES_MAX.min(room);
        let compressed = compress.then(|| zstd::bulk::compress(content, 1).unwrap_or_default());
        let stored = compressed.as_deref().unwrap_or(content);
        let mut bytes = OVERHEAD_BYTES;
        head.push(b'\n');
        if stored.len() <= room {
            head.extend_from_slice(stored);
            bytes += content.len() as u64;
        }
        let root = if object.resource == Some(SECRETS) {
            OLD_SECRETS
        } else {
            OLD_OBJECTS
        };
        let (seconds, letter) = (time.as_second(), &operation.as_str()[..1]);
        let mut key = object.prefix(root);
        write!(key, "{seconds}.{letter}.{bytes}.{unique}").expect("a string takes all");
        self.count(bytes + key.len() as u64);
        Record {
            key,
            value: head.into(),
        }
    }

    /// The records within the time window, newest first, and the revision at which they were read.
    pub async fn entries(
        &self,
        scope: Scope<'_>,
        now: Timestamp,
    ) -> Result<(Vec<Entry>, Revision), Error> {
        let (mut entries, revision) = self.scan(scope).await?;
        entries.retain(|it| !self.has_expired(it, now));
        Ok((entries, revision))
    }

    /// The head and the content of a record; `None` if it was dropped meanwhile. The content is empty if it was left out.
    pub async fn read(&self, entry: &Entry) -> Result<Option<(Bytes, Bytes)>, Error> {
        let Some(stored) = self.store.get(&entry.key).await? else {
            return Ok(None);
        };
        let end = stored.value.iter().position(|it| *it == b'\n');
        let end = end.ok_or(Error::Malformed {
            what: "history record",
        })?;
        let (head, mut content) = (stored.value.slice(..end), stored.value.slice(end + 1..));
        if content.first().is_some_and(|it| *it != b'{') {
            let capacity = usize::try_from(entry.bytes).unwrap_or_default();
            content = zstd::bulk::decompress(&content, capacity)
                .unwrap_or_default()
                .into();
        }
        Ok(Some((head, content)))
    }

    fn has_expired(&self, entry: &Entry, now: Timestamp) -> bool {
        let window = SignedDuration::try_from(self.limits.window).unwrap_or(SignedDuration::MAX);
        !self.is_on() || now.duration_since(entry.time) > window
    }

    /// All pages are read at one revision, so that no change is missing between two that are there.
    async fn scan(&self, scope: Scope<'_>) -> Result<(Vec<Entry>, Revision), Error> {
        let (mut entries, mut revision) = (Vec::new(), None);
        let roots: &[&str] = match scope.resource {
            Some(SECRETS) => &[OLD_SECRETS],
            Some(_) => &[OLD_OBJECTS],
            None => &[OLD_OBJECTS, OLD_SECRETS],
        };
        for root in roots {
            let mut query = RangeQuery {
                limit: PAGE,
                keys_only: true,
                ..RangeQuery::prefix(&scope.prefix(root))
            };
            loop {
                query.revision = revision;
                let page = self.store.raw_range(&query).await?;
                revision = revision.or(page.header.map(|it| revision_of(it.revision)));
                let Some(last) = page.kvs.last() else { break };
                query.start = format!("{}\0", String::from_utf8_lossy(&last.key));
                let keys = page.kvs.iter().map(|it| {
                    (
                        String::from_utf8_lossy(&it.key).into_owned(),
                        it.create_revision,
                    )
                });
                entries.extend(
                    keys.filter_map(|(key, revision)| Entry::parse(key, revision_of(revision))),
                );
                if !page.more {
                    break;
                }
            }
        }
        entries.sort_unstable_by_key(|it| std::cmp::Reverse(it.revision));
        Ok((entries, revision.unwrap_or_default()))
    }
}

impl Scope<'_> {
    fn prefix(&self, root: &str) -> String {
        let namespace = self
            .namespace
            .map(|it| if it.is_empty() { NO_NAMESPACE } else { it });
        let parts = [namespace, self.resource, self.name]
            .into_iter()
            .map_while(|it| it);
        let start = String::with_capacity(KEY_BYTES_USUAL) + root;
        parts.fold(start, |prefix, part| prefix + part + "/")
    }
}

impl Entry {
    fn parse(key: String, revision: Revision) -> Option<Self> {
        let mut parts = key.rsplit_once('/')?.1.split('.');
        let time = Timestamp::from_second(parts.next()?.parse().ok()?).ok()?;
        let operation = match parts.next()? {
            "C" => Operation::Create,
            "U" => Operation::Update,
            "D" => Operation::Delete,
            _ => return None,
        };
        let bytes = parts.next()?.parse::<u64>().ok()? + key.len() as u64;
        Some(Self {
            key,
            revision,
            time,
            operation,
            bytes,
        })
    }

    /// Namespace, resource and name of the object.
    pub fn object(&self) -> (&str, &str, &str) {
        let mut parts = self.key.split('/').skip(3);
        let mut next = || parts.next().unwrap_or_default();
        let namespace = Some(next()).filter(|it| *it != NO_NAMESPACE);
        (namespace.unwrap_or_default(), next(), next())
    }
}
