//! The node authorizer: a node agent can access only the objects that its pods reference.
//!
//! The path from a node through its pods to Secrets, ConfigMaps, claims and service accounts is read from the watch cache.
//! Other permissions are a fixed list of rules, and `restriction` checks the content of writes. Invariant: an edge
//! exists only while a pod bound to the node has the reference, which limits what a stolen node certificate exposes.

use corten_api::references::Referent;
use corten_api::rules::{load_balancer, network_policy};
use corten_api::selector::FieldSelector;

use crate::access::authz::policy::Rule;
use crate::access::authz::{Attributes, Decision, rbac, storage};
use crate::http::verb::Verb;
use crate::objects::BoundPods;

/// The node authorizer's graph: the pods, certificate requests and volumes that connect a node to the objects that it
/// may access.
pub(super) struct Graph<'a> {
    /// The index of the pods that are bound to each node. `None` if the authorizer is not connected to an API server's
    /// registry.
    pub(super) pods: Option<&'a dyn BoundPods>,
    /// The index of PodCertificateRequests by node. Like pods, they name their node in `spec.nodeName`.
    pub(super) certificate_requests: Option<&'a dyn BoundPods>,
    pub(super) storage: &'a storage::Edges,
}

impl Graph<'_> {
    /// Whether a pod on the node refers to the object.
    pub(super) fn reaches(
        &self,
        node: &str,
        referent: Referent,
        namespace: &str,
        name: &str,
    ) -> bool {
        self.pods
            .is_some_and(|pods| pods.refer_to(node, referent, namespace, name))
    }

    /// Whether the pod is bound to the node.
    fn runs(&self, node: &str, namespace: &str, name: &str) -> bool {
        self.pods
            .is_some_and(|pods| pods.is_bound(node, namespace, name))
    }
}

/// The node authorizer: decides the requests of users in the group `system:nodes`. It has no opinion on the requests of
/// other users.
pub(super) fn authorize(graph: &Graph<'_>, attributes: &Attributes<'_>) -> Decision {
    let Some(node) = attributes.user.node_name() else {
        return Decision::NoOpinion(String::new());
    };
    if attributes.is_resource_request {
        if storage::allows(graph, node, attributes) {
            return allow();
        }
        let request = NodeRequest {
            graph,
            node,
            attributes,
        };
        let decision = match (attributes.group, attributes.resource) {
            ("", "secrets") => Some(request.read_referent(Referent::Secret)),
            ("", "configmaps") => Some(request.read_referent(Referent::ConfigMap)),
            ("", "persistentvolumeclaims") => Some(request.get_referent(Referent::Claim)),
            ("resource.k8s.io", "resourceclaims") => {
                Some(request.get_referent(Referent::ResourceClaim))
            }
            ("resource.k8s.io", "resourceslices") => Some(request.resource_slices()),
            ("certificates.k8s.io", "podcertificaterequests") => {
                Some(request.certificate_request())
            }
            ("", "serviceaccounts") => Some(request.service_account()),
            ("", "nodes") => Some(request.node_object()),
            ("", "pods") => Some(request.pod()),
            ("coordination.k8s.io", "leases") => Some(request.lease()),
            ("storage.k8s.io", "csinodes") => Some(request.named_like_the_node()),
            _ => None,
        };
        if let Some(decision) = decision {
            return decision;
        }
    }
    if node_rules()
        .iter()
        .any(|rule| rbac::allows(rule, attributes))
    {
        return allow();
    }
    Decision::NoOpinion(String::new())
}

struct NodeRequest<'a> {
    graph: &'a Graph<'a>,
    node: &'a str,
    attributes: &'a Attributes<'a>,
}

