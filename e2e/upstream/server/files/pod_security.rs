//! Compares the verdicts, messages, warnings and audit annotations of Pod Security on both API servers, with the same
//! `AdmissionConfiguration`.

use anyhow::Result;
use corten_base::poll::until;
use corten_bench::api::client::Connection;
use serde_json::{Value, json};

use super::{Outcomes, Remote, compare, require, sample, send};
use crate::server::with_flags;

const PREFIX: &str = "pod-security.kubernetes.io/";
const MERGE: &str = "content-type=application/merge-patch+json";
/// The minor versions at which a rule of Pod Security changes, and those just before them.
const MINORS: [u32; 23] = [
    0, 7, 8, 18, 19, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38,
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn the_same_admission_file_gives_the_same_verdicts() -> Result<()> {
    let remote = Remote::start().await?;
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
        "rules": [{"level": "Metadata", "verbs": ["create"], "resources":
            [{"resources": ["pods", "podtemplates", "secrets"]}]}]});
    let policy = format!(
        "--audit-policy-file={}",
        remote.write("policy", &policy.to_string())?
    );
    for name in [
        "admission.json",
        "talos-admission.yaml",
        "rke2-cis-admission.yaml",
    ] {
        let path = remote.write(name, &sample(name, &remote)?)?;
        let file = format!("--admission-control-config-file={path}");
        let logs = ["ours", "theirs"].map(|side| remote.path(&format!("{name}-{side}.log")));
        let [our_log, their_log] = logs.each_ref().map(|log| format!("--audit-log-path={log}"));
        let flags: [&[&str]; 2] = [&[&file, &policy, &our_log], &[&file, &policy, &their_log]];
        with_flags("upstream-logs/admission", flags, async |ours, theirs| {
            compare(name, [ours, theirs], async |index, side| {
                let mut outcomes = verdicts(side).await?;
                outcomes.extend(annotations(side, &logs[index]).await?);
                Ok(outcomes)
            })
            .await
        })
        .await?;
    }
    Ok(())
}

/// Pods that together violate every check. Each is the `metadata` and `spec` of a pod or of a pod template.
fn pods() -> Vec<Value> {
    let pod = |mut spec: Value, mut container: Value| {
        container["name"] = json!("c");
        container["image"] = json!("i");
        spec["containers"] = json!([container]);
        json!({"metadata": {"name": "p"}, "spec": spec})
    };
    let sysctls = [
        "ip_local_reserved_ports",
        "tcp_fin_timeout",
        "tcp_rmem",
        "tcp_notsent_lowat",
        "ip_forward",
    ];
    let sysctls = sysctls.map(|name| json!({"name": format!("net.ipv4.{name}"), "value": "1"}));
    let ports = [80, 443].map(|port| json!({"containerPort": port, "hostPort": port}));
    let mut annotated = pod(json!({}), json!({}));
    annotated["metadata"]["annotations"] = json!({"seccomp.security.alpha.kubernetes.io/pod": "unconfined",
        "container.apparmor.security.beta.kubernetes.io/c": "unconfined"});
    vec![
        pod(json!({}), json!({})),
        pod(
            json!({"hostPID": true, "runtimeClassName": "sandboxed"}),
            json!({}),
        ),
        pod(
            json!({"hostIPC": true, "volumes": [{"name": "v", "hostPath": {"path": "/"}}]}),
            json!({"ports": ports, "securityContext": {"privileged": true, "capabilities": {"add": ["SYS_TIME"]}}}),
        ),
        pod(
            json!({"securityContext": {"sysctls": sysctls, "seccompProfile": {"type": "Unconfined"},
                "seLinuxOptions": {"type": "container_engine_t"}, "appArmorProfile": {"type": "Unconfined"}}}),
            json!({"livenessProbe": {"tcpSocket": {"port": 1, "host": "10.0.0.1"}}}),
        ),
        pod(
            json!({"hostUsers": false}),
            json!({"securityContext": {"runAsUser": 0, "procMount": "Unmasked"}}),
        ),
        pod(json!({"os": {"name": "windows"}}), json!({})),
        annotated,
    ]
}

/// The Pod Security labels of the namespaces that the test creates, by the namespace's name.
fn namespaces() -> Vec<(String, Value)> {
    let mut all = vec![
        ("plain".to_owned(), json!({})),
        (
            "exempt".to_owned(),
            json!({"enforce": "restricted", "audit-version": "v1.25"}),
        ),
        (
            "open".to_owned(),
            json!({"enforce": "privileged", "warn": "privileged", "audit": "privileged"}),
        ),
        ("strict".to_owned(), json!({"enforce": "restricted"})),
        (
            "future".to_owned(),
            json!({"enforce": "baseline", "enforce-version": "v1.99"}),
        ),
    ];
    for minor in MINORS {
        for level in ["baseline", "restricted"] {
            let labels = json!({"enforce": level, "enforce-version": format!("v1.{minor}")});
            all.push((format!("{level}-{minor}"), labels));
        }
    }
    all
}

