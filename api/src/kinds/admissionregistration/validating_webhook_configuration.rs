//! ValidatingWebhookConfiguration: webhooks that may reject what is about to be stored.

use corten_json::Value;
use jiff::Timestamp;

use super::webhook::{COLUMNS, PROPERTIES, default_webhooks, row, validate_webhooks};
use super::{CATEGORIES, GROUP};
use crate::field::Errors;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{KindProperties, ResourceDescriptor, Strategy};

/// `validatingwebhookconfigurations` of admissionregistration.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: GROUP,
    version: "v1",
    kind: "ValidatingWebhookConfiguration",
    list_kind: "ValidatingWebhookConfigurationList",
    resource: "validatingwebhookconfigurations",
    singular: "validatingwebhookconfiguration",
    short_names: &[],
    categories: CATEGORIES,
    namespaced: false,
    storage_prefix: "validatingwebhookconfigurations",
    subresources: &[],
    verbs: ALL_VERBS,
    columns: COLUMNS,
    strategy: &ValidatingWebhookConfiguration,
};

struct ValidatingWebhookConfiguration;

impl Strategy for ValidatingWebhookConfiguration {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn default(&self, object: &mut Value) {
        default_webhooks(object, false);
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate_webhooks(object, None, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate_webhooks(new, Some(old), errors);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        super::webhook::warnings(object)
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        row(object, now)
    }
}
