//! When two pod templates are the same, and how Go writes one.

use corten_codec::Encode;
use corten_json::Value;
use k8s_openapi::api::core::v1::PodTemplateSpec;

use crate::schema::{self, Type};

/// Whether two templates make the same pods. `hostNetwork: false` is the same as no `hostNetwork`, and `1Ki` as `1024`.
pub fn is_same(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    a == b || template_type().same(&tree(a), &tree(b), &[])
}

/// The template's JSON, with exactly the fields that Kubernetes writes since 1.34. Their order is not Go's.
pub fn in_go_form(template: &PodTemplateSpec) -> serde_json::Value {
    let mut template = tree(template);
    schema::to_go_form(template_type(), &mut template);
    schema::add_nulls(template_type(), &mut template);
    serde_json::to_value(template).expect("a JSON tree has string keys only")
}

fn tree(template: &PodTemplateSpec) -> Value {
    Value::of(&template.to_value())
}

fn template_type() -> &'static Type {
    schema::by_name(schema::POD_TEMPLATE).expect("the generated table has it")
}
