//! Explains objects of kinds that have no rules of their own, from their status. A fault is followed to the objects
//! that the object owns or refers to, and a missing status to the kind's operator.

mod health;
mod operator;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use corten_api::rules::MetaExt;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde_json::Value;

use self::operator::Operator;
use crate::discovery::Served;
use crate::finding::{Cause, FINDINGS_MAX, Finding, ObjectRef, Severity, is_custom_group, under};
use crate::owner::Workload;
use crate::reason::Reason;
use crate::snapshot::{Lookup, Snapshot, Untyped, last_written};
use crate::text::{is_name, list};
use crate::{deletion, workload};

/// The kinds of the Gateway API that have rules of their own.
const ROUTES: [&str; 3] = ["HTTPRoute", "GRPCRoute", "TLSRoute"];
/// How many seconds an operator may take to react to a new or changed object.
const REACTION_SECONDS: i64 = 30;
/// How many objects deep a fault is followed.
const DEPTH_MAX: usize = 8;

/// One object with its kind.
#[derive(Clone, Copy)]
pub(crate) struct Custom<'a> {
    pub(crate) kind: &'a Served,
    pub(crate) untyped: &'a Untyped,
}

/// The state that the search for causes keeps for all objects of one question.
pub(crate) struct Search<'a> {
    snapshot: &'a Snapshot,
    /// For each namespace that was read, its custom objects by the UIDs of their owners.
    dependents: RefCell<BTreeMap<String, BTreeMap<&'a str, Vec<Custom<'a>>>>>,
    /// The operator of each resource that was asked for. `None` if it cannot be known.
    operators: RefCell<BTreeMap<&'a crate::request::Resource, Option<Operator>>>,
}

/// The custom objects in `namespace` whose kinds have a status, and the resources that cannot be listed. With an empty
/// `namespace`, those of the whole cluster.
pub(crate) fn all<'a>(snapshot: &'a Snapshot, namespace: &str) -> (Vec<Custom<'a>>, Vec<String>) {
    let mut objects = Vec::new();
    let mut unread = Vec::new();
    for kind in snapshot.kinds().iter().flat_map(|kinds| kinds.iter()) {
        let is_in_scope = kind.is_namespaced || namespace.is_empty();
        let has_rules =
            !is_custom_group(&kind.resource.group) || ROUTES.contains(&kind.resource.kind.as_str());
        if !is_in_scope || has_rules || !kind.is_stored || !kind.has_status {
            continue;
        }
        match snapshot.quietly(|| snapshot.list_untyped(&kind.resource, namespace)) {
            Some(found) => {
                objects.extend(found.into_iter().map(|untyped| Custom { kind, untyped }))
            }
            None => unread.push(kind.resource.qualified()),
        }
    }
    (objects, unread)
}

/// The findings for the custom objects of `namespace` or of the cluster, and how many objects there are.
pub(crate) fn survey(snapshot: &Snapshot, namespace: &str) -> (Vec<Finding>, usize) {
    let (objects, unread) = all(snapshot, namespace);
    if !unread.is_empty() {
        snapshot.note_unchecked(format!("list the custom resources {}", list(unread)));
    }
    let search = Search::new(snapshot);
    let reported = objects.iter().filter(|it| it.has_status());
    let reported = BTreeSet::from_iter(reported.map(|it| &it.kind.resource.group));
    let mut found = Vec::new();
    for custom in &objects {
        let meta = &custom.untyped.metadata;
        // Operators keep failed attempts, such as the requests of a Certificate. They count only if their owner fails.
        let is_part = ObjectRef::controller_of(meta).is_some_and(|it| it.is_custom());
        // Many kinds declare a status that their operator never writes.
        let is_plain = !custom.has_status() && reported.contains(&custom.kind.resource.group);
        if meta.deletion_timestamp.is_some() {
            found.extend(deletion::findings(snapshot, &custom.object(), meta));
        } else if !is_part && !is_plain {
            found.extend(search.findings(*custom, &mut Vec::new()));
        }
    }
    (found, objects.len())
}

