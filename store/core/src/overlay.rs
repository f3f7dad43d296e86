//! A read view of an uncommitted write batch on top of the store's backend. It lives while one batch of Raft log
//! entries (a round) is applied.
//!
//! Invariant: a read through the overlay equals a read of the backend after the batch is written.

use std::{
    cell::{OnceCell, RefCell},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;

use crate::backend::{Backend, Batch, Cursor, Keyspace, Read, Result, Seeker, merged};

/// A read view that shows an uncommitted write batch on top of the backend.
pub(crate) struct Overlay {
    base: Arc<dyn Backend>,
    /// A `Seeker` on the backend, which does not change while a batch of entries is applied. It is created on the first
    /// lookup, and is `None` if the engine has none.
    seeker: OnceCell<Option<RefCell<Box<dyn Seeker>>>>,
    pub(crate) batch: Batch,
}

impl Overlay {
    pub(crate) fn new(base: Arc<dyn Backend>) -> Self {
        Self {
            base,
            seeker: OnceCell::new(),
            batch: Batch::default(),
        }
    }

    /// The first row of `from..to` in the backend, ignoring the uncommitted batch.
    fn base_first(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<(Bytes, Bytes)>> {
        let (Keyspace::Key, Some(to)) = (space, to) else {
            return self.base.first(space, from, to);
        };
        if self.seeker.get().is_none() {
            let seeker = self.base.seeker()?.map(RefCell::new);
            // Cannot fail: the cell was just checked to be empty.
            let _ = self.seeker.set(seeker);
        }
        match self.seeker.get().and_then(Option::as_ref) {
            Some(seeker) => seeker.borrow_mut().first(from, to),
            None => self.base.first(space, from, Some(to)),
        }
    }
}

impl Read for Overlay {
    fn get(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        match self.batch.get(space, key) {
            Some(written) => Ok(written.cloned()),
            None => self.base.get(space, key),
        }
    }

    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Box<dyn Cursor + '_>> {
        let base = self.base.scan(space, from, to)?;
        merged(&self.batch, base, space, from, to)
    }

    fn first(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<(Bytes, Bytes)>> {
        let Some((key, written)) = self.batch.range(space, Bound::Included(from), to).next() else {
            return self.base_first(space, from, to);
        };
        // `key` is the first row of the range that the uncommitted batch touches. If the backend has a row before it,
        // that row is the result.
        if let Some(row) = self.base_first(space, from, Some(key))? {
            return Ok(Some(row));
        }
        if let Some(value) = written {
            return Ok(Some((key.clone(), value.clone())));
        }
        let cursor = self.scan(space, from, to)?;
        Ok(cursor
            .key()
            .is_some()
            .then(|| (cursor.key_bytes(), cursor.value_bytes())))
    }
}
