//! Tests of field ownership and server-side apply: which manager owns what after each write, and what becomes of the
//! object.

mod repeated;

use corten_json::{Value, json};

use super::*;
use crate::meta::GroupVersionKind;
use crate::schema;

const T1: &str = "2026-01-01T00:00:01Z";
const T2: &str = "2026-01-01T00:00:02Z";

pub(super) fn deployment() -> &'static Type {
    schema::lookup(&GroupVersionKind::from_static("apps", "v1", "Deployment")).expect("known")
}

fn writer(manager: &str, operation: Operation) -> Writer {
    Writer {
        manager: manager.to_owned(),
        operation,
        api_version: "apps/v1".to_owned(),
        subresource: String::new(),
    }
}

fn web(containers: Value) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "default", "labels": {"app": "web"}},
        "spec": {
            "replicas": 3,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": containers}},
        },
    })
}

fn container(name: &str, image: &str) -> Value {
    json!({"name": name, "image": image})
}

/// The object with `managers` written into its `metadata.managedFields`, as it would be stored.
fn stored(mut object: Value, managers: &Managers) -> Value {
    object["metadata"]["managedFields"] = managers.to_json();
    object
}

pub(super) fn written(object: &Value, by: &str) -> Value {
    let writer = writer(by, Operation::Update);
    let managers = update(
        deployment(),
        &json!({}),
        object,
        Managers::default(),
        &writer,
        T1,
    );
    stored(object.clone(), &managers)
}

pub(super) fn applied(
    live: &Value,
    config: &Value,
    by: &str,
    force: bool,
) -> Result<Value, Vec<Conflict>> {
    applied_as(deployment(), live, config, by, force)
}

pub(super) fn applied_as(
    ty: &'static Type,
    live: &Value,
    config: &Value,
    by: &str,
    force: bool,
) -> Result<Value, Vec<Conflict>> {
    let mut bare = live.clone();
    if let Some(metadata) = bare["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
    let writer = writer(by, Operation::Apply);
    let applied = apply(ty, &bare, config, Managers::of(live), &writer, force, T2)?;
    Ok(stored(applied.object, &applied.managers))
}

pub(super) fn owned(object: &Value, manager: &str) -> Vec<String> {
    let entries = object["metadata"]["managedFields"].as_array();
    let entry = entries
        .into_iter()
        .flatten()
        .find(|entry| entry["manager"] == manager);
    entry.map_or_else(Vec::new, |entry| {
        Set::from_json(&entry["fieldsV1"]).expect("a set").paths()
    })
}

#[test]
fn a_writer_owns_what_it_wrote() {
    let object = written(&web(json!([container("c", "a")])), "kubectl-create");
    assert_eq!(
        object["metadata"]["managedFields"],
        json!([{
            "manager": "kubectl-create", "operation": "Update", "apiVersion": "apps/v1", "time": T1,
            "fieldsType": "FieldsV1",
            "fieldsV1": {
                "f:metadata": {"f:labels": {".": {}, "f:app": {}}},
                "f:spec": {
                    "f:replicas": {},
                    "f:selector": {},
                    "f:template": {
                        "f:metadata": {"f:labels": {".": {}, "f:app": {}}},
                        "f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {".": {}, "f:image": {}, "f:name": {}}}},
                    },
                },
            },
        }])
    );
    let again = Managers::of(&object);
    assert_eq!(again.to_json(), object["metadata"]["managedFields"]);
}

#[test]
fn whoever_changes_a_field_takes_it() {
    let object = written(&web(json!([container("c", "a")])), "one");
    let mut changed = object.clone();
    changed["spec"]["replicas"] = 5.into();
    let scaler = writer("two", Operation::Update);
    let managers = update(
        deployment(),
        &object,
        &changed,
        Managers::of(&object),
        &scaler,
        T2,
    );
    let changed = stored(changed, &managers);
    assert_eq!(owned(&changed, "two"), [".spec.replicas"]);
    assert!(!owned(&changed, "one").contains(&".spec.replicas".to_owned()));
    // Writing the same object again changes nothing in managedFields, not even the time.
    let same = update(
        deployment(),
        &changed,
        &changed,
        managers.clone(),
        &scaler,
        "later",
    );
    assert_eq!(same, managers);
    // A removed field has no owner.
    let mut less = changed.clone();
    less["spec"]
        .as_object_mut()
        .expect("a spec")
        .remove("replicas");
    let managers = update(deployment(), &changed, &less, managers, &scaler, T2);
    assert_eq!(owned(&stored(less, &managers), "two"), Vec::<String>::new());
}

#[test]
fn apply_merges_by_key_and_keeps_what_others_made() {
    let live = written(
        &web(json!([container("c", "a"), container("sidecar", "s")])),
        "injector",
    );
    let config = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "labels": {"team": "x"}},
        "spec": {"template": {"spec": {"containers": [
            {"name": "new", "image": "n"},
            {"name": "c", "env": [{"name": "A", "value": "1"}]},
        ]}}},
    });
    let after = applied(&live, &config, "me", false).expect("no conflict");
    let containers = &after["spec"]["template"]["spec"]["containers"];
    let names: Vec<&str> = containers
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|container| container["name"].as_str())
        .collect();
    assert_eq!(names, ["new", "c", "sidecar"]);
    assert_eq!(containers[1]["image"], "a");
    assert_eq!(
        after["metadata"]["labels"],
        json!({"app": "web", "team": "x"})
    );
    assert!(
        owned(&after, "me").contains(
            &".spec.template.spec.containers[name=\"c\"].env[name=\"A\"].value".to_owned()
        )
    );
}