/// A Namespace called `name` with `labels`, whose keys get Pod Security's prefix.
fn namespace(name: &str, labels: &Value) -> Value {
    let labels = labels.as_object().into_iter().flatten();
    let labels = labels.map(|(key, value)| (format!("{PREFIX}{key}"), value.clone()));
    json!({"metadata": {"name": name, "labels": Value::Object(labels.collect())}})
}

/// The outcome of the request in `line`: its code, the message of a 403, and the warnings of Pod Security.
async fn verdict(side: &Connection, line: String) -> Result<(String, Value)> {
    let response = send(side, &line).await?;
    let message = (response["code"] == 403).then_some(&response["body"]["message"]);
    let warnings = response["warnings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    // Warnings about deprecated fields begin with the field's path, and have their own comparison.
    let warnings = warnings
        .filter(|text| !text.contains("\"spec.") && !text.contains("metadata.annotations["));
    Ok((
        line,
        json!([response["code"], message, Vec::from_iter(warnings)]),
    ))
}

async fn verdicts(side: &Connection) -> Result<Outcomes> {
    let class = json!({"metadata": {"name": "sandboxed"}, "handler": "runc"});
    require(
        side,
        &format!("POST /apis/node.k8s.io/v1/runtimeclasses {class}"),
    )
    .await?;
    let mut outcomes = Vec::new();
    let mut names = vec!["kube-system".to_owned()];
    for (name, labels) in namespaces() {
        outcomes.push(
            verdict(
                side,
                format!("POST /api/v1/namespaces {}", namespace(&name, &labels)),
            )
            .await?,
        );
        names.push(name);
    }
    for name in &names {
        let base = format!("/api/v1/namespaces/{name}");
        require(
            side,
            &format!(r#"POST {base}/serviceaccounts {{"metadata":{{"name":"default"}}}}"#),
        )
        .await?;
        for pod in pods() {
            let template = json!({"metadata": {"name": "p"}, "template": pod});
            let jane = "impersonate-user=jane impersonate-group=system:masters";
            outcomes.push(verdict(side, format!("POST {base}/pods?dryRun=All {pod}")).await?);
            outcomes.push(
                verdict(
                    side,
                    format!("POST {base}/podtemplates?dryRun=All {template}"),
                )
                .await?,
            );
            if name == "plain" {
                outcomes.push(
                    verdict(side, format!("POST {base}/pods?dryRun=All {jane} {pod}")).await?,
                );
            }
        }
    }
    outcomes.extend(relabelings(side).await?);
    Ok(outcomes)
}

/// The outcomes of changing the labels of a namespace with pods, and of an exempt namespace.
async fn relabelings(side: &Connection) -> Result<Outcomes> {
    for (index, mut pod) in pods()
        .into_iter()
        .chain(pods().into_iter().take(3))
        .enumerate()
    {
        pod["metadata"]["name"] = json!(format!("p{index}"));
        require(side, &format!("POST /api/v1/namespaces/open/pods {pod}")).await?;
    }
    let patch = |name: &str, labels: &Value| {
        format!(
            "PATCH /api/v1/namespaces/{name}?dryRun=All {MERGE} {}",
            namespace(name, labels)
        )
    };
    // Both servers check the pods in a cache. The last pod is the second one that uses the host's ports.
    until("the cache has all pods", async || {
        let response = send(side, &patch("open", &json!({"enforce": "baseline"})))
            .await
            .ok()?;
        response["warnings"]
            .to_string()
            .contains("p2 (and 1 other pod)")
            .then_some(())
    })
    .await;
    let mut outcomes = Vec::new();
    for name in ["open", "exempt", "kube-system"] {
        for labels in [
            json!({"enforce": "baseline"}),
            json!({"enforce": "restricted", "enforce-version": "v1.21"}),
            json!({"enforce": null}),
            json!({"warn": "restricted"}),
            json!({"enforce": "strict"}),
        ] {
            outcomes.push(verdict(side, patch(name, &labels)).await?);
        }
    }
    Ok(outcomes)
}

/// The Pod Security annotations of each creation of a pod or pod template in the audit log at `path`.
async fn annotations(side: &Connection, path: &str) -> Result<Outcomes> {
    // The event of this request marks the end of the log.
    require(
        side,
        r#"POST /api/v1/namespaces/default/secrets {"metadata":{"name":"last"}}"#,
    )
    .await?;
    let log = until("the audit log is complete", async || {
        let log = std::fs::read_to_string(path).ok()?;
        log.contains("/namespaces/default/secrets").then_some(log)
    })
    .await;
    let mut outcomes = Vec::new();
    for event in log.lines().flat_map(serde_json::from_str::<Value>) {
        if event["objectRef"]["resource"] != "secrets" {
            let mut annotations = event["annotations"]
                .as_object()
                .cloned()
                .unwrap_or_default();
            annotations.retain(|key, _| key.starts_with(PREFIX));
            annotations.sort_keys();
            outcomes.push((
                format!("audit of {}", event["requestURI"]),
                Value::Object(annotations),
            ));
        }
    }
    // An event is written after its response is sent, so two events can change places.
    outcomes.sort_by_cached_key(|(request, annotations)| format!("{request}{annotations}"));
    Ok(outcomes)
}
