//! Tests of the commands of `corten test` that start, find and stop a cluster.

mod run;
mod state;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::harness::{Cluster, Outcome, PROGRAM, Sandbox, until};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"size": "small"}})
}

fn privileged_pod(name: &str) -> Value {
    let container =
        json!({"name": "main", "image": "demo", "securityContext": {"privileged": true}});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}})
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

/// The names of the files in `directory`, in order.
fn files(directory: &Path) -> Vec<String> {
    let entries = directory.read_dir().unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names = Vec::from_iter(names);
    names.sort();
    names
}

/// The command lines of the live processes that name the sandbox, as each cluster and each watcher does.
fn processes(sandbox: &Sandbox) -> Vec<String> {
    let listing = Outcome::of(Command::new("ps").args(["-Aww", "-o", "args="])).success();
    let name = sandbox.path().file_name().unwrap().to_str().unwrap();
    let own = listing.lines().filter(|line| line.contains(name));
    own.map(str::to_owned).collect()
}

#[track_caller]
fn assert_nothing_is_left(sandbox: &Sandbox) {
    assert_eq!(files(sandbox.path()), [""; 0]);
    assert_eq!(processes(sandbox), [""; 0]);
}

/// Asserts that a command has failed with an error that contains `expected`, and has printed nothing else.
#[track_caller]
fn assert_refused(outcome: &Outcome, expected: &str) {
    assert_eq!(outcome.code, Some(2), "{outcome:?}");
    assert!(outcome.stderr.contains(expected), "{outcome:?}");
    assert_eq!(outcome.stdout, "");
}

/// Like [`assert_refused`] for a `start` or a `fork`, whose output must not leave a script's `KUBECONFIG` empty.
#[track_caller]
fn assert_not_started(outcome: &Outcome, expected: &str) {
    assert_eq!(outcome.code, Some(2), "{outcome:?}");
    assert!(outcome.stderr.contains(expected), "{outcome:?}");
    assert_eq!(outcome.stdout, "/dev/null/no-test-cluster\n");
}

fn listed(sandbox: &Sandbox) -> Vec<Value> {
    serde_json::from_str(&sandbox.run(&["test", "list", "-o", "json"]).success()).unwrap()
}

/// Sends `signal` to the process of the sandbox's only cluster.
fn signal_cluster(sandbox: &Sandbox, signal: Signal) {
    let pid = listed(sandbox)[0]["pid"].as_i64().unwrap();
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal).unwrap();
}

#[test]
fn start_prints_only_the_private_kubeconfig_of_a_ready_cluster_and_stop_leaves_nothing() {
    let sandbox = Sandbox::new();
    let started = sandbox.run(&["test", "start"]);
    assert_eq!(started.stderr, "");
    assert_eq!(started.stdout.lines().count(), 1);
    let cluster = sandbox.cluster(started);
    assert_eq!(cluster.get("/readyz"), "ok");
    assert_eq!(cluster.get("/version")["emulationMinor"], "38");
    assert_eq!(mode(&cluster.kubeconfig), 0o600);
    assert_eq!(mode(cluster.kubeconfig.parent().unwrap()), 0o700);
    cluster.create(PODS, &privileged_pod("web"));
    assert_eq!(cluster.log(), "");
    assert_eq!(processes(&sandbox).len(), 1);

    cluster.run(&["test", "stop"]).success();
    assert_nothing_is_left(&sandbox);
    assert_refused(&cluster.run(&["test", "stop"]), "there is no test cluster");
}

#[test]
fn a_started_cluster_holds_no_file_that_its_caller_has_inherited() {
    let sandbox = Sandbox::new();
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"exec "$0" test start 3>&1 4>&2"#, PROGRAM]);
    // This would never return if the cluster kept one of the four descriptors.
    let cluster = sandbox.cluster(Outcome::of(shell.env("TMPDIR", sandbox.path())));
    assert_eq!(cluster.get("/readyz"), "ok");
}

#[test]
fn flags_win_over_the_variables_that_choose_version_and_additions() {
    let sandbox = Sandbox::new();
    let start = |flags: &[&str]| {
        let mut command = sandbox.command(&[&["test", "start"], flags].concat());
        command.envs([("CORTEN_TEST_VERSION", "1.35"), ("CORTEN_TEST_WITH", "gc")]);
        sandbox.cluster(Outcome::of(&mut command))
    };
    let by_variables = start(&[]);
    assert_eq!(by_variables.get("/version")["emulationMinor"], "35");
    let pod = by_variables.create(PODS, &privileged_pod("web"));
    assert_eq!(pod["spec"]["serviceAccountName"], "default");

    let by_flags = start(&["--kubernetes-version", "1.37", "--with", ""]);
    assert_eq!(by_flags.get("/version")["emulationMinor"], "37");
    let pod = by_flags.create(PODS, &privileged_pod("web"));
    assert_eq!(pod["spec"]["serviceAccountName"], Value::Null);
}

#[test]
fn a_cluster_that_cannot_start_says_why_and_leaves_nothing() {
    let sandbox = Sandbox::new();
    for (flag, expected) in [
        (
            "--kubernetes-version=1.36",
            "Kubernetes 1.35, 1.37 and 1.38",
        ),
        ("--with=nonsense", "nonsense"),
    ] {
        assert_refused(&sandbox.run(&["test", "start", flag]), expected);
        assert_refused(&sandbox.run(&["test", "run", flag, "echo"]), expected);
        assert_nothing_is_left(&sandbox);
    }
    assert_not_started(
        &sandbox.run(&["test", "start", "--from=absent"]),
        "cannot read absent",
    );
    assert_refused(
        &sandbox.run(&["test", "run", "--from=absent", "echo"]),
        "cannot read absent",
    );
    assert_nothing_is_left(&sandbox);
    // This error ends the cluster's process before it can report, so the caller must take it from the log.
    let mut start = sandbox.command(&["test", "start"]);
    let outcome = Outcome::of(start.env("CORTEN_LOG_FORMAT", "nonsense"));
    assert_not_started(&outcome, "CORTEN_LOG_FORMAT");
    assert_nothing_is_left(&sandbox);
}