#[test]
fn omitted_fields_are_pruned_unless_another_manager_owns_them() {
    let live = written(&web(json!([container("c", "a")])), "base");
    let config = |labels: Value, containers: Value| {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "labels": labels},
            "spec": {"template": {"spec": {"containers": containers}}}})
    };
    let mine = json!({"name": "mine", "image": "m", "env": [{"name": "A", "value": "1"}, {"name": "B", "value": "2"}]});
    let first = applied(
        &live,
        &config(json!({"a": "1", "b": "2"}), json!([mine])),
        "me",
        false,
    )
    .expect("fine");
    // A second manager applies a label with the value that it already has, so that both managers own the label.
    let shared = applied(
        &first,
        &config(json!({"b": "2"}), json!([container("c", "a")])),
        "other",
        false,
    )
    .expect("fine");
    // A different field manager updates a field of the container that the first manager will later leave out of its
    // apply.
    let mut touched = shared.clone();
    touched["spec"]["template"]["spec"]["containers"][1]["workingDir"] = "/x".into();
    assert_eq!(
        touched["spec"]["template"]["spec"]["containers"][1]["name"],
        "mine"
    );
    let by = writer("toucher", Operation::Update);
    let managers = update(
        deployment(),
        &shared,
        &touched,
        Managers::of(&shared),
        &by,
        T2,
    );
    let touched = stored(touched, &managers);

    let fewer = json!({"name": "mine", "image": "m", "env": [{"name": "B", "value": "2"}]});
    let after = applied(&touched, &config(json!({}), json!([fewer])), "me", false).expect("fine");
    assert_eq!(after["metadata"]["labels"], json!({"app": "web", "b": "2"}));
    let kept = &after["spec"]["template"]["spec"]["containers"][1];
    assert_eq!(kept["env"], json!([{"name": "B", "value": "2"}]));
    assert_eq!(kept["workingDir"], "/x");
    assert_eq!(owned(&after, "other").len(), owned(&shared, "other").len());

    // An apply that omits the container removes it with all of its fields, because no other manager owns the list item
    // itself.
    let none = applied(
        &after,
        &config(json!({}), json!([container("c", "a")])),
        "me",
        false,
    )
    .expect("fine");
    assert_eq!(
        none["spec"]["template"]["spec"]["containers"],
        json!([container("c", "a")])
    );
}

#[test]
fn foreign_fields_are_conflicts_and_force_takes_them() {
    let live = written(&web(json!([container("c", "a")])), "kube-scaler");
    let config = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 7}});
    let conflicts = applied(&live, &config, "me", false).expect_err("another's");
    let status = conflicts_status(&conflicts).to_json();
    assert_eq!(
        status["message"],
        "Apply failed with 1 conflict: conflict with \"kube-scaler\" using apps/v1: .spec.replicas"
    );
    assert_eq!(
        (&status["code"], &status["reason"]),
        (&json!(409), &json!("Conflict"))
    );
    assert_eq!(
        status["details"]["causes"],
        json!([{"reason": "FieldManagerConflict", "message": "conflict with \"kube-scaler\" using apps/v1", "field": ".spec.replicas"}])
    );
    let forced = applied(&live, &config, "me", true).expect("forced");
    assert_eq!(forced["spec"]["replicas"], 7);
    assert_eq!(owned(&forced, "me"), [".spec.replicas"]);
    assert!(!owned(&forced, "kube-scaler").contains(&".spec.replicas".to_owned()));
    // Applying the value that a field already has is no conflict. Both managers then own the field.
    let same = applied(&forced, &config, "another", false).expect("shared");
    assert_eq!(owned(&same, "me"), owned(&same, "another"));
    let mut more = config.clone();
    more["spec"]["replicas"] = 8.into();
    more["metadata"]["labels"] = json!({"app": "x"});
    let message = conflicts_status(&applied(&same, &more, "me", false).expect_err("two")).message;
    assert_eq!(
        message,
        "Apply failed with 2 conflicts: conflicts with \"another\":\n- .spec.replicas\n\
         conflicts with \"kube-scaler\" using apps/v1:\n- .metadata.labels.app"
    );
}

