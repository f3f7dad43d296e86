//! A cursor that shows a write batch on top of the rows of a storage backend.
//!
//! Invariant: the cursor yields the rows that a scan of the backend would yield after the batch is written.

use std::cmp::Ordering;
use std::ops::{Bound, Deref};

use bytes::Bytes;

use super::{Batch, Cursor, Keyspace, Result};

/// Returns a cursor over the rows `from..to` of `space`, as they are with `batch` written on top of `base`. `base` must
/// be a new cursor over the same range. Fails if `base` cannot be read.
pub fn merged<'a>(
    batch: impl Deref<Target = Batch> + 'a,
    base: Box<dyn Cursor + 'a>,
    space: Keyspace,
    from: &[u8],
    to: Option<&[u8]>,
) -> Result<Box<dyn Cursor + 'a>> {
    let mut cursor = Merged {
        batch,
        space,
        pending: None,
        base,
        to: to.map(Bytes::copy_from_slice),
        side: Side::Base,
    };
    cursor.move_in_batch(Bound::Included(from));
    cursor.settle()?;
    Ok(Box::new(cursor))
}

/// Whether the merged cursor's current row comes from the backend or from the batch. At the end of the range, the side
/// is `Base`.
#[derive(Clone, Copy)]
enum Side {
    Base,
    Batch,
}

struct Merged<'a, B> {
    batch: B,
    space: Keyspace,
    /// The batch's first row that the cursor has not passed. A value of `None` is a deletion.
    pending: Option<(Bytes, Option<Bytes>)>,
    base: Box<dyn Cursor + 'a>,
    to: Option<Bytes>,
    side: Side,
}

impl<B: Deref<Target = Batch>> Merged<'_, B> {
    fn move_in_batch(&mut self, from: Bound<&[u8]>) {
        let row = self
            .batch
            .range(self.space, from, self.to.as_deref())
            .next();
        self.pending = row.map(|(key, value)| (key.clone(), value.cloned()));
    }

    fn advance_in_batch(&mut self) {
        if let Some((key, _)) = self.pending.take() {
            self.move_in_batch(Bound::Excluded(&key[..]));
        }
    }

    /// Positions the merged cursor on the smaller of the backend's and the batch's next row. The batch wins ties, and
    /// hides the rows that it deletes.
    fn settle(&mut self) -> Result<()> {
        self.side = Side::Base;
        while let Some((key, value)) = &self.pending {
            let base = self.base.key();
            let order = base.map_or(Ordering::Less, |base| key[..].cmp(base));
            match (order, value.is_some()) {
                (Ordering::Greater, _) => break,
                (Ordering::Equal, _) => self.base.advance()?,
                (Ordering::Less, true) => {
                    self.side = Side::Batch;
                    break;
                }
                (Ordering::Less, false) => self.advance_in_batch(),
            }
        }
        Ok(())
    }
}

impl<B: Deref<Target = Batch>> Cursor for Merged<'_, B> {
    fn key(&self) -> Option<&[u8]> {
        match self.side {
            Side::Base => self.base.key(),
            Side::Batch => self.pending.as_ref().map(|(key, _)| &key[..]),
        }
    }

    fn value(&self) -> &[u8] {
        match (self.side, &self.pending) {
            (Side::Batch, Some((_, Some(value)))) => value,
            _ => self.base.value(),
        }
    }

    fn advance(&mut self) -> Result<()> {
        match self.side {
            Side::Base if self.base.key().is_none() => return Ok(()),
            Side::Base => self.base.advance()?,
            Side::Batch => self.advance_in_batch(),
        }
        self.settle()
    }

    fn seek(&mut self, key: &[u8]) -> Result<()> {
        self.base.seek(key)?;
        if self.pending.as_ref().is_some_and(|(at, _)| at[..] < *key) {
            self.move_in_batch(Bound::Included(key));
        }
        self.settle()
    }
}
