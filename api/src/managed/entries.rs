//! The entries of `metadata.managedFields`.
//!
//! Invariant: there is one entry per writer, and no entry is empty.

use std::collections::BTreeMap;

use corten_json::{Map, Text, Value, json};

use super::set::Set;
use super::versions::VersionedChanges;

/// The maximum number of Update entries. Older ones are merged, so that objects do not grow with each new manager name.
const UPDATERS_MAX: usize = 10;
/// The manager into which the oldest entries are merged.
const ANCIENT: &str = "ancient-changes";

/// The type of write. Entries are sorted in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operation {
    /// By server-side apply.
    Apply,
    /// In any other way.
    Update,
}

impl Operation {
    fn text(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

/// The identity of a managedFields entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Writer {
    /// The name that the client gave.
    pub manager: String,
    /// Apply or Update.
    pub operation: Operation,
    /// The version in which the fields are named.
    pub api_version: String,
    /// The subresource written to, or empty.
    pub subresource: String,
}

impl Writer {
    /// Whether both share an entry.
    fn is(&self, other: &Self) -> bool {
        self.key() == other.key()
    }

    /// What identifies an entry. For Apply the API version is ignored.
    fn key(&self) -> (&str, Operation, &str, &str) {
        let version = match self.operation {
            Operation::Apply => "",
            Operation::Update => self.api_version.as_str(),
        };
        let (manager, subresource) = (self.manager.as_str(), self.subresource.as_str());
        (manager, self.operation, subresource, version)
    }

    /// The name used in conflict messages.
    pub(super) fn described(&self) -> String {
        let mut text = format!("{:?}", self.manager);
        if !self.subresource.is_empty() {
            text.push_str(&format!(" with subresource {:?}", self.subresource));
        }
        if self.operation == Operation::Update {
            text.push_str(&format!(" using {}", self.api_version));
        }
        text
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) writer: Writer,
    /// As `FieldsV1`. Most writes change no set, so it is parsed only where it must be.
    fields: Value,
    /// When the set last changed, as text of RFC 3339; it sorts by time.
    time: Text,
}

impl Entry {
    pub(super) fn set(&self) -> Set {
        Set::from_json(&self.fields).unwrap_or_default()
    }

    fn is_empty(&self) -> bool {
        self.fields.as_object().is_none_or(Map::is_empty)
    }

    fn remove(&mut self, gone: &Set) {
        if gone.count_in(&self.fields) > 0 {
            self.fields = self.set().difference(gone).to_json();
        }
    }
}

/// All managers of an object.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Managers {
    entries: Vec<Entry>,
}

impl Managers {
    /// Reads a stored object's managedFields. Empty if they are absent or malformed.
    pub fn of(object: &Value) -> Self {
        Self::read_stored(&object["metadata"]["managedFields"]).unwrap_or_default()
    }

    /// Reads a client's list, and gives its sets their canonical form. `None` if it is malformed.
    pub fn read(list: &Value) -> Option<Self> {
        let mut managers = Self::read_stored(list)?;
        for entry in &mut managers.entries {
            entry.fields = Set::from_json(&entry.fields)?.to_json();
        }
        Some(managers)
    }

    fn read_stored(list: &Value) -> Option<Self> {
        let entries = list.as_array()?.iter().map(read_entry);
        Some(Self {
            entries: entries.collect::<Option<_>>()?,
        })
    }

    /// Interprets managedFields sent by a client: a list replaces the live entries, a single empty entry clears them,
    /// and absence keeps them.
    pub fn given(given: Option<&Value>, live: &Value) -> Self {
        let list = given.and_then(Value::as_array);
        if let Some([Value::Object(only)]) = list.map(Vec::as_slice)
            && only.is_empty()
        {
            return Self::default();
        }
        let changed = given.filter(|given| **given != live["metadata"]["managedFields"]);
        match changed.and_then(Self::read) {
            Some(managers) if !managers.entries.is_empty() => managers,
            _ => Self::of(live),
        }
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether a manager that uses `api_version` owns the field at a path such as `.spec.replicas`.
    pub fn owns(&self, api_version: &str, path: &str) -> bool {
        let path: Vec<&str> = path.split('.').skip(1).collect();
        self.entries()
            .any(|entry| entry.writer.api_version == api_version && entry.set().has_path(&path))
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    pub(super) fn entry_of(&self, writer: &Writer) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.writer.is(writer))
    }

    /// All entries except the writer's.
    pub(super) fn others(&self, writer: &Writer) -> impl Iterator<Item = &Entry> {
        self.entries
            .iter()
            .filter(move |entry| !entry.writer.is(writer))
    }

    /// Everything that anybody owns, when all write one version.
    #[cfg(test)]
    pub(super) fn all(&self) -> Set {
        self.entries
            .iter()
            .fold(Set::default(), |all, entry| all.union(&entry.set()))
    }

