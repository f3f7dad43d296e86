//! The built-in admission plugins. Webhooks and policies are in [`dynamic`].
//!
//! [`Admission::admit`] mutates, [`Admission::validate`] only rejects, and [`Admission::charge`] updates ResourceQuota
//! usage last. Plugins read the watch cache, and make a consistent read before they report a namespace, ServiceAccount
//! or RuntimeClass as missing.

mod ceilings;
mod certificates;
mod claim_status;
mod devices;
pub mod dynamic;
mod endpoints;
mod hardening;
mod ingress;
mod limits;
pub(super) mod namespace;
mod node_addresses;
mod nodes;
mod owners;
mod pod_certificates;
mod pod_security;
mod pods;
mod priority;
mod progress;
pub(super) mod protection;
mod quota;
mod resize;
mod runtime_class;
mod secrets;
mod service_account;
mod settings;
mod storage;

use corten_api::kinds::scheduling::priority_class::SYSTEM_CLASSES;
use corten_api::meta;
use corten_api::rules::ip::PerFamily;
use corten_api::rules::keys::FINALIZER_POD_GROUP;
use corten_api::status::Status;
use corten_json::Value;
use ipnet::IpNet;

pub use progress::Progress;

use crate::access::authz::{escalation, restriction};
use crate::access::user::GROUP_MASTERS;
use crate::embedding::Plugin;
use crate::fairness::compute::{isolate_for_object, isolate_if};
use crate::outbound::Credentials;
use crate::registry::{Context, Registry, Target};

/// The type of write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    /// An exec, attach, port-forward or proxy request. Only admission webhooks and policies see this operation.
    Connect,
}

impl Operation {
    /// The operation's name as it appears in the rules of webhooks and policies and in AdmissionReviews.
    fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// One write that the built-in admission plugins are checking.
#[derive(Debug, Clone, Copy)]
pub struct Review<'a> {
    pub context: &'a Context,
    pub target: &'a Target,
    pub operation: Operation,
}

impl Review<'_> {
    /// Whether the write is to the given resource itself, and not to one of its subresources.
    fn is(&self, group: &str, resource: &str) -> bool {
        let descriptor = &self.target.descriptor;
        descriptor.group() == group
            && descriptor.resource() == resource
            && self.target.subresource.is_empty()
    }

    /// Whether this is an update of `pods/resize`.
    fn is_resize(&self) -> bool {
        let descriptor = &self.target.descriptor;
        let group = descriptor.group();
        let resource = descriptor.resource();
        let sub = self.target.subresource.as_str();
        (group, resource, sub) == ("", "pods", "resize") && self.operation == Operation::Update
    }
}

/// Settings of the built-in admission steps.
#[derive(Clone, Default)]
pub struct Admission {
    pod_security: pod_security::Settings,
    /// Whether the checks of a hardened cluster apply.
    is_hardened: bool,
    /// The cluster's pod network. `None` if the API server has not been told.
    pod_network: Option<PerFamily<IpNet>>,
    /// Whether a node may report only pod addresses from its own pod CIDRs.
    restricts_pod_ips: bool,
    /// The credentials that the API server presents to validating webhooks.
    validating_credentials: Credentials,
    /// The credentials that the API server presents to mutating webhooks.
    mutating_credentials: Credentials,
}

impl Admission {
    /// Adds the checks of a hardened cluster, and lets Pod Security enforce at least `baseline` in namespaces without its
    /// labels, except `kube-system`.
    #[must_use]
    pub fn hardened(mut self) -> Self {
        self.is_hardened = true;
        self.pod_security.harden();
        self
    }

    /// Names the cluster's pod `network`, and says whether each node's pods must have addresses from its pod CIDRs.
    #[must_use]
    pub fn with_pod_network(
        mut self,
        network: Option<PerFamily<IpNet>>,
        restricts_pod_ips: bool,
    ) -> Self {
        self.pod_network = network;
        self.restricts_pod_ips = restricts_pod_ips;
        self
    }

