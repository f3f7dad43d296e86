//! Tests that the asset `kube-apiserver` does what upstream's flags say, and has nothing of Corten's own.

mod access;
mod peer;

use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_base::pki;
use corten_base::ports::free_port;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::harness::{Api, Outcome, PROGRAM, Sandbox, until};

const PODS: &str = "/api/v1/namespaces/default/pods";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
/// The flags that envtest passes unless a suite changes them.
const ENVTEST: &str =
    "--authorization-mode=RBAC --allow-privileged=true --disable-admission-plugins=ServiceAccount";
const TOKENS: &str =
    "admin,admin,1,\"ops,system:masters\"\njane,jane,2\nnode,system:node:a,3,system:nodes\n";

/// A process that is killed when the test ends.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Whose programs `etcd` and `kube-apiserver` a test runs.
#[derive(Clone, Copy)]
enum Side {
    Corten,
    /// The real programs, which `xtask/setup/tools.sh` installs.
    Upstream,
}

impl Side {
    fn command(self, sandbox: &Sandbox, name: &str, flags: &str) -> Command {
        let installed = match (self, name) {
            (Self::Corten, _) => return asset(sandbox, name, flags),
            (Self::Upstream, "etcd") => "etcd-3.6",
            (Self::Upstream, _) => name,
        };
        let cache = PathBuf::from(std::env::var_os("CORTEN_CACHE").expect("CORTEN_CACHE is set"));
        let mut command = Command::new(cache.join("bin").join(installed));
        command.args(flags.split_whitespace());
        command.current_dir(sandbox.path());
        command
    }
}

/// The assets `etcd` and `kube-apiserver`, running with a self-signed certificate and the users of [`TOKENS`].
struct Assets {
    server: Process,
    _store: Process,
    store_url: String,
    port: u16,
    sandbox: Arc<Sandbox>,
}

impl Assets {
    fn start(flags: &str) -> Self {
        Self::start_in(Sandbox::new(), Side::Corten, flags)
    }

    /// Starts the programs of `side` in `sandbox`, which has the files that `flags` name.
    fn start_in(sandbox: Arc<Sandbox>, side: Side, flags: &str) -> Self {
        let (key, public_key) = pki::signing_key_pair().unwrap();
        sandbox.write("key", &key);
        sandbox.write("key.pub", &public_key);
        sandbox.write("tokens", TOKENS);
        let store_port = free_port();
        let url = format!("http://127.0.0.1:{store_port}");
        let store_flags = format!(
            "--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls=http://127.0.0.1:0"
        );
        let store = serve(side.command(&sandbox, "etcd", &store_flags), store_port);
        let port = free_port();
        let flags = format!(
            "--etcd-servers {url} --bind-address=127.0.0.1 --secure-port={port} --cert-dir=certs --token-auth-file=tokens \
             --service-account-issuer=https://a --service-account-key-file=key.pub --service-account-signing-key-file=key {flags}"
        );
        let assets = Self {
            server: serve(side.command(&sandbox, "kube-apiserver", &flags), port),
            _store: store,
            store_url: url,
            port,
            sandbox,
        };
        let admin = assets.user("admin");
        until("the server is ready", || {
            (code(&admin, "/readyz") == 200).then_some(())
        });
        assets
    }

    /// A client that sends `token`, or no credentials if it is empty.
    fn user(&self, token: &str) -> Api {
        let user = if token.is_empty() {
            json!({})
        } else {
            json!({"token": token})
        };
        self.client(&user)
    }

    /// A client with the credentials `user`, which has the fields of a kubeconfig's user.
    fn client(&self, user: &Value) -> Api {
        let cluster = json!({
            "server": format!("https://127.0.0.1:{}", self.port),
            "certificate-authority": self.sandbox.path().join("certs/apiserver.crt"),
        });
        let kubeconfig = json!({
            "clusters": [{"name": "a", "cluster": cluster}],
            "users": [{"name": "a", "user": user}],
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
            "current-context": "a",
        });
        let path = self.sandbox.path().join("kubeconfig");
        std::fs::write(&path, kubeconfig.to_string()).unwrap();
        Api::new(&path)
    }
}

fn asset(sandbox: &Sandbox, name: &str, flags: &str) -> Command {
    let mut command = sandbox.command(&Vec::from_iter(flags.split_whitespace()));
    command.arg0(name);
    command
}

