//! Explains why RBAC denies a request of a pod's ServiceAccount, by finding the binding that nearly allows it.
//!
//! Invariant: a pod can claim to have been denied anything, so no suggested command grants a right outside the pod's
//! own namespace.

use std::collections::BTreeMap;

use corten_api::rules::MetaExt;
use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use k8s_openapi::api::rbac::v1::{
    ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject,
};
use serde_json::json;

use crate::environment;
use crate::finding::{Cause, Command, ObjectRef, kubectl};
use crate::owner::Case;
use crate::reason::Reason;
use crate::request::Resource;
use crate::snapshot::{Lookup, Snapshot};
use crate::text::{between, is_name, or_empty, quote};

/// A RoleBinding or ClusterRoleBinding, with the rules of its role.
pub(crate) struct Binding {
    object: ObjectRef,
    role: ObjectRef,
    subjects: Vec<Subject>,
    /// `None` if the role does not exist.
    pub(crate) rules: Option<Vec<PolicyRule>>,
}

/// A request that RBAC has denied.
pub(crate) struct Denial<'a> {
    verb: &'a str,
    group: &'a str,
    /// The resource, with its subresource after a slash.
    resource: &'a str,
    /// The request's namespace. Empty for a request at the cluster scope.
    namespace: &'a str,
}

/// The ClusterRoleBindings, and the RoleBindings of `namespace` or of all namespaces. `None` if they cannot be read.
pub(crate) fn bindings(snapshot: &Snapshot, namespace: &str) -> Option<Vec<Binding>> {
    let cluster_roles = snapshot.list_by_serde::<ClusterRole>("");
    let roles = snapshot.list_by_serde::<Role>(namespace);
    let cluster_bindings = snapshot.list_by_serde::<ClusterRoleBinding>("");
    let bindings = snapshot.list_by_serde::<RoleBinding>(namespace);
    let mut rules = BTreeMap::from_iter(
        cluster_roles?
            .iter()
            .map(|it| (ObjectRef::of(it), it.rules.clone())),
    );
    rules.extend(
        roles?
            .iter()
            .map(|it| (ObjectRef::of(it), it.rules.clone())),
    );
    let binding = |object: ObjectRef, role: &RoleRef, subjects: &Option<Vec<Subject>>| {
        let role = match role.kind.as_str() {
            "Role" => ObjectRef::named::<Role>(&object.namespace, &role.name),
            _ => ObjectRef::named::<ClusterRole>("", &role.name),
        };
        Binding {
            rules: rules.get(&role).map(|it| it.clone().unwrap_or_default()),
            subjects: subjects.clone().unwrap_or_default(),
            object,
            role,
        }
    };
    let mut all = Vec::from_iter(
        bindings?
            .iter()
            .map(|it| binding(ObjectRef::of(it), &it.role_ref, &it.subjects)),
    );
    all.extend(
        cluster_bindings?
            .iter()
            .map(|it| binding(ObjectRef::of(it), &it.role_ref, &it.subjects)),
    );
    Some(all)
}

/// Whether `rule` allows `verb` on all objects of a resource.
pub(crate) fn allows(rule: &PolicyRule, verb: &str, group: &str, resource: &str) -> bool {
    let has = |items: &[String], wanted: &str| items.iter().any(|it| it == "*" || it == wanted);
    has(&rule.verbs, verb)
        && has(rule.api_groups.as_deref().unwrap_or_default(), group)
        && has(rule.resources.as_deref().unwrap_or_default(), resource)
        && rule.resource_names.as_ref().is_none_or(Vec::is_empty)
}

/// Whether the entry `listed` of a rule's resources is `wanted`, its singular or kind, or the resource of that subresource.
fn is_meant_for(listed: &str, wanted: &str) -> bool {
    let stem = |name: &str| {
        let resource = name.split('/').next().unwrap_or_default().to_lowercase();
        resource.trim_end_matches(['s', 'e', 'i', 'y']).to_owned()
    };
    stem(listed) == stem(wanted)
}

fn is_absent(snapshot: &Snapshot, namespace: &str) -> bool {
    let found = snapshot.quietly(|| snapshot.lookup::<Namespace>("", namespace));
    matches!(found, Some(Lookup::Absent))
}

impl Binding {
    /// The namespace and name of each ServiceAccount among the subjects.
    pub(crate) fn accounts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.subjects.iter().filter_map(|it| self.account(it))
    }

    fn account<'a>(&'a self, subject: &'a Subject) -> Option<(&'a str, &'a str)> {
        let namespace = Some(or_empty(&subject.namespace)).filter(|it| !it.is_empty());
        (subject.kind == "ServiceAccount").then(|| {
            (
                namespace.unwrap_or(&self.object.namespace),
                subject.name.as_str(),
            )
        })
    }

    fn allows(&self, denial: &Denial<'_>) -> bool {
        self.rules
            .iter()
            .flatten()
            .any(|rule| allows(rule, denial.verb, denial.group, denial.resource))
    }

    fn covers(&self, denial: &Denial<'_>) -> bool {
        self.object.namespace.is_empty() || self.object.namespace == denial.namespace
    }
}

