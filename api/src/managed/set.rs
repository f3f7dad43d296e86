//! Sets of field paths, stored as a trie and serialized as upstream's `FieldsV1`.
//!
//! Invariant: a node that is not a member has members below it.

use std::collections::BTreeMap;
use std::fmt;

use corten_json::{Map, Text, Value};

/// One step of a path, in upstream's order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Element {
    /// A field or a key of a map.
    Field(Text),
    /// An item of a list, by the fields that identify it: a JSON object with its keys sorted.
    Key(String),
    /// An item of a set, as JSON.
    Value(String),
    /// A list item by index. Only parsed, never produced.
    Index(u64),
}

impl Element {
    fn parse(text: &str) -> Option<Self> {
        let (kind, rest) = text.split_once(':')?;
        let canonical = |text: &str| {
            let value: Value = serde_json::from_str(text).ok()?;
            Some(canonical(value))
        };
        match kind {
            "f" => Some(Self::Field(rest.into())),
            "k" => canonical(rest).map(Self::Key),
            "v" => canonical(rest).map(Self::Value),
            "i" => rest.parse().ok().map(Self::Index),
            _ => None,
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Field(name) => ["f:", name].concat(),
            Self::Key(key) => ["k:", key].concat(),
            Self::Value(value) => ["v:", value].concat(),
            Self::Index(index) => format!("i:{index}"),
        }
    }
}

impl fmt::Display for Element {
    /// As messages about conflicts write paths.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Value(value) => write!(f, "[={value}]"),
            Self::Index(index) => write!(f, "[{index}]"),
            Self::Key(key) => {
                let keys: BTreeMap<String, Value> = serde_json::from_str(key).unwrap_or_default();
                let keys: Vec<String> = keys
                    .iter()
                    .map(|(name, value)| format!("{name}={value}"))
                    .collect();
                write!(f, "[{}]", keys.join(","))
            }
        }
    }
}

/// JSON with sorted keys, so that equal values have equal strings.
pub(super) fn canonical(mut value: Value) -> String {
    if let Value::Object(map) = &mut value {
        map.sort_keys();
    }
    value.to_string()
}

/// Whether a node of `FieldsV1` is a member itself.
fn is_member(node: &Value) -> bool {
    node.as_object()
        .is_some_and(|it| it.is_empty() || it.contains_key("."))
}

/// A set of paths.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Set {
    nodes: BTreeMap<Element, Node>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Node {
    member: bool,
    below: Set,
}

impl Node {
    fn is_empty(&self) -> bool {
        !self.member && self.below.is_empty()
    }
}

impl Set {
    /// Whether it has no members.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Puts an element in, with what is below it.
    pub(super) fn put(&mut self, element: Element, member: bool, below: Set) {
        if !member && below.is_empty() {
            return;
        }
        let node = self.nodes.entry(element).or_default();
        node.member |= member;
        if node.below.is_empty() {
            node.below = below;
        } else {
            node.below = std::mem::take(&mut node.below).union(&below);
        }
    }

    /// Whether the element itself is a member.
    pub(super) fn has(&self, element: &Element) -> bool {
        self.nodes.get(element).is_some_and(|node| node.member)
    }

    /// What is below an element.
    pub(super) fn below(&self, element: &Element) -> Option<&Set> {
        let below = &self.nodes.get(element)?.below;
        (!below.is_empty()).then_some(below)
    }

    /// The elements here, with what is below.
    pub(super) fn elements(&self) -> impl Iterator<Item = (&Element, bool, &Set)> {
        self.nodes
            .iter()
            .map(|(element, node)| (element, node.member, &node.below))
    }

    /// Whether a path of fields is a member.
    pub(super) fn has_path(&self, path: &[&str]) -> bool {
        let field = |name: &str| Element::Field(name.into());
        match path {
            [] => false,
            [last] => self.has(&field(last)),
            [first, rest @ ..] => self
                .below(&field(first))
                .is_some_and(|below| below.has_path(rest)),
        }
    }

    /// Takes one path of fields out; what is below it stays.
    pub(super) fn remove(&mut self, path: &[&str]) {
        let Some((first, rest)) = path.split_first() else {
            return;
        };
        let element = Element::Field((*first).into());
        let Some(node) = self.nodes.get_mut(&element) else {
            return;
        };
        if rest.is_empty() {
            node.member = false;
        } else {
            node.below.remove(rest);
        }
        if node.is_empty() {
            self.nodes.remove(&element);
        }
    }

    /// Paths of either.
    #[must_use]
    pub fn union(mut self, other: &Self) -> Self {
        for (element, theirs) in &other.nodes {
            let node = self.nodes.entry(element.clone()).or_default();
            node.member |= theirs.member;
            node.below = std::mem::take(&mut node.below).union(&theirs.below);
        }
        self
    }

    /// Paths of this one that the other has not.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.combine(other, |mine, theirs| mine && !theirs, Self::difference)
    }

    /// Paths of both.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.combine(other, |mine, theirs| mine && theirs, Self::intersection)
    }

    fn combine(
        &self,
        other: &Self,
        member: fn(bool, bool) -> bool,
        below: fn(&Self, &Self) -> Self,
    ) -> Self {
        let nothing = Node::default();
        let mut out = Self::default();
        for (element, node) in &self.nodes {
            let theirs = other.nodes.get(element).unwrap_or(&nothing);
            out.put(
                element.clone(),
                member(node.member, theirs.member),
                below(&node.below, &theirs.below),
            );
        }
        out
    }

    /// All members, as people read them: `.spec.replicas`.
    pub fn paths(&self) -> Vec<String> {
        let mut out = Vec::new();
        self.collect(&mut String::new(), &mut out);
        out
    }

    fn collect(&self, path: &mut String, out: &mut Vec<String>) {
        for (element, node) in &self.nodes {
            let before = path.len();
            path.push_str(&element.to_string());
            if node.member {
                out.push(path.clone());
            }
            node.below.collect(path, out);
            path.truncate(before);
        }
    }

    /// The number of members.
    pub(super) fn count(&self) -> usize {
        let nodes = self.nodes.values();
        nodes
            .map(|node| usize::from(node.member) + node.below.count())
            .sum()
    }

    /// The number of members that a `FieldsV1` has too. Only the paths of this set are followed.
    pub(super) fn count_in(&self, fields: &Value) -> usize {
        let fields = fields.as_object().filter(|_| !self.is_empty());
        let counts = fields.into_iter().flatten().filter_map(|(key, theirs)| {
            let node = self.nodes.get(&Element::parse(key)?)?;
            Some(usize::from(node.member && is_member(theirs)) + node.below.count_in(theirs))
        });
        counts.sum()
    }

    /// Serializes to `FieldsV1`.
    pub fn to_json(&self) -> Value {
        self.to_node(false)
    }

    fn to_node(&self, member: bool) -> Value {
        let own = (member && !self.is_empty()).then(|| (".".to_owned(), Map::new().into()));
        let below = self.nodes.iter();
        let below = below.map(|(element, node)| (element.text(), node.below.to_node(node.member)));
        own.into_iter().chain(below).collect()
    }

    /// Parses `FieldsV1`; `None` if it is malformed.
    pub fn from_json(value: &Value) -> Option<Self> {
        let mut set = Self::default();
        for (key, below) in value.as_object()? {
            if key == "." {
                continue; // the parent has seen it
            }
            set.put(
                Element::parse(key)?,
                is_member(below),
                Self::from_json(below)?,
            );
        }
        Some(set)
    }
}
