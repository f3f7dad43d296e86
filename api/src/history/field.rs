//! The differences between two versions of an object, field by field. Null counts as absent.
//!
//! Invariant: applying `diff(a, b)` to `a` gives `b`, apart from what the server and its controllers maintain.

use corten_json::{Map, Value};
use serde::{Deserialize, Serialize};

use crate::json::{Get, NULL};
use crate::kinds::apps::daemon_set::TEMPLATE_GENERATION;
use crate::rules::keys::{CONFIG_DIGESTS, CONFIG_REPORT, DEPLOYMENT_REVISION, HOST_REPORT};

/// Annotations in which controllers record status rather than configuration. They are ignored when the change history
/// compares two versions of an object.
const BOOKKEEPING: [&str; 5] = [
    DEPLOYMENT_REVISION,
    TEMPLATE_GENERATION,
    CONFIG_DIGESTS,
    CONFIG_REPORT,
    HOST_REPORT,
];
/// The maximum length in characters of a value that the description of a changed field shows.
const VALUE_CHARS_MAX: usize = 48;

/// The memory that the field paths of one diff may take. Each path repeats the keys of its ancestors, so together they
/// can be far larger than the object.
const PATH_BYTES_MAX: usize = 4 << 20;

/// One field that differs between two versions of an object, with its old and new value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Field {
    /// The keys and indexes that lead from the object's root to the changed field.
    pub path: Vec<Segment>,
    /// The field's value before the change. Null if the field was added.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub old: Value,
    /// The field's value after the change. Null if the field was removed.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub new: Value,
}

/// One step of the path to a field in a JSON object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Segment {
    /// The index of an item in a JSON array.
    Index(usize),
    /// The key of a field in a JSON object.
    Key(String),
}

/// A borrowed segment of the current path during a diff, so that only the paths of fields that differ are allocated.
enum Step<'a> {
    Index(usize),
    Key(&'a str),
}

/// Lists the fields that differ between two versions of an object, ignoring `status` and the metadata that clients
/// cannot change.
///
/// An array is reported as one changed field, unless it keeps its length and the names of its items. If tens of
/// thousands of fields differ, each top-level field except `metadata` is reported as a whole.
pub fn diff(old: &Value, new: &Value) -> Vec<Field> {
    let mut found = Found::default();
    compare(&mut Vec::new(), old, new, &mut found);
    if found.is_too_large() {
        found = Found {
            is_coarse: true,
            ..Found::default()
        };
        compare(&mut Vec::new(), old, new, &mut found);
    }
    found.fields
}

#[derive(Default)]
struct Found {
    fields: Vec<Field>,
    path_bytes: usize,
    is_coarse: bool,
}

impl Found {
    fn is_too_large(&self) -> bool {
        !self.is_coarse && self.path_bytes > PATH_BYTES_MAX
    }

    fn add(&mut self, path: &[Step<'_>], old: &Value, new: &Value) {
        if old == new {
            return;
        }
        for step in path {
            self.path_bytes += size_of::<Segment>();
            if let Step::Key(key) = step {
                self.path_bytes += key.len();
            }
        }
        self.fields.push(Field {
            path: path.iter().map(Step::owned).collect(),
            old: old.clone(),
            new: new.clone(),
        });
    }
}

fn compare<'a>(path: &mut Vec<Step<'a>>, old: &'a Value, new: &'a Value, found: &mut Found) {
    if found.is_too_large() {
        return;
    }
    if found.is_coarse
        && !matches!(
            path[..],
            [] | [Step::Key("metadata")] | [Step::Key("metadata"), _]
        )
    {
        return found.add(path, old, new);
    }
    // Labels and annotations have many writers, so each key is reported as a field of its own, even when the whole map
    // is added or removed.
    let is_open = matches!(
        path[..],
        [
            ..,
            Step::Key("metadata"),
            Step::Key("labels" | "annotations")
        ]
    ) && [old, new].iter().all(|it| it.is_object() || it.is_null());
    match (old, new) {
        (Value::Object(old), Value::Object(new)) if old.ptr_eq(new) => {}
        _ if is_open || (old.is_object() && new.is_object()) => {
            let fields = |it: &'a Value| it.as_object().into_iter().flat_map(Map::iter);
            let added = fields(new).filter(|(key, _)| old.get(key.as_str()).is_none());
            let pairs = fields(old).map(|(key, value)| (key, value, new.at(key)));
            for (key, old, new) in pairs.chain(added.map(|(key, value)| (key, &NULL, value))) {
                path.push(Step::Key(key));
                if !is_ignored(path) && old != new {
                    compare(path, old, new, found);
                }
                path.pop();
            }
        }
        (Value::Array(old), Value::Array(new)) if have_same_items(old, new) => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                path.push(Step::Index(index));
                compare(path, old, new, found);
                path.pop();
            }
        }
        _ => found.add(path, old, new),
    }
}

