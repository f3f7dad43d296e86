//! The default objects that the API server creates at startup: RBAC roles and bindings, flow control objects, the
//! `kubernetes` Service and the default ServiceCIDR.
//!
//! The registry creates system namespaces and priority classes itself. Defaults are reconciled at each start: operator
//! additions stay and missing parts are restored, unless the autoupdate annotation is `false`. Invariant:
//! reconciliation is idempotent, also on several servers at once.

pub mod aggregate;
pub mod client_ca;
pub mod endpoints;
mod flow_control;
mod ingress_class;
pub mod node_role;
mod roles;
mod service_range;
#[cfg(test)]
mod tests;
pub mod token_tracking;

use std::sync::Arc;
use std::time::Duration;

use corten_api::json::Get;
use corten_api::kinds::flowcontrol::{self, mandatory};
use corten_api::rules::ip::PerFamily;
use corten_api::status::{Reason, Status};
use corten_base::shutdown::Shutdown;
use corten_json::Value;
use futures::TryStreamExt as _;
use ipnet::IpNet;

use crate::access::authz::live::ClusterAuthorizer;
use crate::access::authz::policy::{Rule, rules_of};
use crate::fairness::seats::Seats;
use crate::objects::{Objects, Resource};

/// Setting this annotation to `false` excludes an RBAC object from reconciliation.
const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
/// The delay before the API server tries again to reconcile the default objects. At startup, the store may still be
/// electing a leader.
const RETRY: Duration = Duration::from_millis(500);

/// Which default objects a cluster gets.
#[derive(Debug, Clone, Copy)]
pub struct Defaults {
    /// The cluster IP range of Services.
    pub services: PerFamily<IpNet>,
    pub roles: Roles,
    /// Whether the built-in ingress controller is enabled. With `None`, the server knows nothing of that controller,
    /// and leaves all IngressClasses alone.
    pub has_ingress: Option<bool>,
}

/// Which default RBAC roles and bindings a cluster gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Roles {
    /// Upstream's default roles and bindings, and Corten's own, whose names begin with `corten:`.
    All,
    /// Only upstream's default roles and bindings.
    Upstream,
    None,
}

impl Defaults {
    /// All of Corten's default objects, for a cluster whose Services get their cluster IPs from `services`.
    pub fn all(services: PerFamily<IpNet>) -> Self {
        Self {
            services,
            roles: Roles::All,
            has_ingress: Some(true),
        }
    }
}

impl Roles {
    fn select(self, mut objects: Vec<roles::DefaultObject>) -> Vec<roles::DefaultObject> {
        objects.retain(|object| match self {
            Self::All => true,
            Self::Upstream => !object.name.starts_with("corten:"),
            Self::None => false,
        });
        objects
    }
}