    /// Removes the changed and removed fields from the entries of others. An updater loses what it removed, too.
    pub(super) fn take_from_others(&mut self, writer: &Writer, seen: &VersionedChanges) {
        if seen.own().is_nothing() {
            return;
        }
        // A client may have sent several entries for one writer. The first is the one that grows.
        let own = self.entries.iter().position(|it| it.writer.is(writer));
        for (at, entry) in self.entries.iter_mut().enumerate() {
            let (done, is_other) = (seen.by(&entry.writer.api_version), own != Some(at));
            if is_other {
                entry.remove(&done.changed);
            }
            if is_other || writer.operation == Operation::Update {
                entry.remove(&done.removed);
            }
        }
        self.entries.retain(|entry| !entry.is_empty());
    }

    /// Adds fields to what a manager owns.
    pub(super) fn add(&mut self, writer: &Writer, set: &Set, now: &str) {
        let known = self
            .entries
            .iter_mut()
            .find(|entry| entry.writer.is(writer));
        if let Some(entry) = known {
            if set.count_in(&entry.fields) < set.count() {
                entry.fields = entry.set().union(set).to_json();
            }
            entry.time = now.into();
            return;
        }
        self.push(writer, set, now);
    }

    /// Replaces what a manager owns.
    pub(super) fn replace(&mut self, writer: &Writer, set: &Set, now: &str) {
        self.entries.retain(|entry| !entry.writer.is(writer));
        if !set.is_empty() {
            self.push(writer, set, now);
        }
    }

    fn push(&mut self, writer: &Writer, set: &Set, now: &str) {
        self.entries.push(Entry {
            writer: writer.clone(),
            fields: set.to_json(),
            time: now.into(),
        });
    }

    /// Folds the oldest updaters into one when there are too many.
    pub(super) fn cap(&mut self) {
        let updaters = |entry: &&Entry| entry.writer.operation == Operation::Update;
        let count = self.entries.iter().filter(updaters).count();
        if count <= UPDATERS_MAX {
            return;
        }
        // The updaters come last, and the oldest of them first.
        self.entries
            .sort_by_key(|entry| (entry.writer.operation, entry.time.clone()));
        let (first, last) = (
            self.entries.len() - count,
            self.entries.len() - UPDATERS_MAX,
        );
        let writer = Writer {
            manager: ANCIENT.to_owned(),
            subresource: String::new(),
            ..self.entries[last].writer.clone()
        };
        let time = self.entries[last].time.clone();
        let folded = self.entries.drain(first..=last);
        let set = Set::union_of(folded.map(|entry| entry.set()).collect());
        self.push(&writer, &set, &time);
    }

    /// Whether both know the same managers with the same fields, whenever they wrote.
    pub fn owns_the_same(&self, other: &Self) -> bool {
        let mut theirs = BTreeMap::new();
        for entry in &other.entries {
            theirs.entry(entry.writer.key()).or_insert(entry);
        }
        self.entries.len() == other.entries.len()
            && self.entries.iter().all(|entry| {
                theirs
                    .get(&entry.writer.key())
                    .is_some_and(|it| it.fields == entry.fields || it.set() == entry.set())
            })
    }

    /// The JSON form; null if there are no entries.
    pub fn to_json(&self) -> Value {
        let mut entries: Vec<&Entry> = self.entries.iter().collect();
        entries.sort_by_key(|&Entry { writer, time, .. }| {
            (
                writer.operation,
                time,
                &writer.manager,
                &writer.api_version,
                &writer.subresource,
            )
        });
        let list: Vec<Value> = entries.into_iter().map(entry_json).collect();
        if list.is_empty() {
            Value::Null
        } else {
            Value::Array(list)
        }
    }
}

fn read_entry(entry: &Value) -> Option<Entry> {
    let text = |name: &str| entry[name].as_str().unwrap_or("").to_owned();
    let operation = match entry["operation"].as_str()? {
        "Apply" => Operation::Apply,
        "Update" => Operation::Update,
        _ => return None,
    };
    Some(Entry {
        writer: Writer {
            manager: text("manager"),
            operation,
            api_version: text("apiVersion"),
            subresource: text("subresource"),
        },
        fields: entry["fieldsV1"].as_object()?.clone().into(),
        time: entry["time"].as_str().unwrap_or("").into(),
    })
}

fn entry_json(entry: &Entry) -> Value {
    let writer = &entry.writer;
    let mut out = Map::with_capacity(7);
    out.insert("manager", json!(writer.manager));
    out.insert("operation", json!(writer.operation.text()));
    out.insert("apiVersion", json!(writer.api_version));
    if !entry.time.is_empty() {
        out.insert("time", json!(entry.time));
    }
    out.insert("fieldsType", json!("FieldsV1"));
    out.insert("fieldsV1", entry.fields.clone());
    if !writer.subresource.is_empty() {
        out.insert("subresource", json!(writer.subresource));
    }
    Value::Object(out)
}
