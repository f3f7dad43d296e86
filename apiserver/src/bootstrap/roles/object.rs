//! Builds the API object of a default role or binding from its entry in the tables.
//!
//! Invariant: an object is built only when it is asked for, so listing the names of all default objects is cheap.

use corten_json::{Map, Value, json};

use super::{Role, aggregate_label};
use crate::bootstrap::AUTOUPDATE;

const GROUP: &str = "rbac.authorization.k8s.io";

/// A default role or binding.
pub(in crate::bootstrap) struct DefaultObject {
    /// The plural resource name of the RBAC object, such as `clusterroles`.
    pub(in crate::bootstrap) resource: &'static str,
    /// The namespace of the default role or binding. Empty if it is cluster-scoped.
    pub(in crate::bootstrap) namespace: &'static str,
    pub(in crate::bootstrap) name: String,
    content: Content,
}

/// What a default role or binding has besides its name.
pub(super) enum Content {
    /// A ClusterRole that may take part in aggregation.
    Role(&'static Role),
    /// The rules of a role, one per line, in the form `verbs | group | resources | names`.
    Rules(&'static str),
    /// A binding to a Role if the object has a namespace, and otherwise to a ClusterRole.
    Binding { role: String, subjects: Vec<String> },
}

impl Content {
    /// A binding to `role`. Each subject is written as `User x`, `Group x` or `ServiceAccount namespace/name`.
    pub(super) fn binding(role: &str, subjects: &[&str]) -> Self {
        Self::Binding {
            role: role.to_owned(),
            subjects: subjects.iter().copied().map(str::to_owned).collect(),
        }
    }
}

impl DefaultObject {
    pub(super) fn new(
        resource: &'static str,
        namespace: &'static str,
        name: impl Into<String>,
        content: Content,
    ) -> Self {
        Self {
            resource,
            namespace,
            name: name.into(),
            content,
        }
    }

    /// The object as the API server creates it.
    pub(in crate::bootstrap) fn to_value(&self) -> Value {
        let mut object = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": self.kind(),
            "metadata": {
                "name": self.name,
                "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
                "annotations": {AUTOUPDATE: "true"},
            },
        });
        let mut role_kind = "ClusterRole";
        if !self.namespace.is_empty() {
            object["metadata"]["namespace"] = self.namespace.into();
            role_kind = "Role";
        }
        match &self.content {
            Content::Role(role) => add_role(&mut object, role),
            Content::Rules(lines) => object["rules"] = rules(lines),
            Content::Binding { role, subjects } => {
                object["roleRef"] = json!({"apiGroup": GROUP, "kind": role_kind, "name": role});
                object["subjects"] = subjects.iter().map(|text| subject(text)).collect();
            }
        }
        object
    }

    fn kind(&self) -> &'static str {
        match self.resource {
            "clusterroles" => "ClusterRole",
            "clusterrolebindings" => "ClusterRoleBinding",
            "roles" => "Role",
            _ => "RoleBinding",
        }
    }
}

fn add_role(object: &mut Value, role: &Role) {
    if let Some(aggregate) = role.aggregates_to {
        object["metadata"]["labels"][aggregate_label(aggregate)] = "true".into();
    }
    if role.collects {
        let label = aggregate_label(role.name);
        object["aggregationRule"] =
            json!({"clusterRoleSelectors": [{"matchLabels": {label: "true"}}]});
    } else {
        object["rules"] = rules(role.rules);
    }
}

/// Parses RBAC rules from text with one rule per line, in the form `verbs | group | resources | names`.
fn rules(lines: &str) -> Value {
    let lines = lines.lines().map(str::trim_ascii);
    lines.filter(|line| !line.is_empty()).map(rule).collect()
}

fn rule(line: &str) -> Value {
    let mut columns = line.split('|').map(str::trim_ascii);
    let mut column = || columns.next().unwrap_or_default();
    let words = |text: &str| Value::from_iter(text.split_ascii_whitespace());
    let mut rule = Map::new();
    rule.insert("verbs", words(column()));
    let groups = column();
    if groups == "url" {
        rule.insert("nonResourceURLs", words(column()));
        return Value::Object(rule);
    }
    let groups = groups.split([' ', ',']).filter(|group| !group.is_empty());
    let groups = groups.map(|group| if group == "core" { "" } else { group });
    rule.insert("apiGroups", groups.collect());
    rule.insert("resources", words(column()));
    let names = column();
    if !names.is_empty() {
        rule.insert("resourceNames", words(names));
    }
    Value::Object(rule)
}

fn subject(text: &str) -> Value {
    let (kind, name) = text.split_once(' ').unwrap_or(("User", text));
    match (kind, name.split_once('/')) {
        ("ServiceAccount", Some((namespace, name))) => {
            json!({"kind": kind, "namespace": namespace, "name": name})
        }
        _ => json!({"kind": kind, "apiGroup": GROUP, "name": name}),
    }
}
