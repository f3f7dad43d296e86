//! Finds fields that two writers keep setting to different values, such as the replicas of a Deployment that has both an
//! autoscaler and a manifest. Each version of such an object looks healthy, so only its history shows the conflict.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::history::{Change, Field, Operation, SECRETS, summary};
use corten_api::rules::keys::LAST_APPLIED;

use crate::finding::{Cause, Finding, ObjectRef, command_about, under};
use crate::reason::Reason;
use crate::snapshot::Snapshot;
use crate::text::age;

/// How many seconds back the history is searched. Flux and Argo CD may wait many minutes between two applies.
const WINDOW_SECONDS: i64 = 3600;
/// How often a field must have passed from one writer to another before that counts as a conflict.
const HANDOVERS_MIN: usize = 3;
/// How many of the latest writes are shown.
const SHOWN_MAX: usize = 4;
/// A conflict is over when no write has followed for twice the longest pause so far, plus this many seconds.
const QUIET_SECONDS: i64 = 10;

/// One write to one field.
type Write<'a> = (&'a Change, &'a Field);

/// The findings for all objects in `namespace`, or in all namespaces if it is empty. `None` without a history.
pub(crate) fn survey(snapshot: &Snapshot, namespace: &str) -> Option<Vec<Finding>> {
    let updates = snapshot.updates(namespace)?;
    let mut by_object = BTreeMap::<_, Vec<_>>::new();
    for change in updates.iter() {
        let group = change
            .object
            .api_version
            .split_once('/')
            .unwrap_or_default()
            .0;
        let object = ObjectRef::new(
            group,
            &change.object.kind,
            &change.metadata.namespace,
            &change.object.name,
        );
        by_object.entry(object).or_default().push(change);
    }
    let found = by_object
        .iter()
        .flat_map(|(object, changes)| of_changes(snapshot, object, changes));
    // The history also has the objects that are gone.
    Some(
        found
            .filter(|it| {
                snapshot
                    .quietly(|| snapshot.meta(&it.cause.object))
                    .is_some()
            })
            .collect(),
    )
}

/// The findings for one object. `None` without a history.
pub(crate) fn findings(snapshot: &Snapshot, object: &ObjectRef) -> Option<Vec<Finding>> {
    let changes = snapshot.changes_of(object)?;
    let updates = changes
        .iter()
        .take_while(|it| it.operation == Operation::Update);
    Some(of_changes(snapshot, object, &Vec::from_iter(updates)))
}

fn of_changes(snapshot: &Snapshot, object: &ObjectRef, newest_first: &[&Change]) -> Vec<Finding> {
    let is_recent =
        |it: &&&Change| seconds_since(snapshot, it) <= WINDOW_SECONDS && !it.is_by_undo();
    let mut by_field = BTreeMap::<_, Vec<Write<'_>>>::new();
    for change in newest_first.iter().filter(is_recent) {
        for field in change
            .fields
            .iter()
            .filter(|it| !it.is_annotation(LAST_APPLIED))
        {
            by_field
                .entry(field.name())
                .or_default()
                .push((change, field));
        }
    }
    let causes = by_field
        .iter()
        .filter_map(|(name, writes)| conflict(snapshot, object, name, writes));
    under(
        object,
        "does not keep its changes",
        causes.min_by_key(|it| it.severity),
    )
}

/// Returns a cause if `writes` to the field `name` show a conflict, or that a controller has just taken a change back.
fn conflict(
    snapshot: &Snapshot,
    object: &ObjectRef,
    name: &str,
    writes: &[Write<'_>],
) -> Option<Cause> {
    let handovers = writes
        .windows(2)
        .filter(|pair| writer(pair[0].0) != writer(pair[1].0));
    // Writers that merely take turns, as in two releases by two people, set new values each time.
    let mut seen = BTreeSet::new();
    let insists = handovers
        .clone()
        .any(|pair| !seen.insert((writer(pair[0].0), pair[0].1.new.to_string())));
    let [(last, last_field), (previous, previous_field), ..] = writes[..] else {
        return None;
    };
    let cause = if insists && handovers.count() >= HANDOVERS_MIN {
        let other = writes.iter().find(|(it, _)| writer(it) != writer(last))?.0;
        let mut both = [writer(last), writer(other)];
        both.sort();
        let pauses = writes
            .windows(2)
            .map(|pair| seconds_since(snapshot, pair[1].0) - seconds_since(snapshot, pair[0].0));
        let is_over = seconds_since(snapshot, last) > 2 * pauses.max()? + QUIET_SECONDS;
        let summary = format!(
            "{} and {} keep overwriting each other's {name}",
            both[0], both[1]
        );
        Cause::new(Reason::CompetingWriters, object, summary).past_if(is_over)
    } else if is_controller(last)
        && !is_controller(previous)
        && last_field.new == previous_field.old
    {
        let summary = format!("{} has taken back the last change of {name}", writer(last));
        Cause::new(Reason::CompetingWriters, object, summary).past_if(true)
    } else {
        return None;
    };
    let lines = writes.iter().take(SHOWN_MAX).rev().map(|(change, field)| {
        let what = summary(
            std::slice::from_ref(*field),
            change.object.resource == SECRETS,
        );
        format!(
            "{} ago, {}: {what}",
            age(change.metadata.creation_timestamp, snapshot.now()),
            writer(change)
        )
    });
    let advice = if name == "replicas" && writes.iter().any(|(it, _)| it.is_by_system()) {
        "An autoscaler owns this field. Remove `replicas` from the manifest or chart that the other writer applies."
    } else {
        "Leave the field to one writer, and remove it from the manifest or the settings of the other."
    };
    Some(
        cause
            .lines(lines)
            .inspect(advice, command_about("history", object)),
    )
}

/// Names the writer of a change by its user and field manager. A system component is named by the end of its user name.
fn writer(change: &Change) -> String {
    match change.manager.as_str() {
        _ if change.is_by_system() => change
            .user
            .rsplit(':')
            .next()
            .unwrap_or_default()
            .to_owned(),
        "" => change.user.clone(),
        manager => format!("{manager} ({})", change.user),
    }
}

fn is_controller(change: &Change) -> bool {
    change.is_by_system()
        || change
            .user
            .starts_with(corten_api::account_token::USER_PREFIX)
}

fn seconds_since(snapshot: &Snapshot, change: &Change) -> i64 {
    snapshot.now().as_second() - change.metadata.creation_timestamp.as_second()
}
