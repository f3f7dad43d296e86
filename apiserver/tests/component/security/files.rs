//! Tests of which files and `oidc_*` settings the API server refuses, and of the messages that say why.

use std::path::{Path, PathBuf};

use corten_apiserver::{Config, Server};
use serde_json::{Value, json};

use crate::harness::write_pki;

const ADMISSION: &str = include_str!("../../data/admission.json");
const AUTHORIZATION: &str = include_str!("../../data/authorization.json");

/// Writes the sample `file`, which is `admission` or `authorization`, to `dir` with `value` at `pointer`. Returns the
/// settings that name the file, and its path.
fn changed(dir: &Path, file: &str, pointer: &str, value: Value) -> (Config, PathBuf) {
    let kubeconfig = dir.join("kubeconfig");
    let remote = json!({"current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "b"}}],
        "clusters": [{"name": "b", "cluster": {"server": "https://127.0.0.1:1", "insecure-skip-tls-verify": true}}]});
    std::fs::write(&kubeconfig, remote.to_string()).expect("written");
    let path = dir.join(file);
    let mut config = Config::default();
    let (sample, setting) = match file {
        "admission" => (
            ADMISSION,
            &mut config.security.admission_control_config_file,
        ),
        _ => (AUTHORIZATION, &mut config.security.authorization_config),
    };
    *setting = Some(path.clone());
    let sample = sample.replace("$KUBECONFIG", &kubeconfig.to_string_lossy());
    let mut content: Value = serde_json::from_str(&sample).expect("JSON");
    let (parent, key) = pointer.rsplit_once('/').expect("a pointer");
    let parent = content.pointer_mut(parent).expect("a field");
    match key.parse::<usize>() {
        Ok(index) => parent[index] = value,
        Err(_) => parent[key] = value,
    }
    std::fs::write(&path, content.to_string()).expect("written");
    (config, path)
}

/// Converts a JSON pointer such as `/a/0/b` to the path `a[0].b`.
fn field_path(pointer: &str) -> String {
    let steps = pointer.split('/').skip(1);
    let steps = steps.map(|step| match step.parse::<usize>() {
        Ok(index) => format!("[{index}]"),
        Err(_) => format!(".{step}"),
    });
    String::from_iter(steps)[1..].to_owned()
}

/// The comparison with kube-apiserver in `e2e/upstream` checks that it refuses the same files.
#[test]
fn what_kube_apiserver_refuses_is_refused_with_file_and_field() {
    let dir = tempfile::tempdir().unwrap();
    for line in include_str!("../../data/refused.tsv").lines().skip(1) {
        let [file, pointer, value] = Vec::from_iter(line.split('\t'))[..] else {
            panic!("{line}");
        };
        let value = serde_json::from_str(value).unwrap();
        let (config, path) = changed(dir.path(), file, pointer, value);
        let error = config.check_files().expect_err(line).to_string();
        let expected = format!("{}: {}: ", path.display(), field_path(pointer));
        assert!(error.contains(&expected), "{line}: {error}");
    }
}

#[test]
fn what_is_not_built_is_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let quota = |limited: Value| {
        json!({"name": "ResourceQuota", "configuration": {"apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "ResourceQuotaConfiguration", "limitedResources": limited}})
    };
    let manifests = "/plugins/1/configuration/staticManifestsDir";
    let connection = "/authorizers/0/webhook/connectionInfo/type";
    for (file, pointer, value, name) in [
        (
            "admission",
            "/plugins/1/name",
            json!("EventRateLimit"),
            "plugin EventRateLimit",
        ),
        (
            "admission",
            "/plugins/0/name",
            json!("PodSecurty"),
            "plugin PodSecurty",
        ),
        (
            "admission",
            "/plugins/1",
            quota(json!([{"resource": "pods"}])),
            "limitedResources",
        ),
        ("admission", manifests, json!("/etc"), "staticManifestsDir"),
        (
            "authorization",
            "/authorizers/2/type",
            json!("ABAC"),
            "no ABAC",
        ),
        (
            "authorization",
            connection,
            json!("InClusterConfig"),
            "InClusterConfig is not",
        ),
    ] {
        let (config, _) = changed(dir.path(), file, pointer, value);
        let error = config.check_files().expect_err(name).to_string();
        assert!(error.contains(name), "{error}");
    }
    let (config, _) = changed(dir.path(), "admission", "/plugins/1", quota(Value::Null));
    config.check_files().unwrap();
}

#[test]
fn an_error_in_a_plugins_own_file_names_both_files() {
    let dir = tempfile::tempdir().unwrap();
    let entry = json!({"name": "PodSecurity", "path": "pods.yaml"});
    let (config, path) = changed(dir.path(), "admission", "/plugins/0", entry);
    let own = dir.path().join("pods.yaml");
    let check = |level: &str| {
        let head =
            "apiVersion: pod-security.admission.config.k8s.io/v1\nkind: PodSecurityConfiguration";
        std::fs::write(&own, format!("{head}\ndefaults: {{enforce: {level}}}")).unwrap();
        config.check_files()
    };
    check("baseline").unwrap();
    let error = check("strict").unwrap_err().to_string();
    let expected = format!(
        "{}: plugins[0].path: {}: defaults.enforce: ",
        path.display(),
        own.display()
    );
    assert!(error.contains(&expected), "{error}");
}

#[test]
fn settings_that_do_not_fit_together_are_refused() {
    let issuer =
        || json!({"oidc_issuer_url": "https://id.example.org", "oidc_client_id": "corten"});
    let check = |security: Value| {
        let config: Config = serde_json::from_value(json!({"security": security})).unwrap();
        config.check_files().map_err(|error| error.to_string())
    };
    assert_eq!(check(issuer()), Ok(()));
    for (setting, value, reason) in [
        ("oidc_client_id", Value::Null, "must both be set"),
        (
            "oidc_issuer_url",
            json!("http://id.example.org"),
            "oidc_issuer_url: must be",
        ),
        (
            "oidc_signing_algs",
            json!(["HS256"]),
            "oidc_signing_algs: \"HS256\"",
        ),
        (
            "oidc_required_claim",
            json!(["hd"]),
            "oidc_required_claim: \"hd\"",
        ),
        ("oidc_username_claim", json!(""), "oidc_username_claim: "),
        (
            "oidc_ca_file",
            json!("/absent"),
            "oidc_ca_file: /absent: cannot be read",
        ),
        (
            "authentication_config",
            json!("/absent"),
            "exclude each other",
        ),
    ] {
        let mut security = issuer();
        security[setting] = value;
        let error = check(security).expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }
    let both = json!({"authorization_config": "/a", "authorization_webhook_config_file": "/b"});
    assert!(check(both).unwrap_err().contains("exclude each other"));
}

#[tokio::test]
async fn bad_files_keep_the_server_from_starting_and_are_reported_together() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = write_pki(dir.path());
    let bad = |name: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, "kind: Other").unwrap();
        Some(path)
    };
    config.security.admission_control_config_file = bad("admission.yaml");
    config.security.authorization_config = bad("authorization.yaml");
    config.security.authentication_config = bad("authentication.yaml");
    config.security.audit_policy_file = bad("audit.yaml");
    let built = Server::build_on(&config, corten_store_services::memory::channel()).await;
    let error = built.err().expect("no server").to_string();
    assert_eq!(error, config.check_files().unwrap_err().to_string());
    for name in ["admission", "authorization", "authentication", "audit"] {
        assert!(error.contains(&format!("{name}.yaml: ")), "{error}");
    }
}
