//! The forms in which the watch cache holds an object's JSON. A new object is plain text. One that has rested for a few
//! seconds is compressed against a sibling. One that is still large after that moves to a file, and so do Events.
//!
//! Invariant: all forms give the same bytes back, so a reader never notices a change of form.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use corten_api::handle::Descriptor;
use corten_base::delta::{Base, Delta};
use corten_json::{Document, Value};
use parking_lot::RwLock;

use crate::storage::cache::spill::{BLOCK_CAPACITY, Extent, SpillFile};

/// The size in bytes from which a compressed object moves to the spill file. Each takes whole blocks of the disk there.
const SPILLED_BYTES_MIN: usize = 8 << 10;

#[derive(Debug)]
pub(super) struct Json(RwLock<Form>);

#[derive(Debug)]
enum Form {
    Plain(Box<Plain>),
    /// The compressed image of the document.
    Compressed(Delta),
    /// A compressed image whose frame is at `range` of an extent, which other objects may share.
    Spilled {
        base: Base,
        extent: Arc<Extent>,
        range: Range<u32>,
    },
}

#[derive(Debug)]
struct Plain {
    /// The `Document` and the `Bytes` share one buffer.
    document: Document,
    bytes: Bytes,
    /// A tree that all readers share, so that each JSON object in it is parsed only once.
    tree: Option<Value>,
}

/// What a reader gets of an object.
pub(super) enum Read<T> {
    Plain(T),
    /// The image of a document that had to be decompressed.
    Image(Vec<u8>),
}

/// Serializes an object to JSON in the way in which it is stored and served.
pub fn document_of(kind: &Descriptor, object: &Value) -> Document {
    match kind.built_in().map(|kind| kind.resource) {
        // ControllerRevisions are escaped exactly as Go's JSON encoder would do it, because kubectl and upstream's
        // controllers compare a revision's `data` byte for byte with JSON that they encode themselves.
        Some("controllerrevisions") => Document::escaped_like_go(object),
        _ => Document::of(object),
    }
}

impl Json {
    pub(super) fn of(kind: &Descriptor, document: Document) -> Self {
        // Admission reads objects of these kinds several times for each write of another object.
        let is_shared = matches!(
            kind.built_in().map(|it| it.resource),
            Some("namespaces" | "serviceaccounts" | "priorityclasses")
        );
        Self(RwLock::new(Form::Plain(Box::new(Plain {
            tree: is_shared.then(|| document.value()),
            bytes: Bytes::from_owner(document.clone()),
            document,
        }))))
    }

    #[cfg(test)]
    pub(super) fn is_plain(&self) -> bool {
        matches!(*self.0.read(), Form::Plain(_))
    }

    pub(super) fn bytes(&self) -> Read<Bytes> {
        self.read(|plain| plain.bytes.clone())
    }

    pub(super) fn document(&self) -> Read<Document> {
        self.read(|plain| plain.document.clone())
    }

    pub(super) fn shared_tree(&self) -> Option<Value> {
        match &*self.0.read() {
            Form::Plain(plain) => plain.tree.clone(),
            _ => None,
        }
    }

    fn read<T>(&self, part: impl FnOnce(&Plain) -> T) -> Read<T> {
        match &*self.0.read() {
            Form::Plain(plain) => Read::Plain(part(plain)),
            Form::Compressed(delta) => Read::Image(delta.text()),
            Form::Spilled {
                base,
                extent,
                range,
            } => {
                let bytes = extent.read();
                Read::Image(base.expand(&bytes[range.start as usize..range.end as usize]))
            }
        }
    }

    /// Replaces the plain text by what `compress` makes of its document, unless that saves little. May write to `spill`,
    /// and so must not run on an async worker.
    pub(super) fn compress(
        &self,
        compress: impl FnOnce(&Document) -> Delta,
        spill: Option<&SpillFile>,
    ) {
        let document = match &*self.0.read() {
            Form::Plain(plain) if plain.tree.is_none() => plain.document.clone(),
            _ => return,
        };
        let delta = compress(&document);
        let bytes = delta.frame.len();
        let alone = [(self, delta)];
        let is_spilled =
            bytes >= SPILLED_BYTES_MIN && spill.is_some_and(|spill| write_extent(&alone, spill));
        if !is_spilled && bytes < document.as_ref().len() / 8 * 7 {
            let [(_, delta)] = alone;
            *self.0.write() = Form::Compressed(delta);
        }
    }

    /// Moves the compressed ones of `objects` to `spill`, as many in one block of the disk as fit. Those that do not fill
    /// a block stay in memory. Must not run on an async worker.
    pub(super) fn spill_together<'a>(objects: impl Iterator<Item = &'a Self>, spill: &SpillFile) {
        let mut block = Vec::new();
        let mut block_bytes = 0;
        for json in objects {
            let delta = match &*json.0.read() {
                Form::Compressed(delta) => delta.clone(),
                _ => continue,
            };
            if block_bytes + delta.frame.len() > BLOCK_CAPACITY && !block.is_empty() {
                if !write_extent(&block, spill) {
                    return;
                }
                block.clear();
                block_bytes = 0;
            }
            block_bytes += delta.frame.len();
            block.push((json, delta));
        }
    }
}

/// Moves the frames of `objects` to one extent of `spill`. Returns false, and changes nothing, if the disk takes no more.
fn write_extent(objects: &[(&Json, Delta)], spill: &SpillFile) -> bool {
    let frames = Vec::from_iter(objects.iter().map(|(_, delta)| &*delta.frame));
    let Some(extent) = spill.write(&frames).map(Arc::new) else {
        return false;
    };
    let mut start = 0;
    for (json, delta) in objects {
        let end = start + u32::try_from(delta.frame.len()).expect("a document is below 4 GiB");
        *json.0.write() = Form::Spilled {
            base: delta.base.clone(),
            extent: Arc::clone(&extent),
            range: start..end,
        };
        start = end;
    }
    true
}
