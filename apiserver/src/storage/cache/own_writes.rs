//! Lets the response to a write and its watch event share one [`Item`], so that the stored bytes are not parsed again.
//!
//! Invariant: the item is the one that [`Item::decode`] would make of these bytes at that revision. Whether a write is
//! found here makes no other difference than the time that it takes.

use std::collections::HashMap;
use std::sync::Arc;

use corten_json::Document;
use parking_lot::Mutex;

use super::{DecodeError, Item, ResourceCache};
use crate::storage::Revision;

/// These bound the memory of one resource's entries while the store's watch lags.
const WRITES_MAX: usize = 1024;
const VALUE_BYTES_MAX: usize = 32 << 10;

/// This server's writes to one resource whose events have not arrived yet, by key.
#[derive(Default)]
pub(super) struct OwnWrites(Mutex<HashMap<String, Arc<Entry>>>);

struct Entry {
    value: Document,
    /// Made by the first of writer and feeder that learns the revision.
    item: Mutex<Option<Arc<Item>>>,
}

/// A write that is being committed. Dropping it says that no event is to be expected.
pub struct OwnWrite<'a> {
    cache: &'a ResourceCache,
    key: String,
    entry: Arc<Entry>,
    is_applied: bool,
}

impl OwnWrites {
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    fn take_if(&self, key: &str, holds: impl Fn(&Arc<Entry>) -> bool) -> Option<Arc<Entry>> {
        let mut all = self.0.lock();
        all.get(key)
            .is_some_and(holds)
            .then(|| all.remove(key))
            .flatten()
    }
}

impl ResourceCache {
    /// Announces a write of `value`, which must have its defaults and no unknown field. `key` has no resource prefix.
    pub fn begin_write(&self, key: String, value: Document) -> OwnWrite<'_> {
        let entry = Arc::new(Entry {
            value,
            item: Mutex::default(),
        });
        let mut all = self.own_writes.0.lock();
        // A custom kind's cache is replaced when its definition changes, and may then never see the event.
        if !self.descriptor.is_custom()
            && all.len() < WRITES_MAX
            && entry.value.as_ref().len() <= VALUE_BYTES_MAX
        {
            all.insert(key.clone(), Arc::clone(&entry));
        }
        OwnWrite {
            cache: self,
            key,
            entry,
            is_applied: false,
        }
    }

    /// The item for a value from the store's watch.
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
    fn item(
        &self,
        cache: &ResourceCache,
        key: &str,
        revision: Revision,
    ) -> Result<Arc<Item>, DecodeError> {
        let item = &mut *self.item.lock();
        // Another write may have had the same bytes.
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
    /// The object as reads will return it. Fails if it has no metadata.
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
