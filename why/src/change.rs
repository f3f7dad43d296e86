//! The change that came before a finding: who last changed or deleted an object of its chain.

use corten_api::history::{Change, Operation};
use serde::{Deserialize, Serialize};

use crate::discovery::Kinds;
use crate::finding::ObjectRef;
use crate::request::Call;
use crate::snapshot::Snapshot;
use crate::text::{age, quote};

/// These are made by controllers or by the node itself, so their history says nothing.
const WITHOUT_HISTORY: [&str; 3] = ["Pod", "ReplicaSet", "Node"];

/// The last change that a user has made to an object of a finding. It may or may not be the cause.
#[derive(Debug, Serialize)]
pub struct LastChange {
    /// What was changed or deleted.
    pub object: ObjectRef,
    /// One line with the time, the user and the fields.
    pub summary: String,
    /// The command that takes it back.
    pub command: String,
}

#[derive(Deserialize)]
struct List {
    items: Vec<Change>,
}

/// The newest change that a user has made to one of these objects.
pub(crate) fn latest<'a>(
    snapshot: &Snapshot,
    objects: impl Iterator<Item = &'a ObjectRef>,
) -> Option<LastChange> {
    let (object, change) = objects
        .filter_map(|it| Some((it, of(snapshot, it)?)))
        .max_by_key(|(_, it)| it.revision())?;
    let when = format!(
        "{} ago by {}",
        age(change.metadata.creation_timestamp, snapshot.now()),
        change.user
    );
    let what = match change.operation {
        Operation::Delete => format!("{object} was deleted {when}"),
        _ => format!("{object} was changed {when}: {}", change.summary()),
    };
    let namespace = if object.namespace.is_empty() {
        String::new()
    } else {
        format!(" -n {}", quote(&object.namespace))
    };
    let command = format!("corten undo {}{namespace}", quote(&object.to_string()));
    Some(LastChange {
        object: object.clone(),
        summary: what,
        command,
    })
}

fn of(snapshot: &Snapshot, object: &ObjectRef) -> Option<Change> {
    if WITHOUT_HISTORY.contains(&object.kind.as_str()) || object.name.is_empty() {
        return None;
    }
    let built_in = corten_api::kinds::registry()
        .all()
        .find(|it| it.group == object.group && it.kind == object.kind);
    let resource = match built_in {
        Some(kind) => corten_api::history::qualified(kind.group, kind.resource),
        None => Kinds::of(snapshot)?
            .iter()
            .find(|it| it.resource.group == object.group && it.resource.kind == object.kind)?
            .resource
            .qualified(),
    };
    let response = snapshot.call(Call::Changes {
        namespace: object.namespace.clone(),
        resource,
        name: object.name.clone(),
    })?;
    let changes = serde_json::from_str::<List>(&response.body).ok()?.items;
    let last = changes.into_iter().find(|it| !it.is_upkeep())?;
    (last.operation != Operation::Create && !last.is_by_undo()).then_some(last)
}
