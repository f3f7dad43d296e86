//! PodCertificateRequest: a node asks a signer for a certificate for one of its pods.
//!
//! Invariant: a request's spec never changes, and its status changes once. Admission checks who may write each.

mod status;
mod stub;

use corten_json::{Value, json};
use jiff::Timestamp;

pub use self::status::start_error;
use super::signer::{validate_signer_name, validate_user_annotations};
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::{Get, default_absent, object_at, set};
use crate::kinds::table::label_map;
use crate::rules::certificates::lifetime_seconds;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, Fields, Generation, KindProperties, ResourceDescriptor, Strategy, Subresource,
    immutable_field, keep_client_metadata,
};
use crate::validation::names;

/// `podcertificaterequests` of certificates.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "certificates.k8s.io",
    version: "v1",
    kind: "PodCertificateRequest",
    list_kind: "PodCertificateRequestList",
    resource: "podcertificaterequests",
    singular: "podcertificaterequest",
    short_names: &[],
    categories: &[],
    namespaced: true,
    storage_prefix: "podcertificaterequests",
    subresources: &[Subresource::status("PodCertificateRequest")],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text("PodName", "The pod that gets the certificate."),
        Column::text("ServiceAccountName", "The account of that pod."),
        Column::text("NodeName", "The node of that pod."),
        Column::text("SignerName", "Who is asked to sign."),
        Column::text("State", "Pending, Issued, Denied or Failed."),
        Column::text(
            "UnverifiedUserAnnotations",
            "What the pod passes to the signer.",
        ),
    ],
    strategy: &PodCertificateRequest,
};

const LIFETIME_SECONDS_DEFAULT: i64 = 86_400;
const UID_BYTES_MAX: usize = 128;

struct PodCertificateRequest;

static PROPERTIES: KindProperties = KindProperties {
    status: true,
    generation: Generation::SpecWith(Feature::CertificateKindsGeneration),
    unconditional_update: false,
    ..KindProperties::NAMESPACED
};

impl Strategy for PodCertificateRequest {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn default(&self, object: &mut Value) {
        if let Some(spec) = object_at(object, "spec") {
            default_absent(spec, "maxExpirationSeconds", LIFETIME_SECONDS_DEFAULT);
        }
    }

    fn init(&self, object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn carry_over_status(&self, new: &mut Value, old: &Value) {
        keep_client_metadata(new, old);
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        let spec = object.at("spec");
        let path = Path::new("spec");
        let signer = spec.text("signerName");
        validate_signer_name(signer, &path.child("signerName"), errors);
        let key = "unverifiedUserAnnotations";
        validate_user_annotations(spec.at(key), &path.child(key), errors);
        for (name, uid) in [
            ("podName", "podUID"),
            ("serviceAccountName", "serviceAccountUID"),
            ("nodeName", "nodeUID"),
        ] {
            errors.invalid_each(
                &path.child(name),
                spec.text(name),
                names::subdomain(spec.text(name), false),
            );
            match spec.text(uid).len() {
                0 => errors.invalid(&path.child(uid), "", "must not be empty"),
                1..=UID_BYTES_MAX => {}
                _ => errors.too_long(&path.child(uid), UID_BYTES_MAX),
            }
        }
        let allowed = lifetime_seconds(signer);
        if let Some(seconds) = spec
            .int("maxExpirationSeconds")
            .filter(|it| !allowed.contains(it))
        {
            let detail = format!(
                "must be in the range [{}, {}]",
                allowed.start(),
                allowed.end()
            );
            errors.invalid(&path.child("maxExpirationSeconds"), seconds, detail);
        }
        stub::validate(spec, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        immutable_field(
            ("certificates.v1.PodCertificateRequest", "spec"),
            new.at("spec"),
            old.at("spec"),
            &Path::new("spec"),
            errors,
        );
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut Errors) {
        status::validate(new.at("status"), old, errors);
    }

    fn add_fields<'a>(&self, object: &'a Value, fields: &mut Fields<'a>) {
        let spec = object.at("spec");
        fields.add("spec.signerName", spec.text("signerName"));
        fields.add("spec.podName", spec.text("podName"));
        fields.add("spec.nodeName", spec.text("nodeName"));
    }

    fn row(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = object.at("spec");
        vec![
            object.at("metadata").text("name").into(),
            spec.text("podName").into(),
            spec.text("serviceAccountName").into(),
            spec.text("nodeName").into(),
            spec.text("signerName").into(),
            status::decision(object.at("status"))
                .unwrap_or("Pending")
                .into(),
            label_map(spec.at("unverifiedUserAnnotations")).into(),
        ]
    }
}
