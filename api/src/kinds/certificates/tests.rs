//! Validation of trust bundles, pod certificate requests, and the volumes that use them.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use corten_json::{Value, json};
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, IsCa, KeyPair, date_time_ymd};

use super::certificate_signing_request::DESCRIPTOR as SIGNING_REQUESTS;
use super::cluster_trust_bundle::DESCRIPTOR as BUNDLES;
use super::pod_certificate_request::DESCRIPTOR as REQUESTS;
use crate::field::errors::testing::{create, create_at, update, with};
use crate::kinds::core::pod::DESCRIPTOR as PODS;
use crate::level::ApiLevel;
use crate::strategy::Operation;

/// Asserts that `errors` is exactly one error that contains `expected`, or is empty if `expected` is empty.
#[track_caller]
fn check(errors: &[String], expected: &str) {
    assert_eq!(
        errors.len(),
        usize::from(!expected.is_empty()),
        "{expected}: {errors:?}"
    );
    assert!(
        errors.iter().all(|it| it.contains(expected)),
        "{expected}: {errors:?}"
    );
}

/// Makes a CA certificate like those in upstream's conformance tests: it has no subject and serial number 0, and is
/// valid in the year 1.
fn ca() -> String {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.serial_number = Some(0_u64.into());
    params.not_before = date_time_ymd(1, 1, 1);
    params.not_after = params.not_before;
    params
        .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap())
        .unwrap()
        .pem()
}

fn leaf(key: &KeyPair, name: &str, minutes: u64) -> String {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.not_before = date_time_ymd(2026, 1, 1);
    params.not_after = params.not_before + Duration::from_secs(60 * minutes);
    params.self_signed(key).unwrap().pem()
}

fn stub(key: &KeyPair) -> Vec<u8> {
    CertificateParams::default()
        .serialize_request(key)
        .unwrap()
        .der()
        .to_vec()
}

fn request(stub: &[u8]) -> Value {
    json!({"metadata": {"name": "r", "namespace": "n", "resourceVersion": "1"}, "status": {}, "spec": {
        "signerName": "a.b/c", "podName": "p", "podUID": "1", "serviceAccountName": "a", "serviceAccountUID": "2",
        "nodeName": "h", "nodeUID": "3", "maxExpirationSeconds": 7200, "stubPKCS10Request": STANDARD.encode(stub),
    }})
}

fn conditions(kind: &str) -> Value {
    json!([{"type": kind, "status": "True", "reason": "R", "lastTransitionTime": "2026-01-01T00:00:00Z"}])
}

fn write_status(old: &Value, status: Value) -> Vec<String> {
    let new = with(old.clone(), "/status", status);
    let errors = Operation::Status(old)
        .validate(REQUESTS.strategy, &new)
        .finish();
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn a_bundle_has_distinct_cas_and_the_name_of_its_signer() {
    let one = ca();
    for (name, signer, text, expected) in [
        ("x", "", format!("comment\n{one}{}", ca()), ""),
        ("a.b:c:x", "a.b/c", ca(), ""),
        ("a.b:c:x", "", ca(), "must not have \":\""),
        ("x", "a.b/c", ca(), "with prefix a.b:c:"),
        ("a.b:c:d:x", "a.b/c", ca(), "RFC 1123"),
        ("x", "", "text".to_owned(), "at least one trust anchor"),
        ("x", "", one.repeat(2), "(indices [0 1])"),
        (
            "x",
            "",
            one.replace("CERTIFICATE", "KEY"),
            "entry 0 has bad block type: KEY",
        ),
        (
            "x",
            "",
            one.replacen('\n', "\nA: b\n\n", 1),
            "has PEM block headers",
        ),
        (
            "x",
            "",
            leaf(
                &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
                "a",
                60,
            ),
            "CA bit",
        ),
        (
            "x",
            "",
            super::pem::encode_certificate(b"a"),
            "does not parse",
        ),
    ] {
        let bundle = json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": text}});
        check(&create(BUNDLES.strategy, bundle), expected);
    }
}

#[test]
fn a_request_proves_possession_of_a_strong_key_and_never_changes() {
    for algorithm in [
        &rcgen::PKCS_ED25519,
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P521_SHA512,
    ] {
        let mut der = stub(&KeyPair::generate_for(algorithm).unwrap());
        check(&create(REQUESTS.strategy, request(&der)), "");
        *der.last_mut().unwrap() ^= 1;
        check(
            &create(REQUESTS.strategy, request(&der)),
            "invalid signature",
        );
    }
    let weak = request(&stub(
        &KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap(),
    ));
    check(&create(REQUESTS.strategy, weak.clone()), "2048-bit modulus");
    let changed = with(weak.clone(), "/spec/podName", json!("q"));
    check(
        &update(REQUESTS.strategy, changed, weak),
        "field is immutable",
    );
}

#[test]
fn a_pod_certificate_request_may_have_an_ml_dsa_key_from_level_38() {
    let mut der = stub(&KeyPair::generate_for(&rcgen::PKCS_ML_DSA_44).unwrap());
    check(&create(REQUESTS.strategy, request(&der)), "");
    let errors = create_at(ApiLevel::V37, REQUESTS.strategy, request(&der));
    check(&errors, "unknown public key type");
    *der.last_mut().unwrap() ^= 1;
    let errors = create(REQUESTS.strategy, request(&der));
    check(&errors, "invalid signature");
}

#[test]
fn a_signing_request_may_not_have_an_ml_dsa_key() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ML_DSA_44).unwrap();
    let request = CertificateParams::default().serialize_request(&key);
    let encoded = STANDARD.encode(request.unwrap().pem().unwrap());
    let object = json!({"metadata": {"name": "r"},
        "spec": {"request": encoded, "signerName": "a.b/c", "usages": ["digital signature"]}});
    let errors = create(SIGNING_REQUESTS.strategy, object);
    check(&errors, "ML-DSA keys cannot be used for requests");
}

