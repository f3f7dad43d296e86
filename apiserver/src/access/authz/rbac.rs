//! Role-based access control: does a rule bound to this user match this request?
//!
//! Pure matching over a `Policy` snapshot. It knows nothing of super users or nodes (other authorizers do) and keeps
//! no state of its own. Invariant: rules only ever add permissions; there is no rule that takes one away.

use std::collections::HashSet;
use std::sync::Arc;

use corten_syntax::names::DNS_LABEL_MAX;

use crate::access::authz::policy::{Binding, Policy, Rule, Subject};
use crate::access::authz::{Attributes, Decision};
use crate::access::user::User;

/// Decides by the rules of all bindings that name the user or one of the groups.
pub fn authorize(policy: &Policy, attributes: &Attributes<'_>) -> Decision {
    let mut missing = Vec::new();
    for (binding, group) in bindings_for(policy, attributes.user, attributes.namespace) {
        match binding.rules(policy) {
            Some(rules) if rules.iter().any(|rule| allows(rule, attributes)) => {
                return Decision::Allow(explain(binding, &subject(attributes.user, group)));
            }
            Some(_) => {}
            None => missing.push(missing_role(binding)),
        }
    }
    missing.sort();
    missing.dedup();
    match missing.as_slice() {
        [] => Decision::NoOpinion(String::new()),
        [one] => Decision::NoOpinion(format!("RBAC: {one}")),
        several => Decision::NoOpinion(format!("RBAC: [{}]", several.join(", "))),
    }
}

/// The rules that a user has in a namespace (with the cluster-wide ones), or only the cluster-wide ones.
pub fn rules_for(policy: &Policy, user: &User, namespace: &str) -> Vec<Rule> {
    let bindings = bindings_for(policy, user, namespace);
    bindings
        .filter_map(|(binding, _)| binding.rules(policy))
        .flat_map(|rules| rules.iter().cloned())
        .collect()
}

/// Up to this many groups or bindings are not checked for repeats. Few users have more.
const FEW: usize = 16;

/// The group, or else the user.
fn subject(user: &User, group: Option<&str>) -> Subject {
    match group {
        Some(group) => Subject::Group(group.to_owned()),
        None => Subject::User(user.name.clone()),
    }
}

/// Each binding with the group that it names, if it is not the user. ClusterRoleBindings come first, as they are the likelier
/// match for components.
fn bindings_for<'a>(
    policy: &'a Policy,
    user: &'a User,
    namespace: &'a str,
) -> impl Iterator<Item = (&'a Arc<Binding>, Option<&'a str>)> {
    // The client of an access review chooses the groups, and the namespace that is copied for each.
    let is_namespace = (1..=DNS_LABEL_MAX).contains(&namespace.len());
    let mut seen = HashSet::new();
    let groups = user.groups.iter().map(String::as_str);
    let groups = groups.filter(|group| user.groups.len() <= FEW || seen.insert(*group));
    let mut found: Vec<(&Arc<Binding>, Option<&str>)> = Vec::new();
    for group in std::iter::once(None).chain(groups.map(Some)) {
        let subject = subject(user, group);
        for scope in [""].into_iter().chain(is_namespace.then_some(namespace)) {
            found.extend(policy.bindings_of(scope, &subject).map(|it| (it, group)));
        }
    }
    found.sort_by(|(a, _), (b, _)| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
    // A large role that is bound many times must not be scanned as often.
    if found.len() > FEW {
        let mut seen = HashSet::new();
        found.retain(|&(binding, _)| seen.insert((binding.to_cluster_role, &binding.role)));
    }
    found.into_iter()
}

fn explain(binding: &Binding, subject: &Subject) -> String {
    let words = binding.subjects.iter().find(|(bound, _)| bound == subject);
    let subject = words.map_or("", |(_, words)| words.as_str());
    let role_kind = if binding.to_cluster_role {
        "ClusterRole"
    } else {
        "Role"
    };
    let role = &binding.role;
    if binding.namespace.is_empty() {
        format!(
            "RBAC: allowed by ClusterRoleBinding {:?} of {role_kind} {role:?} to {subject}",
            binding.name
        )
    } else {
        format!(
            "RBAC: allowed by RoleBinding \"{}/{}\" of {role_kind} {role:?} to {subject}",
            binding.name, binding.namespace
        )
    }
}

fn missing_role(binding: &Binding) -> String {
    let kind = if binding.to_cluster_role {
        "clusterrole"
    } else {
        "role"
    };
    format!(
        "{kind}.rbac.authorization.k8s.io {:?} not found",
        binding.role
    )
}

/// Whether one rule admits the request.
pub fn allows(rule: &Rule, attributes: &Attributes<'_>) -> bool {
    if !has_or_any(&rule.verbs, attributes.verb) {
        return false;
    }
    if !attributes.is_resource_request {
        return rule
            .non_resource_urls
            .iter()
            .any(|pattern| url_matches(pattern, attributes.path));
    }
    has_or_any(&rule.api_groups, attributes.group)
        && rule
            .resources
            .iter()
            .any(|pattern| resource_matches(pattern, attributes.resource, attributes.subresource))
        && (rule.resource_names.is_empty()
            || rule
                .resource_names
                .iter()
                .any(|name| name == attributes.name))
}

fn has_or_any(list: &[String], wanted: &str) -> bool {
    list.iter().any(|item| item == "*" || item == wanted)
}

fn resource_matches(pattern: &str, resource: &str, subresource: &str) -> bool {
    // An access review may have the subresource within its resource, as those of prometheus-operator do.
    if pattern == "*" || (subresource.is_empty() && pattern == resource) {
        return true;
    }
    let of = pattern
        .strip_suffix(subresource)
        .and_then(|it| it.strip_suffix('/'));
    !subresource.is_empty() && of.is_some_and(|it| it == "*" || it == resource)
}

/// A pattern ends with `*` or is exact.
pub fn url_matches(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(_) => path.starts_with(pattern.trim_end_matches('*')),
        None => pattern == path,
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;

    #[test]
    fn a_repeated_group_is_looked_up_once() {
        let mut policy = Policy::default();
        let binding = json!({
            "metadata": {"name": "b"},
            "roleRef": {"kind": "ClusterRole", "name": "r"},
            "subjects": [{"kind": "Group", "name": "g"}],
        });
        policy.set("clusterrolebindings", &binding);
        // Too few bindings match for those to be checked for repeats.
        let groups = ["g", "g"].into_iter().chain(["other"; FEW]);
        let user = User::authenticated("u", groups);
        assert_eq!(bindings_for(&policy, &user, "").count(), 1);
    }
}
