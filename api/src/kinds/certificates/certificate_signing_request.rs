//! CertificateSigningRequest: a certificate request that an approver approves and a signer fulfils.
//!
//! Invariant: the requester is the authenticated user and is immutable. Only the `approval` subresource sets Approved
//! or Denied, and only `status` sets the certificate, once.

mod contents;
mod validate;

use corten_json::{Value, json};
use jiff::Timestamp;

pub use self::contents::{request_der, subject};
use self::validate::{WritePath, validate};
use crate::field::Errors;
use crate::json::{Get, items_at, keep, object_at, remove, set};
use crate::meta::format_time;
use crate::strategy::descriptor::{ALL_VERBS, GET_PATCH_UPDATE};
use crate::strategy::{
    Column, Fields, KindProperties, NameRule, Request, ResourceDescriptor, Strategy, Subresource,
    duration, keep_but_metadata, keep_system_metadata,
};

/// `certificatesigningrequests` of certificates.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "certificates.k8s.io",
    version: "v1",
    kind: "CertificateSigningRequest",
    list_kind: "CertificateSigningRequestList",
    resource: "certificatesigningrequests",
    singular: "certificatesigningrequest",
    short_names: &["csr"],
    categories: &[],
    namespaced: false,
    storage_prefix: "certificatesigningrequests",
    subresources: &[
        Subresource::own(APPROVAL, "CertificateSigningRequest", GET_PATCH_UPDATE),
        Subresource::status("CertificateSigningRequest"),
    ],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::AGE,
        Column::text("SignerName", "Who is asked to sign."),
        Column::text("Requestor", "Who asks."),
        Column::text(
            "RequestedDuration",
            "For how long the certificate shall be good.",
        ),
        Column::text("Condition", "How far it has come."),
    ],
    strategy: &CertificateSigningRequest,
};

const APPROVAL: &str = "approval";
/// The condition types of a CertificateSigningRequest that only the `approval` subresource may set.
const DECISIONS: [&str; 2] = ["Approved", "Denied"];
/// The fields of a CertificateSigningRequest's spec that identify the user who created it.
const REQUESTER: [&str; 4] = ["username", "uid", "groups", "extra"];

struct CertificateSigningRequest;

static PROPERTIES: KindProperties = KindProperties {
    // A CertificateSigningRequest may have any name that is a valid URL path segment.
    name: NameRule::PathSegment,
    status: true,
    ..KindProperties::CLUSTER
};

impl Strategy for CertificateSigningRequest {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn init(&self, object: &mut Value) {
        if let Some(spec) = object_at(object, "spec") {
            for key in REQUESTER {
                remove(spec, key);
            }
        }
        set(object, "status", json!({}));
    }

    fn record_request(&self, new: &mut Value, old: Option<&Value>, request: &Request<'_>) {
        match old {
            None => record_requester(new, request),
            Some(old) => record_times(new, old, request.now),
        }
    }

    fn carry_over(&self, new: &mut Value, old: &Value) {
        keep(new, old, "spec");
    }

    fn carry_over_status(&self, new: &mut Value, old: &Value) {
        for decision in DECISIONS {
            keep_conditions(new, old, decision);
        }
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate(object, None, WritePath::Main, errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate(new, Some(old), WritePath::Status, errors);
    }

    fn carry_over_subresource(&self, subresource: &str, new: &mut Value, old: &Value) {
        let conditions =
            (subresource == APPROVAL).then(|| new.at("status").at("conditions").clone());
        keep_but_metadata(new, old, &[]);
        if let Some(conditions) = conditions
            && let Some(status) = object_at(new, "status")
        {
            match conditions {
                Value::Null => {
                    remove(status, "conditions");
                }
                conditions => set(status, "conditions", conditions),
            }
        }
        keep_system_metadata(new, old);
    }

    fn validate_subresource(
        &self,
        subresource: &str,
        new: &Value,
        old: &Value,
        errors: &mut Errors,
    ) {
        if subresource == APPROVAL {
            validate(new, Some(old), WritePath::Approval, errors);
        }
    }

    fn add_fields<'a>(&self, object: &'a Value, fields: &mut Fields<'a>) {
        fields.add("spec.signerName", object.at("spec").text("signerName"));
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        let spec = object.at("spec");
        let or_none = |text: &str| match text {
            "" => "<none>".to_owned(),
            text => text.to_owned(),
        };
        let wanted = spec.int("expirationSeconds").map(duration::human);
        vec![
            meta.text("name").into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
            or_none(spec.text("signerName")).into(),
            spec.text("username").into(),
            or_none(&wanted.unwrap_or_default()).into(),
            state(object.at("status")).into(),
        ]
    }
}