/// Reconciles the cluster's default objects, retrying until that succeeds or the API server stops. The API server is
/// not ready before this returns.
pub async fn run(objects: &Arc<dyn Objects>, defaults: Defaults, shutdown: &Shutdown) {
    loop {
        let outcome = tokio::select! {
            biased;
            () = shutdown.wait() => return,
            outcome = reconcile(&**objects, defaults) => outcome,
        };
        match outcome {
            Ok(()) => return,
            Err(error) => tracing::warn!(%error, "default objects are not in place yet"),
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Reconciles the cluster's default objects once. Those that do not depend on each other are written concurrently, so
/// that they share the store's batches.
pub async fn reconcile(objects: &dyn Objects, defaults: Defaults) -> Result<(), Status> {
    let ingress_class = async {
        match defaults.has_ingress {
            Some(has_ingress) => ingress_class::ensure(objects, has_ingress).await,
            None => Ok(()),
        }
    };
    futures::try_join!(
        reconcile_rbac(objects, defaults.roles),
        reconcile_flow_control(objects),
        service_range::ensure(objects, defaults.services),
        ingress_class,
    )?;
    Ok(())
}

async fn reconcile_rbac(objects: &dyn Objects, selection: Roles) -> Result<(), Status> {
    // Roles are created before bindings, because a binding without its role grants nothing and looks like a mistake.
    ensure_all(objects, selection.select(roles::roles()), merge_role).await?;
    ensure_all(objects, selection.select(roles::bindings()), merge_binding).await
}

async fn reconcile_flow_control(objects: &dyn Objects) -> Result<(), Status> {
    // Priority levels are created before FlowSchemas, so that no FlowSchema is reported as dangling.
    for (resource, wanted) in [
        (
            "prioritylevelconfigurations",
            Vec::from_iter(flow_control::levels()),
        ),
        ("flowschemas", Vec::from_iter(flow_control::schemas())),
    ] {
        let writes = wanted
            .into_iter()
            .map(|wanted| ensure_flow_control(objects, resource, wanted));
        futures::future::try_join_all(writes).await?;
    }
    Ok(())
}

/// Returns when the authorizer has loaded all default roles and bindings.
pub async fn wait_for_roles(authorizer: &ClusterAuthorizer, roles: Roles) {
    authorizer.wait_synced().await;
    let mut objects = roles::roles();
    objects.extend(roles::bindings());
    for wanted in roles.select(objects) {
        authorizer
            .wait_until_indexed(wanted.resource, wanted.namespace, &wanted.name)
            .await;
    }
}

/// Whether all default flow schemas and priority levels are loaded. Before that, requests may get 429 for lack of
/// seats.
pub fn flow_control_loaded(seats: &Seats) -> bool {
    flow_control::level_names().all(|name| seats.has_level(name))
        && flow_control::schema_names().all(|name| seats.has_schema(name))
}

/// How many default objects are written concurrently. There are more than a hundred, and writing them one by one would
/// slow startup.
const CONCURRENCY: usize = 48;

async fn ensure_all(
    objects: &dyn Objects,
    wanted: Vec<roles::DefaultObject>,
    merge: fn(&mut Value, &Value) -> bool,
) -> Result<(), Status> {
    futures::stream::iter(wanted.into_iter().map(Ok))
        .try_for_each_concurrent(CONCURRENCY, |it| ensure(objects, it, merge))
        .await
}

async fn create_if_missing(
    objects: &dyn Objects,
    resource: Resource,
    namespace: &str,
    name: &str,
    object: Value,
) -> Result<(), Status> {
    if objects.get(resource, namespace, name).await?.is_some() {
        return Ok(());
    }
    create(objects, resource, namespace, object).await
}

/// Creates a default object. It is no error if another API server has just done so.
async fn create(
    objects: &dyn Objects,
    resource: Resource,
    namespace: &str,
    object: Value,
) -> Result<(), Status> {
    match objects.create(resource, namespace, object).await {
        Err(error) if !error.is(&Reason::AlreadyExists) => Err(error),
        _ => Ok(()),
    }
}

async fn ensure(
    objects: &dyn Objects,
    wanted: roles::DefaultObject,
    merge: fn(&mut Value, &Value) -> bool,
) -> Result<(), Status> {
    let resource = Resource::rbac(wanted.resource);
    let namespace = wanted.namespace;
    let present = objects.get(resource, namespace, &wanted.name).await?;
    let wanted = wanted.to_value();
    let Some(mut present) = present else {
        return create(objects, resource, namespace, wanted).await;
    };
    if present["metadata"]["annotations"][AUTOUPDATE] == "false" {
        return Ok(());
    }
    let labels_changed = merge_labels(&mut present, &wanted);
    if !merge(&mut present, &wanted) && !labels_changed {
        return Ok(());
    }
    // This update may conflict with another API server that is reconciling the same default object. The next
    // reconciliation pass then sees that server's result.
    objects.update(resource, namespace, present).await.map(drop)
}

/// Creates a default FlowSchema or PriorityLevelConfiguration if it is missing, or restores its default spec.
///
/// The spec is left alone if the object's autoupdate annotation is `false`, or if the object has no such annotation and
/// its spec was edited. The mandatory objects `exempt` and `catch-all` are always restored.
async fn ensure_flow_control(
    objects: &dyn Objects,
    name: &'static str,
    wanted: Value,
) -> Result<(), Status> {
    let resource = Resource {
        group: flowcontrol::GROUP,
        name,
    };
    let name = wanted.at("metadata").text("name");
    let Some(mut present) = objects.get(resource, "", name).await? else {
        return create(objects, resource, "", wanted).await;
    };
    let fixed = [mandatory::EXEMPT, mandatory::CATCH_ALL].contains(&name);
    let annotation = &present["metadata"]["annotations"][mandatory::AUTOUPDATE];
    let ours = match annotation.as_str() {
        Some("true") => true,
        Some("false") => fixed,
        _ => fixed || present["metadata"]["generation"] == 1,
    };
    let expected = if ours { "true" } else { "false" };
    let stale = ours && !same_spec(&present["spec"], &wanted["spec"]);
    if *annotation == *expected && !stale {
        return Ok(());
    }
    present["metadata"]["annotations"][mandatory::AUTOUPDATE] = expected.into();
    if stale {
        present["spec"] = wanted["spec"].clone();
    }
    objects.update(resource, "", present).await.map(drop)
}

/// Whether two specs of a FlowSchema or PriorityLevelConfiguration are equal, ignoring the field `exempt`, which
/// operators may change.
fn same_spec(present: &Value, wanted: &Value) -> bool {
    let fields = |spec: &Value| {
        let mut fields = spec.as_object().cloned().unwrap_or_default();
        fields.retain(|key, value| key != "exempt" && !value.is_null());
        fields
    };
    fields(present) == fields(wanted)
}

fn merge_labels(present: &mut Value, wanted: &Value) -> bool {
    let mut changed = false;
    for field in ["labels", "annotations"] {
        for (key, value) in wanted["metadata"][field].as_object().into_iter().flatten() {
            if present["metadata"][field][key] != *value {
                present["metadata"][field][key] = value.clone();
                changed = true;
            }
        }
    }
    changed
}

/// Adds the rules of the default role `wanted` that the stored role `present` lacks, and returns whether `present`
/// changed. For an aggregated role only the `aggregationRule` is restored, because ClusterRole aggregation fills in the
/// rules.
fn merge_role(present: &mut Value, wanted: &Value) -> bool {
    if !wanted["aggregationRule"].is_null() {
        let changed = present["aggregationRule"] != wanted["aggregationRule"];
        present["aggregationRule"] = wanted["aggregationRule"].clone();
        return changed;
    }
    let mut rules = rules_of(present);
    let missing: Vec<Rule> = rules_of(wanted)
        .into_iter()
        .filter(|rule| !rules.contains(rule))
        .collect();
    if missing.is_empty() {
        return false;
    }
    rules.extend(missing);
    present["rules"] = rules.iter().map(Rule::to_value).collect();
    true
}

/// Adds the subjects of the default binding `wanted` that the stored binding `present` lacks, and returns whether
/// `present` changed.
fn merge_binding(present: &mut Value, wanted: &Value) -> bool {
    let mut subjects = present["subjects"].as_array().cloned().unwrap_or_default();
    let before = subjects.len();
    for subject in wanted.list("subjects") {
        if !subjects.contains(subject) {
            subjects.push(subject.clone());
        }
    }
    let changed = subjects.len() != before;
    present["subjects"] = Value::Array(subjects);
    changed
}
