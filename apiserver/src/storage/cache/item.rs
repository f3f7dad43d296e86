//! An object in the watch cache: its JSON as clients receive it, and an index for keys and selectors.
//!
//! A parsed JSON tree takes several times the memory of the text, so each reader parses what it needs. Invariant:
//! `json` carries `revision` as its `metadata.resourceVersion`, and the index was taken from the same bytes.

mod custom;
mod index;
mod json;
mod stored;

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use corten_api::handle::Descriptor;
use corten_api::json::Get;
use corten_api::kinds;
use corten_api::references::{self, Referent};
use corten_api::selector::{FieldSelector, Labels};
use corten_api::strategy::Fields;
use corten_base::delta::{Compressor, Delta};
use corten_json::{Document, Value, raw};

use custom::CustomIndex;
use index::Index;
pub use json::document_of;
use json::{Json, Read};
pub use stored::{DecodeError, Defect, check_stored, parse_stored, read_built_in};

use super::encodings::{CachedEncoding, Encoding, EncodingCache};
use super::spill::SpillFile;
use crate::http::gzip::Deflated;
use crate::storage::Revision;

/// After this many reads of a compressed object, its plain text is kept among the cached encodings. A write reads the object
/// that it replaces a few times, and must not count as use.
const READS_UNTIL_KEPT: u8 = 6;

/// One API object at one revision, in the form in which the watch cache holds it: its JSON, with the fields that
/// selectors need extracted.
#[derive(Debug)]
pub struct Item {
    /// The object's key without the resource prefix: `namespace/name` or `name`.
    pub key: Arc<str>,
    /// The revision that wrote this state.
    pub revision: Revision,
    json: Json,
    json_length: u32,
    /// The offset of the name in `key`. `None` if the key is not made of the object's namespace and name.
    name_start: Option<u8>,
    /// How often the JSON has been decompressed, up to [`READS_UNTIL_KEPT`].
    reads: AtomicU8,
    index: Index,
    /// The version, selectable fields and cached conversions of a custom object. `None` for built-in kinds.
    custom: Option<Box<CustomIndex>>,
    /// Encodings and other data that are computed from the object. Most cached objects are Events that are never read,
    /// so this is allocated on first use.
    derived: OnceLock<Box<Derived>>,
    /// The memory accounting for cached protobuf and gzip encodings, which this item's encodings count against. `None`
    /// for an item outside the watch cache, whose encodings are not kept.
    encodings: Option<Arc<EncodingCache>>,
}

/// The kind and name of an object in a pod's namespace.
type Reference = (Referent, Box<str>);

/// The encodings and other data that are computed from a cached object on first use.
#[derive(Debug, Default)]
struct Derived {
    /// The protobuf message without envelope, and its length.
    protobuf: CachedEncoding<Bytes>,
    protobuf_length: OnceLock<u32>,
    /// The plain text of a compressed object that is read often.
    document: CachedEncoding<Document>,
    deflated: DeflatedEntries,
    network_view: CachedEncoding<Bytes>,
    readable_by_node: OnceLock<Box<[Reference]>>,
}

/// An object's JSON and protobuf, each compressed together with its list separator, for gzip responses to lists. Only
/// large objects have these, because small objects compress better together.
#[derive(Debug, Default)]
pub struct DeflatedEntries {
    pub json: CachedEncoding<Arc<Deflated>>,
    pub protobuf: CachedEncoding<Arc<Deflated>>,
}

impl Item {
    /// Parses a stored value, sets its resourceVersion and builds the index.
    ///
    /// Another release may have written the value, so the value is pruned and defaulted like a request body. Otherwise
    /// every update would seem to change the object.
    pub fn decode(
        descriptor: &Descriptor,
        key: &str,
        value: &[u8],
        revision: Revision,
    ) -> Result<Self, DecodeError> {
        let unreadable = |defect| DecodeError::new(descriptor, key, defect);
        let mut object = parse_stored(value).map_err(unreadable)?;
        match descriptor.custom() {
            Some(kind) => custom::read_stored(kind, &mut object),
            None => read_built_in(descriptor, &mut object).map_err(unreadable)?,
        }
        Self::from_value(descriptor, key, object, revision)
    }

    /// Builds a cache item from a parsed object, without pruning or defaulting it. Sets the resourceVersion unless
    /// `revision` is zero. Fails if the object has no metadata.
    pub fn from_value(
        descriptor: &Descriptor,
        key: &str,
        mut object: Value,
        revision: Revision,
    ) -> Result<Self, DecodeError> {
        let not_an_object = || DecodeError::new(descriptor, key, Defect::NoObject);
        let metadata = object
            .get_mut("metadata")
            .and_then(Value::as_object_mut)
            .ok_or_else(not_an_object)?;
        // A revision of zero stands for an object that is not stored, which has no resourceVersion.
        if revision != Revision::ZERO {
            metadata.insert("resourceVersion", revision.to_string().into());
        }
        let custom = descriptor
            .custom()
            .map(|kind| CustomIndex::of(kind, &mut object));
        let metadata = object.at("metadata");
        let name_start = name_start(key, metadata.text("namespace"), metadata.text("name"));
        let document = document_of(descriptor, &object);
        Ok(Self {
            key: key.into(),
            revision,
            json_length: u32::try_from(document.as_ref().len()).unwrap_or(u32::MAX),
            json: Json::of(descriptor, document),
            name_start,
            reads: AtomicU8::new(0),
            index: Index::of(descriptor, &object, name_start.is_some()),
            custom,
            derived: OnceLock::new(),
            encodings: None,
        })
    }

