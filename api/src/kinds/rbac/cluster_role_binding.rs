//! ClusterRoleBinding: grants a role everywhere.

use corten_json::Value;
use jiff::Timestamp;

use super::{
    BINDING_COLUMNS, CLUSTER, GROUP, binding_row, default_binding, validate_binding,
    validate_role_ref_stays,
};
use crate::field::Errors;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{KindProperties, ResourceDescriptor, Strategy};

/// `clusterrolebindings` of rbac.authorization.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: GROUP,
    version: "v1",
    kind: "ClusterRoleBinding",
    list_kind: "ClusterRoleBindingList",
    resource: "clusterrolebindings",
    singular: "clusterrolebinding",
    short_names: &[],
    categories: &[],
    namespaced: false,
    storage_prefix: "clusterrolebindings",
    subresources: &[],
    verbs: ALL_VERBS,
    columns: BINDING_COLUMNS,
    strategy: &ClusterRoleBinding,
};

struct ClusterRoleBinding;

impl Strategy for ClusterRoleBinding {
    fn properties(&self) -> &KindProperties {
        &CLUSTER
    }

    fn default(&self, object: &mut Value) {
        default_binding(object);
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        validate_binding(object, &["ClusterRole"], false, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate_role_ref_stays(new, old, errors);
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        binding_row(object, now)
    }
}
