//! MutatingAdmissionPolicyBinding: a ValidatingAdmissionPolicyBinding without `validationActions`.

use corten_json::Value;
use jiff::Timestamp;

use super::match_resources::forbid_delete;
use super::validating_admission_policy_binding::{DESCRIPTOR as VALIDATING, validate_shared};
use crate::field::Errors;
use crate::json::Get;
use crate::strategy::{KindProperties, ResourceDescriptor, Strategy};

/// `mutatingadmissionpolicybindings` of admissionregistration.k8s.io/v1beta1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    version: "v1beta1",
    kind: "MutatingAdmissionPolicyBinding",
    list_kind: "MutatingAdmissionPolicyBindingList",
    resource: "mutatingadmissionpolicybindings",
    singular: "mutatingadmissionpolicybinding",
    storage_prefix: "mutatingadmissionpolicybindings",
    strategy: &MutatingAdmissionPolicyBinding,
    ..VALIDATING
};

struct MutatingAdmissionPolicyBinding;

impl Strategy for MutatingAdmissionPolicyBinding {
    fn properties(&self) -> &KindProperties {
        VALIDATING.strategy.properties()
    }

    fn default(&self, object: &mut Value) {
        VALIDATING.strategy.default(object);
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        validate_shared(object.at("spec"), errors);
        forbid_delete(object.at("spec"), "matchResources", errors);
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        VALIDATING.strategy.row(object, now)
    }
}
