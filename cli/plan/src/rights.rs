//! What the pods of a cluster may do in its API, by the RBAC objects of one moment. No I/O.
//!
//! Invariant: the rules that every ServiceAccount has, such as those for discovery, count for no pod.

use std::collections::BTreeSet;

use corten_api::account_token::USER_PREFIX;
use corten_api::json::Get;
use corten_apiserver::User;
use corten_apiserver::access::authz::escalation::{GROUP, lacking};
use corten_apiserver::access::authz::policy::{Policy, Rule};
use corten_apiserver::access::authz::rbac::rules_for;
use corten_apiserver::access::tokens::groups_of;
use corten_why::ObjectRef;

use crate::state::{Object, State};

/// The kinds of RBAC, each with its resource.
const KINDS: [(&str, &str); 4] = [
    ("ClusterRole", "clusterroles"),
    ("ClusterRoleBinding", "clusterrolebindings"),
    ("Role", "roles"),
    ("RoleBinding", "rolebindings"),
];

pub(crate) struct Rights<'a> {
    state: &'a State,
    policy: Policy,
}

/// Whether `id` is a role or a binding.
pub(crate) fn is_rbac(id: &ObjectRef) -> bool {
    id.group == GROUP
}

/// The ServiceAccount whose token `pod` has in a volume.
pub(crate) fn account_of(pod: &Object) -> Option<&str> {
    let spec = &pod.value()["spec"];
    let volumes = spec.list("volumes").iter();
    let mut sources = volumes.flat_map(|it| it["projected"].list("sources"));
    // A token with an audience is meant for another server than the API server.
    let has_token = sources.any(|source| {
        source.has("serviceAccountToken") && !source["serviceAccountToken"].has("audience")
    });
    has_token.then(|| spec.text("serviceAccountName"))
}

impl<'a> Rights<'a> {
    pub(crate) fn of(state: &'a State) -> Self {
        let mut policy = Policy::default();
        for (kind, resource) in KINDS {
            for object in state.of_kind((GROUP, kind)) {
                policy.set(resource, object.value());
            }
        }
        Self { state, policy }
    }

    /// The rules that `pod` has in `namespace`, or in all namespaces if that is empty.
    pub(crate) fn of_pod(&self, pod: &Object, namespace: &str) -> Vec<Rule> {
        let Some(account) = account_of(pod) else {
            return Vec::new();
        };
        let own = &pod.id.namespace;
        let user = User::authenticated(format!("{USER_PREFIX}{own}:{account}"), groups_of(own));
        let anybody = User::authenticated("", groups_of(""));
        let common = rules_for(&self.policy, &anybody, namespace);
        lacking(&rules_for(&self.policy, &user, namespace), &common).collect()
    }

    /// The workloads that look like the controller of the custom `object`: they have a running pod, and a rule that names
    /// the object's API group lets them update it.
    pub(crate) fn controllers_of(&self, object: &ObjectRef) -> BTreeSet<&'a ObjectRef> {
        let plural = self.state.plural_of(object).unwrap_or_default();
        let update = [Rule {
            verbs: vec!["update".to_owned(), "patch".to_owned()],
            api_groups: vec![object.group.clone()],
            resources: vec![plural.to_owned()],
            resource_names: vec![object.name.clone()],
            ..Rule::default()
        }];
        let is_controller = |pod: &Object| {
            let mut held = self.of_pod(pod, &object.namespace);
            held.retain(|rule| rule.api_groups.contains(&object.group));
            // Either of the two verbs is enough.
            lacking(&update, &held).count() < update[0].verbs.len()
        };
        let running = self.state.running_pods().into_iter();
        running
            .filter(|(_, pod)| is_controller(pod))
            .map(|(workload, _)| workload)
            .collect()
    }
}
