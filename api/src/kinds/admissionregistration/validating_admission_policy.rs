//! ValidatingAdmissionPolicy: CEL expressions that requests must satisfy. It takes effect through a binding.

mod status;
mod validate;

use corten_json::{Value, json};
use jiff::Timestamp;

use self::status::validate_status;
use self::validate::validate_spec;
use super::{CATEGORIES, GROUP};
use crate::field::Errors;
use crate::json::{Get, set};
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, KindProperties, ResourceDescriptor, Strategy, Subresource, keep_client_metadata,
};

/// `validatingadmissionpolicies` of admissionregistration.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: GROUP,
    version: "v1",
    kind: "ValidatingAdmissionPolicy",
    list_kind: "ValidatingAdmissionPolicyList",
    resource: "validatingadmissionpolicies",
    singular: "validatingadmissionpolicy",
    short_names: &[],
    categories: CATEGORIES,
    namespaced: false,
    storage_prefix: "validatingadmissionpolicies",
    subresources: &[Subresource::status("ValidatingAdmissionPolicy")],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::integer("Validations", "Number of expressions that must hold."),
        Column::text("ParamKind", "Kind of its parameters."),
        Column::AGE,
    ],
    strategy: &ValidatingAdmissionPolicy,
};

struct ValidatingAdmissionPolicy;

static PROPERTIES: KindProperties = KindProperties {
    status: true,
    ..super::policy::PROPERTIES
};

impl Strategy for ValidatingAdmissionPolicy {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn default(&self, object: &mut Value) {
        super::policy::default(object);
    }

    fn init(&self, object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn carry_over_status(&self, new: &mut Value, old: &Value) {
        keep_client_metadata(new, old);
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate_spec(object, None, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate_spec(new, Some(old), errors);
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut Errors) {
        validate_status(new.at("status"), errors);
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        super::policy::row(object, "validations", now)
    }
}

#[cfg(test)]
mod tests;