#[test]
fn applying_the_same_again_changes_nothing() {
    let config = web(json!([container("c", "a")]));
    let empty = json!({});
    let first = applied(&empty, &config, "me", false).expect("created");
    let mut bare = first.clone();
    bare["metadata"]
        .as_object_mut()
        .expect("metadata")
        .remove("managedFields");
    assert_eq!(bare, config);
    let by = writer("me", Operation::Apply);
    let again = apply(
        deployment(),
        &bare,
        &config,
        Managers::of(&first),
        &by,
        false,
        "later",
    )
    .expect("fine");
    assert!(!again.changed);
    assert_eq!(again.managers.to_json(), first["metadata"]["managedFields"]);
}

#[test]
fn untracked_objects_belong_to_before_first_apply() {
    let live = web(json!([container("c", "a")]));
    let config = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 1}});
    let conflicts = applied(&live, &config, "me", false).expect_err("whose is it?");
    assert_eq!(conflicts[0].manager, "\"before-first-apply\" using apps/v1");
}

#[test]
fn kubectl_moves_over_from_client_side_apply() {
    let mut object = web(json!([container("c", "a")]));
    object["metadata"]["annotations"] = json!({
        "kubectl.kubernetes.io/last-applied-configuration": web(json!([container("c", "a")])).to_string()});
    let live = written(&object, "kubectl-client-side-apply");
    let mut config = web(json!([container("c", "b")]));
    config["spec"]["replicas"] = 4.into();
    assert!(applied(&live, &config, "somebody", false).is_err());
    let after = applied(&live, &config, "kubectl", false).expect("it was its own");
    assert_eq!(after["spec"]["replicas"], 4);
}

#[test]
fn sets_and_atomic_lists() {
    let base = json!({"metadata": {"name": "web", "finalizers": ["a/a", "b/b"]},
        "spec": {"template": {"spec": {"containers": [{"name": "c", "command": ["x", "y"]}]}}}});
    let live = written(&base, "one");
    let config = json!({"metadata": {"name": "web", "finalizers": ["c/c", "a/a"]},
        "spec": {"template": {"spec": {"containers": [{"name": "c", "command": ["z"]}]}}}});
    let conflicts = applied(&live, &config, "me", false).expect_err("a command is one thing");
    assert_eq!(
        conflicts[0].path,
        ".spec.template.spec.containers[name=\"c\"].command"
    );
    let after = applied(&live, &config, "me", true).expect("forced");
    assert_eq!(
        after["metadata"]["finalizers"],
        json!(["c/c", "a/a", "b/b"]),
        "the new one stands before a/a, as applied"
    );
    assert_eq!(
        after["spec"]["template"]["spec"]["containers"][0]["command"],
        json!(["z"])
    );
    assert!(owned(&after, "me").contains(&".metadata.finalizers[=\"c/c\"]".to_owned()));
}

#[test]
fn clients_may_reset_managers_or_leave_them() {
    let live = written(&web(json!([])), "one");
    let known = Managers::of(&live);
    assert_eq!(Managers::given(None, &live), known);
    assert_eq!(Managers::given(Some(&json!([])), &live), known);
    assert_eq!(
        Managers::given(Some(&json!([{"manager": "broken"}])), &live),
        known
    );
    assert!(Managers::given(Some(&json!([{}])), &live).is_empty());
    assert_eq!(Managers::given(Some(&known.to_json()), &json!({})), known);
}

#[test]
fn too_many_updaters_are_folded() {
    let mut object = web(json!([container("c", "a")]));
    let mut managers = Managers::default();
    for n in 0..15 {
        let mut next = object.clone();
        next["metadata"]["labels"][format!("l{n}")] = "x".into();
        let time = format!("2026-01-01T00:00:{n:02}Z");
        let by = writer(&format!("m{n}"), Operation::Update);
        managers = update(deployment(), &object, &next, managers, &by, &time);
        object = next;
    }
    let list = managers.to_json();
    let list = list.as_array().expect("a list");
    assert_eq!(list.len(), 10);
    assert_eq!(list[0]["manager"], "ancient-changes");
    let object = stored(object, &managers);
    assert!(owned(&object, "ancient-changes").contains(&".metadata.labels.l0".to_owned()));
}

#[test]
fn many_updaters_are_folded_at_once_and_keep_their_fields() {
    let entry = |n: usize| {
        let mut entry = json!({"manager": format!("m{n}"), "operation": "Update", "time": T1});
        entry["fieldsV1"][format!("f:l{n}")] = json!({});
        entry
    };
    let mut managers = Managers::read(&Value::Array((0..30).map(entry).collect())).expect("valid");
    managers.cap();
    assert_eq!(managers.entries().count(), 10);
    assert_eq!(
        owned(&stored(json!({}), &managers), "ancient-changes").len(),
        21
    );
}

