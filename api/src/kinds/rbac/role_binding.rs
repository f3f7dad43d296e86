//! RoleBinding: grants a role in one namespace.

use corten_json::Value;
use jiff::Timestamp;

use super::{
    BINDING_COLUMNS, GROUP, NAMESPACED, binding_row, default_binding, validate_binding,
    validate_role_ref_stays,
};
use crate::field::Errors;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{KindProperties, ResourceDescriptor, Strategy};

/// `rolebindings` of rbac.authorization.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: GROUP,
    version: "v1",
    kind: "RoleBinding",
    list_kind: "RoleBindingList",
    resource: "rolebindings",
    singular: "rolebinding",
    short_names: &[],
    categories: &[],
    namespaced: true,
    storage_prefix: "rolebindings",
    subresources: &[],
    verbs: ALL_VERBS,
    columns: BINDING_COLUMNS,
    strategy: &RoleBinding,
};

struct RoleBinding;

impl Strategy for RoleBinding {
    fn properties(&self) -> &KindProperties {
        &NAMESPACED
    }

    fn default(&self, object: &mut Value) {
        default_binding(object);
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        validate_binding(object, &["Role", "ClusterRole"], true, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate_role_ref_stays(new, old, errors);
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        binding_row(object, now)
    }
}
