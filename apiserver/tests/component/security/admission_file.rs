//! Tests of what an `AdmissionConfiguration` sets: the defaults and exemptions of Pod Security, and the credentials for
//! admission webhooks. The expected texts are those of `k8s.io/pod-security-admission/admission/admission.go`.

use std::path::Path;

use base64::Engine;
use corten_apiserver::http::request::full;
use corten_base::tls::ClientAuth;
use serde_json::{Value, json};

use super::Remote;
use crate::harness::{Api, Reply, config_map, request, until};

const PREFIX: &str = "pod-security.kubernetes.io";

async fn post(api: &Api, user: &str, path: &str, object: Value) -> Reply {
    api.rest(user, "POST", path, Some(&object)).await
}

/// Creates a pod in `namespace`, whose spec has one container and the fields of `spec`.
async fn create_pod(api: &Api, user: &str, namespace: &str, name: &str, mut spec: Value) -> Reply {
    let base = format!("/api/v1/namespaces/{namespace}");
    let account = json!({"metadata": {"name": "default"}});
    post(api, "admin", &format!("{base}/serviceaccounts"), account).await;
    spec["containers"] = json!([{"name": "c", "image": "i"}]);
    let pod = json!({"metadata": {"name": name}, "spec": spec});
    post(api, user, &format!("{base}/pods"), pod).await
}

/// The texts of the `Warning` headers of a response.
fn warnings(reply: &Reply) -> Vec<String> {
    let headers = reply.headers.get_all("warning").iter();
    let quoted = headers.filter_map(|header| header.to_str().ok()?.strip_prefix("299 - "));
    quoted
        .map(|text| serde_json::from_str(text).expect("quoted"))
        .collect()
}

/// The annotations of the audit event about the creation of the pod `name`.
async fn annotations(api: &Api, name: &str) -> Value {
    until("the event is written", async || {
        let text = std::fs::read_to_string(api.dir().join("audit.log")).ok()?;
        let mut events = text.lines().flat_map(serde_json::from_str::<Value>);
        let mut event = events.find(|event| event["objectRef"]["name"] == name)?;
        Some(event["annotations"].take())
    })
    .await
}

async fn start_with_sample() -> (Remote, Api) {
    let allow = |_: &str, review: &Value| {
        json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
            "response": {"uid": review["request"]["uid"], "allowed": true}})
    };
    let hook = Remote::start(ClientAuth::Required, allow).await;
    let file = hook.sample(include_str!("../../data/admission.json"));
    let api = Api::start(|config| {
        config.security.admission_control_config_file = hook.write("admission", &file)
    })
    .await;
    (hook, api)
}

#[tokio::test]
async fn the_files_of_talos_and_rke2_restrict_namespaces_without_labels() {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    for (file, level, plain_code) in [("talos", "baseline", 201), ("rke2-cis", "restricted", 403)] {
        let path = data.join(format!("{file}-admission.yaml"));
        let api =
            Api::start(|config| config.security.admission_control_config_file = Some(path)).await;
        let host = json!({"hostPID": true});
        let refused = create_pod(&api, "admin", "default", "refused", host.clone()).await;
        let expected = format!("violates PodSecurity \"{level}:latest\": host namespaces");
        assert!(
            refused.json()["message"]
                .as_str()
                .unwrap()
                .contains(&expected),
            "{refused:?}"
        );
        let audited = annotations(&api, "refused").await;
        assert_eq!(
            audited[format!("{PREFIX}/enforce-policy")],
            format!("{level}:latest")
        );
        let violations = audited[format!("{PREFIX}/audit-violations")]
            .as_str()
            .unwrap();
        assert!(
            violations
                .starts_with("would violate PodSecurity \"restricted:latest\": host namespaces")
        );

        let plain = create_pod(&api, "admin", "default", "plain", json!({})).await;
        assert_eq!(plain.code, plain_code);
        assert_eq!(warnings(&plain).len(), usize::from(plain_code == 201));
        assert_eq!(
            create_pod(&api, "admin", "kube-system", "system", host)
                .await
                .code,
            201
        );
    }
}

#[tokio::test]
async fn an_exempt_pod_is_admitted_without_a_warning_and_the_audit_log_says_why() {
    let (_hook, api) = start_with_sample().await;
    for name in ["sandboxed", "ordinary"] {
        let class = json!({"metadata": {"name": name}, "handler": "runc"});
        post(&api, "admin", "/apis/node.k8s.io/v1/runtimeclasses", class).await;
    }
    for (name, user, namespace, class, exemption) in [
        ("a", "admin", "default", "ordinary", None),
        ("b", "jane", "default", "ordinary", Some("user")),
        ("c", "jane", "kube-system", "ordinary", Some("namespace")),
        ("d", "admin", "default", "sandboxed", Some("runtimeClass")),
    ] {
        let spec = json!({"hostPID": true, "runtimeClassName": class});
        let reply = create_pod(&api, user, namespace, name, spec).await;
        assert_eq!(reply.code, exemption.map_or(403, |_| 201), "{reply:?}");
        assert_eq!(warnings(&reply), [""; 0]);
        let audited = annotations(&api, name).await;
        assert_eq!(audited[format!("{PREFIX}/exempt")].as_str(), exemption);
    }
}

#[tokio::test]
async fn a_stricter_label_warns_of_existing_pods_or_of_the_exemption() {
    let (_hook, api) = start_with_sample().await;
    for (name, field) in [("a", "hostPID"), ("b", "hostIPC")] {
        assert_eq!(
            create_pod(&api, "jane", "default", name, json!({field: true}))
                .await
                .code,
            201
        );
    }
    // A list is consistent, so afterwards the watch cache has both pods.
    api.rest("admin", "GET", "/api/v1/pods", None).await;
    let label = async |namespace: &str, name: &str, value: &str| {
        let patch = json!({"metadata": {"labels": {format!("{PREFIX}/{name}"): value}}});
        let path = format!("/api/v1/namespaces/{namespace}?dryRun=All");
        let patch = request(
            "PATCH",
            &path,
            "application/merge-patch+json",
            full(patch.to_string()),
        );
        warnings(&api.send("admin", patch).await)
    };
    assert_eq!(
        label("default", "enforce-version", "latest").await,
        [
            "existing pods in namespace \"default\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "a (and 1 other pod): host namespaces",
        ]
    );
    assert_eq!(label("default", "enforce", "baseline").await, [""; 0]);
    assert_eq!(
        label("kube-system", "enforce", "restricted").await,
        [
            "namespace \"kube-system\" is exempt from Pod Security, and the policy (enforce=restricted:v1.30) will be ignored"
        ]
    );
}

#[tokio::test]
async fn only_the_webhooks_of_the_configured_plugin_get_the_client_certificate() {
    let (hook, api) = start_with_sample().await;
    let ca = std::fs::read(hook.dir.path().join("ca.crt")).unwrap();
    let configuration = json!({"metadata": {"name": "w"}, "webhooks": [{
        "name": "w.example.org", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"url": hook.url, "caBundle": base64::prelude::BASE64_STANDARD.encode(ca)},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}]}]});
    let maps = "/api/v1/namespaces/default/configmaps?dryRun=All";
    for (phase, code) in [("validating", 201), ("mutating", 500)] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/{phase}webhookconfigurations");
        assert_eq!(
            post(&api, "admin", &path, configuration.clone()).await.code,
            201
        );
        until("the webhook is called", async || {
            let reply = post(&api, "admin", maps, config_map("m", 1)).await;
            (reply.code == code && !hook.requests.lock().is_empty()).then_some(())
        })
        .await;
    }
}
