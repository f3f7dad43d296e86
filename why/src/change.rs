//! The change that came before a finding: who last deleted an object of its chain, or changed a field that its cause
//! depends on.

use corten_api::history::{Change, Field, Operation, Segment};
use serde::Serialize;

use crate::creation::QUOTA_EXCEEDED;
use crate::discovery::Kinds;
use crate::finding::ObjectRef;
use crate::scheduling::LACKS_ROOM;
use crate::snapshot::Snapshot;
use crate::text::{age, quote};

/// These are made by controllers or by the node itself, so their history says nothing.
const WITHOUT_HISTORY: [&str; 3] = ["Pod", "ReplicaSet", "Node"];
/// Reasons that depend on only a few fields, and a key in the path of each such field.
const NARROW: [(&[&str], &[&str]); 5] = [
    (
        &[
            "InvalidImageName",
            "ImageNotFound",
            "ImageNotOnNode",
            "ImagePullFailed",
            "RegistryUnreachable",
            "WrongArchitecture",
        ],
        &["image", "imagePullPolicy"],
    ),
    (
        &["CredentialsRefused", "MissingPullSecret", "PullDenied"],
        &["image", "imagePullSecrets", "serviceAccountName", "data"],
    ),
    (&["NoSelector", "SelectorMatchesNothing"], &["selector"]),
    (
        &["UnknownPortName", "WrongTargetPort"],
        &["ports", "selector"],
    ),
    (&["ScaledToZero"], &["replicas"]),
];
/// The reasons that depend on the number of replicas, besides [`LACKS_ROOM`].
const BY_REPLICAS: [&str; 8] = [
    "DevicesUnavailable",
    "DisruptionBudget",
    "NoRoomForSurge",
    "NoSpaceForVolume",
    "PodGroupIncomplete",
    "Progressing",
    QUOTA_EXCEEDED,
    "TopologySpread",
];

/// A user's last change of an object of a finding, among those that the cause may depend on.
#[derive(Debug, Serialize)]
pub struct LastChange {
    /// What was changed or deleted.
    pub object: ObjectRef,
    /// One line with the time, the user and the fields.
    pub summary: String,
    /// Its revision, if a plain undo would take back a later change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The command that takes it back.
    pub command: String,
}

/// The newest change that a user has made to one of these objects, and that a cause with this reason may depend on.
pub(crate) fn latest<'a>(
    snapshot: &Snapshot,
    reason: &str,
    objects: impl Iterator<Item = &'a ObjectRef>,
) -> Option<LastChange> {
    let (object, (change, is_last)) = objects
        .filter_map(|it| Some((it, of(snapshot, reason, it)?)))
        .max_by_key(|(_, (it, _))| it.revision())?;
    let revision = (!is_last).then(|| change.revision());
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
    let which = revision
        .map(|it| format!(" --change {it}"))
        .unwrap_or_default();
    let command = format!(
        "corten undo {}{namespace}{which}",
        quote(&object.to_string())
    );
    Some(LastChange {
        object: object.clone(),
        summary: what,
        revision,
        command,
    })
}

/// The deletion of an object that does not exist.
pub(crate) fn deletion(snapshot: &Snapshot, object: &ObjectRef) -> Option<LastChange> {
    of(snapshot, "", object).filter(|(it, _)| it.operation == Operation::Delete)?;
    latest(snapshot, "", [object].into_iter())
}

/// The change, and whether it is the object's last.
fn of(snapshot: &Snapshot, reason: &str, object: &ObjectRef) -> Option<(Change, bool)> {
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
    let changes = snapshot.changes(&resource, &object.namespace, &object.name)?;
    let may_be_cause = |it: &Change| {
        it.operation != Operation::Update
            || it.omitted.is_some()
            || it
                .fields
                .iter()
                .any(|field| depends_on(reason, object, field))
    };
    let (later, change) = changes
        .into_iter()
        .filter(|it| !it.is_upkeep())
        .enumerate()
        .find(|(_, it)| may_be_cause(it))?;
    let is_last = later == 0;
    let can_be_undone = match change.operation {
        Operation::Create => false,
        Operation::Update => !change.is_by_undo(),
        Operation::Delete => is_last,
    };
    can_be_undone.then_some((change, is_last))
}

fn depends_on(reason: &str, object: &ObjectRef, field: &Field) -> bool {
    let keys = Vec::from_iter(field.path.iter().filter_map(|it| match it {
        Segment::Key(key) => Some(key.as_str()),
        Segment::Index(_) => None,
    }));
    if let Some((_, wanted)) = NARROW.iter().find(|(reasons, _)| reasons.contains(&reason)) {
        return match keys[..] {
            ["metadata", ..] => false,
            // A list of containers that gains or loses one is a single field.
            [.., "containers" | "initContainers"] => wanted.contains(&"image"),
            _ => keys.iter().any(|it| wanted.contains(it)),
        };
    }
    match keys[..] {
        ["spec", "replicas"] => BY_REPLICAS.contains(&reason) || LACKS_ROOM.contains(&reason),
        // The pods get those of the template.
        ["metadata", "labels" | "annotations", ..] => {
            !matches!(object.group.as_str(), "apps" | "batch")
        }
        _ => true,
    }
}
