//! The default ClusterRoles and their bindings. Submodules have the per-controller and the namespaced roles.
//!
//! Names and permissions follow upstream, plus `corten:` roles for our components. A rule line reads `verbs | group |
//! resources | names`; the group `core` is the empty group, `*` is any, and `url` marks a list of paths.

mod controllers;
mod namespaced;
mod object;

use object::Content;
pub(super) use object::DefaultObject;

/// One default ClusterRole.
struct Role {
    name: &'static str,
    /// The role (`admin`, `edit`, `view`) that this one is aggregated into.
    aggregates_to: Option<&'static str>,
    /// Whether the ClusterRole has an `aggregationRule`, and so collects its rules from other roles.
    collects: bool,
    /// The role's RBAC rules, one per line, in the form `verbs | group | resources | names`.
    rules: &'static str,
}

/// All default roles.
pub(super) fn roles() -> Vec<DefaultObject> {
    const CLUSTER: &str = "clusterroles";
    let cluster = ROLES
        .iter()
        .map(|role| DefaultObject::new(CLUSTER, "", role.name, Content::Role(role)));
    let controllers = controllers::CONTROLLERS.iter().map(|(account, rules)| {
        let name = format!("{}{account}", controllers::PREFIX);
        DefaultObject::new(CLUSTER, "", name, Content::Rules(rules))
    });
    let namespaced = namespaced::ROLES.iter().map(|(namespace, name, rules)| {
        DefaultObject::new("roles", namespace, *name, Content::Rules(rules))
    });
    cluster.chain(controllers).chain(namespaced).collect()
}

/// All default bindings.
pub(super) fn bindings() -> Vec<DefaultObject> {
    const CLUSTER: &str = "clusterrolebindings";
    let cluster = BINDINGS.iter().map(|(role, subjects)| {
        DefaultObject::new(CLUSTER, "", *role, Content::binding(role, subjects))
    });
    let controllers = controllers::CONTROLLERS.iter().map(|(account, _)| {
        let name = format!("{}{account}", controllers::PREFIX);
        let subject = format!("ServiceAccount kube-system/{account}");
        let content = Content::binding(&name, &[&subject]);
        DefaultObject::new(CLUSTER, "", name, content)
    });
    // The group of the controllers' ServiceAccounts gets new ClusterRoleBindings instead of being added as a subject to
    // existing ones. The API server's readiness check only waits until each default binding exists by name, so it would
    // not wait for a subject that is added to an existing binding.
    let accounts = ["corten:controllers", "system:kube-controller-manager"].map(|role| {
        let name = format!("corten:controller-accounts:{role}");
        let subject = format!("Group {}", crate::access::authn::controller::GROUP);
        DefaultObject::new(CLUSTER, "", name, Content::binding(role, &[&subject]))
    });
    let namespaced = namespaced::BINDINGS
        .iter()
        .map(|(namespace, name, role, subjects)| {
            let content = Content::binding(role, subjects);
            DefaultObject::new("rolebindings", namespace, *name, content)
        });
    cluster
        .chain(controllers)
        .chain(accounts)
        .chain(namespaced)
        .collect()
}

const fn role(name: &'static str, rules: &'static str) -> Role {
    Role {
        name,
        aggregates_to: None,
        collects: false,
        rules,
    }
}

/// The label that makes a ClusterRole's rules part of the aggregated ClusterRole `aggregate`, such as `admin`.
pub(super) fn aggregate_label(aggregate: &str) -> String {
    format!("rbac.authorization.k8s.io/aggregate-to-{aggregate}")
}

