//! Reads and checks a webhook's AdmissionReview. No IO.
//!
//! Invariant: errors quote nothing of the response, since they are logged and it may hold a Secret's data.

use corten_api::decode::{self, Encoding, read_bytes, repair_json};
use corten_api::json::Get;
use corten_api::status::Status;
use serde_json::{Value, json};

/// The AdmissionReview version whose responses are checked strictly. For v1beta1, webhooks never had to echo anything.
pub(super) const V1: &str = "admission.k8s.io/v1";

const UNDECODABLE: &str = "received undecodable patch in webhook response";

/// A well-formed AdmissionResponse.
pub(super) struct Response {
    fields: Value,
    /// A JSON patch with at least one operation.
    pub(super) patch: Option<Value>,
}

impl Response {
    /// Checks the response to the review with this `api_version` and `uid`.
    pub(super) fn parse(
        body: &[u8],
        api_version: &str,
        uid: &str,
        mutating: bool,
    ) -> Result<Self, String> {
        let invalid = |why: &str| format!("received invalid webhook response: {why}");
        let json = serde_json::from_slice::<Value>(&repair_json(body)).ok();
        // Upstream's client also takes YAML, and so JSON after a byte order mark.
        let review = json.or_else(|| decode::parse(body, Encoding::Yaml).ok());
        let mut review = review.ok_or_else(|| invalid("it is not JSON"))?;
        let fields = review
            .get_mut("response")
            .map(Value::take)
            .filter(Value::is_object);
        let fields = fields.ok_or_else(|| invalid("webhook response was absent"))?;
        let encoded = read_bytes(&fields["patch"]).ok_or(UNDECODABLE)?;
        if api_version == V1 {
            if fields["uid"] != uid {
                return Err(invalid(&format!("expected response.uid={uid:?}")));
            }
            if review["apiVersion"] != V1 || review["kind"] != "AdmissionReview" {
                return Err(invalid(&format!(
                    "expected webhook response of {V1}, Kind=AdmissionReview"
                )));
            }
            check_patch_type(!encoded.is_empty(), fields["patchType"].as_str(), mutating)
                .map_err(invalid)?;
        }
        let mut patch = None;
        if mutating && fields["allowed"] == true && !encoded.is_empty() {
            // Go webhooks encode an empty patch as null.
            let operations = serde_json::from_slice::<Option<Vec<Value>>>(&repair_json(&encoded));
            let operations = operations.map_err(|_| UNDECODABLE)?;
            patch = operations
                .filter(|operations| !operations.is_empty())
                .map(Value::Array);
        }
        Ok(Self { fields, patch })
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = &str> {
        self.fields
            .list("warnings")
            .iter()
            .filter_map(Value::as_str)
    }

    pub(super) fn audit_annotations(&self) -> impl Iterator<Item = (&String, &str)> {
        let annotations = self.fields["auditAnnotations"]
            .as_object()
            .into_iter()
            .flatten();
        annotations.map(|(key, value)| (key, value.as_str().unwrap_or_default()))
    }

    /// The client's error, unless the request was allowed. Its code is at least 400, whatever the webhook says.
    pub(super) fn denial(&self, webhook: &str) -> Option<Status> {
        if self.fields["allowed"] == true {
            return None;
        }
        let given = &self.fields["status"];
        let denied = format!("admission webhook {webhook:?} denied the request");
        let message = match (given.text("message"), given.text("reason")) {
            ("", "") => format!("{denied} without explanation"),
            ("", why) | (why, _) => format!("{denied}: {why}"),
        };
        let code = given["code"]
            .as_u64()
            .filter(|code| (400..600).contains(code));
        let mut status = json!({"kind": "Status", "code": code.unwrap_or(400), "reason": given["reason"], "message": message});
        if let Some(details) = given.get("details") {
            status["details"] = details.clone();
        }
        Some(Status::from_json(&status).expect("its kind is Status"))
    }
}

fn check_patch_type(
    has_patch: bool,
    patch_type: Option<&str>,
    mutating: bool,
) -> Result<(), &'static str> {
    match (mutating, has_patch, patch_type) {
        (_, false, None) | (true, true, Some("JSONPatch")) => Ok(()),
        (false, true, _) => Err("validating webhook may not return response.patch"),
        (false, false, Some(_)) => Err("validating webhook may not return response.patchType"),
        (true, true, None) => Err("webhook returned response.patch but not response.patchType"),
        (true, false, Some(_)) => Err("webhook returned response.patchType but not response.patch"),
        (true, true, Some(_)) => Err("unsupported patch type"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_decoded_as_leniently_as_in_go() {
        let body =
            br#"{"response":{"allowed":true,"warnings":["cut \ud83d"],"patch":"W3t9\nXQ==\n"}}"#;
        let response = Response::parse(body, "admission.k8s.io/v1beta1", "", true).unwrap();
        assert_eq!(response.warnings().next(), Some("cut \u{fffd}"));
        assert_eq!(response.patch, Some(json!([{}])));
    }

    #[test]
    fn a_patch_may_be_a_list_of_bytes_and_the_review_yaml() {
        let review = json!({"apiVersion": V1, "kind": "AdmissionReview",
            "response": {"uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": b"[{}]"}});
        for prefix in ["", "\u{feff}", "---\n"] {
            let response = Response::parse(format!("{prefix}{review}").as_bytes(), V1, "u", true);
            assert_eq!(response.unwrap().patch, Some(json!([{}])), "{prefix:?}");
        }
    }
}
