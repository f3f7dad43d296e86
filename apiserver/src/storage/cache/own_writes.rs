//! Lets the response to a write and its watch event share one [`Item`], so that the stored bytes are not parsed again.
//!
//! Invariant: the shared item equals what [`Item::decode`] would make of the stored bytes at that revision. Whether an
//! event finds its write here affects only the time that decoding takes.

use std::collections::HashMap;
use std::sync::Arc;

use corten_json::Document;
use parking_lot::Mutex;

use super::{DecodeError, Item, ResourceCache};
use crate::storage::Revision;

/// The maximum number of pending writes that are remembered for one resource. Together with `BYTES_MAX` it bounds
/// their memory while the watch on the store lags.
const WRITES_MAX: usize = 1024;
/// The maximum size of the JSON of all those writes together.
const BYTES_MAX: usize = 32 << 20;

/// This server's writes to one resource whose events have not arrived yet.
#[derive(Default)]
pub(super) struct OwnWrites(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    by_key: HashMap<String, Arc<Entry>>,
    /// The size of the JSON of all entries.
    bytes: usize,
}

struct Entry {
    value: Document,
    /// The cache item for the written value. The writing request or the feeder of the watch cache builds it, whichever
    /// learns the revision first.
    item: Mutex<Option<Arc<Item>>>,
}

/// A write that is being committed to the store. Dropping it without calling `applied` tells the cache that no watch
/// event is to be expected.
pub struct OwnWrite<'a> {
    cache: &'a ResourceCache,
    key: String,
    entry: Arc<Entry>,
    is_applied: bool,
}

impl OwnWrites {
    pub(super) fn clear(&self) {
        *self.0.lock() = Pending::default();
    }

    /// Remembers `entry` in place of an earlier write of the same key, unless a limit has been reached.
    fn remember(&self, key: &str, entry: &Arc<Entry>) {
        let mut pending = self.0.lock();
        let bytes = pending.bytes + entry.bytes();
        if pending.by_key.len() < WRITES_MAX && bytes <= BYTES_MAX {
            let earlier = pending.by_key.insert(key.to_owned(), Arc::clone(entry));
            pending.bytes = bytes - earlier.map_or(0, |earlier| earlier.bytes());
        }
    }

    fn take_if(&self, key: &str, holds: impl Fn(&Arc<Entry>) -> bool) -> Option<Arc<Entry>> {
        let mut pending = self.0.lock();
        if !holds(pending.by_key.get(key)?) {
            return None;
        }
        let entry = pending.by_key.remove(key)?;
        pending.bytes -= entry.bytes();
        Some(entry)
    }
}

impl ResourceCache {
    /// Tells the watch cache that this server is about to store `value` at `key`, so that the cache need not decode the
    /// value again when the store's event arrives. `value` must already be defaulted and have no unknown fields. `key`
    /// is without the resource prefix.
    pub fn begin_write(&self, key: String, value: Document) -> OwnWrite<'_> {
        let entry = Arc::new(Entry {
            value,
            item: Mutex::default(),
        });
        // Writes of custom objects are not remembered. A custom kind's cache is replaced when its
        // CustomResourceDefinition changes, and the old cache might then never see the event that removes the entry.
        if !self.descriptor.is_custom() {
            self.own_writes.remember(&key, &entry);
        }
        OwnWrite {
            cache: self,
            key,
            entry,
            is_applied: false,
        }
    }

    /// Returns the cache item for a value from the watch on the store. If this server wrote the value, the item is
    /// shared with that write and not decoded again.
    pub(super) fn item_of(
        &self,
        key: &str,
        value: &[u8],
        revision: Revision,
    ) -> Result<Arc<Item>, DecodeError> {
        match self
            .own_writes
            .take_if(key, |entry| entry.value.as_ref() == value)
        {
            Some(entry) => entry.item(self, key, revision),
            None => Ok(self.share(Item::decode(&self.descriptor, key, value, revision)?)),
        }
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        self.value.as_ref().len()
    }

    fn item(
        &self,
        cache: &ResourceCache,
        key: &str,
        revision: Revision,
    ) -> Result<Arc<Item>, DecodeError> {
        let item = &mut *self.item.lock();
        // An existing item is reused only if its revision matches, because another write may have stored the same
        // bytes.
        if let Some(item) = item.as_ref().filter(|it| it.revision == revision) {
            return Ok(Arc::clone(item));
        }
        let made = Item::from_value(&cache.descriptor, key, self.value.value(), revision)?;
        if !cache.descriptor.is_custom() {
            debug_assert_eq!(
                made.json(),
                Item::decode(&cache.descriptor, key, self.value.as_ref(), revision)?.json()
            );
        }
        Ok(Arc::clone(item.insert(cache.share(made))))
    }
}

impl OwnWrite<'_> {
    /// Records that the write was committed at `revision`, and returns the object as reads will return it. Fails if the
    /// object has no metadata.
    pub fn applied(mut self, revision: Revision) -> Result<Arc<Item>, DecodeError> {
        self.is_applied = true;
        self.entry.item(self.cache, &self.key, revision)
    }
}

impl Drop for OwnWrite<'_> {
    fn drop(&mut self) {
        if !self.is_applied {
            self.cache
                .own_writes
                .take_if(&self.key, |entry| Arc::ptr_eq(entry, &self.entry));
        }
    }
}
