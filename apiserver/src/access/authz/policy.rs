//! RBAC objects, indexed by subject. `rbac` matches requests against them.
//!
//! A [`Policy`] is a persistent data structure: cloning is cheap, so readers keep a consistent snapshot while one
//! writer builds the next. Invariant: the subject index lists exactly the stored bindings.

use std::sync::Arc;

use corten_api::json::Get;
use corten_json::Value;
use imbl::HashMap;
use k8s_openapi::api::rbac::v1::{self as rbac, PolicyRule, RoleRef};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// One rule of a role.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    /// `*` or verbs.
    pub verbs: Vec<String>,
    /// `*` or API groups.
    pub api_groups: Vec<String>,
    /// `*`, `pods`, `pods/log` or `*/scale`.
    pub resources: Vec<String>,
    /// Empty: every name.
    pub resource_names: Vec<String>,
    /// `*`, `/healthz` or `/api/*`.
    pub non_resource_urls: Vec<String>,
}

/// A subject of a binding. Service accounts are represented by their user names.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Subject {
    /// A user name.
    User(String),
    /// A group name.
    Group(String),
}

/// A RoleBinding or ClusterRoleBinding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    /// Empty for a ClusterRoleBinding.
    pub namespace: String,
    /// The binding's name.
    pub name: String,
    /// The subjects, each with its description for decision reasons.
    pub subjects: Vec<(Subject, String)>,
    /// True when it refers to a ClusterRole.
    pub to_cluster_role: bool,
    /// Name of the role.
    pub role: String,
}

/// Namespace (empty for cluster-wide) and name.
type Key = (String, String);

/// Bindings by [`address`]. A name can be long, and would be copied and hashed for each subject.
type Bindings = HashMap<usize, Arc<Binding>>;

/// A snapshot of all roles and bindings.
#[derive(Debug, Clone, Default)]
pub struct Policy {
    roles: HashMap<Key, Arc<[Rule]>>,
    bindings: HashMap<Key, Arc<Binding>>,
    /// With the namespace, so that the bindings of one cost the requests of others nothing.
    by_subject: HashMap<(String, Subject), Bindings>,
}

impl Policy {
    /// Adds or updates an RBAC object; other resources are ignored.
    pub fn set(&mut self, resource: &str, object: &Value) {
        let key = key_of(object);
        match resource {
            "roles" | "clusterroles" => {
                self.roles.insert(key, rules_of(object).into());
            }
            "rolebindings" | "clusterrolebindings" => {
                self.unbind(&key);
                let binding = Arc::new(Binding::of(object));
                for (subject, _) in &binding.subjects {
                    self.by_subject
                        .entry((key.0.clone(), subject.clone()))
                        .or_default()
                        .insert(address(&binding), Arc::clone(&binding));
                }
                self.bindings.insert(key, binding);
            }
            _ => {}
        }
    }

    /// Removes an object. Cluster-scoped and namespaced keys cannot collide, as only the latter have a namespace.
    pub fn remove(&mut self, resource: &str, namespace: &str, name: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        match resource {
            "roles" | "clusterroles" => {
                self.roles.remove(&key);
            }
            "rolebindings" | "clusterrolebindings" => self.unbind(&key),
            _ => {}
        }
    }

    /// The rules of a ClusterRole (empty namespace) or Role.
    pub fn rules(&self, namespace: &str, name: &str) -> Option<&Arc<[Rule]>> {
        self.roles.get(&(namespace.to_owned(), name.to_owned()))
    }

    /// The bindings that name the subject in this namespace; with an empty one, the ClusterRoleBindings.
    pub fn bindings_of(
        &self,
        namespace: &str,
        subject: &Subject,
    ) -> impl Iterator<Item = &Arc<Binding>> + use<'_> {
        let bindings = self
            .by_subject
            .get(&(namespace.to_owned(), subject.clone()));
        bindings.into_iter().flat_map(|it| it.values())
    }

    fn unbind(&mut self, key: &Key) {
        let Some(old) = self.bindings.remove(key) else {
            return;
        };
        for (subject, _) in &old.subjects {
            let subject = &(key.0.clone(), subject.clone());
            let emptied = self.by_subject.get_mut(subject).is_some_and(|bindings| {
                bindings.remove(&address(&old));
                bindings.is_empty()
            });
            if emptied {
                self.by_subject.remove(subject);
            }
        }
    }
}