fn serve(mut command: Command, port: u16) -> Process {
    let mut process = Process(command.spawn().unwrap());
    until("the port is open", || {
        assert_eq!(process.0.try_wait().unwrap(), None);
        TcpStream::connect(("127.0.0.1", port)).ok()
    });
    process
}

fn code(api: &Api, path: &str) -> u16 {
    api.request("GET", path, &Value::Null).0
}

fn pod(name: &str, is_privileged: bool) -> Value {
    let container =
        json!({"name": "a", "image": "a", "securityContext": {"privileged": is_privileged}});
    json!({"metadata": {"name": name, "labels": {"a": "a"}}, "spec": {"containers": [container]}})
}

fn deployment(pod: &Value) -> Value {
    let template = json!({"metadata": {"labels": {"a": "a"}}, "spec": pod["spec"]});
    json!({"metadata": {"name": "a"}, "spec": {"selector": {"matchLabels": {"a": "a"}}, "template": template}})
}

#[test]
fn help_and_version_succeed_and_an_unknown_flag_fails_by_name() {
    let sandbox = Sandbox::new();
    let run = |flags| Outcome::of(&mut asset(&sandbox, "kube-apiserver", flags));
    let help = run("--help").success();
    assert!(
        help.contains("--etcd-servers") && !help.contains("insecure-port"),
        "{help}"
    );
    assert!(run("--version").success().starts_with("Kubernetes v1."));
    let refused = run("--insecure-port=0");
    assert_eq!(refused.code, Some(1));
    assert!(
        refused.stderr.contains("unknown flag: --insecure-port"),
        "{refused:?}"
    );
}

#[test]
fn the_server_has_nothing_of_cortens_own() {
    let assets = Assets::start(ENVTEST);
    let admin = assets.user("admin");
    for path in [
        "/apis".to_owned(),
        "/apis/apiregistration.k8s.io/v1/apiservices".to_owned(),
        "/apis/networking.k8s.io/v1/ingressclasses".to_owned(),
        format!("{RBAC}/clusterroles"),
        format!("{RBAC}/clusterrolebindings"),
    ] {
        let text = admin.get(&path).to_string();
        assert!(
            !text.contains("corten") && !text.contains("beta1"),
            "{text}"
        );
    }
    for path in [
        "/apis/metrics.k8s.io/v1beta1/nodes",
        "/apis/metrics.k8s.io",
        "/apis/history.corten.dev",
        "/apis/scheduling.k8s.io/v1beta1/podgroups",
    ] {
        assert_eq!(code(&admin, path), 404, "{path}");
    }
    let protected = json!({"metadata": {"name": "a", "annotations": {"corten.dev/deletion-protection": "true"}}});
    admin.create("/api/v1/namespaces", &protected);
    admin.delete("/api/v1/namespaces/a");
    let mut grouped = pod("a", true);
    grouped["spec"]["schedulingGroup"] = json!({"podGroupName": "a"});
    assert_eq!(
        admin.create(PODS, &grouped)["spec"]["schedulingGroup"],
        Value::Null
    );
}

#[test]
fn the_server_does_no_work_of_upstreams_controllers() {
    let assets = Assets::start(ENVTEST);
    let admin = assets.user("admin");
    admin.get("/api/v1/namespaces/default/services/kubernetes");
    let service = json!({"metadata": {"name": "a"}, "spec": {"ports": [{"port": 1}]}});
    admin.create("/api/v1/namespaces/default/services", &service);
    admin.create(
        "/api/v1/namespaces/default/endpoints",
        &json!({"metadata": {"name": "a"}}),
    );
    admin.delete("/api/v1/namespaces/default/services/a");
    admin.get("/api/v1/namespaces/default/endpoints/a");
    // A server that aggregates ClusterRoles does so 50 ms after it has created them.
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(
        admin.get(&format!("{RBAC}/clusterroles/view"))["rules"][0],
        Value::Null
    );
}

#[test]
fn the_rules_that_corten_relaxes_hold_as_upstream() {
    const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
    let assets = Assets::start(ENVTEST);
    let admin = assets.user("admin");
    let mut unnamed_class = pod("a", false);
    unnamed_class["spec"]["runtimeClassName"] = json!("");
    assert_eq!(
        admin
            .request("POST", DEPLOYMENTS, &deployment(&unnamed_class))
            .0,
        422
    );
    admin.create(DEPLOYMENTS, &deployment(&pod("a", true)));
    let annotated = admin.patch(
        &format!("{DEPLOYMENTS}/a"),
        &json!({"metadata": {"annotations": {"a": "a"}}}),
    );
    assert_eq!(annotated["metadata"]["generation"], 2);
}

