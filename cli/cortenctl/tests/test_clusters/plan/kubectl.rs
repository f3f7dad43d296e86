//! Tests of the plans that run a command. They need kubectl.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::{DEFAULT, DEPLOYMENTS, Trap, on_node, plan, problems, serve, webhook};
use crate::harness::{Api, Cluster, Outcome, PROGRAM};

const PAUSED_WITH_A_MISSING_CONFIG_MAP: &str = r#"kubectl patch deployment web -p '{"spec": {
    "paused": true,
    "template": {"spec": {"containers": [{"name": "app", "envFrom": [{"configMapRef": {"name": "absent"}}]}]}}
}}'"#;

/// Writes a manifest with `objects` into the cluster's sandbox, and returns its name.
fn manifest(cluster: &Cluster, objects: &[Value]) -> &'static str {
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    cluster.sandbox.write("manifest.json", &list.to_string());
    "manifest.json"
}

#[test]
fn a_command_that_waits_sees_time_jump_and_an_exported_manifest_changes_nothing() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let probe = json!({"tcpSocket": {"port": 443}, "initialDelaySeconds": 400});
    serve(
        &cluster,
        "web",
        2,
        json!({"containers": [{"name": "app", "image": "app:1", "readinessProbe": probe}]}),
    );

    let script = "kubectl set image deployment/web app=app:2 && kubectl rollout status deployment/web --timeout=60s";
    let report = plan(&cluster, 0, &["--", "sh", "-c", script]);
    assert!(report["seconds"].as_u64() > Some(800), "{report:#}");
    assert_eq!(
        report["findings"][0]["chain"],
        json!(["containers[0].image: app:1 -> app:2"])
    );

    // The export has the live cluster's resourceVersion, which the copy must share.
    let file = manifest(&cluster, &[cluster.get(&format!("{DEPLOYMENTS}/web"))]);
    let report = plan(&cluster, 0, &["--", "kubectl", "replace", "-f", file]);
    assert_eq!(report["verdict"], "Nothing changes. No problem.");
}

#[test]
fn a_copy_calls_no_webhook_and_shows_no_secret() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let policies = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolic";
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"], "operations": ["CREATE"]});
    let validation = json!({"expression": "false", "messageExpression": "'too weak: ' + string(object.data.password).substring(0, 6)"});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]});
    cluster.create(
        &format!("{policies}ies"),
        &json!({"metadata": {"name": "strong"}, "spec": spec}),
    );
    let spec = json!({"policyName": "strong", "validationActions": ["Deny"]});
    cluster.create(
        &format!("{policies}ybindings"),
        &json!({"metadata": {"name": "strong"}, "spec": spec}),
    );
    let trap = Trap::new();
    let pod = json!({"containers": [{"name": "app", "image": "app:1"}]});
    let file = manifest(
        &cluster,
        &[
            webhook(&json!({"url": trap.url()})),
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "login"}, "stringData": {"password": "swordfish"}}),
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "tool"}, "spec": pod}),
        ],
    );

    let outcome = cluster.run(&["plan", "apply", "-f", file]);
    let output = format!("{}{}", outcome.stdout, outcome.stderr);
    assert_eq!(outcome.code, Some(2), "{output}");
    let outline = "ValidatingAdmissionPolicy 'strong' with binding 'strong' denies it";
    assert!(output.contains(outline), "{output}");
    assert!(
        !output.contains("swordf") && !output.contains("c3dvcm"),
        "{output}"
    );
    assert!(
        output.contains("Not checked: the webhook gate.example.com"),
        "{output}"
    );
    assert!(!trap.was_called());
}

#[test]
fn a_kept_copy_has_the_change_and_goes_with_its_files_at_a_signal() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    serve(&cluster, "web", 1, json!({}));
    let mut command =
        cluster
            .sandbox
            .command(&["plan", "--keep", "--", "kubectl", "delete", "service/web"]);
    command
        .env("KUBECONFIG", &cluster.kubeconfig)
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let kubeconfig = lines
        .find_map(|line| Some(line.split_once("KUBECONFIG=")?.1.to_owned()))
        .unwrap();

    let service = format!("{DEFAULT}/services/web");
    assert_eq!(Api::new(kubeconfig.as_ref()).find(&service), None);
    assert!(cluster.find(&service).is_some());
    kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGHUP).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert!(!std::fs::exists(&kubeconfig).unwrap());
}