impl NodeRequest<'_> {
    /// Decides a node's request for a Secret or ConfigMap. A node may get, list and watch a single named object that
    /// one of its pods references.
    fn read_referent(&self, referent: Referent) -> Decision {
        let asked = self.attributes;
        if !asked.verb.reads() {
            return no_opinion("can only read resources of this type");
        }
        if !asked.subresource.is_empty() {
            return no_opinion("cannot read subresource");
        }
        if asked.namespace.is_empty() {
            return no_opinion("can only read namespaced object of this type");
        }
        self.related(referent)
    }

    fn get_referent(&self, referent: Referent) -> Decision {
        if self.attributes.verb != Verb::Get {
            return no_opinion("can only get individual resources of this type");
        }
        if !self.attributes.subresource.is_empty() {
            return no_opinion("cannot get subresource");
        }
        self.related(referent)
    }

    /// Decides a node's request for a ServiceAccount. A node may get the accounts of its own pods and create tokens for
    /// them. Admission checks which pod a token is bound to.
    fn service_account(&self) -> Decision {
        match (self.attributes.verb, self.attributes.subresource) {
            (Verb::Create, "token") => self.related(Referent::ServiceAccount),
            (Verb::Get, "") => self.related(Referent::ServiceAccount),
            (_, "token") => no_opinion("can only create tokens for individual service accounts"),
            _ => no_opinion("can only get a service account or create a token for it"),
        }
    }

    fn related(&self, referent: Referent) -> Decision {
        let asked = self.attributes;
        if asked.name.is_empty() {
            return no_opinion("No Object name found");
        }
        if self
            .graph
            .reaches(self.node, referent, asked.namespace, asked.name)
        {
            return allow();
        }
        no_opinion(&format!(
            "no relationship found between node '{}' and this object",
            self.node
        ))
    }

    fn node_object(&self) -> Decision {
        let asked = self.attributes;
        match (asked.verb, asked.subresource) {
            // These writes are authorized here for any Node. The NodeRestriction admission plugin later checks that the
            // Node is the node agent's own, because only admission sees the name of a new object.
            (Verb::Create | Verb::Update | Verb::Patch, "")
            | (Verb::Update | Verb::Patch, "status") => allow(),
            // A node agent may read all Nodes. It needs routes to the pods of other nodes, and Node objects contain no
            // secrets.
            (Verb::Get | Verb::List | Verb::Watch, "") => allow(),
            (Verb::Create, corten_tunnel::SUBRESOURCE) if asked.name == self.node => allow(),
            _ => no_opinion(""),
        }
    }

    fn pod(&self) -> Decision {
        let asked = self.attributes;
        match (asked.verb, asked.subresource) {
            (Verb::Create | Verb::Delete, "")
            | (Verb::Update | Verb::Patch, "status")
            | (Verb::Create, "eviction") => allow(),
            (Verb::Get, "") if self.graph.runs(self.node, asked.namespace, asked.name) => allow(),
            (Verb::Get, "") => no_opinion(&format!(
                "no relationship found between node '{}' and this object",
                self.node
            )),
            (Verb::Watch, network_policy::POD_SUBRESOURCE) => allow(),
            (Verb::List | Verb::Watch, "") if self.selects_own_node() => allow(),
            (Verb::List | Verb::Watch, "") => {
                no_opinion("can only list/watch pods with spec.nodeName field selector")
            }
            _ => no_opinion(""),
        }
    }

    /// Decides a node's request for ResourceSlices. A node may only delete the collection of its own slices, which the
    /// node agent does for DRA drivers that are gone. Drivers publish slices with their own credentials.
    fn resource_slices(&self) -> Decision {
        if self.attributes.verb == Verb::DeleteCollection && self.selects_own_node() {
            return allow();
        }
        no_opinion("can only delete ResourceSlices with a spec.nodeName field selector")
    }

    /// Decides a node's request for PodCertificateRequests. A node may create them and read those that name it.
    /// Admission checks that a new request is for a pod on that node.
    fn certificate_request(&self) -> Decision {
        let asked = self.attributes;
        let requests = self.graph.certificate_requests;
        if !asked.subresource.is_empty() {
            return no_opinion(
                "nodes may not access the status subresource of PodCertificateRequests",
            );
        }
        match asked.verb {
            Verb::Create => allow(),
            Verb::Get
                if requests
                    .is_some_and(|it| it.is_bound(self.node, asked.namespace, asked.name)) =>
            {
                allow()
            }
            Verb::Get => no_opinion(&format!(
                "no relationship found between node '{}' and this object",
                self.node
            )),
            Verb::List | Verb::Watch if self.selects_own_node() => allow(),
            Verb::List | Verb::Watch => no_opinion(
                "can only list/watch podcertificaterequests with nodeName field selector",
            ),
            verb => no_opinion(&format!("nodes may not {verb} podcertificaterequests")),
        }
    }

    fn selects_own_node(&self) -> bool {
        let text = self.attributes.field_selector.unwrap_or_default();
        // The field selector is parsed with the parser that the registry uses, so that both treat an escaped comma as
        // part of a value.
        FieldSelector::parse(text).is_ok_and(|selector| selector.required_node() == Some(self.node))
    }

    fn lease(&self) -> Decision {
        const NAMESPACE: &str = corten_api::meta::NAMESPACE_NODE_LEASE;
        let asked = self.attributes;
        let of_addresses = match asked.verb {
            Verb::List | Verb::Watch => asked.label_selector == Some(load_balancer::LEASE_LABEL),
            Verb::Get | Verb::Update => asked.name.starts_with(load_balancer::LEASE_PREFIX),
            _ => false,
        };
        if of_addresses && asked.namespace == load_balancer::LEASE_NAMESPACE {
            return allow();
        }
        if !asked.verb.acts_on_one_object() {
            return no_opinion("can only get, create, update, patch, or delete a node lease");
        }
        if asked.namespace != NAMESPACE {
            return no_opinion(&format!(
                "can only access leases in the {NAMESPACE:?} system namespace"
            ));
        }
        // The URL path of a create has no object name, so admission checks the name of a new Lease.
        if asked.verb != Verb::Create && asked.name != self.node {
            return no_opinion(
                "can only access node lease with the same name as the requesting node",
            );
        }
        allow()
    }

    fn named_like_the_node(&self) -> Decision {
        let asked = self.attributes;
        if !asked.verb.acts_on_one_object() {
            return no_opinion("can only get, create, update, patch, or delete a CSINode");
        }
        if asked.verb != Verb::Create && asked.name != self.node {
            return no_opinion("can only access CSINode with the same name as the requesting node");
        }
        allow()
    }
}

