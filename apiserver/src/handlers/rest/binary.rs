//! Protobuf responses: enveloped objects, list items and watch frames.
//!
//! Invariant: the bytes of a stored object are kept at most once, with its item, and shared by every list and watch.

use bytes::Bytes;
use corten_api::handle::Descriptor;
use corten_api::meta::GroupVersionKind;
use corten_api::{protobuf, schema};
use corten_json::Value;

use super::table;
use crate::storage::cache::{Item, is_rarely_read};

const ENCODED: &str = "the cache's bytes are JSON";

/// An object or Status in its envelope.
pub(super) fn object(value: &Value) -> Bytes {
    let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or("");
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    protobuf::envelope(api_version, kind, &message(value)).into()
}

/// An object's bytes without an envelope.
pub(super) fn message(value: &Value) -> Vec<u8> {
    let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or("");
    let kind = text("kind");
    if kind == "PartialObjectMetadata" {
        return protobuf::metadata_message(&value["metadata"]);
    }
    let (group, version) = text("apiVersion")
        .split_once('/')
        .unwrap_or(("", text("apiVersion")));
    let gvk = GroupVersionKind::new(group.to_owned(), version.to_owned(), kind.to_owned());
    let shared = || schema::by_name(&format!("{}.{kind}", schema::META_V1));
    let ty = schema::lookup(&gvk).or_else(shared);
    // Most of a stored object is still text, which is quicker to encode than to parse.
    ty.map_or_else(Vec::new, |ty| {
        protobuf::message_of_json(&value.to_vec(), ty)
            .unwrap_or_else(|_| protobuf::message(value, ty))
    })
}

/// A `PartialObjectMetadata` of metadata in JSON, without an envelope.
pub(super) fn partial_message(metadata: &str) -> Vec<u8> {
    protobuf::metadata_message_of_json(metadata).expect(ENCODED)
}

/// A `PartialObjectMetadata` in its envelope.
pub(super) fn partial(metadata: &str) -> Vec<u8> {
    let message = partial_message(metadata);
    protobuf::envelope(table::API_VERSION, "PartialObjectMetadata", &message)
}

/// A stored object in its envelope.
pub(super) fn item(item: &Item, descriptor: &Descriptor) -> Bytes {
    if is_rarely_read(descriptor) {
        return stored(&item.json(), descriptor);
    }
    protobuf::envelope(
        &descriptor.api_version(),
        descriptor.kind(),
        &item_message(item, descriptor),
    )
    .into()
}

/// The same from its JSON.
pub(super) fn stored(json: &[u8], descriptor: &Descriptor) -> Bytes {
    protobuf::envelope(
        &descriptor.api_version(),
        descriptor.kind(),
        &stored_message(json, descriptor),
    )
    .into()
}

/// A stored object's bytes without an envelope.
pub(super) fn item_message(item: &Item, descriptor: &Descriptor) -> Bytes {
    item.protobuf(|json| stored_message(json, descriptor))
}

/// The length of [`item_message`], in bytes.
pub(super) fn item_length(item: &Item, descriptor: &Descriptor) -> usize {
    item.protobuf_length(|json| stored_message(json, descriptor))
}

fn stored_message(json: &[u8], descriptor: &Descriptor) -> Vec<u8> {
    let ty = schema::lookup(&descriptor.gvk());
    ty.map_or_else(Vec::new, |ty| {
        protobuf::message_of_json(json, ty).expect(ENCODED)
    })
}

/// One event of a watch; the object is in its envelope.
pub(super) fn frame(event: &str, object: &[u8]) -> Bytes {
    protobuf::event_frame(event, object).into()
}