/// The ClusterRoles for people and components.
const ROLES: &[Role] = &[
    role("cluster-admin", "* | * | *\n* | url | *"),
    Role { name: "admin", aggregates_to: None, collects: true, rules: "" },
    Role { name: "edit", aggregates_to: Some("admin"), collects: true, rules: "" },
    Role { name: "view", aggregates_to: Some("edit"), collects: true, rules: "" },
    Role { name: "system:aggregate-to-admin", aggregates_to: Some("admin"), collects: false, rules: ADMIN },
    Role { name: "system:aggregate-to-edit", aggregates_to: Some("edit"), collects: false, rules: EDIT },
    Role { name: "system:aggregate-to-view", aggregates_to: Some("view"), collects: false, rules: VIEW },
    role(
        "system:discovery",
        "get | url | /api /api/* /apis /apis/* /healthz /livez /openapi /openapi/* /readyz /version /version/",
    ),
    role(
        "system:basic-user",
        "create | authorization.k8s.io | selfsubjectaccessreviews selfsubjectrulesreviews
         create | authentication.k8s.io | selfsubjectreviews",
    ),
    role("system:public-info-viewer", "get | url | /healthz /livez /readyz /version /version/"),
    role(
        "system:monitoring",
        "get | url | /flagz /healthz /healthz/* /livez /livez/* /metrics /metrics/slis /readyz /readyz/* /statusz
         get | core | nodes/metrics",
    ),
    role(
        "system:service-account-issuer-discovery",
        "get | url | /.well-known/openid-configuration /.well-known/openid-configuration/ /openid/v1/jwks /openid/v1/jwks/",
    ),
    role("system:cluster-trust-bundle-discovery", "get list watch | certificates.k8s.io | clustertrustbundles"),
    role(
        "system:auth-delegator",
        "create | authentication.k8s.io | tokenreviews
         create | authorization.k8s.io | subjectaccessreviews",
    ),
    role(
        "system:kubelet-api-admin",
        "get list watch | core | nodes
         proxy | core | nodes
         * | core | nodes/log nodes/metrics nodes/proxy nodes/stats nodes/healthz nodes/pods nodes/configz nodes/checkpoint",
    ),
    role(
        "system:node-bootstrapper",
        "create get list watch | certificates.k8s.io | certificatesigningrequests",
    ),
    role(
        "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
        "create | certificates.k8s.io | certificatesigningrequests/nodeclient",
    ),
    role(
        "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
        "create | certificates.k8s.io | certificatesigningrequests/selfnodeclient",
    ),
    role(
        "system:certificates.k8s.io:legacy-unknown-approver",
        "approve | certificates.k8s.io | signers | kubernetes.io/legacy-unknown",
    ),
    role(
        "system:certificates.k8s.io:kubelet-serving-approver",
        "approve | certificates.k8s.io | signers | kubernetes.io/kubelet-serving",
    ),
    role(
        "system:certificates.k8s.io:kube-apiserver-client-approver",
        "approve | certificates.k8s.io | signers | kubernetes.io/kube-apiserver-client",
    ),
    role(
        "system:certificates.k8s.io:kube-apiserver-client-kubelet-approver",
        "approve | certificates.k8s.io | signers | kubernetes.io/kube-apiserver-client-kubelet",
    ),
    role(
        "system:heapster",
        "get list watch | core | events namespaces nodes pods
         get list watch | extensions | deployments",
    ),
    role("system:kube-aggregator", "get list watch | core | endpoints services"),
    role("system:kube-dns", "list watch | core | endpoints services"),
    role("system:node", NODE),
    role("system:node-problem-detector", "get | core | nodes\npatch | core | nodes/status\ncreate patch update | core,events.k8s.io | events"),
    role("system:node-proxier", PROXIER),
    role("system:kube-scheduler", SCHEDULER),
    role("system:volume-scheduler", "get list patch update watch | core | persistentvolumes persistentvolumeclaims\nget list watch | storage.k8s.io | storageclasses"),
    role("system:kube-controller-manager", CONTROLLER_MANAGER),
    role(
        "system:persistent-volume-provisioner",
        "create delete get list watch | core | persistentvolumes
         get list update watch | core | persistentvolumeclaims
         get list watch | storage.k8s.io | storageclasses
         watch create update patch | core,events.k8s.io | events",
    ),
    Role { name: "corten:metrics-reader", aggregates_to: Some("view"), collects: false, rules: "get list watch | metrics.k8s.io | nodes pods" },
    Role { name: "corten:history-reader", aggregates_to: Some("view"), collects: false, rules: "get list | history.corten.dev | changes clusterchanges" },
    Role { name: "corten:secret-history-reader", aggregates_to: Some("admin"), collects: false, rules: "get | history.corten.dev | changes/secrets" },
    role("corten:ingress", INGRESS),
    role("corten:controllers", CONTROLLERS),
];

/// The default ClusterRoleBindings. Each entry holds the name of the ClusterRole, which is also the binding's name, and
/// the subjects, written as `User x`, `Group x` or `ServiceAccount namespace/name`.
const BINDINGS: &[(&str, &[&str])] = &[
    ("cluster-admin", &["Group system:masters"]),
    ("system:discovery", &["Group system:authenticated"]),
    ("system:basic-user", &["Group system:authenticated"]),
    (
        "system:public-info-viewer",
        &["Group system:authenticated", "Group system:unauthenticated"],
    ),
    ("system:monitoring", &["Group system:monitoring"]),
    (
        "system:service-account-issuer-discovery",
        &["Group system:serviceaccounts"],
    ),
    (
        "system:cluster-trust-bundle-discovery",
        &["Group system:serviceaccounts"],
    ),
    ("system:node-proxier", &["User system:kube-proxy"]),
    (
        "system:kube-controller-manager",
        &["User system:kube-controller-manager"],
    ),
    ("system:kube-scheduler", &["User system:kube-scheduler"]),
    ("system:volume-scheduler", &["User system:kube-scheduler"]),
    ("system:kube-dns", &["ServiceAccount kube-system/kube-dns"]),
    ("system:node", &[]),
    ("corten:ingress", &["Group system:nodes"]),
    (
        "corten:controllers",
        &["User system:kube-controller-manager"],
    ),
];