#[test]
fn a_pod_that_an_autoscaler_may_help_is_an_uncertain_problem() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    serve(&cluster, "web", 1, on_node("node-1"));
    let grow = [
        "--",
        "kubectl",
        "set",
        "resources",
        "deployment/web",
        "--requests=cpu=100",
    ];
    assert_eq!(problems(&plan(&cluster, 2, &grow)), ["Pending web"]);
    let status = json!({"metadata": {"name": "cluster-autoscaler-status"}});
    cluster.create("/api/v1/namespaces/kube-system/configmaps", &status);
    assert_eq!(problems(&plan(&cluster, 2, &grow)), ["Pending web?"]);
}

/// The README prints commands after a `$`, each with lines of its output. An ellipsis stands for further lines.
#[test]
fn the_example_of_the_readme_works_as_printed() {
    let readme = include_str!("../../../../../README.md");
    let start = readme.find("\n    $ corten plan").unwrap();
    let lines = readme[start..]
        .lines()
        .take_while(|line| line.is_empty() || line.starts_with("    "));
    let example = Vec::from_iter(lines.map(str::trim)).join("\n");
    let cluster = Cluster::start(&["--with", "nodes=1,history"]);
    let run = |line: &str| {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &format!("corten() {{ {PROGRAM} \"$@\"; }}; {line}")]);
        shell
            .env("KUBECONFIG", &cluster.kubeconfig)
            .env("HOME", cluster.sandbox.path());
        Outcome::of(&mut shell).stdout
    };
    let demo = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/demo/demo.yaml");
    run(&format!(
        "kubectl apply -f {demo} && kubectl rollout status deployment/demo"
    ));
    let steps = Vec::from_iter(example.split("\n$ ").skip(1));
    assert_eq!(steps.len(), 4);
    for step in steps {
        let (line, printed) = step.split_once('\n').unwrap_or((step, ""));
        let output = run(line);
        for expected in printed.lines().filter(|it| *it != "…") {
            assert!(
                output.contains(expected),
                "{line} does not print {expected:?}:\n{output}"
            );
        }
    }
}

#[test]
fn a_change_that_only_harms_the_next_pod_is_a_problem() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    serve(&cluster, "web", 2, on_node("node-1"));
    let plan_script = |code, script| problems(&plan(&cluster, code, &["--", "sh", "-c", script]));

    for script in [
        "kubectl label namespace default pod-security.kubernetes.io/enforce=restricted",
        "kubectl create quota small --hard=pods=1",
        "kubectl create quota memory --hard=limits.memory=1Gi",
        "kubectl label node node-1 kubernetes.io/hostname-",
        PAUSED_WITH_A_MISSING_CONFIG_MAP,
    ] {
        assert_eq!(plan_script(2, script), ["CannotRestart web"], "{script}");
    }
    // A replacement fits into a quota that is exactly full.
    assert!(plan_script(0, "kubectl create quota full --hard=pods=2").is_empty());
}

#[test]
fn a_request_that_will_lead_nowhere_is_a_problem() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let container = json!({"name": "app", "image": "app:1", "ports": [{"containerPort": 443}]});
    serve(&cluster, "db", 1, json!({"containers": [container]}));
    let container = json!({"name": "app", "image": "app:1", "args": ["--db", "db:443"]});
    serve(&cluster, "web", 1, json!({"containers": [container]}));
    let default = json!({"ingressclass.kubernetes.io/is-default-class": "true"});
    let class = json!({"metadata": {"name": "edge", "annotations": default}, "spec": {"controller": "example.com/edge"}});
    cluster.create("/apis/networking.k8s.io/v1/ingressclasses", &class);
    let kubectl = |code, arguments: &[&str]| {
        problems(&plan(
            &cluster,
            code,
            &[&["--", "kubectl"], arguments].concat(),
        ))
    };
    let set = |service, field, code| {
        let patch =
            json!([{"op": "replace", "path": format!("/spec/ports/0/{field}"), "value": 8443}]);
        kubectl(
            code,
            &[
                "patch",
                "service",
                service,
                "--type=json",
                "-p",
                &patch.to_string(),
            ],
        )
    };

    assert_eq!(set("db", "port", 2), ["ConnectionRefused db"]);
    assert_eq!(set("db", "targetPort", 2), ["ConnectionRefused db?"]);
    assert!(set("web", "port", 0).is_empty());
    assert_eq!(
        kubectl(2, &["create", "ingress", "shop", "--rule=/=web:80"]),
        ["Broken shop"]
    );
    assert!(kubectl(0, &["create", "ingress", "shop", "--rule=/=web:443"]).is_empty());
}

