//! Pod: containers that share a host, a network and volumes.
//!
//! Invariant: the spec is immutable except for the fields listed in `update.rs`.

pub mod binding;

mod annotations;
mod defaults;
mod device_status;
mod generations;
mod http_protocol;
mod label_keys;
mod pod_level;
mod resize;
mod row;
mod update;
mod validate;
mod warnings;

use std::borrow::Cow;

use corten_json::{Value, json};
use jiff::Timestamp;

pub(crate) use defaults::canonicalize_quantities;
pub use defaults::{default_spec, default_template};
pub use validate::validate_spec;
pub(crate) use validate::{validate_resources, validate_taint_effect, validate_tolerations};
pub use warnings::warnings;

use crate::field::{Errors, Path};
use crate::json::{Get, items_at, keep, object_at, set};
use crate::level::ApiLevel;
use crate::meta::format_time;
use crate::rules;
use crate::schema::same_field;
use crate::strategy::descriptor::{ALL_VERBS, CONNECT, CREATE, GET_PATCH_UPDATE, PROXY};
use crate::strategy::{
    Column, Fields, Generation, GracefulDelete, KindProperties, Operation, Request,
    ResourceDescriptor, Strategy, Subresource, keep_but_metadata, keep_client_metadata,
};
use crate::validation::names;

/// `pods` of the core group.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "",
    version: "v1",
    kind: "Pod",
    list_kind: "PodList",
    resource: "pods",
    singular: "pod",
    short_names: &["po"],
    categories: &["all"],
    namespaced: true,
    storage_prefix: "pods",
    subresources: &[
        Subresource::own("attach", "PodAttachOptions", CONNECT),
        Subresource::own("binding", "Binding", CREATE),
        Subresource::own("ephemeralcontainers", "Pod", GET_PATCH_UPDATE),
        Subresource {
            name: "eviction",
            group: "policy",
            version: "v1",
            kind: "Eviction",
            verbs: CREATE,
        },
        Subresource::own("exec", "PodExecOptions", CONNECT),
        Subresource::own("log", "Pod", &["get"]),
        Subresource::own("portforward", "PodPortForwardOptions", CONNECT),
        Subresource::own("proxy", "PodProxyOptions", PROXY),
        Subresource::own(resize::RESIZE, "Pod", GET_PATCH_UPDATE),
        Subresource::status("Pod"),
    ],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text("Ready", "Ready containers out of all."),
        Column::text("Status", "Phase, or the reason why it is not running."),
        Column::text(
            "Restarts",
            "Restarts of its containers, and how long ago the last one was.",
        ),
        Column::AGE,
        Column::text("IP", "Address in the pod network.").wide(),
        Column::text("Node", "Node it runs on.").wide(),
        Column::text("Nominated Node", "Node on which room is being made for it.").wide(),
        Column::text(
            "Readiness Gates",
            "Conditions that hold out of those that must.",
        )
        .wide(),
    ],
    strategy: &Pod,
};

/// The field of a pod's spec that holds its termination grace period. Defaulting replaces a negative value with one
/// second.
const GRACE: &str = "terminationGracePeriodSeconds";

struct Pod;

static PROPERTIES: KindProperties = KindProperties {
    status: true,
    generation: Generation::Spec,
    ..KindProperties::NAMESPACED
};

/// Sets a pod's service account in both `serviceAccountName` and its deprecated alias `serviceAccount`.
pub fn set_service_account(spec: &mut Value, name: &str) {
    set(spec, "serviceAccountName", name);
    set(spec, "serviceAccount", name);
}

impl Strategy for Pod {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn default(&self, object: &mut Value) {
        if let Some(spec) = object_at(object, "spec") {
            default_spec(spec);
            defaults::pod_only(spec);
            // A pod's negative `terminationGracePeriodSeconds` is replaced by one second on updates as well as on
            // creates, so that reapplying the same manifest changes nothing. This default does not apply to pod
            // templates.
            if spec.int(GRACE).is_some_and(|seconds| seconds < 0) {
                set(spec, GRACE, 1);
            }
        }
    }