/// The RBAC rules for what a node's proxy reads to build the routes of the built-in ingress. Access to Secrets is
/// granted separately, in `access/authz/ingress.rs`.
const INGRESS: &str = "\
list watch | core | namespaces
list watch | networking.k8s.io | ingresses ingressclasses networkpolicies
list watch | gateway.networking.k8s.io | backendtlspolicies gatewayclasses gateways grpcroutes httproutes referencegrants tlsroutes";

const ADMIN: &str = "\
create | authorization.k8s.io | localsubjectaccessreviews
create delete deletecollection get list patch update watch | rbac.authorization.k8s.io | roles rolebindings";

const EDIT: &str = "\
get list watch | core | pods/attach pods/proxy pods/exec pods/portforward secrets services/proxy
impersonate | core | serviceaccounts
create delete deletecollection patch update | core | pods pods/attach pods/exec pods/portforward pods/proxy
create | core | pods/eviction
create delete deletecollection patch update | core | configmaps persistentvolumeclaims replicationcontrollers replicationcontrollers/scale secrets serviceaccounts services services/proxy
create delete deletecollection patch update | core,events.k8s.io | events
create | core | serviceaccounts/token
create delete deletecollection patch update | apps | daemonsets deployments deployments/rollback deployments/scale replicasets replicasets/scale statefulsets statefulsets/scale
create delete deletecollection patch update | autoscaling | horizontalpodautoscalers
create delete deletecollection patch update | batch | cronjobs jobs
create delete deletecollection patch update | extensions | daemonsets deployments deployments/rollback deployments/scale ingresses networkpolicies replicasets replicasets/scale replicationcontrollers/scale
create delete deletecollection patch update | policy | poddisruptionbudgets
create delete deletecollection patch update | networking.k8s.io | ingresses networkpolicies
create delete deletecollection patch update | resource.k8s.io | resourceclaims resourceclaimtemplates
create delete deletecollection patch update | scheduling.k8s.io | podgroups workloads
create delete deletecollection get list patch update watch | coordination.k8s.io | leases";

const VIEW: &str = "\
get list watch | core | configmaps endpoints persistentvolumeclaims persistentvolumeclaims/status pods replicationcontrollers replicationcontrollers/scale serviceaccounts services services/status
get list watch | core | bindings events limitranges namespaces/status pods/log pods/status replicationcontrollers/status resourcequotas resourcequotas/status
get list watch | core | namespaces
get list watch | discovery.k8s.io | endpointslices
get list watch | events.k8s.io | events
get list watch | apps | controllerrevisions daemonsets daemonsets/status deployments deployments/scale deployments/status replicasets replicasets/scale replicasets/status statefulsets statefulsets/scale statefulsets/status
get list watch | autoscaling | horizontalpodautoscalers horizontalpodautoscalers/status
get list watch | batch | cronjobs cronjobs/status jobs jobs/status
get list watch | extensions | daemonsets daemonsets/status deployments deployments/scale deployments/status ingresses ingresses/status networkpolicies replicasets replicasets/scale replicasets/status replicationcontrollers/scale
get list watch | policy | poddisruptionbudgets poddisruptionbudgets/status
get list watch | networking.k8s.io | ingresses ingresses/status networkpolicies
get list watch | resource.k8s.io | resourceclaims resourceclaims/status resourceclaimtemplates
get list watch | scheduling.k8s.io | podgroups podgroups/status workloads";

/// The rules of the ClusterRole `system:node`. The role has no subjects by default, because the node authorizer handles
/// nodes.
const NODE: &str = "\
create | authentication.k8s.io | tokenreviews
create | authorization.k8s.io | subjectaccessreviews localsubjectaccessreviews
get list watch | core | services
create get list watch patch update | core | nodes
patch update | core | nodes/status
create patch update | core,events.k8s.io | events
get list watch | core | pods
create delete | core | pods
patch update | core | pods/status
create | core | pods/eviction
get list watch | core | configmaps secrets
get | core | persistentvolumeclaims persistentvolumes endpoints serviceaccounts
get patch update | core | persistentvolumeclaims/status
get | resource.k8s.io | resourceclaims
deletecollection | resource.k8s.io | resourceslices
create | core | serviceaccounts/token
create get list watch | certificates.k8s.io | certificatesigningrequests
get list watch | certificates.k8s.io | clustertrustbundles
create get list watch | certificates.k8s.io | podcertificaterequests
create delete get patch update | coordination.k8s.io | leases
get | storage.k8s.io | volumeattachments
get list watch | storage.k8s.io | csidrivers
create delete get patch update | storage.k8s.io | csinodes
get list watch | node.k8s.io | runtimeclasses";

