//! Sets of field paths, stored as a trie and serialized as upstream's `FieldsV1`.
//!
//! Invariant: a node that is not a member has members below it. The nodes of a set are sorted, and their elements differ.

use std::collections::BTreeMap;
use std::fmt;

use corten_json::{Map, Text, Value};

/// One step of a path, in upstream's order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Element {
    /// A field or a key of a map.
    Field(Text),
    /// An item of a list, by the fields that identify it: a JSON object with its keys sorted.
    Key(Text),
    /// An item of a set, as JSON.
    Value(Text),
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
            "k" if is_plain_key(rest) => Some(Self::Key(rest.into())),
            "k" => canonical(rest).map(Self::Key),
            "v" => canonical(rest).map(Self::Value),
            "i" => rest.parse().ok().map(Self::Index),
            _ => None,
        }
    }

    fn text(&self) -> Text {
        match self {
            Self::Field(name) => corten_json::concat(&["f:", name]),
            Self::Key(key) => corten_json::concat(&["k:", key]),
            Self::Value(value) => corten_json::concat(&["v:", value]),
            Self::Index(index) => format!("i:{index}").into(),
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
pub(super) fn canonical(mut value: Value) -> Text {
    if let Value::Object(map) = &mut value {
        map.sort_keys();
    }
    value.to_string().into()
}

/// The key of a list item that one string identifies, as nearly all are; `None` if it needs escapes.
pub(super) fn plain_key(name: &str, value: &str) -> Option<Text> {
    (is_plain(name) && is_plain(value))
        .then(|| corten_json::concat(&["{\"", name, "\":\"", value, "\"}"]))
}

fn is_plain_key(text: &str) -> bool {
    let inner = text
        .strip_prefix("{\"")
        .and_then(|it| it.strip_suffix("\"}"));
    let parts = inner.and_then(|it| it.split_once('"'));
    parts.is_some_and(|(name, rest)| {
        is_plain(name) && rest.strip_prefix(":\"").is_some_and(is_plain)
    })
}

fn is_plain(text: &str) -> bool {
    text.bytes()
        .all(|it| it >= b' ' && it != b'"' && it != b'\\')
}

/// Whether a node of `FieldsV1` is a member itself.
fn is_member(node: &Value) -> bool {
    node.as_object()
        .is_some_and(|it| it.is_empty() || it.contains_key("."))
}

/// A set of paths.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Set {
    nodes: Vec<Node>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Node {
    element: Element,
    member: bool,
    below: Set,
}

impl Node {
    fn add(&mut self, other: &Self) {
        self.member |= other.member;
        self.below = std::mem::take(&mut self.below).union(&other.below);
    }
}

/// A set whose elements are still in any order. Most sets have a few, so one sort is cheaper than a tree.
#[derive(Default)]
pub(super) struct SetBuilder(Vec<Node>);

impl SetBuilder {
    /// Puts an element in, with what is below it.
    pub(super) fn put(&mut self, element: Element, member: bool, below: Set) {
        if member || !below.is_empty() {
            self.0.push(Node {
                element,
                member,
                below,
            });
        }
    }

    pub(super) fn build(mut self) -> Set {
        self.0.sort_by(|a, b| a.element.cmp(&b.element));
        let count = self.0.len();
        self.0.dedup_by(|later, first| {
            let is_same = later.element == first.element;
            if is_same {
                first.member |= later.member;
                first.below.nodes.append(&mut later.below.nodes);
            }
            is_same
        });
        // What is below repeated elements is sorted once, because a union for each takes quadratic time.
        if self.0.len() < count {
            for node in &mut self.0 {
                node.below = Self(std::mem::take(&mut node.below.nodes)).build();
            }
        }
        Set { nodes: self.0 }
    }
}

impl Set {
    /// Whether it has no members.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    fn position(&self, element: &Element) -> Option<usize> {
        self.nodes
            .binary_search_by(|it| it.element.cmp(element))
            .ok()
    }

    fn get(&self, element: &Element) -> Option<&Node> {
        Some(&self.nodes[self.position(element)?])
    }

    /// Whether the element itself is a member.
    pub(super) fn has(&self, element: &Element) -> bool {
        self.get(element).is_some_and(|node| node.member)
    }

    /// What is below an element.
    pub(super) fn below(&self, element: &Element) -> Option<&Set> {
        let below = &self.get(element)?.below;
        (!below.is_empty()).then_some(below)
    }

    /// The elements here, with what is below.
    pub(super) fn elements(&self) -> impl Iterator<Item = (&Element, bool, &Set)> {
        self.nodes
            .iter()
            .map(|node| (&node.element, node.member, &node.below))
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
        let is_first = |node: &Node| matches!(&node.element, Element::Field(name) if name == first);
        let Some(at) = self.nodes.iter().position(is_first) else {
            return;
        };
        let node = &mut self.nodes[at];
        if rest.is_empty() {
            node.member = false;
        } else {
            node.below.remove(rest);
        }
        if !node.member && node.below.is_empty() {
            self.nodes.remove(at);
        }
    }

    /// Paths of either.
    #[must_use]
    pub fn union(mut self, other: &Self) -> Self {
        let mut more = Vec::new();
        for theirs in &other.nodes {
            match self.position(&theirs.element) {
                Some(at) => self.nodes[at].add(theirs),
                None => more.push(theirs.clone()),
            }
        }
        if more.is_empty() {
            return self;
        }
        self.nodes.append(&mut more);
        SetBuilder(self.nodes).build()
    }

    /// Paths of any. They are joined in halves, because adding many sets one by one takes quadratic time.
    pub(super) fn union_of(mut sets: Vec<Self>) -> Self {
        if sets.len() <= 1 {
            return sets.pop().unwrap_or_default();
        }
        let later = sets.split_off(sets.len() / 2);
        Self::union_of(sets).union(&Self::union_of(later))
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
        let (nothing, mut out) = (Self::default(), SetBuilder::default());
        for node in &self.nodes {
            let theirs = other.get(&node.element);
            out.put(
                node.element.clone(),
                member(node.member, theirs.is_some_and(|it| it.member)),
                below(&node.below, theirs.map_or(&nothing, |it| &it.below)),
            );
        }
        out.build()
    }

    /// All members, as people read them: `.spec.replicas`.
    pub fn paths(&self) -> Vec<String> {
        let mut out = Vec::new();
        self.visit(&mut String::new(), &mut |path: &str| {
            out.push(path.to_owned());
            true
        });
        out
    }

    /// Calls `goes_on` with `path` followed by each of [`Self::paths`]. Stops and returns false once that does.
    pub(super) fn visit(&self, path: &mut String, goes_on: &mut dyn FnMut(&str) -> bool) -> bool {
        for node in &self.nodes {
            let before = path.len();
            path.push_str(&node.element.to_string());
            if (node.member && !goes_on(path.as_str())) || !node.below.visit(path, goes_on) {
                return false;
            }
            path.truncate(before);
        }
        true
    }

    /// The number of members.
    pub(super) fn count(&self) -> usize {
        let nodes = self.nodes.iter();
        nodes
            .map(|node| usize::from(node.member) + node.below.count())
            .sum()
    }

    /// The number of members that a `FieldsV1` has too. Only the paths of this set are followed.
    pub(super) fn count_in(&self, fields: &Value) -> usize {
        let fields = fields.as_object().filter(|_| !self.is_empty());
        let counts = fields.into_iter().flatten().filter_map(|(key, theirs)| {
            let node = self.get(&Element::parse(key)?)?;
            Some(usize::from(node.member && is_member(theirs)) + node.below.count_in(theirs))
        });
        counts.sum()
    }

    /// Serializes to `FieldsV1`.
    pub fn to_json(&self) -> Value {
        self.to_node(false)
    }

    fn to_node(&self, member: bool) -> Value {
        let own = (member && !self.is_empty()).then(|| (Text::new_inline("."), Map::new().into()));
        let below = self.nodes.iter();
        let below = below.map(|node| (node.element.text(), node.below.to_node(node.member)));
        own.into_iter().chain(below).collect()
    }

    /// Parses `FieldsV1`; `None` if it is malformed.
    pub fn from_json(value: &Value) -> Option<Self> {
        let mut set = SetBuilder::default();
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
        Some(set.build())
    }
}