impl<'a> Denial<'a> {
    /// Finds the API server's refusal in a line of a log, from which backslashes have been removed.
    pub(crate) fn parse(line: &'a str) -> Option<Self> {
        let (_, rest) = line.split_once("system:serviceaccount:")?;
        let denial = Self {
            verb: between(rest, " cannot ", " resource ")?,
            resource: between(rest, " resource \"", "\"")?,
            group: between(rest, " in API group \"", "\"")?,
            namespace: between(rest, " in the namespace \"", "\"").unwrap_or_default(),
        };
        (is_name(denial.verb) && is_name(denial.resource)).then_some(denial)
    }

    fn qualified(&self) -> String {
        let (resource, subresource) = self.resource.split_once('/').unwrap_or((self.resource, ""));
        let qualified = corten_api::history::qualified(self.group, resource);
        format!("{qualified}/{subresource}")
            .trim_end_matches('/')
            .to_owned()
    }

    /// The cause for this denial of the pod of `case`. `None` if the request would be allowed by now.
    pub(crate) fn cause(&self, case: &Case<'_>) -> Option<Cause> {
        let namespace = case.pod.metadata.namespace();
        let name = case
            .spec
            .service_account_name
            .as_deref()
            .unwrap_or("default");
        let place = match self.namespace {
            "" => "in the whole cluster".to_owned(),
            other => format!("in namespace {other}"),
        };
        let summary = format!(
            "the ServiceAccount {name} may not {} {} {place}",
            self.verb,
            self.qualified()
        );
        let cause = Cause::new(
            Reason::AccessDenied,
            &ObjectRef::named::<ServiceAccount>(namespace, name),
            summary,
        );
        let all = bindings(
            case.snapshot,
            if self.namespace.is_empty() {
                namespace
            } else {
                self.namespace
            },
        )
        .unwrap_or_default();
        let (own, others): (Vec<_>, Vec<_>) = all
            .iter()
            .partition(|it| it.accounts().any(|account| account == (namespace, name)));
        if own.iter().any(|it| it.covers(self) && it.allows(self)) {
            return None;
        }
        if let Some(cause) = self.in_wrong_namespace(case, &cause) {
            return Some(cause);
        }
        let mut fitting = others
            .iter()
            .filter(|it| it.covers(self) && it.allows(self));
        let near = fitting.find_map(|binding| self.for_other_account(case, binding, cause.clone()));
        let near = near.or_else(|| {
            own.iter()
                .find_map(|binding| self.with_faulty_role(case.snapshot, binding, cause.clone()))
        });
        Some(near.unwrap_or_else(|| self.grant(namespace, name, cause)))
    }

    /// Replaces `denied` if the program asks in a namespace that does not exist.
    fn in_wrong_namespace(&self, case: &Case<'_>, denied: &Cause) -> Option<Cause> {
        let namespace = &case.object.namespace;
        if ["", namespace].contains(&self.namespace) || !is_absent(case.snapshot, self.namespace) {
            return None;
        }
        let containers = case.spec.containers.iter();
        let mut variables =
            containers.flat_map(|it| environment::variables(case.snapshot, namespace, it));
        let origin = variables
            .find(|it| it.value == self.namespace)
            .map(|it| it.origin("That name"));
        let cause = Cause {
            summary: format!("{}, and that namespace does not exist", denied.summary),
            ..denied.clone()
        };
        let advice = format!("Tell the program which namespace to use, probably {namespace}.");
        Some(
            cause
                .lines(origin)
                .inspect(advice, case.owner.object.kubectl("get", "-o yaml")),
        )
    }

