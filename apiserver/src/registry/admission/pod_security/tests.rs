//! Table tests of the Pod Security levels and namespace labels.

use corten_api::meta;
use corten_json::{Value, json};

use super::policy::{Policy, Version};
use super::*;
use crate::registry::{Context, Target};
use crate::testing::TestApi;

/// A pod that passes the Pod Security level `restricted`.
fn hardened() -> Value {
    json!({"metadata": {"name": "p"}, "spec": {
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{"name": "c", "image": "i", "securityContext": {
            "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}],
    }})
}

fn standard(level: Level, version: &str) -> Standard {
    let version = Version::parse(version).expect("a version");
    Standard { level, version }
}

/// The policy of a namespace with `labels` in a cluster without defaults.
fn policy_of(labels: &Value) -> Policy {
    Policy::default().with_labels(labels).0
}

/// The violations of the latest `level` in the pod that [`changed`] returns.
fn says(level: Level, pointer: &str, value: Value) -> String {
    let pod = changed(pointer, value);
    describe(&evaluate(standard(level, "latest"), &pod, ApiLevel::LATEST))
}

/// A hardened pod in which `value` has been set at the JSON pointer `pointer`.
fn changed(pointer: &str, value: Value) -> Pod {
    let mut pod = hardened();
    let (parent, last) = pointer.rsplit_once('/').expect("a slash");
    let mut at = &mut pod;
    for part in parent.split('/').skip(1) {
        at = match part.parse::<usize>() {
            Ok(index) => &mut at[index],
            Err(_) => &mut at[part],
        };
    }
    at[last] = value;
    Pod::read(&pod).expect("a pod")
}

#[test]
fn baseline_keeps_pods_off_the_host() {
    let c = "/spec/containers/0";
    let rows = [
        (
            "/spec/hostNetwork",
            json!(true),
            "host namespaces (hostNetwork=true)",
        ),
        (
            "/spec/volumes",
            json!([{"name": "a", "hostPath": {"path": "/"}}, {"name": "b", "emptyDir": {}}]),
            "hostPath volumes (volume \"a\")",
        ),
        (
            &format!("{c}/ports"),
            json!([{"containerPort": 1, "hostPort": 80}, {"containerPort": 2}]),
            "hostPort (container \"c\" uses hostPort 80)",
        ),
        (
            &format!("{c}/securityContext/privileged"),
            json!(true),
            "privileged (container \"c\" must not set securityContext.privileged=true)",
        ),
        (
            &format!("{c}/securityContext/capabilities"),
            json!({"add": ["NET_ADMIN", "CHOWN"]}),
            "non-default capabilities (container \"c\" must not include \"NET_ADMIN\" in \
             securityContext.capabilities.add)",
        ),
        (
            "/spec/securityContext/seccompProfile",
            json!({"type": "Unconfined"}),
            "seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
        ),
        (
            "/spec/securityContext/sysctls",
            json!([{"name": "kernel.msgmax", "value": "1"}, {"name": "net.ipv4.tcp_syncookies", "value": "1"}]),
            "forbidden sysctls (kernel.msgmax)",
        ),
        (
            "/spec/securityContext/seLinuxOptions",
            json!({"type": "spc_t", "user": "u"}),
            "seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: type \"spc_t\"; user may not be set)",
        ),
        (
            &format!("{c}/securityContext/procMount"),
            json!("Unmasked"),
            "procMount (container \"c\" must not set securityContext.procMount to \"Unmasked\")",
        ),
        (
            &format!("{c}/livenessProbe"),
            json!({"httpGet": {"port": 1, "host": "10.0.0.1"}}),
            "probe or lifecycle host (container \"c\" uses probe or lifecycle host \"10.0.0.1\")",
        ),
        (
            "/metadata/annotations",
            json!({"container.apparmor.security.beta.kubernetes.io/c": "unconfined"}),
            "forbidden AppArmor profile (annotation must not set AppArmor profile type to \
             \"container.apparmor.security.beta.kubernetes.io/c=\"unconfined\"\")",
        ),
        // An empty security context passes, because the level `baseline` requires no hardening settings.
        ("/spec/securityContext", json!({}), ""),
        (&format!("{c}/securityContext"), json!({}), ""),
    ];
    for (pointer, value, expected) in rows {
        assert_eq!(says(Level::Baseline, pointer, value), expected, "{pointer}");
    }
}

#[test]
fn restricted_adds_hardening_checks() {
    let c = "/spec/containers/0/securityContext";
    let rows = [
        (
            "/spec/hostPID",
            json!(true),
            "host namespaces (hostPID=true)",
        ),
        (
            c,
            json!({}),
            "allowPrivilegeEscalation != false (container \"c\" must set \
             securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container \"c\" must set \
             securityContext.capabilities.drop=[\"ALL\"])",
        ),
        (
            "/spec/securityContext",
            json!({}),
            "runAsNonRoot != true (pod or container \"c\" must set securityContext.runAsNonRoot=true), seccompProfile \
             (pod or container \"c\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")",
        ),
        (
            "/spec/securityContext/runAsUser",
            json!(0),
            "runAsUser=0 (pod must not set runAsUser=0)",
        ),
        (
            "/spec/containers/0/securityContext/runAsNonRoot",
            json!(false),
            "runAsNonRoot != true (container \"c\" must not set securityContext.runAsNonRoot=false)",
        ),
        (
            "/spec/volumes",
            json!([{"name": "a", "hostPath": {"path": "/"}}, {"name": "b", "secret": {}}]),
            "restricted volume types (volume \"a\" uses restricted volume type \"hostPath\")",
        ),
        (
            "/spec/containers/0/securityContext/capabilities",
            json!({"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}),
            "",
        ),
        ("/spec/containers/0/image", json!("other"), ""),
    ];
    for (pointer, value, expected) in rows {
        assert_eq!(
            says(Level::Restricted, pointer, value),
            expected,
            "{pointer}"
        );
    }
}

#[test]
fn an_enforce_label_that_cannot_be_read_counts_as_the_strictest() {
    let labels = json!({"pod-security.kubernetes.io/enforce": "nonsense", "pod-security.kubernetes.io/warn": "baseline",
        "pod-security.kubernetes.io/warn-version": "v1.30"});
    let policy = policy_of(&labels);
    assert_eq!(policy.enforce, standard(Level::Restricted, "latest"));
    assert_eq!(policy.warn, standard(Level::Baseline, "v1.30"));
    assert_eq!(policy_of(&json!({})).warn.level, Level::Privileged);
}

#[tokio::test]
async fn pod_security_labels_are_enforced() {
    let api = TestApi::start().await;
    let context = Context::internal();
    let namespace = json!({"metadata": {"name": "safe", "labels": {
        "pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/warn": "restricted"}}});
    api.create("", "namespaces", "", namespace).await;
    let account = json!({"metadata": {"name": "default"}});
    api.create("", "serviceaccounts", "safe", account).await;
    let pods = Target::of("", "pods", "safe", "").unwrap();
    let create = async |pod: Value| api.registry.create(&context, &pods, pod).await;
    let mut host = crate::testing::pod("host");
    host["spec"]["hostNetwork"] = true.into();
    let refused = create(host.clone()).await.unwrap_err();
    assert_eq!(refused.code(), 403);
    assert_eq!(
        refused.message,
        "pods \"host\" is forbidden: violates PodSecurity \"baseline:latest\": host namespaces (hostNetwork=true)"
    );
    let warned = create(crate::testing::pod("plain")).await.unwrap().warnings;
    assert!(
        warned.iter().any(|text| text
            .starts_with("would violate PodSecurity \"restricted:latest\": allowPrivilege")),
        "{warned:?}"
    );
    let mut good = hardened();
    meta::set_name(&mut good, "good".to_owned());
    assert!(create(good).await.unwrap().warnings.is_empty());
    // A Deployment whose template violates the policy is accepted with a warning. In a namespace without a policy there
    // is no warning.
    let labels = json!({"app": "d"});
    let deployment = json!({"metadata": {"name": "d"}, "spec": {"selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": host["spec"]}}});
    for (namespace, warned) in [("safe", true), ("default", false)] {
        let target = Target::of("apps", "deployments", namespace, "").unwrap();
        let reply = api
            .registry
            .create(&context, &target, deployment.clone())
            .await;
        let warnings = reply.unwrap().warnings;
        let found = warnings.iter().any(|text| text.contains("PodSecurity"));
        assert_eq!(found, warned, "{warnings:?}");
    }
    let nonsense = json!({"metadata": {"name": "odd", "labels": {"pod-security.kubernetes.io/enforce": "nonsense"}}});
    let target = Target::of("", "namespaces", "", "").unwrap();
    let refused = api.registry.create(&context, &target, nonsense).await;
    assert_eq!(refused.unwrap_err().code(), 422);
}

#[test]
fn baseline_allows_only_the_listed_profile_types() {
    for field in ["seccompProfile", "appArmorProfile"] {
        let pointer = format!("/spec/securityContext/{field}");
        assert_eq!(
            says(Level::Baseline, &pointer, json!({"type": "Localhost"})),
            ""
        );
        let found = says(Level::Baseline, &pointer, json!({"type": "Other"}));
        assert!(found.ends_with("type to \"Other\")"), "{found}");
    }
}

#[test]
fn warn_defaults_to_a_valid_enforce_level() {
    let mut labels = json!({"pod-security.kubernetes.io/enforce": "baseline",
        "pod-security.kubernetes.io/enforce-version": "v1.30"});
    assert_eq!(policy_of(&labels).audit.level, Level::Privileged);
    for (name, text, level, version) in [
        ("enforce", "nonsense", Level::Privileged, "latest"),
        ("enforce", "baseline", Level::Baseline, "v1.30"),
        ("warn-version", "v1.31", Level::Baseline, "v1.31"),
        ("warn-version", "nonsense", Level::Baseline, "latest"),
        ("warn", "privileged", Level::Privileged, "latest"),
        ("warn", "nonsense", Level::Privileged, "latest"),
    ] {
        labels[format!("{PREFIX}{name}").as_str()] = json!(text);
        assert_eq!(
            policy_of(&labels).warn,
            standard(level, version),
            "{name}={text}"
        );
    }
}

#[test]
fn a_user_namespace_relaxes_the_checks_since_v1_35() {
    let mut pod = hardened();
    pod["spec"]["securityContext"]["runAsNonRoot"] = json!(false);
    pod["spec"]["securityContext"]["runAsUser"] = json!(0);
    pod["spec"]["containers"][0]["securityContext"]["procMount"] = json!("Unmasked");
    let all = "procMount, runAsNonRoot != true, runAsUser=0";
    for (host_users, version, at_baseline, at_restricted) in [
        (false, "latest", "", "procMount"),
        (false, "v1.35", "", "procMount"),
        (false, "v1.34", "procMount", all),
        (true, "latest", "procMount", all),
    ] {
        pod["spec"]["hostUsers"] = json!(host_users);
        let typed = Pod::read(&pod).unwrap();
        for (level, expected) in [
            (Level::Baseline, at_baseline),
            (Level::Restricted, at_restricted),
        ] {
            let found = evaluate(standard(level, version), &typed, ApiLevel::LATEST);
            let reasons: Vec<String> = found.into_iter().map(|it| it.reason).collect();
            assert_eq!(reasons.join(", "), expected, "{host_users} {version}");
        }
    }
}

/// The versions are the `MinimumVersion`s in `k8s.io/pod-security-admission/policy/check_*.go`.
#[test]
fn a_pinned_version_has_the_rules_of_its_time() {
    use Level::{Baseline, Restricted};
    let of_pod = |field: &str, value| changed(&format!("/spec/securityContext/{field}"), value);
    let of_container = |field: &str, value| changed(&format!("/spec/containers/0/{field}"), value);
    let sysctl = |name: &str| of_pod("sysctls", json!([{"name": name, "value": "1"}]));
    let seccomp = json!({"seccomp.security.alpha.kubernetes.io/pod": "unconfined"});
    let probe = json!({"tcpSocket": {"port": 1, "host": "a"}});
    let engine = json!({"type": "container_engine_t"});
    let forbidden_since = [
        (
            Restricted,
            8,
            of_container("securityContext/allowPrivilegeEscalation", json!(true)),
        ),
        (Restricted, 19, of_pod("seccompProfile", Value::Null)),
        (
            Baseline,
            19,
            of_pod("seccompProfile/type", json!("Unconfined")),
        ),
        (
            Restricted,
            22,
            of_container("securityContext/capabilities", json!({})),
        ),
        (Restricted, 23, of_pod("runAsUser", json!(0))),
        (Baseline, 34, of_container("livenessProbe", probe)),
    ];
    let allowed_since = [
        (Baseline, 19, changed("/metadata/annotations", seccomp)),
        (Baseline, 27, sysctl("net.ipv4.ip_local_reserved_ports")),
        (Baseline, 29, sysctl("net.ipv4.tcp_fin_timeout")),
        (Baseline, 31, of_pod("seLinuxOptions", engine)),
        (Baseline, 32, sysctl("net.ipv4.tcp_rmem")),
        (Baseline, 37, sysctl("net.ipv4.tcp_notsent_lowat")),
    ];
    for (rows, passes_now) in [(forbidden_since, false), (allowed_since, true)] {
        for (level, minor, pod) in rows {
            let passes =
                |version| evaluate(Standard { level, version }, &pod, ApiLevel::LATEST).is_empty();
            let found = [
                Version::Minor(minor - 1),
                Version::Minor(minor),
                Version::Latest,
            ]
            .map(passes);
            assert_eq!(
                found,
                [!passes_now, passes_now, passes_now],
                "{level:?} v1.{minor}"
            );
        }
    }
}

#[tokio::test]
async fn a_pod_in_an_unknown_namespace_is_refused() {
    let api = TestApi::start().await;
    let review = Review {
        context: &Context::internal(),
        target: &Target::of("", "pods", "absent", "p").unwrap(),
        operation: Operation::Create,
    };
    let refused = validate(&api.registry, &review, Some(&hardened()), None);
    assert_eq!(refused.unwrap_err().code(), 500);
}

#[tokio::test]
async fn cron_jobs_and_pod_templates_get_warnings() {
    let api = TestApi::start().await;
    let namespace = json!({"metadata": {"name": "safe", "labels": {
        "pod-security.kubernetes.io/enforce": "restricted"}}});
    api.create("", "namespaces", "", namespace).await;
    let pod =
        json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}});
    let pod_template = json!({"metadata": {"name": "t"}, "template": pod});
    let cron_job = json!({"metadata": {"name": "t"}, "spec": {"schedule": "0 0 * * *",
        "jobTemplate": {"spec": {"template": pod}}}});
    let context = Context::internal();
    for (group, resource, object) in [
        ("", "podtemplates", pod_template),
        ("batch", "cronjobs", cron_job),
    ] {
        let target = Target::of(group, resource, "safe", "").unwrap();
        let reply = api.registry.create(&context, &target, object).await;
        let warnings = reply.unwrap().warnings;
        let found = warnings.iter().any(|text| text.contains("PodSecurity"));
        assert!(found, "{resource}: {warnings:?}");
    }
}
