//! Watches as gRPC streams: always a streaming list, then changes.
//!
//! Invariants: a gRPC watch that cannot continue ends with an ERROR event whose Status says why, and never silently
//! skips an event. The watch's first bookmark is sent without delay, and comes after every write that was acknowledged
//! before the watch was opened.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use corten_api::meta;
use corten_api::selector::FieldSelector;
use corten_api::status::Status;
use corten_json::Document;
use corten_proto::corten::api::v1::{self as pb, watch_reply::Type};
use futures::{Stream, StreamExt};

use super::Call;
use super::network_view::Mask;
use crate::registry::{Registry, RevisionMatch, Target, WatchOptions};
use crate::storage::Revision;
use crate::storage::cache::{
    Delivery, EventEncoding, EventType, Item, Selection, Watch, WatchStart,
};

pub(super) type Replies = Pin<Box<dyn Stream<Item = Result<pb::WatchReply, tonic::Status>> + Send>>;

/// Opens the watch that a gRPC `WatchRequest` asks for, and returns the stream of its replies.
pub(super) async fn open(
    registry: &Arc<Registry>,
    Call { target, context }: Call,
    message: &pb::WatchRequest,
) -> Result<Replies, Status> {
    let mask = Mask::of(message);
    if let Some(mask) = mask {
        mask.check_selector(&message.field_selector)?;
    }
    let initial_events = message.resource_version.is_empty();
    let options = WatchOptions {
        label_selector: message.label_selector.clone(),
        field_selector: message.field_selector.clone(),
        shard_selector: String::new(),
        resource_version: Some(message.resource_version.clone()),
        resource_version_match: initial_events.then_some(RevisionMatch::NotOlderThan),
        send_initial_events: initial_events.then_some(true),
        allow_bookmarks: true,
    };
    let current = if initial_events {
        None
    } else {
        Some(current_revision(registry, &message.resource_version).await?)
    };
    let watch = registry.watch(&target, &options).await?;
    let watch = watch.of_user(&context.user);
    if let Some(current) = current {
        watch.bookmark(current);
    }
    // In a reduced view, a watch event carries only some fields of its object. That form is cached and shared by all
    // watchers, so it exists only in the stored API version. A watch that needs conversion to another version gets full
    // objects instead.
    let view = if registry.caches().converts(&target.descriptor) {
        pb::View::Full
    } else {
        message.view()
    };
    let state = Some((watch, Arc::clone(registry), target));

    let replies = futures::stream::unfold(state, move |state| async move {
        let (mut watch, registry, target) = state?;
        while let Some(delivery) = watch.next().await {
            if let Some(reply) = reply(&registry, &target, (mask, view), &delivery) {
                return Some((Ok(reply), Some((watch, registry, target))));
            }
        }
        Some((Ok(cut(&mut watch)), None))
    });
    Ok(Box::pin(replies))
}

/// Opens an empty watch for a custom resource that was not installed as of the revision `since`. The watch sends only
/// bookmarks, and ends with an error once the resource's CustomResourceDefinition appears. This saves each node from
/// polling for optional kinds.
///
/// Returns `None` if the watch cache cannot start a watch at `since`.
pub(super) fn absent(registry: &Registry, target: &pb::Target, since: Revision) -> Option<Replies> {
    let name = format!("{}.{}", target.resource, target.group);
    let selection = Selection {
        fields: FieldSelector::default().and_equals("metadata.name", name.as_str()),
        ..Selection::default()
    };
    let definitions = registry
        .caches()
        .builtin("apiextensions.k8s.io", "customresourcedefinitions");
    let watch = Watch::open(definitions, selection, WatchStart::After(since), since).ok()?;
    let later = futures::stream::unfold(Some(watch), |watch| async {
        let mut watch = watch?;
        Some(match watch.next().await {
            Some(Delivery::Bookmark { revision, .. }) => (bookmark(revision, false), Some(watch)),
            _ => (cut(&mut watch), None),
        })
    });
    Some(Box::pin(
        futures::stream::iter([bookmark(since, true)])
            .chain(later)
            .map(Ok),
    ))
}