    /// Runs the built-in mutating admission plugins, which may also reject the object. The plugins must be idempotent,
    /// because they run again after a webhook or policy has changed the object.
    pub async fn admit(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        object: &mut Value,
        old: Option<&Value>,
    ) -> Result<(), Status> {
        // The namespace is checked first. If it is missing, the other plugins would only report the consequences, such
        // as a missing ServiceAccount.
        let is_create = review.operation == Operation::Create;
        let is_on = |plugin| registry.has_plugin(plugin);
        if is_create {
            namespace::require_active(registry, review.target).await?;
        }
        if is_create && review.is("", "pods") {
            admit_new_pod(registry, review, object).await?;
        }
        if is_create && review.is("scheduling.k8s.io", "podgroups") {
            if is_on(Plugin::Priority) {
                priority::admit_group(registry, review, object)?;
            }
            if is_on(Plugin::PodGroupProtection) {
                meta::add_finalizer(object, FINALIZER_POD_GROUP);
            }
        }
        if let Some(old) = old.filter(|_| review.is("", "pods") && is_on(Plugin::Priority)) {
            priority::carry_over(object, old);
        }
        if review.is_resize() && !limits::is_exempt(old) && is_on(Plugin::LimitRanger) {
            limits::admit(registry, review, object).await;
        }
        // The default tolerations are added on updates too, so that a client that replaces a pod's tolerations need not
        // repeat the defaults.
        if review.operation != Operation::Delete
            && review.is("", "pods")
            && is_on(Plugin::DefaultTolerationSeconds)
        {
            pods::add_default_tolerations(&registry.embedding, object);
        }
        if is_create && review.is("", "nodes") && is_on(Plugin::TaintNodesByCondition) {
            nodes::taint(object);
        }
        if is_create && is_on(Plugin::DefaultIngressClass) {
            ingress::choose_class(registry, review, object);
        }
        if is_create && is_on(Plugin::StorageObjectInUseProtection) {
            storage::protect(review, object);
        }
        if is_create && is_on(Plugin::DefaultStorageClass) {
            storage::choose_class(registry, review, object);
        }
        // On a create or a pod resize, admission copies in parts of other objects. That can make the object so large
        // that the request must move to a task of its own, so its size is checked. Other writes skip the check, because
        // it would force parsing of the fields that they leave unchanged.
        if review.operation == Operation::Create || review.is_resize() {
            isolate_for_object(object).await;
        }
        Ok(())
    }

    /// Adds the node's topology labels to a Binding.
    pub fn admit_binding(&self, registry: &Registry, node: &str, binding: &mut Value) {
        pods::add_topology(registry, node, binding);
    }

    /// Runs the validating plugins. `object` is `None` for a delete, and `old` is `None` for a create.
    pub fn validate(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        object: Option<&Value>,
        old: Option<&Value>,
    ) -> Result<(), Status> {
        if review.operation == Operation::Delete {
            protect_system_objects(registry, review)?;
        }
        node_restriction(registry, review, object, old)?;
        if registry.has_plugin(Plugin::PodSecurity) {
            pod_security::validate(registry, review, object, old)?;
        }
        if registry.has_plugin(Plugin::LimitRanger) {
            limits::validate(registry, review, object, old)?;
        }
        if registry.has_plugin(Plugin::Priority) {
            priority::validate_class(registry, review, object, old)?;
        }
        if let Some(object) = object.filter(|_| self.is_hardened) {
            hardening::validate(registry, review, object, old)?;
            ceilings::validate(registry, review, object, old)?;
        }
        resize::validate(registry, review, object, old)?;
        if registry.has_plugin(Plugin::PersistentVolumeClaimResize) {
            storage::validate_expansion(registry, review, object, old)?;
        }
        Ok(())
    }

