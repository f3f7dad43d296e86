//! Watches as gRPC streams: always a streaming list, then changes.
//!
//! Invariants: a stream that cannot go on ends with an ERROR whose Status says why, and never silently skips an event. Its
//! first bookmark comes without delay, and follows every write that was acknowledged before the watch was opened.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use corten_api::status::Status;
use corten_proto::corten::api::v1::{self as pb, watch_reply::Type};
use futures::Stream;

use super::network_view::Mask;
use crate::registry::{Registry, RevisionMatch, Target, WatchOptions};
use crate::storage::Revision;
use crate::storage::cache::{Delivery, EventType, Watch};

pub(super) type Replies = Pin<Box<dyn Stream<Item = Result<pb::WatchReply, tonic::Status>> + Send>>;

/// Opens a watch as the message asks for it.
pub(super) async fn open(
    registry: &Arc<Registry>,
    target: Target,
    message: &pb::WatchRequest,
) -> Result<Replies, Status> {
    let initial_events = message.resource_version.is_empty();
    let options = WatchOptions {
        label_selector: message.label_selector.clone(),
        field_selector: message.field_selector.clone(),
        resource_version: Some(message.resource_version.clone()),
        resource_version_match: initial_events.then_some(RevisionMatch::NotOlderThan),
        send_initial_events: initial_events.then_some(true),
        allow_bookmarks: true,
    };
    let current = match initial_events {
        true => None,
        false => Some(current_revision(registry, &message.resource_version).await?),
    };
    let watch = registry.watch(&target, &options).await?;
    if let Some(current) = current {
        watch.bookmark(current);
    }
    let state = Some((watch, Arc::clone(registry), target));
    let mask = Mask::of(message);
    let replies = futures::stream::unfold(state, move |state| async move {
        let (mut watch, registry, target) = state?;
        while let Some(delivery) = watch.next().await {
            if let Some(reply) = reply(&registry, &target, mask, &delivery) {
                return Some((Ok(reply), Some((watch, registry, target))));
            }
        }
        Some((Ok(cut(&mut watch)), None))
    });
    Ok(Box::pin(replies))
}

/// The store's revision, once the caches have reached it. A client that is ahead of it has seen the store before a restore,
/// and must list again.
async fn current_revision(registry: &Registry, resumed: &str) -> Result<Revision, Status> {
    let current = registry.caches().wait_fresh().await?;
    if resumed.parse().is_ok_and(|seen: u64| seen > current.get()) {
        let why =
            format!("resource version {resumed} is ahead of the store, which is at {current}");
        return Err(Status::expired(why));
    }
    Ok(current)
}

/// The object in the version that the target asks for.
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
    mask: Option<&Mask>,
    delivery: &Delivery,
) -> Option<pb::WatchReply> {
    Some(match delivery {
        Delivery::Initial(item) => pb::WatchReply {
            r#type: Type::Added.into(),
            object: match mask {
                Some(mask) => mask.item(item),
                None => object_bytes(registry, target, item.json.clone()),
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
                None => object_bytes(registry, target, event.object(*kind)),
            },
            resource_version: event.revision.to_string(),
            initial_events_end: false,
        },
        Delivery::Bookmark {
            revision,
            initial_end,
        } => pb::WatchReply {
            r#type: Type::Bookmark.into(),
            object: Bytes::new(),
            resource_version: revision.to_string(),
            initial_events_end: *initial_end,
        },
    })
}

fn cut(watch: &mut Watch) -> pb::WatchReply {
    // A new list gets a client past an event that cannot be converted. If the list fails too, the client must learn why.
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