fn bookmark(revision: Revision, initial_events_end: bool) -> pb::WatchReply {
    pb::WatchReply {
        r#type: Type::Bookmark.into(),
        object: Bytes::new(),
        resource_version: revision.to_string(),
        initial_events_end,
    }
}

/// Waits until the watch caches have reached the store's current revision, and returns that revision. Fails with 410 if
/// `resumed`, the client's resource version, is higher. Such a client saw the store before it was restored from a
/// backup, and must list again.
async fn current_revision(registry: &Registry, resumed: &str) -> Result<Revision, Status> {
    let current = registry.caches().wait_fresh().await?;
    if resumed.parse().is_ok_and(|seen: u64| seen > current.get()) {
        let why =
            format!("resource version {resumed} is ahead of the store, which is at {current}");
        return Err(Status::expired(why));
    }
    Ok(current)
}

/// Converts the JSON of a stored object to the API version that `target` asks for.
pub(super) fn object_bytes(registry: &Registry, target: &Target, stored: Bytes) -> Bytes {
    if !registry.caches().converts(&target.descriptor) {
        return stored;
    }
    let Ok(mut object) = serde_json::from_slice(&stored) else {
        return stored;
    };
    target.descriptor.present(&mut object);
    Bytes::from(object.to_string())
}

fn reply(
    registry: &Registry,
    target: &Target,
    (mask, view): (Option<&Mask>, pb::View),
    delivery: &Delivery,
) -> Option<pb::WatchReply> {
    Some(match delivery {
        Delivery::Initial(item) => pb::WatchReply {
            r#type: Type::Added.into(),
            object: match mask {
                Some(mask) => mask.item(item),
                None if view != pb::View::Full => reduced(view, item, item.revision),
                None => object_bytes(registry, target, item.json()),
            },
            resource_version: item.revision.to_string(),
            initial_events_end: false,
        },
        Delivery::Event(kind, event) => pb::WatchReply {
            r#type: match kind {
                EventType::Added => Type::Added,
                EventType::Modified => Type::Modified,
                EventType::Deleted => Type::Deleted,
            }
            .into(),
            object: match mask {
                Some(mask) => mask.event(*kind, event)?,
                None if view != pb::View::Full => {
                    event.encoded(*kind, EventEncoding::GrpcView(view), || {
                        let last = event.old.as_ref().filter(|_| *kind == EventType::Deleted);
                        reduced(view, last.unwrap_or(event.subject()), event.revision)
                    })
                }
                None => object_bytes(registry, target, event.object(*kind)),
            },
            resource_version: event.revision.to_string(),
            initial_events_end: false,
        },
        Delivery::Bookmark {
            revision,
            initial_end,
        } => bookmark(*revision, *initial_end),
    })
}

fn reduced(view: pb::View, item: &Item, revision: Revision) -> Bytes {
    let mut object = item.value();
    meta::metadata_mut(&mut object).remove("managedFields");
    meta::set_revision(&mut object, Some(revision));
    if view == pb::View::Metadata
        && let Some(fields) = object.as_object_mut()
    {
        fields.retain(|name, _| matches!(name.as_str(), "apiVersion" | "kind" | "metadata"));
    }
    Bytes::from_owner(Document::of(&object))
}

fn cut(watch: &mut Watch) -> pb::WatchReply {
    // An event that cannot be converted is reported as an expired watch, because listing again gets the client past
    // that event. If the initial list itself fails, the client gets the real error.
    let is_listing = watch.revision() == Revision::default();
    let status = watch
        .take_failure()
        .filter(|_| is_listing)
        .unwrap_or_else(|| {
            Status::expired(
                "the watch was too slow or the server started over; resume or list again",
            )
        });
    pb::WatchReply {
        r#type: Type::Error.into(),
        object: Bytes::from(status.to_json().to_string()),
        resource_version: watch.revision().to_string(),
        initial_events_end: false,
    }
}
