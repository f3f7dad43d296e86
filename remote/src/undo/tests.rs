//! The pure parts of an undo, over histories in a short notation. `e2e/tests/undo` has the rest.

use corten_api::history::{Change, UNDO_MANAGER};
use corten_api::json::json;

use super::choose::{Choice, choose};
use super::taken::taken;
use crate::object::Address;

/// Changes from the oldest, which has revision 1. Each is `OPERATION BY OBJECT [OWNER]`, and an object `resource/name#uid`.
fn history(text: &str) -> Vec<Change> {
    let change = |(index, line): (usize, &str)| {
        let words = Vec::from_iter(line.split_whitespace());
        let object = words.get(2).unwrap_or(&"configmaps/a#1");
        let (resource, name) = object.split('#').next().unwrap().split_once('/').unwrap();
        let (user, manager) = match words[1] {
            "system" => (
                "system:serviceaccount:kube-system:horizontal-pod-autoscaler",
                "kube-controller-manager",
            ),
            "undo" => ("ann", UNDO_MANAGER),
            user => (user, "kubectl"),
        };
        let namespace = if resource == "namespaces" { "" } else { "shop" };
        let owners = Vec::from_iter(words.get(3).map(|it| json!({"uid": it})));
        let change = json!({
            "metadata": {"name": (index + 1).to_string(), "namespace": namespace, "creationTimestamp": "2026-01-01T00:00:00Z"},
            "object": {"resource": resource, "name": name, "uid": object}, "operation": words[0], "user": user, "manager": manager,
            "before": {"metadata": {"resourceVersion": index.to_string(), "ownerReferences": owners,
                "deletionTimestamp": (words[..2] == ["Delete", "system"]).then_some("2026-01-01T00:00:00Z")}},
        });
        serde_json::from_slice(&change.to_vec()).unwrap()
    };
    let mut changes = Vec::from_iter(text.split(',').enumerate().map(change));
    changes.reverse();
    changes
}

#[test]
fn an_undo_takes_the_last_change_of_a_user_and_repeats_nothing() {
    for (changes, to, expected) in [
        ("Create ann, Update ann, Update bob", None, "revert 3"),
        ("Create ann, Update ann, Update system", None, "revert 2"),
        (
            "Update ann, Update undo, Update system",
            None,
            "undone already",
        ),
        ("Update ann, Update undo, Update bob", None, "revert 3"),
        ("Update ann, Update undo, Delete bob", None, "restore 3"),
        ("Delete ann, Create undo, Update undo", None, "restore 1"),
        ("Delete ann, Create undo, Delete bob", None, "restore 3"),
        ("Delete ann, Create bob, Update undo", None, "restore 1"),
        ("Delete ann, Delete system", None, "restore 1"),
        (
            "Update ann, Update system:serviceaccount:db:operator",
            None,
            "revert 1",
        ),
        ("Delete ann, Create bob", None, "restore 1"),
        (
            "Delete ann, Create bob, Update bob, Update undo",
            None,
            "undone already",
        ),
        ("Create ann", None, "deletes nothing"),
        ("Create ann, Update system", None, "only controllers"),
        ("Create ann, Update ann, Update bob", Some(1), "version 1"),
        ("Update ann, Update bob", Some(0), "version 0"),
        ("Delete ann, Create bob, Delete bob", Some(1), "restore 1"),
        ("Update ann", Some(7), "has no revision 7"),
    ] {
        let all = history(changes);
        let found = match choose(&Address::changed_by(&all[0]), &all, to) {
            Ok(Choice::Revert(it, _)) => format!("revert {}", it.revision()),
            Ok(Choice::Restore(it)) => format!("restore {}", it.revision()),
            Ok(Choice::Version(it)) => format!(
                "version {}",
                corten_api::meta::resource_version(it.before.as_ref().unwrap())
            ),
            Ok(Choice::Nothing(why)) => why,
            Err(error) => error.to_string(),
        };
        assert!(found.contains(expected), "{changes}: {found}");
    }
}

/// What went with the deletion of this revision.
fn went_with(revision: u64, changes: &str) -> String {
    let all = history(changes);
    let root = all.iter().find(|it| it.revision() == revision).unwrap();
    Vec::from_iter(
        taken(root, &all)
            .iter()
            .map(|(it, since)| format!("{} {since:?}", it.object.uid)),
    )
    .join(", ")
}

#[test]
fn a_namespace_takes_only_what_was_deleted_while_it_terminated() {
    let changes = "Delete ann secrets/before#1, Delete ann namespaces/shop#1, Delete system secrets/a#1, Delete system secrets/b#1,
        Delete system secrets/c#1, Delete system secrets/c#1, Create undo namespaces/shop#2, Create undo secrets/a#2,
        Create undo secrets/b#2, Delete bob secrets/b#2, Create bob secrets/new#1, Delete bob secrets/new#1";
    assert_eq!(
        went_with(2, changes),
        "namespaces/shop#1 Restored, secrets/a#1 Restored, secrets/b#1 DeletedAgain, secrets/c#1 Nothing"
    );
}

#[test]
fn an_owner_takes_its_dependents_of_any_depth() {
    let changes = "Delete ann dbs.example.com/a#1, Delete system statefulsets.apps/a#1 dbs.example.com/a#1, Delete bob secrets/other#1,
        Delete system persistentvolumeclaims/a#1 statefulsets.apps/a#1";
    assert_eq!(
        went_with(1, changes),
        "dbs.example.com/a#1 Nothing, statefulsets.apps/a#1 Nothing, persistentvolumeclaims/a#1 Nothing"
    );
}

#[test]
fn an_owner_takes_no_dependent_of_another_namespace() {
    let mut all = history(
        "Delete ann configmaps/a#1, Delete system secrets/own#1 configmaps/a#1, Delete system secrets/foreign#1 configmaps/a#1",
    );
    all[0].metadata.namespace = "other".to_owned();
    let found = taken(&all[2], &all);
    let uids = Vec::from_iter(found.iter().map(|(it, _)| it.object.uid.as_str()));
    assert_eq!(uids, ["configmaps/a#1", "secrets/own#1"]);
}