impl Binding {
    fn of(object: &Value) -> Self {
        let (namespace, name) = key_of(object);
        // The two kinds of binding have the same fields.
        let subjects = list_at::<rbac::Subject>(object, "subjects").into_iter();
        let subjects = subjects
            .filter_map(|it| subject_of(it, &namespace))
            .collect();
        let role = RoleRef::deserialize(object.at("roleRef")).unwrap_or_default();
        Self {
            namespace,
            name,
            subjects,
            to_cluster_role: role.kind == "ClusterRole",
            role: role.name,
        }
    }

    /// The rules that the binding grants, `None` when its role does not exist.
    pub fn rules<'a>(&self, policy: &'a Policy) -> Option<&'a Arc<[Rule]>> {
        policy.rules(
            if self.to_cluster_role {
                ""
            } else {
                &self.namespace
            },
            &self.role,
        )
    }
}

/// Identifies a binding for as long as it is in a map, which keeps it allocated.
fn address(binding: &Arc<Binding>) -> usize {
    Arc::as_ptr(binding).addr()
}

fn subject_of(subject: rbac::Subject, namespace: &str) -> Option<(Subject, String)> {
    let name = subject.name;
    match subject.kind.as_str() {
        "User" => Some((Subject::User(name.clone()), format!("User {name:?}"))),
        "Group" => Some((Subject::Group(name.clone()), format!("Group {name:?}"))),
        "ServiceAccount" => {
            let own = subject
                .namespace
                .as_deref()
                .filter(|own| !own.is_empty())
                .unwrap_or(namespace);
            let user = format!("system:serviceaccount:{own}:{name}");
            Some((
                Subject::User(user),
                format!("ServiceAccount \"{name}/{own}\""),
            ))
        }
        _ => None,
    }
}

/// The rules of a Role or ClusterRole object.
pub fn rules_of(object: &Value) -> Vec<Rule> {
    let rule = |rule: PolicyRule| Rule {
        verbs: rule.verbs,
        api_groups: rule.api_groups.unwrap_or_default(),
        resources: rule.resources.unwrap_or_default(),
        resource_names: rule.resource_names.unwrap_or_default(),
        non_resource_urls: rule.non_resource_urls.unwrap_or_default(),
    };
    list_at(object, "rules").into_iter().map(rule).collect()
}

impl Rule {
    /// The element of `rules`, without the empty lists.
    pub fn to_value(&self) -> Value {
        let fields = [
            ("verbs", &self.verbs),
            ("apiGroups", &self.api_groups),
            ("resources", &self.resources),
            ("resourceNames", &self.resource_names),
            ("nonResourceURLs", &self.non_resource_urls),
        ];
        let present = fields.into_iter().filter(|(_, list)| !list.is_empty());
        Value::Object(
            present
                .map(|(name, list)| (name.to_owned(), list.clone().into()))
                .collect(),
        )
    }
}

fn key_of(object: &Value) -> Key {
    let metadata = object.at("metadata");
    (
        metadata.text("namespace").to_owned(),
        metadata.text("name").to_owned(),
    )
}

/// An item that cannot be decoded is left out, and so grants nothing.
fn list_at<T: DeserializeOwned>(object: &Value, key: &str) -> Vec<T> {
    object
        .list(key)
        .iter()
        .filter_map(|it| T::deserialize(it).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;

    #[test]
    fn the_subjects_of_a_binding_share_it() {
        let subjects = json!([{"kind": "User", "name": "a"}, {"kind": "User", "name": "b"}]);
        let binding = json!({"metadata": {"name": "n"}, "subjects": subjects});
        let mut policy = Policy::default();
        policy.set("clusterrolebindings", &binding);
        policy.set("clusterrolebindings", &binding);
        let addresses_of = |name: &str| {
            let user = Subject::User(name.to_owned());
            Vec::from_iter(policy.bindings_of("", &user).map(address))
        };
        assert_eq!(addresses_of("a").len(), 1);
        assert_eq!(addresses_of("a"), addresses_of("b"));
        policy.remove("clusterrolebindings", "", "n");
        assert!(policy.by_subject.is_empty());
    }
}