impl Custom<'_> {
    fn object(&self) -> ObjectRef {
        let resource = &self.kind.resource;
        let meta = &self.untyped.metadata;
        ObjectRef::new(
            &resource.group,
            &resource.kind,
            meta.namespace(),
            meta.name(),
        )
    }

    /// Whether the status has more than the default `observedGeneration` that some definitions give it.
    pub(crate) fn has_status(&self) -> bool {
        let mut fields = self.untyped.status.as_object().into_iter().flatten();
        fields.any(|(key, value)| key != "observedGeneration" || value.as_i64() > Some(0))
    }
}

impl<'a> Search<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot) -> Self {
        Self {
            snapshot,
            dependents: RefCell::default(),
            operators: RefCell::default(),
        }
    }

    /// The findings for `custom`. `visited` has the objects that this search has passed on its way, and gets this one.
    pub(crate) fn findings(
        &self,
        custom: Custom<'a>,
        visited: &mut Vec<ObjectRef>,
    ) -> Vec<Finding> {
        let object = custom.object();
        if visited.contains(&object) || visited.len() >= DEPTH_MAX {
            return Vec::new();
        }
        visited.push(object.clone());
        let unattended = self.unattended(custom);
        let Some(fault) =
            health::fault(self.snapshot, custom.untyped).filter(|_| unattended.is_empty())
        else {
            return unattended;
        };
        let spec = self
            .snapshot
            .whole(&object)
            .map_or(Value::Null, |mut it| it["spec"].take());
        let is_suspended = spec["suspend"] == true || spec["paused"] == true;
        let mut below = self.snapshot.quietly(|| {
            let mut below = self.of_dependents(custom, visited);
            below.extend(self.of_references(&object, &spec, &fault.message, visited));
            below
        });
        below.retain(|it| it.cause.severity == Severity::Problem);
        below.truncate(FINDINGS_MAX);
        if below.is_empty() || is_suspended {
            let cause = Cause::new(
                Reason::ConditionFalse,
                &object,
                format!("its controller reports {}", fault.reason),
            );
            let cause = cause.evidence(fault.message).describe(&object);
            below = vec![cause.expected_if(fault.is_expected || is_suspended).into()];
        }
        under(&object, fault.symptom, below)
    }

    /// The findings for an object that has no status, or whose status is that of an earlier spec.
    fn unattended(&self, custom: Custom<'a>) -> Vec<Finding> {
        let snapshot = self.snapshot;
        let Untyped { metadata, status } = custom.untyped;
        let observed = status["observedGeneration"].as_i64();
        let symptom = if !custom.has_status() {
            "has no status"
        } else if observed.is_some() && observed < metadata.generation {
            "has the status of an earlier spec"
        } else {
            return Vec::new();
        };
        let resource = &custom.kind.resource;
        let is_operated = custom.kind.has_status && is_custom_group(&resource.group);
        if !is_operated || snapshot.is_within(last_written(metadata), REACTION_SECONDS) {
            return Vec::new();
        }
        let object = custom.object();
        let mut operators = self.operators.borrow_mut();
        let operator = operators
            .entry(resource)
            .or_insert_with(|| Operator::of(snapshot, resource));
        under(
            &object,
            symptom,
            operator
                .iter()
                .flat_map(|it| it.findings(snapshot, &object)),
        )
    }

    fn of_dependents(&self, owner: Custom<'a>, visited: &mut Vec<ObjectRef>) -> Vec<Finding> {
        let meta = &owner.untyped.metadata;
        let namespace = meta.namespace();
        let index = || {
            let mut by_owner = BTreeMap::<_, Vec<_>>::new();
            for custom in all(self.snapshot, namespace).0 {
                for reference in custom.untyped.metadata.owner_references.iter().flatten() {
                    by_owner
                        .entry(reference.uid.as_str())
                        .or_default()
                        .push(custom);
                }
            }
            by_owner
        };
        let customs = self
            .dependents
            .borrow_mut()
            .entry(namespace.to_owned())
            .or_insert_with(index)
            .get(meta.uid())
            .cloned();
        let mut customs = customs.unwrap_or_default();
        customs.sort_by_key(|it| std::cmp::Reverse(&it.untyped.metadata.creation_timestamp));
        let mut found = Vec::from_iter(
            customs
                .into_iter()
                .flat_map(|it| self.findings(it, visited)),
        );
        let is_its = |it: &k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta| {
            it.owner_references
                .iter()
                .flatten()
                .any(|reference| reference.uid == meta.uid())
        };
        let workloads = Workload::topmost(self.snapshot, namespace);
        found.extend(
            workloads
                .iter()
                .filter(|it| is_its(it.meta()))
                .flat_map(|it| workload::findings(self.snapshot, it)),
        );
        let pods = self
            .snapshot
            .list::<k8s_openapi::api::core::v1::Pod>(namespace)
            .unwrap_or_default();
        found.extend(
            pods.iter()
                .filter(|it| is_its(&it.metadata))
                .flat_map(|it| crate::pod::findings(self.snapshot, it)),
        );
        found
    }

    /// The findings for the objects that `spec` refers to. A missing one counts only if `message` names it.
    fn of_references(
        &self,
        object: &ObjectRef,
        spec: &Value,
        message: &str,
        visited: &mut Vec<ObjectRef>,
    ) -> Vec<Finding> {
        let mut references = Vec::new();
        // The references of built-in kinds, such as a volume's `claimRef`, may well outlive their targets.
        if object.is_custom() {
            collect_references(spec, "", &mut references);
        }
        let found = references
            .into_iter()
            .take(FINDINGS_MAX)
            .filter_map(|(word, reference)| {
                let name = reference["name"].as_str().filter(|it| is_name(it))?;
                let kinds = self.snapshot.kinds()?;
                let own_group = kinds.of(&object.group, word);
                let kind =
                    own_group.or_else(|| kinds.iter().find(|it| it.resource.kind == word))?;
                let namespace = reference["namespace"].as_str().unwrap_or(&object.namespace);
                let namespace = if kind.is_namespaced {
                    Some(namespace).filter(|it| !it.is_empty())?
                } else {
                    ""
                };
                match self.snapshot.untyped(&kind.resource, namespace, name)? {
                    Lookup::Found(untyped) => {
                        Some(self.findings(Custom { kind, untyped }, visited))
                    }
                    Lookup::Absent if message.contains(name) => {
                        let missing = ObjectRef::new(&kind.resource.group, word, namespace, name);
                        let cause = Cause::new(
                            Reason::MissingReference,
                            &missing,
                            format!("the {word} {name} does not exist"),
                        )
                        .evidence(message)
                        .lines(self.snapshot.similar(&kind.resource, namespace, name))
                        .fix(
                            "Create it, or correct the reference.",
                            object.change("edit", ""),
                        );
                        Some(vec![cause.into()])
                    }
                    Lookup::Absent => None,
                }
            });
        found.flatten().collect()
    }
}

/// Adds the references below `value`, which is the field `key`, each with the kind that it names. By convention a
/// reference is a field whose name ends in `Ref`. It has a `kind`, unless the field's own name tells the kind.
fn collect_references<'a>(value: &'a Value, key: &str, found: &mut Vec<(&'a str, &'a Value)>) {
    use k8s_openapi::Resource;
    let lower = key.to_lowercase();
    let implied = [
        ("secretref", Secret::KIND),
        ("secretkeyref", Secret::KIND),
        ("configmapref", ConfigMap::KIND),
    ];
    let implied = implied
        .into_iter()
        .find(|(end, _)| lower.ends_with(end))
        .map(|(_, kind)| kind);
    match value {
        Value::Object(_) if key.ends_with("Ref") => {
            found.extend(value["kind"].as_str().or(implied).map(|kind| (kind, value)))
        }
        Value::Object(fields) => fields
            .iter()
            .for_each(|(key, it)| collect_references(it, key, found)),
        Value::Array(items) => items
            .iter()
            .for_each(|it| collect_references(it, key.trim_end_matches('s'), found)),
        _ => {}
    }
}