fn have_same_items(old: &[Value], new: &[Value]) -> bool {
    let is_same = |(old, new): (&Value, &Value)| {
        old.is_object() && new.is_object() && old.at("name") == new.at("name")
    };
    old.len() == new.len() && old.iter().zip(new).all(is_same)
}

fn is_ignored(path: &[Step<'_>]) -> bool {
    match path {
        [Step::Key("status" | "apiVersion" | "kind")] => true,
        [Step::Key("metadata"), Step::Key(key)] => !matches!(
            *key,
            "labels" | "annotations" | "finalizers" | "ownerReferences"
        ),
        [
            Step::Key("metadata"),
            Step::Key("annotations"),
            Step::Key(key),
        ] => BOOKKEEPING.contains(key),
        _ => false,
    }
}

impl Step<'_> {
    fn owned(&self) -> Segment {
        match self {
            Self::Index(index) => Segment::Index(*index),
            Self::Key(key) => Segment::Key((*key).to_owned()),
        }
    }
}

impl Field {
    /// The value of this field in `object`; null if it has none.
    pub fn of<'a>(&self, object: &'a Value) -> &'a Value {
        self.path
            .iter()
            .fold(object, |value, segment| match segment {
                Segment::Index(index) => value.get(*index).unwrap_or(&NULL),
                Segment::Key(key) => value.at(key),
            })
    }

    /// Sets this field in `object` to its new value, creating missing parent objects. Does nothing if an array on the
    /// path is too short.
    pub fn apply(&self, object: &mut Value) {
        let mut slot = object;
        for (position, segment) in self.path.iter().enumerate() {
            let next = match segment {
                Segment::Index(index) => slot.get_mut(*index),
                Segment::Key(key) if self.new.is_null() && position + 1 == self.path.len() => {
                    return drop(slot.as_object_mut().map(|it| it.remove(key)));
                }
                Segment::Key(key) if self.new.is_null() => slot.get_mut(key.as_str()),
                Segment::Key(key) => {
                    if slot.is_null() {
                        *slot = Value::Object(Map::new());
                    }
                    slot.as_object_mut()
                        .map(|it| it.get_or_insert(key, Value::Null))
                }
            };
            let Some(next) = next else { return };
            slot = next;
        }
        *slot = self.new.clone();
    }

    /// The change that undoes this field's change: the same path, with the old and new values swapped.
    pub fn inverse(&self) -> Self {
        Self {
            path: self.path.clone(),
            old: self.new.clone(),
            new: self.old.clone(),
        }
    }

    /// Whether this field is the annotation `name` in the object's top-level metadata.
    pub fn is_annotation(&self, name: &str) -> bool {
        matches!(&self.path[..], [Segment::Key(a), Segment::Key(b), Segment::Key(c)] if a == "metadata" && b == "annotations" && c == name)
    }

    /// The path as in `containers[0].image`, without the `spec` and `template` that most paths begin with.
    /// The path of a template's metadata keeps its `template`, to tell it from the object's own metadata.
    pub fn name(&self) -> String {
        let is_common = |it: &&Segment| matches!(it, Segment::Key(key) if ["spec", "template", "jobTemplate"].contains(&key.as_str()));
        let mut common = self.path.iter().take_while(is_common).count();
        if matches!(self.path.get(common), Some(Segment::Key(key)) if key == "metadata") {
            common = common.saturating_sub(1);
        }
        let mut name = String::new();
        for segment in &self.path[common.min(self.path.len().saturating_sub(1))..] {
            match segment {
                Segment::Index(index) => name.push_str(&format!("[{index}]")),
                Segment::Key(key) if name.is_empty() => name.push_str(key),
                Segment::Key(key) => name.push_str(&format!(".{key}")),
            }
        }
        name
    }

    /// Describes the field's change as in `replicas: 3 -> 1`. The values are shown only if they are short and
    /// `is_secret` is false.
    pub(super) fn describe(&self, is_secret: bool) -> String {
        let short = |value: &Value| {
            let text = value
                .as_str()
                .filter(|it| !it.is_empty())
                .map_or_else(|| value.to_string(), str::to_owned);
            (!is_secret && text.chars().nth(VALUE_CHARS_MAX).is_none() && !text.contains('\n'))
                .then_some(text)
        };
        let name = self.name();
        match (short(&self.old), short(&self.new)) {
            (_, Some(new)) if self.old.is_null() => format!("{name}: {new} added"),
            _ if self.old.is_null() => format!("{name} added"),
            _ if self.new.is_null() => format!("{name} removed"),
            (Some(old), Some(new)) => format!("{name}: {old} -> {new}"),
            _ => format!("{name} changed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;
    use proptest::prelude::*;

    use super::super::summary;
    use super::*;

    fn tree() -> impl Strategy<Value = Value> {
        (0..3_i64)
            .prop_map(|it| json!(it))
            .prop_recursive(4, 24, 3, |inner| {
                let keys = prop::sample::select(&["a", "b", "name"][..]);
                prop_oneof![
                    prop::collection::vec(inner.clone(), 0..3).prop_map(Value::Array),
                    prop::collection::btree_map(keys, inner, 0..3).prop_map(|it| Value::of(&it)),
                ]
            })
    }

    proptest! {
        #[test]
        fn a_diff_leads_to_the_new_object_and_its_inverse_back(old in tree(), new in tree()) {
            let old = json!({"spec": old});
            let new = json!({"spec": new});
            let fields = diff(&old, &new);
            let mut object = old.clone();
            fields.iter().for_each(|it| it.apply(&mut object));
            prop_assert_eq!(&object, &new);
            fields.iter().for_each(|it| it.inverse().apply(&mut object));
            prop_assert_eq!(&object, &old);
        }
    }

    #[test]
    fn a_diff_is_not_much_larger_than_its_objects() {
        let object = |value: u8| {
            let leaves = (0..100).map(|key| (key.to_string(), value));
            let leaves: std::collections::BTreeMap<_, _> = leaves.collect();
            let mut spec = json!({});
            spec["k".repeat(PATH_BYTES_MAX / 50).as_str()] = Value::of(&leaves);
            json!({"metadata": {"generation": value}, "spec": spec})
        };
        let fields = diff(&object(1), &object(2));
        assert_eq!(Vec::from_iter(fields.iter().map(Field::name)), ["spec"]);
    }

    #[test]
    fn what_the_server_and_controllers_maintain_is_no_difference() {
        let old =
            json!({"metadata": {"generation": 1, "resourceVersion": "1"}, "status": {"a": 1}});
        let new = json!({"metadata": {"generation": 2, "annotations": {DEPLOYMENT_REVISION: "2"}, "managedFields": [1]}});
        assert_eq!(diff(&old, &new), []);
    }

    #[test]
    fn a_label_of_a_template_is_not_named_like_one_of_the_object() {
        let labelled = |value: &str| {
            let metadata = json!({"labels": {"v": value}});
            json!({"metadata": metadata.clone(), "spec": {"template": {"metadata": metadata}}})
        };
        assert_eq!(
            summary(&diff(&labelled("a"), &labelled("b")), false),
            "metadata.labels.v: a -> b, template.metadata.labels.v: a -> b"
        );
    }

    #[test]
    fn a_summary_has_short_values_unless_they_are_secret() {
        let spec =
            |cpu: &str| json!({"template": {"spec": {"containers": [{"name": "c", "cpu": cpu}]}}});
        let old = json!({"metadata": {}, "spec": spec("500m"), "text": "a\nb"});
        let new = json!({"metadata": {"labels": {"a": "b"}}, "spec": spec("2"), "text": "a"});
        let fields = diff(&old, &new);
        assert_eq!(
            summary(&fields, false),
            "metadata.labels.a: b added, containers[0].cpu: 500m -> 2, text changed"
        );
        assert_eq!(
            summary(&fields, true),
            "metadata.labels.a added, containers[0].cpu changed, text changed"
        );
    }
}