    fn default_changes(&self, object: &mut Value, defaulted: &Value) {
        if defaulted.opt("spec") != Some(object.at("spec")) {
            self.default(object);
        }
    }

    fn default_for_level(&self, new: &mut Value, old: &Value, level: ApiLevel) {
        http_protocol::default(new, old, level);
    }

    fn prepare_for_level(&self, new: &mut Value, operation: Operation<'_>, level: ApiLevel) {
        if matches!(operation, Operation::Create) {
            // Apply the defaults again, because admission may have added containers, volumes or a service account.
            self.default(new);
        }
        self.default_for_level(new, operation.old().unwrap_or(&Value::Null), level);
        pod_level::prepare(new, operation, level);
        if let Operation::Subresource(resize::RESIZE, old) = operation {
            resize::prepare_volumes(new, old, level);
        }
    }

    fn init(&self, object: &mut Value) {
        label_keys::merge(object);
        annotations::copy_app_armor_to_fields(object);
        let class = rules::json::qos_class(object.at("spec"));
        let mut status = json!({"phase": "Pending", "qosClass": class.name()});
        if !object.at("spec").is_empty_at("schedulingGates") {
            let condition = json!({
                "type": "PodScheduled",
                "status": "False",
                "lastProbeTime": null,
                "lastTransitionTime": null,
                "reason": "SchedulingGated",
                "message": "Scheduling is blocked due to non-empty scheduling gates",
            });
            set(&mut status, "conditions", vec![condition]);
        }
        set(object, "status", status);
    }

    fn record_request(&self, new: &mut Value, old: Option<&Value>, request: &Request<'_>) {
        if old.is_some() {
            return;
        }
        // Set the `lastTransitionTime` of a new pod's conditions. The only condition that a new pod can have is
        // `PodScheduled`, which was added without a time if the pod has scheduling gates.
        if let Some(status) = new.get_mut("status") {
            for condition in items_at(status, "conditions") {
                set(condition, "lastTransitionTime", format_time(request.now));
            }
        }
    }