    /// Attaches the item to the encoding cache.
    pub(super) fn on(mut self, encodings: &Arc<EncodingCache>) -> Arc<Self> {
        self.encodings = Some(Arc::clone(encodings));
        Arc::new(self)
    }

    /// The object's namespace. Empty for cluster-scoped kinds.
    pub fn namespace(&self) -> &str {
        match self.name_start {
            Some(start) => &self.key[..usize::from(start.saturating_sub(1))],
            None => self.index.field("metadata.namespace").unwrap_or_default(),
        }
    }

    /// The object's `metadata.name`.
    pub fn name(&self) -> &str {
        match self.name_start {
            Some(start) => &self.key[usize::from(start)..],
            None => self.index.field("metadata.name").unwrap_or_default(),
        }
    }

    /// The object's `metadata.uid`.
    pub fn uid(&self) -> &str {
        self.index.uid()
    }

    /// The object's labels as pairs of key and value, sorted by key.
    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        self.index.labels()
    }

    /// The object in its stored version, as compact JSON.
    pub fn json(&self) -> Bytes {
        if let Some(document) = self.kept_document() {
            return Bytes::from_owner(document);
        }
        match self.json.bytes() {
            Read::Plain(bytes) => bytes,
            Read::Image(image) if self.count_read() => Bytes::from_owner(self.keep(&image)),
            Read::Image(mut image) => {
                image.truncate(self.json_length());
                image.into()
            }
        }
    }

    /// The length of [`Item::json`], in bytes.
    pub fn json_length(&self) -> usize {
        self.json_length as usize
    }

    /// The bytes that the object is charged with. That is its size before compression, which any list of it needs again.
    /// The compressed size would also tell one tenant how much its objects resemble those of another.
    pub fn held_bytes(&self) -> u64 {
        const INDEX_BYTES: u64 = 256;
        u64::from(self.json_length) + INDEX_BYTES
    }

    /// The object as a JSON tree. Only the parts that are read get parsed.
    pub fn value(&self) -> Value {
        let shared = self.json.shared_tree();
        shared.unwrap_or_else(|| self.document().value())
    }

    /// The object as a JSON `Document`, for a reader that outlives the item.
    pub fn document(&self) -> Document {
        if let Some(document) = self.kept_document() {
            return document;
        }
        match self.json.document() {
            Read::Plain(document) => document,
            Read::Image(image) if self.count_read() => self.keep(&image),
            Read::Image(image) => Document::from_image(&image, self.json_length()),
        }
    }

    fn kept_document(&self) -> Option<Document> {
        self.derived.get()?.document.get()
    }

    /// Counts a decompression. Returns true, and starts the count again, if the object has now been read often.
    fn count_read(&self) -> bool {
        let is_often = self.reads.fetch_add(1, Ordering::Relaxed) >= READS_UNTIL_KEPT - 1;
        if is_often {
            self.reads.store(0, Ordering::Relaxed);
        }
        is_often
    }

    fn keep(&self, image: &[u8]) -> Document {
        let restore = || Document::from_image(image, self.json_length());
        self.copy(&self.derived().document, restore)
    }

    /// Whether the JSON is held as plain text.
    #[cfg(test)]
    pub(super) fn is_plain(&self) -> bool {
        self.json.is_plain()
    }

    /// Compresses the JSON, against a sibling if there are `siblings`. May write to `spill`, and so must not run on an
    /// async worker.
    pub(super) fn compress(&self, siblings: Option<&Compressor>, spill: Option<&SpillFile>) {
        let compress = |document: &Document| {
            let Some(siblings) = siblings else {
                return Delta::alone(&document.image());
            };
            let object = document.value();
            let owner = &object["metadata"]["ownerReferences"][0];
            // Pods are like those of the same owner, and Events like those with the same reason.
            let family = (owner.text("uid"), object.text("reason"));
            siblings.compress(family, &document.image())
        };
        self.json.compress(compress, spill);
        // The encoding was made for the watchers of the write. A client that keeps reading the object gets it cached again.
        self.clear_protobuf();
    }

    /// Moves compressed `items` to shared blocks of `spill`. Must not run on an async worker.
    pub(super) fn spill_together<'a>(items: impl Iterator<Item = &'a Self>, spill: &SpillFile) {
        Json::spill_together(items.map(|item| &item.json), spill);
    }

    fn derived(&self) -> &Derived {
        self.derived.get_or_init(Box::default)
    }

    /// The cache slots for this object's compressed JSON and protobuf, which can be inserted directly into gzip
    /// responses to list requests.
    pub fn deflated(&self) -> &DeflatedEntries {
        &self.derived().deflated
    }

    /// The cache slot for the reduced JSON of a pod or a Node (its network view), which is sent to all nodes.
    pub fn network_view(&self) -> &CachedEncoding<Bytes> {
        &self.derived().network_view
    }

    /// The objects, such as Secrets and ConfigMaps, that this pod refers to and that its node is therefore allowed to
    /// read.
    pub fn readable_by_node(&self) -> &[Reference] {
        let known = &self.derived().readable_by_node;
        known.get_or_init(|| references::readable_by_node(&self.value()))
    }

    /// The object in protobuf. If that encoding is not cached, `make` computes it from the object's JSON.
    pub fn protobuf(&self, make: impl FnOnce(&[u8]) -> Vec<u8>) -> Bytes {
        let protobuf = self.copy(&self.derived().protobuf, || {
            Bytes::copy_from_slice(&make(&self.json()))
        });
        self.derived()
            .protobuf_length
            .get_or_init(|| u32::try_from(protobuf.len()).unwrap_or(u32::MAX));
        protobuf
    }

    /// The length of the protobuf message, in bytes.
    pub fn protobuf_length(&self, make: impl FnOnce(&[u8]) -> Vec<u8>) -> usize {
        match self.derived().protobuf_length.get() {
            Some(known) => *known as usize,
            None => self.protobuf(make).len(),
        }
    }

    /// Whether the protobuf length is known.
    pub fn knows_protobuf(&self) -> bool {
        self.derived
            .get()
            .is_some_and(|it| it.protobuf_length.get().is_some())
    }

    /// Drops the cached protobuf encoding.
    pub fn clear_protobuf(&self) {
        if let Some(derived) = self.derived.get() {
            derived.protobuf.clear();
        }
    }

    /// Returns the encoding in `slot`, or computes it and caches it if there is capacity.
    pub fn copy<T: Encoding>(&self, slot: &CachedEncoding<T>, make: impl FnOnce() -> T) -> T {
        if let Some(known) = slot.get() {
            return known;
        }
        // No lock is held while the encoding is computed. Several tasks may therefore compute the same encoding at
        // once, which is cheaper than making them wait for each other.
        let made = make();
        if let Some(encodings) = &self.encodings {
            slot.keep(encodings, &made);
        }
        made
    }

    /// Whether the protobuf encoding is cached.
    pub fn has_protobuf(&self) -> bool {
        self.derived.get().is_some_and(|it| it.protobuf.is_cached())
    }

    /// The value of a label.
    pub fn label(&self, key: &str) -> Option<&str> {
        self.index.label(key)
    }

    /// The value of the field `name`, as field selectors see it. `None` if the field is not in the index, which has all
    /// selectable fields unless the object is an Event.
    pub fn field(&self, name: &str) -> Option<&str> {
        match name {
            "metadata.name" => Some(self.name()),
            "metadata.namespace" => Some(self.namespace()),
            _ => (self.index.field(name)).or_else(|| self.custom.as_ref()?.field(name)),
        }
    }

    /// Whether the object matches a field selector.
    pub fn has_fields(&self, selector: &FieldSelector) -> bool {
        let is_indexed = |name: &str| self.field(name).is_some();
        if !self.index.is_partial() || selector.fields().all(is_indexed) {
            return selector.matches(|name| self.field(name));
        }
        let differs = |name: &str| {
            let values = selector.required_value(name).zip(self.field(name));
            values.is_some_and(|(required, actual)| required != actual)
        };
        if selector.fields().any(differs) {
            return false;
        }
        let kind = kinds::registry().preferred("", "events");
        let event = self.value();
        let fields = Fields::of(kind.expect("Events are built in").strategy, &event);
        selector.matches(|name| fields.get(name))
    }

    /// The object's JSON with `revision` as its resourceVersion. A DELETED event shows the last state of an object in
    /// this way.
    pub fn json_at(&self, revision: Revision) -> Bytes {
        let mut object = self.value();
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.insert("resourceVersion", revision.to_string().into());
        }
        Bytes::from_owner(Document::of(&object))
    }
}

/// The offset of `name` in `key`. `None` unless the key is `namespace/name`, or `name` for an empty namespace.
fn name_start(key: &str, namespace: &str, name: &str) -> Option<u8> {
    let prefix = key.strip_suffix(name)?;
    let is_own = match namespace {
        "" => prefix.is_empty(),
        _ => prefix.strip_suffix('/') == Some(namespace),
    };
    u8::try_from(prefix.len()).ok().filter(|_| is_own)
}

/// Whether objects of this kind are so rarely read that caching their protobuf does not pay.
/// Events and Leases account for most writes, and have few readers.
pub fn is_rarely_read(kind: &Descriptor) -> bool {
    matches!(kind.resource(), "events" | "leases")
}

/// The JSON of the metadata of an object that the cache encoded.
pub fn metadata_of(object: &[u8]) -> &str {
    raw::field(object, &["metadata"])
        .and_then(|metadata| str::from_utf8(metadata).ok())
        .expect("the cache's bytes are an object")
}

impl Labels for Item {
    fn get_label(&self, key: &str) -> Option<&str> {
        self.label(key)
    }
}