const PROXIER: &str = "\
list watch | core | services endpoints
get list watch | core | nodes
create patch update | core,events.k8s.io | events
list watch | discovery.k8s.io | endpointslices
list watch | networking.k8s.io | servicecidrs";

const SCHEDULER: &str = "\
create patch update | core,events.k8s.io | events
create | coordination.k8s.io | leases
get list update watch | coordination.k8s.io | leases | kube-scheduler
create delete deletecollection get list patch update watch | coordination.k8s.io | leasecandidates
get list watch | core | nodes namespaces
delete get list watch | core | pods
update | core | pods/finalizers
create | core | bindings pods/binding
patch update | core | pods/status
get list watch | core | replicationcontrollers services
get list watch | apps | replicasets statefulsets
get list watch | extensions | replicasets
get list watch | scheduling.k8s.io | podgroups
patch update | scheduling.k8s.io | podgroups/status
get list watch | resource.k8s.io | deviceclasses devicetaintrules resourceslices
create delete | resource.k8s.io | resourceclaims
patch update | resource.k8s.io | resourceclaims/binding
get list patch update watch | resource.k8s.io | resourceclaims resourceclaims/status
get list watch | policy | poddisruptionbudgets
get list watch | scheduling.k8s.io | priorityclasses
get list watch | core | persistentvolumeclaims persistentvolumes
get list watch | storage.k8s.io | csinodes csidrivers csistoragecapacities storageclasses volumeattachments
create | authentication.k8s.io | tokenreviews
create | authorization.k8s.io | subjectaccessreviews";

const CONTROLLER_MANAGER: &str = "\
create patch update | core,events.k8s.io | events
create get list patch update watch | coordination.k8s.io | leases
create | core | secrets serviceaccounts
delete | core | secrets
get | core | configmaps namespaces secrets serviceaccounts
update | core | secrets serviceaccounts
create | authentication.k8s.io | tokenreviews
create | authorization.k8s.io | subjectaccessreviews
list watch | * | *
create | core | serviceaccounts/token";

/// The rules of the ClusterRole `corten:controllers`. All of Corten's controllers run as one user, so these rules are
/// the union of what upstream grants to each controller.
///
/// The garbage collector and the namespace controller need access to every kind. The verb `create` is limited to the
/// kinds that controllers create.
const CONTROLLERS: &str = "\
delete deletecollection get list patch update watch | * | *
create | core | configmaps endpoints events namespaces nodes persistentvolumeclaims persistentvolumes pods pods/binding pods/eviction replicationcontrollers secrets serviceaccounts serviceaccounts/token services
create | apps | controllerrevisions daemonsets deployments replicasets statefulsets
create | autoscaling.k8s.io | verticalpodautoscalercheckpoints
create | batch | cronjobs jobs
create | gateway.networking.k8s.io | gatewayclasses
create | discovery.k8s.io | endpointslices
create | events.k8s.io | events
create | coordination.k8s.io | leases
create | policy | poddisruptionbudgets
create | certificates.k8s.io | certificatesigningrequests
create | resource.k8s.io | resourceclaims
create | storage.k8s.io | volumeattachments csistoragecapacities
create | storage.k8s.io | csidrivers storageclasses
approve sign | certificates.k8s.io | signers
get | url | /healthz /livez /readyz /metrics /api /api/* /apis /apis/* /openapi/*";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::authz::policy::rules_of;

    #[test]
    fn every_line_parses_into_a_whole_rule() {
        for role in roles() {
            let object = role.to_value();
            let collects = !object["aggregationRule"].is_null();
            let rules = rules_of(&object);
            assert_eq!(rules.is_empty(), collects, "{}", role.name);
            for rule in rules {
                let urls = !rule.non_resource_urls.is_empty();
                let resources = !rule.api_groups.is_empty() && !rule.resources.is_empty();
                assert!(
                    !rule.verbs.is_empty() && (urls != resources),
                    "{}: {rule:?}",
                    role.name
                );
                assert!(
                    rule.resources
                        .iter()
                        .all(|resource| !resource.contains('|'))
                );
            }
        }
    }

    #[test]
    fn every_binding_has_its_role() {
        let roles = roles();
        for binding in bindings() {
            let named = &binding.to_value()["roleRef"]["name"];
            let mut known = roles.iter();
            assert!(
                known.any(|role| *named == role.name && role.namespace == binding.namespace),
                "{}",
                binding.name
            );
        }
    }
}