    fn carry_over_status(&self, new: &mut Value, old: &Value) {
        if let Some(status) = new.get_mut("status") {
            defaults::status(status);
        }
        if let Some(meta) = object_at(new, "metadata") {
            for key in ["ownerReferences", "deletionTimestamp"] {
                keep(meta, old.at("metadata"), key);
            }
        }
        if let Some(status) = object_at(new, "status")
            && status.is_empty_at("qosClass")
        {
            keep(status, old.at("status"), "qosClass");
        }
        // If a status update omits one of these fields, keep its old value. Otherwise a client too old to know the
        // fields would erase the pod's references to its ResourceClaims.
        for key in ["resourceClaimStatuses", "extendedResourceClaimStatus"] {
            if let Some(status) = object_at(new, "status").filter(|it| !it.has(key)) {
                keep(status, old.at("status"), key);
            }
        }
        generations::keep_observed(new, old);
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        let spec = object.at("spec");
        let path = Path::new("spec");
        if !spec.is_empty_at("ephemeralContainers") {
            errors.forbidden(
                &path.child("ephemeralContainers"),
                "cannot be set on create",
            );
        }
        if !spec.is_empty_at("schedulingGates") && !spec.is_empty_at("nodeName") {
            errors.forbidden(
                &path.child("nodeName"),
                "cannot be set until all schedulingGates have been cleared",
            );
        }
        validate_spec(spec, &path, errors);
        // Only a pod template may have an empty `runtimeClassName`. A node would wait for a class of that name.
        if spec.opt_text("runtimeClassName") == Some("") {
            let at = path.child("runtimeClassName");
            errors.invalid_each(&at, "", names::subdomain("", false));
        }
        validate::validate_volumes_of_pod(object, errors);
        validate::validate_devices_of_pod(spec, &path, errors);
        annotations::validate_new(object, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        update::validate(new, old, errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut Errors) {
        update::validate_status(new, old, errors);
    }

    fn carry_over_subresource(&self, subresource: &str, new: &mut Value, old: &Value) {
        if subresource == resize::RESIZE {
            resize::prepare(new, old);
            grow_generation(new, old);
            return;
        }
        let containers = new.at("spec").opt("ephemeralContainers").cloned();
        keep_but_metadata(new, old, &[]);
        if let Some(meta) = object_at(new, "metadata") {
            for key in [
                "uid",
                "creationTimestamp",
                "generation",
                "deletionTimestamp",
                "deletionGracePeriodSeconds",
            ] {
                keep(meta, old.at("metadata"), key);
            }
        }
        if subresource != "ephemeralcontainers" {
            return;
        }
        keep_client_metadata(new, old);
        if let (Some(spec), Some(containers)) = (object_at(new, "spec"), containers) {
            set(spec, "ephemeralContainers", containers);
            defaults::containers(spec, "ephemeralContainers");
        }
        grow_generation(new, old);
    }

    fn validate_subresource(
        &self,
        subresource: &str,
        new: &Value,
        old: &Value,
        errors: &mut Errors,
    ) {
        match subresource {
            "ephemeralcontainers" => update::validate_ephemeral(new, old, errors),
            resize::RESIZE => resize::validate(new, old, errors),
            _ => {}
        }
    }

    /// Returns the API warnings for a new pod. Updates get no warnings, because pods are updated by controllers, which
    /// ignore them.
    fn warnings_of_new(&self, object: &Value) -> Vec<String> {
        let of_name = warnings::of_name(object).into_iter();
        of_name.chain(warnings(object, &Path::ROOT)).collect()
    }

    fn add_fields<'a>(&self, object: &'a Value, fields: &mut Fields<'a>) {
        let spec = object.at("spec");
        let status = object.at("status");
        fields.add("spec.nodeName", spec.text("nodeName"));
        fields.add("spec.restartPolicy", spec.text("restartPolicy"));
        fields.add("spec.schedulerName", spec.text("schedulerName"));
        fields.add("spec.serviceAccountName", spec.text("serviceAccountName"));
        fields.add(
            "spec.hostNetwork",
            if spec.flag("hostNetwork") {
                "true"
            } else {
                "false"
            },
        );
        fields.add("status.phase", status.text("phase"));
        let ips: Vec<&str> = status
            .list("podIPs")
            .iter()
            .map(|ip| ip.text("ip"))
            .collect();
        fields.add(
            "status.podIP",
            ips.first().copied().unwrap_or(status.text("podIP")),
        );
        fields.add("status.podIPs", Cow::from(ips.join(",")));
        fields.add("status.nominatedNodeName", status.text("nominatedNodeName"));
    }

    fn graceful_delete(&self, object: &Value, requested: Option<i64>) -> GracefulDelete {
        let spec = object.at("spec");
        let mut seconds = requested
            .or_else(|| spec.int("terminationGracePeriodSeconds"))
            .unwrap_or(0);
        // A pod that has no node, or that has already succeeded or failed, is deleted without a grace period.
        if spec.is_empty_at("nodeName") || rules::json::is_terminal(object) {
            seconds = 0;
        }
        if seconds < 0 {
            seconds = 1;
        }
        GracefulDelete::After { seconds }
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        row::row(object, now)
    }
}

/// Increments a pod's `metadata.generation` if a write to one of its subresources changed its spec.
fn grow_generation(new: &mut Value, old: &Value) {
    if !same_field(("core.v1.Pod", "spec"), new.at("spec"), old.at("spec"))
        && let Some(meta) = object_at(new, "metadata")
    {
        let generation = old.at("metadata").int("generation").unwrap_or(0);
        set(meta, "generation", generation + 1);
    }
}

#[cfg(test)]
mod tests;
