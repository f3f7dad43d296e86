//! List responses: the list envelope and the encoding of items. `chunks` streams them.

mod chunks;

use bytes::Bytes;
use corten_api::handle::Descriptor;
use corten_api::status::Status;
use corten_json::{Map, Value, json};
use http::Response;
use jiff::Timestamp;

use super::encode::{converts, set_headers};
use super::negotiate::{Format, View};
use super::{Call, binary, pretty, table};
use crate::handlers::table::API_VERSION;
use crate::http::request::{Body, full};
use crate::registry::List;
use crate::storage::Revision;
use crate::storage::cache::{Item, metadata_of};
use chunks::{Chunks, Items, Message};

/// Builds the HTTP response for one page of a list, in the encoding and view that the client asked for.
pub(super) async fn reply(call: &Call<'_>, list: List) -> Result<Response<Body>, Status> {
    crate::access::audit::response_object(|| crate::handlers::list_for_audit(&call.target, &list));
    let (kind, api_version) = list_type(call);
    let mut head = json!({"kind": kind, "apiVersion": api_version, "metadata": metadata(&list)});
    if call.target.descriptor.is_custom() && call.accepted.view == View::Object {
        // For custom resources, upstream sends `metadata.continue` even when it is empty, and untyped clients read the
        // key without checking that it exists.
        head["metadata"]["continue"] = list.continue_token.as_deref().unwrap_or_default().into();
    }
    // Upstream leaves `shardInfo` out of Tables (`k8s.io/apiserver/pkg/registry/rest/table.go`).
    if let Some(shard) = &list.shard
        && !matches!(call.accepted.view, View::Table(_))
    {
        head["metadata"]["shardInfo"] = json!({"selector": shard.to_string()});
    }
    let participant = call.api.registry.lists.participant();
    let items = Items::new(list.items, ItemEncoder::new(call), participant);
    let mut response = match (call.accepted.format, call.query.pretty) {
        (Format::Protobuf, _) => {
            Chunks::of_protobuf(&head, items)
                .await
                .body(call.gzip)
                .await
        }
        (Format::Json, false) => {
            let start = open(call, head);
            Chunks::of_json(&start, items).body(call.gzip).await
        }
        (format, pretty) => {
            let mut whole = empty(call, head);
            let items = items.trees().await.into();
            match whole.get_mut("rows") {
                Some(rows) => *rows = items,
                None => whole["items"] = items,
            }
            Response::new(full(pretty::write(&whole, format, pretty)?))
        }
    };
    set_headers(call, &mut response);
    Ok(response)
}

fn list_type<'a>(call: &'a Call<'_>) -> (&'a str, String) {
    match call.accepted.view {
        View::Metadata => ("PartialObjectMetadataList", API_VERSION.to_owned()),
        _ => (
            call.target.descriptor.list_kind(),
            call.target.descriptor.api_version(),
        ),
    }
}

fn metadata(list: &List) -> Value {
    let mut metadata = Map::new();
    if list.revision != Revision::ZERO {
        let revision = list.revision.to_string();
        metadata.insert("resourceVersion", revision.into());
    }
    if let Some(token) = &list.continue_token {
        metadata.insert("continue", token.as_str().into());
    }
    if let Some(remaining) = list.remaining {
        metadata.insert("remainingItemCount", remaining.into());
    }
    Value::Object(metadata)
}

/// Builds the list object or Table for the response from `head`, with no items. The empty array of items or rows is the
/// last field.
fn empty(call: &Call<'_>, mut head: Value) -> Value {
    if let View::Table(form) = call.accepted.view {
        return table::table(
            &call.target.descriptor,
            form,
            head["metadata"].take(),
            vec![],
            true,
        );
    }
    head["items"] = json!([]);
    head
}

/// The beginning of a list response in JSON, up to and including the `[` that opens its items or Table rows. `head` is
/// the list object without its items.
fn open(call: &Call<'_>, head: Value) -> String {
    let mut text = empty(call, head).to_string();
    text.truncate(text.len() - "]}".len());
    text
}

/// Encodes items in the version and view that the client requested.
struct ItemEncoder {
    view: View,
    descriptor: Descriptor,
    /// Whether the client asked for an API version other than the stored one, so that each list item must be converted.
    converts: bool,
    /// The two ways in which an object's stored JSON can begin with `apiVersion` and `kind`. This prefix is cut off,
    /// because the list items of built-in kinds omit those fields.
    types: [String; 2],
    now: Timestamp,
}

impl ItemEncoder {
    fn new(call: &Call<'_>) -> Self {
        let descriptor = &call.target.descriptor;
        let kind = descriptor.kind();
        let version = descriptor.api_version();
        Self {
            view: call.accepted.view,
            descriptor: descriptor.clone(),
            types: [
                format!(r#"{{"apiVersion":"{version}","kind":"{kind}","#),
                format!(r#"{{"kind":"{kind}","apiVersion":"{version}","#),
            ],
            converts: converts(&call.target, call),
            now: call.context.now,
        }
    }

    /// Whether list items can be sent as the watch cache has them: as whole objects in their stored API version.
    fn is_plain(&self) -> bool {
        self.view == View::Object && !self.converts
    }

    /// The whole object in the requested version.
    fn object(&self, item: &Item) -> Value {
        let mut object = item.value();
        if self.converts {
            self.descriptor.present(&mut object);
        }
        object
    }

    fn tree(&self, item: &Item) -> Value {
        let mut object = self.object(item);
        match self.view {
            View::Object => {
                if let Some(fields) = object
                    .as_object_mut()
                    .filter(|_| !self.descriptor.is_custom())
                {
                    fields.retain(|name, _| !matches!(name.as_str(), "apiVersion" | "kind"));
                }
                object
            }
            View::Metadata => table::partial(&object),
            View::Table(form) => table::row(&self.descriptor, object, form, self.now),
        }
    }

    /// Encodes a list item as JSON in the requested version and view, without its opening brace.
    fn json(&self, item: &Item) -> Bytes {
        if self.is_plain() {
            let json = item.json();
            let is_start = |of_type: &&String| json.starts_with(of_type.as_bytes());
            let start = self
                .types
                .iter()
                .find(is_start)
                .filter(|_| !self.descriptor.is_custom())
                .map_or(1, String::len);
            return json.slice(start..);
        }
        let made = match self.view {
            View::Metadata if !self.converts => table::partial_json(metadata_of(&item.json())),
            _ => self.tree(item).to_string(),
        };
        Bytes::from(made).slice(1..)
    }

    fn protobuf(&self, item: &Item) -> Bytes {
        match self.view {
            _ if self.is_plain() => binary::item_message(item, &self.descriptor),
            View::Metadata if !self.converts => {
                binary::partial_message(metadata_of(&item.json())).into()
            }
            // `self.object` is used here instead of `self.tree`, which removes `apiVersion` and `kind`. The protobuf
            // encoder needs those two fields to find the object's schema.
            View::Object => binary::message(&self.object(item)).into(),
            _ => binary::message(&self.tree(item)).into(),
        }
    }

    /// Encodes a list item as a protobuf message. If the watch cache can supply that message when it is sent, returns
    /// only its length.
    fn message(&self, item: &Item) -> Message {
        if self.is_plain() {
            Message::Stored(binary::item_length(item, &self.descriptor))
        } else {
            Message::Made(self.protobuf(item))
        }
    }
}
