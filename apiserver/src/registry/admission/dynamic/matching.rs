//! Decides which requests a webhook, policy or binding applies to, and indexes them by their rules. No IO.
//!
//! Invariant: the index may name too many candidates, but never too few.

use std::collections::HashMap;

use corten_api::handle::Descriptor;
use corten_api::json::Get;
use corten_api::selector::LabelSelector;
use corten_json::Value;

use super::{Operation, Review};

const ANY: &str = "*";
const OPERATIONS: [Operation; 4] = [
    Operation::Create,
    Operation::Update,
    Operation::Delete,
    Operation::Connect,
];

/// The rules and selectors of a webhook, or a `MatchResources`.
pub(super) struct Matcher {
    /// Empty matches everything, as bindings need. A webhook without rules is in no index.
    rules: Vec<Rule>,
    excluded: Vec<Rule>,
    /// Whether a rule for another version of the resource matches too.
    equivalent: bool,
    pub(super) namespaces: LabelSelector,
    objects: LabelSelector,
}

struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// `resource` or `resource/subresource`; each part may be `*`.
    resources: Vec<String>,
    names: Vec<String>,
    /// `None` for both scopes.
    namespaced: Option<bool>,
}

impl Matcher {
    pub(super) fn new(spec: &Value) -> Self {
        let rules = |key| spec.list(key).iter().map(Rule::new).collect();
        let selector = |field: &str| {
            let parsed = spec
                .get(field)
                .and_then(|given| LabelSelector::from_json(given).ok());
            parsed.unwrap_or_else(LabelSelector::everything)
        };
        Self {
            rules: rules(if spec.get("rules").is_some() {
                "rules"
            } else {
                "resourceRules"
            }),
            excluded: rules("excludeResourceRules"),
            equivalent: spec.text("matchPolicy") != "Exact",
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// The index in `versions` of the version that the rules ask for. The first is the request's own.
    pub(super) fn version(&self, review: &Review<'_>, versions: &[Descriptor]) -> Option<usize> {
        let versions = if self.equivalent {
            versions
        } else {
            &versions[..1]
        };
        let find = |rules: &[Rule]| {
            let named = |version| rules.iter().any(|rule| rule.matches(review, version));
            versions.iter().position(named)
        };
        match find(&self.excluded) {
            Some(_) => None,
            None if self.rules.is_empty() => Some(0),
            None => find(&self.rules),
        }
    }

    /// Whether the object selector matches the new or the old object. One without metadata matches no selector.
    pub(super) fn selects(&self, objects: [&Value; 2]) -> bool {
        let selected = |object: &Value| {
            object.at("metadata").is_object() && self.objects.matches_object(object)
        };
        self.objects.is_everything() || objects.into_iter().any(selected)
    }
}

impl Rule {
    fn new(rule: &Value) -> Self {
        Self {
            operations: rule.strings("operations"),
            groups: rule.strings("apiGroups"),
            versions: rule.strings("apiVersions"),
            resources: rule.strings("resources"),
            names: rule.strings("resourceNames"),
            namespaced: match rule.text("scope") {
                "Namespaced" => Some(true),
                "Cluster" => Some(false),
                _ => None,
            },
        }
    }

    fn matches(&self, review: &Review<'_>, version: &Descriptor) -> bool {
        let target = review.target;
        let names_resource = |pattern: &String| {
            let (resource, subresource) = split(pattern);
            (resource == ANY || resource == version.resource())
                && (subresource == ANY || subresource == target.subresource)
        };
        names(&self.operations, review.operation.as_str())
            && names(&self.groups, version.group())
            && names(&self.versions, version.version())
            && self.resources.iter().any(names_resource)
            && self
                .namespaced
                .is_none_or(|wanted| wanted == version.namespaced())
            && (self.names.is_empty() || self.names.contains(&target.name))
    }
}

fn names(patterns: &[String], name: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| pattern == ANY || pattern == name)
}

fn split(pattern: &str) -> (&str, &str) {
    pattern.split_once('/').unwrap_or((pattern, ""))
}

/// Webhooks or policies by the operations and resources that their rules name.
pub(super) struct Index<T> {
    all: Vec<T>,
    /// Positions in `all` for each operation, by resource or `*`. The group is left to the rules, since equivalent
    /// resources can be in different groups.
    by_resource: [HashMap<String, Vec<usize>>; OPERATIONS.len()],
}

impl<T> Index<T> {
    pub(super) fn new(all: Vec<T>, matcher: fn(&T) -> &Matcher) -> Self {
        let by_resource = OPERATIONS.map(|operation| {
            let mut index: HashMap<String, Vec<usize>> = HashMap::new();
            for (position, entry) in all.iter().enumerate() {
                let rules = matcher(entry).rules.iter();
                let rules = rules.filter(|rule| names(&rule.operations, operation.as_str()));
                for pattern in rules.flat_map(|rule| &rule.resources) {
                    index
                        .entry(split(pattern).0.to_owned())
                        .or_default()
                        .push(position);
                }
            }
            index
        });
        Self { all, by_resource }
    }

    /// The entries that name the request's operation and resource, in their original order.
    pub(super) fn find(&self, review: &Review<'_>) -> Vec<&T> {
        let index = &self.by_resource[review.operation as usize];
        let lists = [review.target.descriptor.resource(), ANY].map(|resource| index.get(resource));
        let mut positions: Vec<usize> = lists.into_iter().flatten().flatten().copied().collect();
        positions.sort_unstable();
        positions.dedup();
        positions
            .into_iter()
            .map(|position| &self.all[position])
            .collect()
    }
}
