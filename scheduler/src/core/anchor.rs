//! Index keys that bring selectors and pods together without a scan of either.
//!
//! An anchor is a hash of a namespace and a label, each of which may be left out. Invariant: a pod has every anchor of each selector
//! that matches it. Anchors only narrow a search; the selector decides.

use std::hash::{DefaultHasher, Hash, Hasher};

use corten_api::selector::LabelSelector;

use super::pod::{PodInfo, PodSelector};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Anchor(u64);

impl Anchor {
    fn new(namespace: Option<&str>, label: Option<(&str, &str)>) -> Self {
        let mut hasher = DefaultHasher::new();
        (namespace, label).hash(&mut hasher);
        Self(hasher.finish())
    }

    /// The anchor that all pods have.
    pub fn of_all() -> Self {
        Self::new(None, None)
    }

    /// Each comes once.
    pub fn of_pod(pod: &PodInfo) -> Vec<Self> {
        let labels = pod
            .labels
            .iter()
            .map(|(key, value)| Some((&**key, &**value)));
        let both = |label| [Some(&*pod.namespace), None].map(|it| Self::new(it, label));
        let mut all: Vec<_> = labels.chain([None]).flat_map(both).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// At least one. `namespace` is `None` if the selector reaches into several.
    pub fn of_labels(namespace: Option<&str>, selector: &LabelSelector) -> Vec<Self> {
        let required = selector.required_labels();
        let mut all: Vec<_> = required.map(|it| Self::new(namespace, Some(it))).collect();
        if all.is_empty() {
            all.push(Self::new(namespace, None));
        }
        all
    }

    /// At least one.
    pub fn of_selector(pods: &PodSelector) -> Vec<Self> {
        let namespace = match (&pods.namespaces[..], &pods.namespace_selector) {
            ([only], None) => Some(only.as_str()),
            _ => None,
        };
        Self::of_labels(namespace, &pods.selector)
    }
}