fn record_requester(object: &mut Value, request: &Request<'_>) {
    let Some(spec) = object_at(object, "spec") else {
        return;
    };
    for (key, text) in [("username", request.username), ("uid", request.uid)] {
        if !text.is_empty() {
            set(spec, key, text);
        }
    }
    if !request.groups.is_empty() {
        set(spec, "groups", request.groups.to_vec());
    }
    if !request.extra.is_empty() {
        let extra = request.extra.iter();
        let extra = extra.map(|(key, values)| (key.clone(), Value::from(values.clone())));
        set(spec, "extra", Value::Object(extra.collect()));
    }
}

/// Fills in the missing timestamps of a CertificateSigningRequest's conditions. `lastUpdateTime` defaults to `now`.
/// `lastTransitionTime` keeps its value from `old` if the condition's status is unchanged, and otherwise defaults to
/// `now`.
fn record_times(new: &mut Value, old: &Value, now: Timestamp) {
    let now = format_time(now);
    let Some(status) = new.get_mut("status") else {
        return;
    };
    for condition in items_at(status, "conditions") {
        if condition.is_empty_at("lastUpdateTime") {
            set(condition, "lastUpdateTime", now.as_str());
        }
        if condition.is_empty_at("lastTransitionTime") {
            let same = |before: &&Value| {
                before.text("type") == condition.text("type")
                    && before.text("status") == condition.text("status")
                    && !before.is_empty_at("lastTransitionTime")
            };
            let before = old.at("status").list("conditions").iter().find(same);
            let time = before.map_or(now.as_str(), |before| before.text("lastTransitionTime"));
            let time = time.to_owned();
            set(condition, "lastTransitionTime", time);
        }
    }
}

/// Restores the conditions of type `kind` in `new` to what they were in `old`. If such conditions were added or
/// removed, nothing is restored, so that validation rejects the change.
fn keep_conditions(new: &mut Value, old: &Value, kind: &str) {
    let of_kind = |condition: &&Value| condition.text("type") == kind;
    let before: Vec<&Value> = old
        .at("status")
        .list("conditions")
        .iter()
        .filter(of_kind)
        .collect();
    let count = new.at("status").list("conditions").iter().filter(of_kind);
    if count.count() != before.len() {
        return;
    }
    let Some(status) = new.get_mut("status") else {
        return;
    };
    let conditions = items_at(status, "conditions").filter(|c| c.text("type") == kind);
    for (condition, before) in conditions.zip(before) {
        *condition = before.clone();
    }
}

/// The text of the Condition column that `kubectl get` shows for a CertificateSigningRequest, such as
/// `Approved,Issued`.
fn state(status: &Value) -> String {
    let has = |kind: &str| {
        let mut conditions = status.list("conditions").iter();
        conditions.any(|condition| condition.text("type") == kind)
    };
    let decision = if has("Denied") {
        "Denied"
    } else if has("Approved") {
        "Approved"
    } else {
        "Pending"
    };
    let failed = if has("Failed") { ",Failed" } else { "" };
    let issued = if status.is_empty_at("certificate") {
        ""
    } else {
        ",Issued"
    };
    format!("{decision}{failed}{issued}")
}

#[cfg(test)]
mod tests;
