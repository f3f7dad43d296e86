//! Validation of a PodCertificateRequest's status, which is the signer's answer. Invariant: a node can rely on the key
//! and the times of an issued request without parsing its certificate.

use corten_json::{Value, json};
use jiff::{SignedDuration, Timestamp};
use x509_parser::prelude::{GeneralName, X509Certificate};

use super::stub;
use crate::field::{Errors, FieldError, Path};
use crate::json::{Get, same};
use crate::kinds::certificates::pem;
use crate::kinds::conditions::validate_conditions;
use crate::meta::parse_time;
use crate::rules::certificates::{DECISIONS, ISSUED, lifetime_seconds};

const STATUS: Path<'static> = Path::new("status");
const CHAIN: Path<'static> = Path::new("status.certificateChain");
/// The maximum size of a PodCertificateRequest's `status.certificateChain`. Upstream has the same limit.
const CHAIN_BYTES_MAX: usize = 100 * 1024;
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);
const REFRESH_MARGIN_SECONDS: i64 = 600;

/// The signer's decision on a PodCertificateRequest: `Issued`, `Denied` or `Failed`. It is the type of the only
/// condition that a valid status can have. `None` while the request is pending.
pub(super) fn decision(status: &Value) -> Option<&str> {
    status.list("conditions").first().map(|it| it.text("type"))
}

/// Returns an error if the `status.notBefore` of a newly issued pod certificate is 5 minutes or more away from `now`.
/// Admission runs this check, because a kind's strategy has no clock.
pub fn start_error(status: &Value, now: Timestamp) -> Option<FieldError> {
    let text = status.text("notBefore");
    let detail = "must be set to within 5 minutes of kube-apiserver's current time";
    (parse_time(text)?.duration_since(now).abs() >= CLOCK_SKEW_MAX)
        .then(|| FieldError::invalid(&STATUS.child("notBefore"), text, detail))
}

pub(super) fn validate(status: &Value, old: &Value, errors: &mut Errors) {
    validate_decisions(status.list("conditions"), errors);
    if !errors.is_empty() {
        return;
    }
    let before = old.at("status");
    let (allowed, detail) = match (decision(before), decision(status)) {
        (None, Some(ISSUED)) => return validate_issued(status, old.at("spec"), errors),
        (None, Some(_)) => (
            json!({"conditions": status.at("conditions").clone()}),
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest",
        ),
        (None, None) => (
            before.clone(),
            "status is immutable unless transitioning to \"Issued\", \"Denied\", or \"Failed\"",
        ),
        (Some(_), _) => (
            before.clone(),
            "immutable after PodCertificateRequest is issued, denied, or failed",
        ),
    };
    if !same(status, &allowed) {
        errors.invalid_without_value(&STATUS, detail);
    }
}

fn validate_decisions(conditions: &[Value], errors: &mut Errors) {
    let path = Path::new("status.conditions");
    let mut is_decided = false;
    for (i, condition) in conditions.iter().enumerate() {
        let at = path.index(i);
        let kind = condition.text("type");
        if !DECISIONS.contains(&kind) {
            errors.not_supported(&at.child("type"), kind, &DECISIONS);
            continue;
        }
        if std::mem::replace(&mut is_decided, true) {
            let detail = "There may be at most one condition with type \"Issued\", \"Denied\", or \"Failed\"";
            errors.invalid(&at.child("type"), kind, detail);
        }
        if condition.text("status") != "True" {
            errors.not_supported(&at.child("status"), condition.text("status"), &["True"]);
        }
    }
    validate_conditions(conditions, &path, errors);
}

fn validate_issued(status: &Value, spec: &Value, errors: &mut Errors) {
    let chain = status.text("certificateChain");
    if chain.len() > CHAIN_BYTES_MAX {
        return errors.too_long(&CHAIN, CHAIN_BYTES_MAX);
    }
    let blocks: Vec<_> = pem::blocks(chain).collect();
    let leaf = match leaf_of(&blocks, spec) {
        Ok(leaf) => leaf,
        Err(detail) => return errors.invalid(&CHAIN, chain, detail),
    };
    validate_names(&leaf, errors);
    for (key, rule) in [
        ("notBefore", "consistent with the issued certificate"),
        ("notAfter", "consistent with the issued certificate"),
        (
            "beginRefreshAt",
            "in the range [notbefore+10min, notafter-10min]",
        ),
    ] {
        if !status.has(key) {
            errors.required(&STATUS.child(key), &format!("must be present and {rule}"));
        }
    }
    if errors.is_empty()
        && let Some(error) = time_error(status, spec, &leaf)
    {
        errors.push(error);
    }
}

