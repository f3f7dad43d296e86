//! Reads the arguments of the plugin NodeAffinity. The API's own types are not used for that, because they accept
//! unknown fields, and a misspelled field would silently allow or rule out every node.

use corten_api::field::Path;
use corten_api::rules::node_affinity::{NAME_FIELD, NodeTerm};
use corten_api::selector::{self, Operator};
use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm};
use serde::Deserialize;

use super::Problems;
use super::arguments::Arguments;
use crate::core::hashed::Hashed;
use crate::core::profile::{AddedAffinity, Profile};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Args {
    added_affinity: Option<Affinity>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Affinity {
    required_during_scheduling_ignored_during_execution: Option<Selector>,
    preferred_during_scheduling_ignored_during_execution: Vec<Preference>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Selector {
    node_selector_terms: Vec<Term>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Preference {
    weight: i32,
    preference: Term,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Term {
    match_expressions: Vec<Requirement>,
    match_fields: Vec<Requirement>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Requirement {
    key: String,
    operator: String,
    values: Vec<String>,
}

impl Arguments for Args {
    fn apply(self, path: &Path<'_>, profile: &mut Profile, problems: &mut Problems) {
        let Some(affinity) = self.added_affinity else {
            return;
        };
        let path = path.child("addedAffinity");
        let list = path.child("requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms");
        let required = affinity.required_during_scheduling_ignored_during_execution;
        let required = required.map(|selector| {
            let terms = selector.node_selector_terms.iter().enumerate();
            Vec::from_iter(terms.map(|(index, term)| term.read(&list.index(index), problems)))
        });
        let list = path.child("preferredDuringSchedulingIgnoredDuringExecution");
        let preferences = affinity.preferred_during_scheduling_ignored_during_execution;
        let mut preferred = Vec::new();
        for (index, Preference { weight, preference }) in preferences.into_iter().enumerate() {
            let at = list.index(index);
            if weight < 0 {
                problems.unsupported(&at, "negative weights");
            }
            // Upstream skips a term without a weight before it validates the term.
            if weight != 0 {
                preferred.push((weight, preference.read(&at.child("preference"), problems)));
            }
        }
        profile.added_affinity = Some(Hashed::new(AddedAffinity {
            required,
            preferred,
        }));
    }
}

impl Term {
    fn read(&self, path: &Path<'_>, problems: &mut Problems) -> NodeTerm {
        let list = path.child("matchExpressions");
        for (index, requirement) in self.match_expressions.iter().enumerate() {
            requirement.check_label(&list.index(index), problems);
        }
        let list = path.child("matchFields");
        for (index, requirement) in self.match_fields.iter().enumerate() {
            requirement.check_field(&list.index(index), problems);
        }
        let typed = |requirements: &[Requirement]| {
            Some(requirements.iter().map(Requirement::typed).collect())
        };
        NodeTerm::compile(&NodeSelectorTerm {
            match_expressions: typed(&self.match_expressions),
            match_fields: typed(&self.match_fields),
        })
    }
}

impl Requirement {
    fn check_label(&self, path: &Path<'_>, problems: &mut Problems) {
        let operator = match self.operator.as_str() {
            "Gt" => Some(Operator::GreaterThan),
            "Lt" => Some(Operator::LessThan),
            name => Operator::from_name(name),
        };
        let Some(operator) = operator else {
            let operators = ["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"];
            return problems.invalid.not_supported(
                &path.child("operator"),
                &self.operator,
                &operators,
            );
        };
        if let Err(error) = selector::Requirement::new(&self.key, operator, self.values.clone()) {
            problems
                .invalid
                .invalid_without_value(path, &error.to_string());
        }
    }

    fn check_field(&self, path: &Path<'_>, problems: &mut Problems) {
        let operators = ["In", "NotIn"];
        if !operators.contains(&self.operator.as_str()) {
            problems
                .invalid
                .not_supported(&path.child("operator"), &self.operator, &operators);
        } else if self.values.len() != 1 {
            problems
                .invalid
                .invalid_without_value(&path.child("values"), "must have one element");
        } else if self.key != NAME_FIELD {
            problems.unsupported(
                &path.child("key"),
                format_args!("other fields than {NAME_FIELD}"),
            );
        }
    }

    fn typed(&self) -> NodeSelectorRequirement {
        NodeSelectorRequirement {
            key: self.key.clone(),
            operator: self.operator.clone(),
            values: Some(self.values.clone()),
        }
    }
}
