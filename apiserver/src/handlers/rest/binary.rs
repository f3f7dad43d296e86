//! Protobuf responses: enveloped objects, list items and watch frames.
//!
//! Invariant: the protobuf encoding of a stored object is cached at most once, on the object's item in the watch cache,
//! and is shared by every list and watch.

use bytes::Bytes;
use corten_api::handle::Descriptor;
use corten_api::meta::GroupVersionKind;
use corten_api::{protobuf, schema};
use corten_json::Value;

use crate::handlers::table::API_VERSION;
use crate::storage::cache::{Item, is_rarely_read};

const ENCODED: &str = "the cache's bytes are JSON";

/// Encodes an API object or a Status as protobuf, in Kubernetes' envelope (`runtime.Unknown`).
pub(super) fn object(value: &Value) -> Bytes {
    let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or("");
    let api_version = text("apiVersion");
    let kind = text("kind");
    protobuf::envelope(api_version, kind, &message(value)).into()
}

/// Encodes an API object as a protobuf message, without Kubernetes' envelope.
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
    // Most of a stored object is still unparsed JSON text. Encoding protobuf directly from that text is faster than
    // parsing it into a tree first.
    ty.map_or_else(Vec::new, |ty| {
        protobuf::message_of_json(&value.to_vec(), ty)
            .unwrap_or_else(|_| protobuf::message(value, ty))
    })
}

/// Encodes a `PartialObjectMetadata` as a protobuf message without an envelope. `metadata` is the object's metadata as
/// JSON text.
pub(super) fn partial_message(metadata: &str) -> Vec<u8> {
    protobuf::metadata_message_of_json(metadata).expect(ENCODED)
}

/// Encodes a `PartialObjectMetadata` as protobuf in Kubernetes' envelope. `metadata` is the object's metadata as JSON
/// text.
pub(super) fn partial(metadata: &str) -> Vec<u8> {
    let message = partial_message(metadata);
    protobuf::envelope(API_VERSION, "PartialObjectMetadata", &message)
}

/// Encodes an object from the watch cache as protobuf in Kubernetes' envelope.
pub(super) fn item(item: &Item, descriptor: &Descriptor) -> Bytes {
    protobuf::envelope(
        &descriptor.api_version(),
        descriptor.kind(),
        &item_message(item, descriptor),
    )
    .into()
}

/// Encodes a stored object, given as JSON text, as protobuf in Kubernetes' envelope.
pub(super) fn stored(json: &[u8], descriptor: &Descriptor) -> Bytes {
    protobuf::envelope(
        &descriptor.api_version(),
        descriptor.kind(),
        &stored_message(json, descriptor),
    )
    .into()
}

/// The protobuf message of an object from the watch cache, without an envelope. The encoding may be cached on the item.
pub(super) fn item_message(item: &Item, descriptor: &Descriptor) -> Bytes {
    if is_rarely_read(descriptor) {
        return stored_message(&item.json(), descriptor).into();
    }
    item.protobuf(|json| stored_message(json, descriptor))
}

/// The length of [`item_message`], in bytes.
pub(super) fn item_length(item: &Item, descriptor: &Descriptor) -> usize {
    if is_rarely_read(descriptor) {
        return item_message(item, descriptor).len();
    }
    item.protobuf_length(|json| stored_message(json, descriptor))
}

fn stored_message(json: &[u8], descriptor: &Descriptor) -> Vec<u8> {
    let ty = schema::lookup(&descriptor.gvk());
    ty.map_or_else(Vec::new, |ty| {
        protobuf::message_of_json(json, ty).expect(ENCODED)
    })
}

/// Encodes one watch event as a protobuf frame. `event` is the event type, and `object` must already be protobuf in
/// Kubernetes' envelope.
pub(super) fn frame(event: &str, object: &[u8]) -> Bytes {
    protobuf::event_frame(event, object).into()
}