#[test]
fn anonymous_requests_and_health_checks_go_through_the_authorizers() {
    for (flags, health, pods) in [
        ("--authorization-mode=RBAC", 200, 403),
        ("--authorization-mode=RBAC --anonymous-auth=false", 401, 401),
        ("--authorization-mode=AlwaysDeny", 403, 403),
        ("", 401, 401),
    ] {
        let assets = Assets::start(flags);
        let anonymous = assets.user("");
        assert_eq!(code(&anonymous, "/healthz"), health, "{flags}");
        assert_eq!(code(&anonymous, PODS), pods, "{flags}");
        assert_eq!(
            code(&assets.user("jane"), PODS) == 200,
            flags.is_empty(),
            "{flags}"
        );
    }
}

#[test]
fn admission_plugins_and_privileged_containers_follow_their_flags() {
    let assets = Assets::start(
        "--disable-admission-plugins=ServiceAccount,NamespaceLifecycle,ValidatingAdmissionWebhook,Priority \
         --default-not-ready-toleration-seconds=7",
    );
    let admin = assets.user("admin");
    let webhook = json!({
        "name": "a.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"url": "https://127.0.0.1:1"},
        "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}],
    });
    let webhooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    admin.create(
        webhooks,
        &json!({"metadata": {"name": "a"}, "webhooks": [webhook]}),
    );
    admin.create(
        "/api/v1/namespaces/missing/configmaps",
        &json!({"metadata": {"name": "a"}}),
    );
    let spec = &admin.create(PODS, &pod("a", false))["spec"];
    assert_eq!(spec["priority"], Value::Null);
    assert_eq!(spec["tolerations"][0]["tolerationSeconds"], 7);
    let (code, refusal) = admin.request("POST", PODS, &pod("b", true));
    assert_eq!(code, 422);
    let field = &refusal["details"]["causes"][0]["field"];
    assert_eq!(field, "spec.containers[0].securityContext.privileged");
}

#[test]
fn node_restriction_is_off_unless_it_is_enabled() {
    for (flags, expected) in [
        ("", 201),
        ("--enable-admission-plugins=NodeRestriction", 403),
    ] {
        let assets = Assets::start(flags);
        let other_node = json!({"metadata": {"name": "b"}});
        assert_eq!(
            assets
                .user("node")
                .request("POST", "/api/v1/nodes", &other_node)
                .0,
            expected
        );
    }
}

#[test]
fn owner_references_need_permissions_if_the_plugin_is_enabled() {
    let assets = Assets::start(&format!(
        "{ENVTEST} --enable-admission-plugins=OwnerReferencesPermissionEnforcement"
    ));
    let admin = assets.user("admin");
    let jane = assets.user("jane");
    let rules = json!([
        {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["list", "create", "patch"]},
        {"apiGroups": [""], "resources": ["pods/finalizers"], "resourceNames": ["mine"], "verbs": ["update"]},
    ]);
    admin.create(
        &format!("{RBAC}/clusterroles"),
        &json!({"metadata": {"name": "a"}, "rules": rules}),
    );
    let binding = json!({
        "metadata": {"name": "a"}, "roleRef": {"kind": "ClusterRole", "name": "a"},
        "subjects": [{"kind": "User", "name": "jane"}],
    });
    admin.create(&format!("{RBAC}/clusterrolebindings"), &binding);
    until("the binding applies", || {
        (code(&jane, CONFIG_MAPS) == 200).then_some(())
    });
    let owned = |name: &str, owner: &str, blocks: bool| {
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": owner, "uid": owner, "blockOwnerDeletion": blocks});
        json!({"metadata": {"name": name, "ownerReferences": [owner]}})
    };
    jane.create(CONFIG_MAPS, &owned("a", "other", false));
    jane.create(CONFIG_MAPS, &owned("b", "mine", true));
    jane.patch(&format!("{CONFIG_MAPS}/b"), &json!({"data": {"a": "a"}}));
    for (method, path, body, expected) in [
        (
            "POST",
            CONFIG_MAPS.to_owned(),
            owned("c", "other", true),
            "can't set finalizers on",
        ),
        (
            "PATCH",
            format!("{CONFIG_MAPS}/a"),
            owned("a", "mine", false),
            "a resource you can't delete",
        ),
    ] {
        let (code, refusal) = jane.request(method, &path, &body);
        assert!(
            code == 403 && refusal.to_string().contains(expected),
            "{refusal}"
        );
    }
}