    /// Adds to `cause` that `binding` allows the request, but to an account that was probably meant to be the pod's.
    fn for_other_account(&self, case: &Case<'_>, binding: &Binding, cause: Cause) -> Option<Cause> {
        let ObjectRef {
            namespace, name, ..
        } = cause.object.clone();
        let object = &binding.object;
        let mut subjects = binding.subjects.iter().enumerate();
        let (position, (other_namespace, other_name)) =
            subjects.find_map(|(position, subject)| {
                let account = binding.account(subject)?;
                // Every namespace has an account `default`, so only one of a missing namespace is meant for another.
                let is_namesake =
                    account.1 == name && (name != "default" || is_absent(case.snapshot, account.0));
                let is_unused = account.0 == namespace && name == "default";
                (is_namesake || is_unused).then_some((position, account))
            })?;
        if other_namespace == namespace {
            let cause = cause.evidence(format!("{object} allows that to the ServiceAccount {other_name}, but the pod does not name one."));
            let patch = json!({"serviceAccountName": other_name});
            return Some(cause.fix(
                "If that account is meant for this program, run it as that.",
                case.owner.patch(patch),
            ));
        }
        let cause = cause.evidence(format!("{object} allows that to {name} in namespace {other_namespace}, but the pod runs in {namespace}."));
        let advice = "If the binding is meant for this program, correct its subject's namespace.";
        if object.namespace != namespace {
            return Some(cause.fix(advice, object.change("edit", "")));
        }
        // The present subject stays, because another program may run as it.
        let subject = json!({"kind": "ServiceAccount", "name": name, "namespace": namespace});
        let patch =
            json!([{"op": "add", "path": format!("/subjects/{position}"), "value": subject}]);
        Some(cause.fix(advice, object.json_patch(&patch)))
    }

    /// Adds to `cause` why the account's own `binding` falls just short of allowing the request.
    fn with_faulty_role(
        &self,
        snapshot: &Snapshot,
        binding: &Binding,
        cause: Cause,
    ) -> Option<Cause> {
        let Binding { object, role, .. } = binding;
        let Some(rules) = &binding.rules else {
            let resource = if role.is::<Role>() {
                Resource::of::<Role>()
            } else {
                Resource::of::<ClusterRole>()
            };
            let cause = cause
                .evidence(format!("{object} gives it {role}, which does not exist."))
                .lines(snapshot.similar(&resource, &role.namespace, &role.name));
            return Some(cause.inspect(
                "Create the role, or bind another.",
                object.kubectl("describe", ""),
            ));
        };
        if binding.allows(self) {
            let cause = cause.evidence(format!(
                "{object} allows that only in namespace {}.",
                object.namespace
            ));
            let advice = "Limit the program to its namespace. If it must see all, it needs a ClusterRoleBinding.";
            return Some(cause.inspect(advice, object.kubectl("describe", "")));
        }
        let names_it = |rule: &&PolicyRule| {
            rule.resources
                .iter()
                .flatten()
                .any(|it| is_meant_for(it, self.resource))
        };
        let rule = rules
            .iter()
            .find(names_it)
            .filter(|_| binding.covers(self))?;
        let lack = self.lack_in(rule);
        let cause = Cause {
            summary: format!("{}, because the rule in {role} {lack}", cause.summary),
            ..cause
        };
        if self.namespace != cause.object.namespace {
            let advice = "If the program should have this right, correct that rule. All who have the role get it.";
            return Some(cause.inspect(advice, role.kubectl("get", "-o yaml")));
        }
        // A ClusterRole may be bound to others too, who would all get the new right.
        let ObjectRef {
            namespace, name, ..
        } = cause.object.clone();
        Some(self.grant(&namespace, &name, cause))
    }

    /// What keeps `rule` from allowing the request, as the end of a sentence about the rule.
    fn lack_in(&self, rule: &PolicyRule) -> String {
        let has = |all: &[String], wanted: &str| all.iter().any(|it| it == wanted || it == "*");
        let groups = rule.api_groups.as_deref().unwrap_or_default();
        let resources = rule.resources.as_deref().unwrap_or_default();
        if !has(groups, self.group) {
            format!(
                "has the apiGroups {}, and not {:?}",
                json!(groups),
                self.group
            )
        } else if !has(resources, self.resource) {
            format!(
                "has the resources {}, and not {:?}",
                json!(resources),
                self.resource
            )
        } else if !has(&rule.verbs, self.verb) {
            format!("lacks the verb {}", self.verb)
        } else {
            format!(
                "is limited to the resourceNames {}",
                json!(rule.resource_names)
            )
        }
    }

    /// Adds the advice to grant exactly the denied request to the account `name` of `namespace`.
    fn grant(&self, namespace: &str, name: &str, cause: Cause) -> Cause {
        let start = kubectl(self.namespace);
        if self.namespace != namespace {
            let user = quote(&format!("system:serviceaccount:{namespace}:{name}"));
            let advice = "If the program should have this right, bind a role with it. This shows its present rights.";
            return cause.inspect(advice, format!("{start} auth can-i --list --as={user}"));
        }
        let role = quote(&format!(
            "{name}-{}-{}",
            self.verb,
            self.resource.replace('/', "-")
        ));
        let create = format!(
            "{start} create role {role} --verb={} --resource={}",
            quote(self.verb),
            quote(&self.qualified())
        );
        let account = quote(&format!("{namespace}:{name}"));
        let bind =
            format!("{start} create rolebinding {role} --role={role} --serviceaccount={account}");
        cause.fix(
            "Only if the program should have this right, grant it.",
            Command::from(create).then(bind),
        )
    }
}