    /// Runs the validating plugins that need a consistent read, or that may ask an authorization webhook.
    pub async fn validate_consistently(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<(), Status> {
        isolate_if(pod_security::checks_existing_pods(
            &self.pod_security,
            review,
            new,
            old,
        ))
        .await;
        certificates::validate(registry, review, new, old).await?;
        no_escalation(registry, review, new, old).await?;
        claim_status::authorize(registry, review, new, old).await?;
        if registry.has_plugin(Plugin::NodeRestriction) {
            mirror_pod_owner(registry, review, new).await?;
            nodes::validate_provider_id(registry, review, new, old)?;
            if let Some(node) = review.context.user.node_name() {
                Box::pin(node_addresses::validate(registry, review, node, new, old)).await?;
            }
        }
        if self.is_hardened {
            Box::pin(endpoints::validate(registry, review, new, old)).await?;
        }
        pod_certificates::validate(registry, review, new, old).await?;
        if registry.has_plugin(Plugin::ServiceAccount) {
            service_account::validate(registry, review, new, old).await?;
        }
        if registry.has_plugin(Plugin::OwnerReferencesPermissionEnforcement) {
            Box::pin(owners::validate(registry, review, new, old)).await?;
        }
        devices::check_admin_access(registry, review, new, old).await
    }

    /// Adds the resources that this write consumes to the usage of the namespace's ResourceQuotas. Fails with 403 if a
    /// quota does not allow the write.
    pub async fn charge(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<(), Status> {
        if !registry.has_plugin(Plugin::ResourceQuota) {
            return Ok(());
        }
        // The quota future is boxed, so that its large size does not add to the future of every write.
        Box::pin(quota::charge(registry, review, new, old)).await
    }

    /// Warnings for the client about an admitted object.
    pub fn warnings(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        object: &Value,
        old: Option<&Value>,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        if registry.has_plugin(Plugin::PodSecurity) {
            warnings = pod_security::warnings(registry, review, object, old);
        }
        warnings.extend(secrets::warnings(review, object));
        if registry.embedding.has_additions() {
            warnings.extend(protection::warning(review, object, old));
        }
        warnings
    }
}

/// Runs the mutating plugins that apply only to a new pod.
async fn admit_new_pod(
    registry: &Registry,
    review: &Review<'_>,
    pod: &mut Value,
) -> Result<(), Status> {
    if registry.has_plugin(Plugin::ServiceAccount) {
        service_account::admit(registry, review, pod).await?;
    }
    if registry.has_plugin(Plugin::Priority) {
        priority::admit_pod(registry, review, pod)?;
    }
    if registry.has_plugin(Plugin::LimitRanger) {
        limits::admit(registry, review, pod).await;
    }
    if registry.has_plugin(Plugin::RuntimeClass) {
        runtime_class::admit(registry, review, pod).await?;
    }
    if let Some(node) = pod["spec"]["nodeName"].as_str().map(str::to_owned) {
        pods::add_topology(registry, &node, pod);
    }
    Ok(())
}

/// Forbids deleting system namespaces and system priority classes.
fn protect_system_objects(registry: &Registry, review: &Review<'_>) -> Result<(), Status> {
    const NAMESPACES: [&str; 3] = ["default", "kube-system", "kube-public"];
    let name = review.target.name.as_str();
    let why = if review.is("", "namespaces")
        && NAMESPACES.contains(&name)
        && registry.has_plugin(Plugin::NamespaceLifecycle)
    {
        "this namespace may not be deleted"
    } else if review.is("scheduling.k8s.io", "priorityclasses")
        && SYSTEM_CLASSES.iter().any(|(class, _)| *class == name)
    {
        "this is a system priority class and cannot be deleted"
    } else {
        return Ok(());
    };
    Err(review.target.forbidden(why))
}

/// Applies NodeRestriction to the stored pod `old` before a patch of its status is applied, so that a node is refused
/// the pods of other nodes. The check must come first, because the error of a failing patch quotes the object.
pub(super) fn own_pod(registry: &Registry, review: &Review<'_>, old: &Value) -> Result<(), Status> {
    match (
        review.target.descriptor.resource(),
        &*review.target.subresource,
    ) {
        ("pods", "status") => node_restriction(registry, review, Some(old), Some(old)),
        _ => Ok(()),
    }
}

fn node_restriction(
    registry: &Registry,
    review: &Review<'_>,
    new: Option<&Value>,
    old: Option<&Value>,
) -> Result<(), Status> {
    if !registry.has_plugin(Plugin::NodeRestriction) {
        return Ok(());
    }
    let operation = match review.operation {
        Operation::Create => restriction::Operation::Create,
        Operation::Update => restriction::Operation::Update,
        Operation::Delete => restriction::Operation::Delete,
        Operation::Connect => return Ok(()),
    };
    restriction::check(&restriction::Write {
        user: &review.context.user,
        operation,
        group: review.target.descriptor.group(),
        resource: review.target.descriptor.resource(),
        subresource: &review.target.subresource,
        name: &review.target.name,
        old,
        new,
    })
    .map_err(|why| review.target.forbidden(&why))
}

/// Checks that the owner reference of a mirror pod that a node creates has the UID of that Node. This completes
/// NodeRestriction, because controllers find their pods by the owner's UID alone. A hardened cluster also limits the
/// namespace and the labels of such a pod.
async fn mirror_pod_owner(
    registry: &Registry,
    review: &Review<'_>,
    pod: &Value,
) -> Result<(), Status> {
    let is_new_pod = review.operation == Operation::Create && review.is("", "pods");
    let Some(name) = review.context.user.node_name().filter(|_| is_new_pod) else {
        return Ok(());
    };
    let node = Box::pin(registry.item(&Target::of("", "nodes", "", name)?, None)).await?;
    if registry.admission.is_hardened && !nodes::is_trusted(&node.value()) {
        hardening::validate_mirror_pod(registry, review, pod)?;
    }
    match pod["metadata"]["ownerReferences"][0]["uid"].as_str() {
        Some(uid) if uid == node.uid() => Ok(()),
        uid => Err(review.target.forbidden(&format!(
            "node {name} UID mismatch: expected {} got {}",
            node.uid(),
            uid.unwrap_or_default()
        ))),
    }
}

async fn no_escalation(
    registry: &Registry,
    review: &Review<'_>,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let target = review.target;
    if target.descriptor.group() != escalation::GROUP {
        return Ok(());
    }
    let authorizer = registry.authorizer();
    let write = escalation::Write {
        user: &review.context.user,
        resource: target.descriptor.resource(),
        namespace: &target.namespace,
        name: &target.name,
        old,
        new,
    };
    let checked = match write.role() {
        // The binding's role is read consistently and not from the authorizer's cache, because kubectl and Helm create
        // a role and its binding back to back.
        Some((resource, namespace, name)) if !write.user.in_group(GROUP_MASTERS) => {
            let role = Target::of(escalation::GROUP, resource, namespace, name)?;
            match Box::pin(registry.item(&role, None)).await {
                Ok(role) => authorizer.check_binding(&write, Some(&role.value())).await,
                // Whoever may not bind a missing role is told that it is missing, as in upstream. Flux relies on that.
                Err(status) if status.code() == 404 => {
                    let checked = authorizer.check_binding(&write, None).await;
                    return checked.map_err(|_| status);
                }
                Err(status) => return Err(status),
            }
        }
        _ => authorizer.check_escalation(&write).await,
    };
    checked.map_err(|why| target.forbidden(&why))
}