#[test]
fn no_command_acts_on_a_kubeconfig_that_is_not_that_of_a_test_cluster() {
    let cluster = Cluster::start(&[]);
    let root = cluster.sandbox.path();
    // One directory has all files of a cluster under another name, and one has only the name.
    for (name, contents) in [
        ("production", &["cluster.lock", "kubeconfig"][..]),
        ("corten-test-0123456789ab", &["kubeconfig"]),
    ] {
        let directory = root.join(name);
        std::fs::create_dir(&directory).unwrap();
        for file in contents {
            std::fs::copy(&cluster.kubeconfig, directory.join(file)).unwrap();
        }
        let flag = format!("--kubeconfig={name}/kubeconfig");
        for words in [&["stop"][..], &["skip", "1m"], &["save", "out"]] {
            let outcome = cluster.run(&[&["test"], words, &[&flag]].concat());
            assert_refused(&outcome, "is not the kubeconfig of a test cluster");
        }
        assert_not_started(
            &cluster.run(&["test", "fork", &flag]),
            "is not the kubeconfig of a test cluster",
        );
        assert_eq!(files(&directory), contents);
    }
    assert_refused(&cluster.sandbox.run(&["test", "stop"]), "--kubeconfig");
    assert_eq!(cluster.get("/readyz"), "ok");
    cluster.run(&["test", "stop", "--all"]).success();
    assert_eq!(files(root), ["corten-test-0123456789ab", "production"]);
}

#[test]
fn a_killed_cluster_is_listed_as_dead_until_stop_removes_it() {
    let cluster = Cluster::start(&["--with", "gc"]);
    let sandbox = &cluster.sandbox;
    let row = &listed(sandbox)[0];
    assert_eq!(row["kubeconfig"], cluster.kubeconfig.to_str().unwrap());
    assert_eq!([&row["state"], &row["with"]], ["running", "gc"]);
    let table = sandbox.run(&["test", "list"]).success();
    let cells = Vec::from_iter(table.lines().nth(1).unwrap().split_whitespace());
    assert_eq!(
        cells[1..5],
        ["running", &row["pid"].to_string(), "1.38", "gc"]
    );

    signal_cluster(sandbox, Signal::KILL);
    until("the cluster is dead", || {
        (listed(sandbox)[0]["state"] == "dead").then_some(())
    });
    assert_not_started(&cluster.run(&["test", "fork"]), "is not running any more");
    cluster.run(&["test", "stop"]).success();
    assert_nothing_is_left(sandbox);
}

#[test]
fn stop_all_ends_every_cluster_even_one_that_hangs() {
    let cluster = Cluster::start(&[]);
    let sandbox = &cluster.sandbox;
    signal_cluster(sandbox, Signal::STOP);
    sandbox.start(&[]).fork();
    assert_eq!(listed(sandbox).len(), 3);
    sandbox.run(&["test", "stop", "--all"]).success();
    assert_nothing_is_left(sandbox);
}

#[test]
fn a_cluster_ends_by_itself_after_sigterm_or_the_removal_of_its_directory() {
    let sandbox = Sandbox::new();
    let has_ended = || processes(&sandbox).is_empty().then_some(());
    sandbox.start(&[]);
    signal_cluster(&sandbox, Signal::TERM);
    until("the cluster has ended after SIGTERM", has_ended);
    assert_nothing_is_left(&sandbox);

    std::fs::remove_dir_all(sandbox.start(&[]).kubeconfig.parent().unwrap()).unwrap();
    until("the cluster has ended without its directory", has_ended);
}

#[test]
fn a_temporary_directory_may_be_longer_than_the_path_of_a_socket() {
    let sandbox = Sandbox::new();
    let deep = sandbox.path().join("x".repeat(120));
    std::fs::create_dir(&deep).unwrap();
    let script = r#""$0" test skip 1m && "$0" test fork"#;
    let words = ["test", "run", "--save=saved", "sh", "-c", script, PROGRAM];
    Outcome::of(sandbox.command(&words).env("TMPDIR", &deep)).success();
    assert!(sandbox.path().join("saved").exists());
    assert_eq!(files(&deep), [""; 0]);
}

#[test]
fn why_history_and_undo_work_on_a_test_cluster() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let path = format!("{CONFIG_MAPS}/shop");
    cluster.create(CONFIG_MAPS, &config_map("shop"));
    cluster.patch(&path, &json!({"data": {"size": "large"}}));
    let history = cluster.run(&["history", "configmap/shop"]).success();
    assert!(history.contains("large"), "{history}");
    cluster.run(&["undo", "--yes", "configmap/shop"]).success();
    assert_eq!(cluster.get(&path)["data"]["size"], "small");

    cluster.run(&["why", "-A"]).success();
    let mut pod = privileged_pod("web");
    pod["spec"]["nodeSelector"] = json!({"disk": "none"});
    cluster.create(PODS, &pod);
    let why = until("`why` names the selector", || {
        let why = cluster.run(&["why", "pod/web"]);
        why.stdout.contains("selector").then_some(why)
    });
    assert_eq!(why.code, Some(1), "{why:?}");
}