#[test]
fn reported_conflicts_are_limited_in_number_and_bytes() {
    let labelled = |value: &str| {
        let mut object = web(json!([]));
        for n in 0..1_100 {
            object["metadata"]["labels"][format!("l{n}")] = value.into();
        }
        object
    };
    for (name_bytes, reported) in [(1, 1_000), (100_000, 3)] {
        let live = written(&labelled("a"), &"m".repeat(name_bytes));
        let conflicts = applied(&live, &labelled("b"), "me", false).expect_err("another's");
        assert_eq!(conflicts.len(), reported);
    }
}

#[test]
fn pruning_preserves_name_and_uid() {
    let mut live = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default", "uid": "u1"}});
    let mut config = live.clone();
    config["metadata"]["finalizers"] = json!(["a/x"]);
    live = applied(&live, &config, "one", false).expect("there is nobody else");
    config["metadata"]
        .as_object_mut()
        .expect("metadata")
        .remove("finalizers");
    let left = applied(&live, &config, "one", false).expect("there is nobody else");
    assert_eq!(left["metadata"]["name"], "web", "{left}");
    assert_eq!(left["metadata"]["uid"], "u1", "{left}");
    assert_eq!(left["metadata"].get("finalizers"), None, "{left}");
}

/// Applies `config`, lets a controller set a UID in the object reference at the JSON pointer `reference`, and applies
/// `config` again.
fn applied_after_its_uid_was_noted(
    config: &Value,
    reference: &str,
) -> Result<Value, Vec<Conflict>> {
    let kind = config["kind"].as_str().expect("a kind").to_owned();
    let ty = schema::lookup(&GroupVersionKind::new("", "v1", kind)).expect("known");
    let before = applied_as(ty, &json!({}), config, "gitops", false)?;
    let mut live = before.clone();
    live.pointer_mut(reference).expect("applied")["uid"] = json!("u1");
    let binder = writer("binder", Operation::Update);
    let managers = update(ty, &before, &live, Managers::of(&before), &binder, T2);
    applied_as(ty, &stored(live, &managers), config, "gitops", false)
}

#[test]
fn claim_ref_is_owned_field_by_field() {
    let claim = json!({"namespace": "default", "name": "data"});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"},
        "spec": {"claimRef": claim}});
    let again = applied_after_its_uid_was_noted(&volume, "/spec/claimRef").expect("no conflict");
    assert_eq!(again["spec"]["claimRef"]["uid"], "u1");
    // Unlike a PersistentVolume's `claimRef`, all other object references are atomic.
    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "involvedObject": claim});
    assert!(applied_after_its_uid_was_noted(&event, "/involvedObject").is_err());
}

#[test]
fn an_applied_null_removes_atomic_values_only() {
    let both = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "labels": {"a": "b"}},
        "spec": {"replicas": 3, "selector": {"matchLabels": {"a": "b"}}}});
    let live = applied(&both, &both, "one", true).expect("force takes all");
    let with_spec = |spec: Value| json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec});
    // Applying null to an atomic field removes the field. Like any other change, this is a conflict if another manager
    // owns the field.
    let none = with_spec(json!({"selector": null}));
    let conflicts = applied(&live, &none, "two", false).expect_err("it belongs to one");
    assert_eq!(conflicts[0].path, ".spec.selector");
    let forced = applied(&live, &none, "two", true).expect("force takes all");
    assert_eq!(forced["spec"]["selector"], Value::Null);
    assert_eq!(owned(&forced, "two"), [".spec.selector"]);
    // An applied null does not remove a map whose keys are owned separately.
    let mut none = with_spec(json!({}));
    none["metadata"]["labels"] = Value::Null;
    let kept = applied(&live, &none, "two", false).expect("no conflict");
    assert_eq!(kept["metadata"]["labels"], json!({"a": "b"}));
}

// The whole struct was pruned, although the manager still applied it and had never owned the other field.
#[test]
fn emptying_an_applied_struct_keeps_the_fields_that_nobody_owns() {
    let config = |context: Value| {
        let mut config = web(json!([container("c", "a")]));
        config["spec"]["template"]["spec"]["securityContext"] = context;
        config
    };
    let mut live = applied(&json!({}), &config(json!({"runAsUser": 1})), "one", false).unwrap();
    live["spec"]["template"]["spec"]["securityContext"]["fsGroup"] = 2.into();
    let object = applied(&live, &config(json!({})), "one", false).unwrap();
    assert_eq!(
        object["spec"]["template"]["spec"]["securityContext"],
        json!({"fsGroup": 2})
    );
}