/// Checks that an issued certificate chain is well-formed and is for the key in the request's `spec`, and returns its
/// leaf certificate. Signatures are not verified, because the root CA is not known.
fn leaf_of<'a>(
    blocks: &'a [pem::Block<'_>],
    spec: &Value,
) -> Result<X509Certificate<'a>, &'static str> {
    let (first, rest) = blocks
        .split_first()
        .ok_or("issued certificate chain must contain at least one certificate")?;
    if blocks.iter().any(|it| it.label != pem::CERTIFICATE) {
        return Err("issued certificate chain must consist entirely of CERTIFICATE PEM blocks");
    }
    let leaf = first
        .certificate()
        .ok_or("leaf certificate does not parse as valid X.509")?;
    if !stub::has_key(spec, leaf.public_key()) {
        return Err("leaf certificate was not issued to the requested public key");
    }
    if rest.iter().any(|it| it.certificate().is_none()) {
        return Err("intermediate certificate does not parse as valid X.509");
    }
    Ok(leaf)
}

fn validate_names(leaf: &X509Certificate<'_>, errors: &mut Errors) {
    let extension = leaf.subject_alternative_name().ok().flatten();
    for name in extension.iter().flat_map(|it| &it.value.general_names) {
        let (name, detail) = match *name {
            GeneralName::DNSName("") => ("", "leaf certificate should not contain empty DNSName"),
            GeneralName::DNSName(name) if name.contains("..") => {
                (name, "leaf certificate's DNSName should not contain '..'")
            }
            GeneralName::DNSName(name) if name.trim_matches('.') != name => (
                name,
                "leaf certificate's DNSName should not start or end with '.'",
            ),
            GeneralName::RFC822Name(name) if !name.trim_matches('@').contains('@') => (
                name,
                "leaf certificate should not contain invalid EmailAddress",
            ),
            _ => continue,
        };
        errors.invalid(&CHAIN, name, detail);
    }
}

fn time_error(status: &Value, spec: &Value, leaf: &X509Certificate<'_>) -> Option<FieldError> {
    let start = leaf.validity().not_before.timestamp();
    let end = leaf.validity().not_after.timestamp();
    let second = |key: &str| parse_time(status.text(key)).map(Timestamp::as_second);
    let of_time =
        |key: &str, detail: &str| FieldError::invalid(&STATUS.child(key), status.text(key), detail);
    let of_lifetime = |rule: &str| {
        let nanoseconds = (end - start).saturating_mul(1_000_000_000);
        FieldError::invalid(
            &CHAIN,
            nanoseconds,
            format!("leaf certificate lifetime must be {rule}"),
        )
    };
    let longest = spec.int("maxExpirationSeconds").unwrap_or_default();
    Some(if second("notBefore") != Some(start) {
        of_time(
            "notBefore",
            "must be set to the NotBefore time encoded in the leaf certificate",
        )
    } else if second("notAfter") != Some(end) {
        of_time(
            "notAfter",
            "must be set to the NotAfter time encoded in the leaf certificate",
        )
    } else if end - start < *lifetime_seconds(spec.text("signerName")).start() {
        of_lifetime(">= 1 hour")
    } else if end - start > longest {
        of_lifetime(&format!("<= spec.maxExpirationSeconds ({longest})"))
    } else if second("beginRefreshAt") < Some(start + REFRESH_MARGIN_SECONDS) {
        of_time(
            "beginRefreshAt",
            "must be at least 10 minutes after status.notBefore",
        )
    } else if second("beginRefreshAt") > Some(end - REFRESH_MARGIN_SECONDS) {
        of_time(
            "beginRefreshAt",
            "must be at least 10 minutes before status.notAfter",
        )
    } else {
        return None;
    })
}