fn allow() -> Decision {
    Decision::Allow("node authorizer".to_owned())
}

fn no_opinion(reason: &str) -> Decision {
    Decision::NoOpinion(reason.to_owned())
}

/// The permissions that every node agent has. Each entry holds the verbs, the API group and the resources.
const RULES: &[(&[&str], &str, &[&str])] = &[
    (&["create"], "authentication.k8s.io", &["tokenreviews"]),
    (
        &["create"],
        "authorization.k8s.io",
        &["subjectaccessreviews", "localsubjectaccessreviews"],
    ),
    (&["get", "list", "watch"], "", &["services", "endpoints"]),
    (&["create", "patch", "update"], "", &["events"]),
    (&["create", "patch", "update"], "events.k8s.io", &["events"]),
    (
        &["create", "get", "list", "watch"],
        "certificates.k8s.io",
        &["certificatesigningrequests"],
    ),
    (
        &["get", "list", "watch"],
        "certificates.k8s.io",
        &["clustertrustbundles"],
    ),
    (
        &["get", "list", "watch"],
        "node.k8s.io",
        &["runtimeclasses"],
    ),
    (&["get", "list", "watch"], "storage.k8s.io", &["csidrivers"]),
    (
        &["get", "list", "watch"],
        "discovery.k8s.io",
        &["endpointslices"],
    ),
    (
        &["get", "list", "watch"],
        "networking.k8s.io",
        &["networkpolicies", "servicecidrs"],
    ),
];

fn node_rules() -> &'static [Rule] {
    static PARSED: std::sync::LazyLock<Vec<Rule>> = std::sync::LazyLock::new(|| {
        let owned = |list: &[&str]| list.iter().map(|&item| item.to_owned()).collect();
        RULES
            .iter()
            .map(|(verbs, group, resources)| Rule {
                verbs: owned(verbs),
                api_groups: owned(&[group]),
                resources: owned(resources),
                ..Rule::default()
            })
            .collect()
    });
    &PARSED
}