#[test]
fn bundles_and_requests_have_a_generation_from_level_38() {
    for strategy in [BUNDLES.strategy, REQUESTS.strategy] {
        let generations = ApiLevel::ALL.map(|level| {
            let mut object = json!({"metadata": {"name": "a"}});
            Operation::Create.prepare_at(level, strategy, &mut object);
            object["metadata"]["generation"].as_i64()
        });
        assert_eq!(generations, [None, None, Some(1)]);
    }
    let old = json!({"metadata": {"generation": 1}, "spec": {"trustBundle": "a"}});
    let mut new = with(old.clone(), "/spec/trustBundle", json!("b"));
    Operation::Update(&old).prepare(BUNDLES.strategy, &mut new);
    assert_eq!(new["metadata"]["generation"], 2);
}

#[test]
fn an_issued_certificate_fits_the_request_and_is_final() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let other = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let pending = request(&stub(&key));
    let time = |minutes: u64| {
        json!(format!(
            "2026-01-01T{:02}:{:02}:00Z",
            minutes / 60,
            minutes % 60
        ))
    };
    let issued = |minutes| {
        json!({"conditions": conditions("Issued"), "certificateChain": leaf(&key, "a", minutes) + &ca(),
            "notBefore": time(0), "beginRefreshAt": time(10), "notAfter": time(minutes)})
    };
    for (minutes, expected) in [(59, ">= 1 hour"), (60, ""), (120, ""), (121, "(7200)")] {
        check(&write_status(&pending, issued(minutes)), expected);
    }
    for (pointer, value, expected) in [
        (
            "/certificateChain",
            json!(leaf(&other, "a", 60)),
            "requested public key",
        ),
        ("/certificateChain", json!(leaf(&key, "a..b", 60)), "'..'"),
        ("/certificateChain", Value::Null, "at least one"),
        ("/notBefore", time(1), "the NotBefore time"),
        ("/notAfter", time(61), "the NotAfter time"),
        ("/beginRefreshAt", Value::Null, "Required"),
        ("/beginRefreshAt", time(9), "10 minutes after"),
        ("/beginRefreshAt", time(51), "10 minutes before"),
        ("/conditions", conditions("Denied"), "must be empty"),
        ("/conditions", conditions("Other"), "conditions[0].type"),
        ("/conditions", Value::Null, "unless transitioning"),
    ] {
        check(
            &write_status(&pending, with(issued(60), pointer, value)),
            expected,
        );
    }
    let denial = json!({"conditions": conditions("Denied")});
    check(&write_status(&pending, denial.clone()), "");
    let denied = with(pending, "/status", denial);
    check(&write_status(&denied, issued(60)), "immutable after");
    let row = REQUESTS.strategy.row(&denied, jiff::Timestamp::UNIX_EPOCH);
    assert_eq!(
        Value::from(row),
        json!(["r", "p", "a", "h", "a.b/c", "Denied", "<none>"])
    );
}

#[test]
fn projections_name_their_source_and_distinct_files() {
    let sources = json!([{"clusterTrustBundle": {"name": "a.b:c:1", "path": "ca"}},
        {"podCertificate": {"signerName": "a.b/c", "keyType": "ED25519", "keyPath": "key", "maxExpirationSeconds": 90_000}}]);
    let bundle = "/0/clusterTrustBundle";
    let certificate = "/1/podCertificate";
    for (source, field, value, expected) in [
        (bundle, "optional", json!(true), ""),
        (bundle, "name", Value::Null, "either name or signerName"),
        (bundle, "signerName", json!("a.b/c"), "only one of"),
        (bundle, "labelSelector", json!({}), "must be unset"),
        (bundle, "path", json!("key"), "conflicting duplicate paths"),
        (certificate, "keyPath", json!("../key"), "'..'"),
        (certificate, "keyPath", Value::Null, "at least one of"),
        (certificate, "keyType", json!("RSA2048"), "Unsupported"),
        (
            certificate,
            "userAnnotations",
            json!({"spiffe/path-overriding": "/a"}),
            "",
        ),
        (
            certificate,
            "userAnnotations",
            json!({"a": ""}),
            "domain-prefixed",
        ),
        (
            certificate,
            "signerName",
            json!("kubernetes.io/a"),
            "<= 86400",
        ),
        (
            certificate,
            "maxExpirationSeconds",
            json!(3599),
            "if provided, maxExpirationSeconds must be >= 3600",
        ),
        (
            certificate,
            "maxExpirationSeconds",
            json!(7_862_401),
            "<= 7862400",
        ),
    ] {
        let sources = with(sources.clone(), &format!("{source}/{field}"), value);
        let pod = json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {
            "containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "projected": {"sources": sources}}]}});
        check(&create(PODS.strategy, pod), expected);
    }
}