#[test]
fn api_versions_follow_the_runtime_config_and_the_emulated_version() {
    let assets = Assets::start(
        "--runtime-config=batch/v1=false,scheduling.k8s.io/v1beta1 --feature-gates=GenericWorkload=true \
         --advertise-address=127.0.0.1 --endpoint-reconciler-type=none",
    );
    let admin = assets.user("admin");
    assert!(!admin.get("/apis").to_string().contains("batch"));
    assert_eq!(code(&admin, "/apis/batch/v1/jobs"), 404);
    assert_eq!(
        code(&admin, "/apis/scheduling.k8s.io/v1beta1/podgroups"),
        200
    );
    assert_eq!(
        code(&admin, "/api/v1/namespaces/default/endpoints/kubernetes"),
        404
    );

    let assets = Assets::start("--emulated-version=1.35 --advertise-address=192.0.2.1");
    let admin = assets.user("admin");
    assert_eq!(admin.get("/version")["emulationMinor"], "35");
    let endpoints = admin.get("/api/v1/namespaces/default/endpoints/kubernetes");
    assert_eq!(endpoints["subsets"][0]["addresses"][0]["ip"], "192.0.2.1");
}

#[test]
fn the_server_stops_at_once_although_a_watch_is_open() {
    let mut assets = Assets::start(ENVTEST);
    let admin = assets.user("admin");
    let watcher = assets.user("admin");
    // The watch's thread panics when the server cuts the connection, and is not waited for.
    std::thread::spawn(move || code(&watcher, &format!("{PODS}?watch=true")));
    until("the watch is open", || {
        let metrics = admin.get("/metrics");
        let mut lines = metrics.as_str()?.lines();
        lines
            .any(|line| line.starts_with("apiserver_request_total") && line.contains("WATCH"))
            .then_some(())
    });
    let stopping = Instant::now();
    kill_process(Pid::from_child(&assets.server.0), Signal::TERM).unwrap();
    assert!(assets.server.0.wait().unwrap().success());
    assert!(stopping.elapsed() < Duration::from_secs(3));
}

#[test]
fn at_version_1_35_the_server_deletes_the_endpoints_of_a_deleted_service() {
    let assets = Assets::start("--emulated-version=1.35");
    let admin = assets.user("admin");
    let service = json!({"metadata": {"name": "a"}, "spec": {"ports": [{"port": 1}]}});
    admin.create("/api/v1/namespaces/default/services", &service);
    admin.create(
        "/api/v1/namespaces/default/endpoints",
        &json!({"metadata": {"name": "a"}}),
    );
    admin.delete("/api/v1/namespaces/default/services/a");
    assert_eq!(code(&admin, "/api/v1/namespaces/default/endpoints/a"), 404);
}

#[test]
fn the_server_ends_if_its_parent_ends_while_it_reads_its_flags() {
    let running = Assets::start("");
    let sandbox = &running.sandbox;
    let pipe = sandbox.path().join("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    std::os::unix::fs::symlink(PROGRAM, sandbox.path().join("kube-apiserver")).unwrap();
    let script = format!(
        "./kube-apiserver --etcd-servers={} --bind-address=127.0.0.1 --secure-port={} --cert-dir=certs \
         --service-account-issuer=https://a --service-account-key-file=key.pub --service-account-signing-key-file=key \
         --token-auth-file=pipe & wait",
        running.store_url,
        free_port(),
    );
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).current_dir(sandbox.path());
    let mut parent = Process(shell.stdout(Stdio::piped()).spawn().unwrap());
    let mut output = parent.0.stdout.take().unwrap();
    // The pipe opens when the server reads the token file, and the server goes on when the pipe is closed.
    let tokens = std::fs::File::create(pipe).unwrap();
    drop(parent);
    drop(tokens);
    let reader = std::thread::spawn(move || std::io::copy(&mut output, &mut std::io::sink()));
    until("the server has closed its output", || {
        reader.is_finished().then_some(())
    });
}