#[test]
fn a_refused_secret_is_told_by_its_fields_and_never_by_their_values() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let login =
        json!({"metadata": {"name": "login"}, "immutable": true, "stringData": {"pin": "~1"}});
    cluster.create(&format!("{DEFAULT}/secrets"), &login);

    for (name, fields, expected) in [
        (
            "login",
            json!({"stringData": {"pin": "~2"}}),
            "data: Forbidden: field is immutable",
        ),
        (
            "login",
            json!({"stringData": {"pin": ["~3"]}}),
            "patch: Invalid value",
        ),
        (
            "other",
            json!({"stringData": {"pin": ["~4"]}}),
            "it is not valid",
        ),
    ] {
        let mut secret = fields;
        secret["apiVersion"] = "v1".into();
        secret["kind"] = "Secret".into();
        secret["metadata"] = json!({"name": name});
        // kubectl would validate the items of a List by itself.
        cluster.sandbox.write("secret.json", &secret.to_string());
        let findings = plan(&cluster, 2, &["apply", "-f", "secret.json"])["findings"].to_string();
        assert!(findings.contains(expected), "{findings}");
        assert!(!findings.contains('~'), "{findings}");
    }
}

#[test]
#[ignore = "takes over a minute: make test-long"]
fn changes_that_exceed_the_memory_limit_end_the_plan() {
    let cluster = Cluster::start(&["--with", "nodes=2"]);
    serve(&cluster, "web", 1, json!({}));
    let scale = |replicas: &str| {
        let command = ["kubectl", "scale", "deployment/web", replicas];
        cluster.run(&[&["plan", "--memory-limit", "8Mi", "--"], &command[..]].concat())
    };

    scale("--replicas=2").success();
    super::assert_error(&scale("--replicas=200"), "they exceed the memory limit");
}

#[test]
fn an_error_of_kustomize_shows_no_secret() {
    let cluster = Cluster::start(&[]);
    let generator = json!({"name": "login", "literals": ["password=swordfish", "pin"]});
    let kustomization = json!({"secretGenerator": [generator]});
    cluster
        .sandbox
        .write("kustomization.yaml", &kustomization.to_string());

    let outcome = cluster.run(&["plan", "apply", "-k", "."]);
    super::assert_error(&outcome, "`kubectl kustomize` prints it");
    assert!(!format!("{outcome:?}").contains("swordfish"));
    super::assert_error(&cluster.run(&["plan", "apply", "-k", "absent"]), "absent");
}

#[test]
fn a_probe_of_a_port_name_that_the_container_lacks_stalls_the_rollout() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let container =
        json!({"name": "app", "image": "app:1", "ports": [{"name": "http", "containerPort": 443}]});
    serve(&cluster, "web", 1, json!({"containers": [container]}));
    let probe = |port: &str, code| {
        let container = json!({"name": "app", "readinessProbe": {"tcpSocket": {"port": port}}});
        let patch = json!({"spec": {"template": {"spec": {"containers": [container]}}}});
        let command = ["--", "kubectl", "patch", "deployment/web", "-p"];
        problems(&plan(
            &cluster,
            code,
            &[&command[..], &[&patch.to_string()]].concat(),
        ))
    };

    assert_eq!(probe("htpp", 2), ["Stalled web"]);
    assert!(probe("http", 0).is_empty());
}

#[test]
fn a_budget_that_allows_no_eviction_is_told() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    serve(&cluster, "web", 2, json!({}));
    let effects = |available: usize| {
        let script =
            format!("kubectl create pdb web --selector=app=web --min-available={available}");
        plan(&cluster, 0, &["--", "sh", "-c", &script])["findings"].to_string()
    };

    assert!(effects(2).contains("DrainsBlocked"));
    assert_eq!(effects(1), "[]");
}
