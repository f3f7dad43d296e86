//! Tests of `save`, `--from` and `fork`: what a new cluster takes from another one, and what it must not take.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::{
    CONFIG_MAPS, assert_not_started, assert_nothing_is_left, assert_refused, config_map, listed,
};
use crate::harness::{Cluster, Sandbox, until};

const WIDGETS: &str = "/apis/example.com/v1/widgets";

fn widget(name: &str) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}})
}

fn define_widgets(cluster: &Cluster) {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    cluster.create(
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        &definition,
    );
    until("widgets are served", || cluster.find(WIDGETS));
}

fn names(cluster: &Cluster, path: &str) -> Vec<String> {
    let name = |object: &Value| object["metadata"]["name"].as_str().unwrap().to_owned();
    cluster.list(path).iter().map(name).collect()
}

fn kubeconfig(cluster: &Cluster) -> Value {
    serde_json::from_slice(&std::fs::read(&cluster.kubeconfig).unwrap()).unwrap()
}

/// Saves `cluster`, and returns a fork of it and a cluster that has started from the saved file.
fn copies(cluster: &Cluster) -> [Cluster; 2] {
    cluster.run(&["test", "save", "base"]).success();
    [cluster.fork(), cluster.sandbox.start(&["--from=base"])]
}

#[test]
fn a_write_to_a_cluster_or_to_its_copy_never_shows_in_the_other() {
    let source = Cluster::start(&[]);
    define_widgets(&source);
    let shared = source.create(WIDGETS, &widget("both"));
    let copies = copies(&source);
    source.create(WIDGETS, &widget("source"));
    for copy in &copies {
        assert_eq!(copy.list(WIDGETS), std::slice::from_ref(&shared));
        copy.create(WIDGETS, &widget("copy"));
        copy.delete(&format!("{WIDGETS}/both"));
    }
    assert_eq!(names(&source, WIDGETS), ["both", "source"]);
    source.run(&["test", "stop"]).success();
    for copy in &copies {
        assert_eq!(names(copy, WIDGETS), ["copy"]);
    }
}

#[test]
fn a_copy_has_the_keys_the_version_the_additions_and_the_clock_of_its_source() {
    let source = Cluster::start(&["--with=gc", "--kubernetes-version=1.35"]);
    let skipped = source.run(&["test", "skip", "400d"]).success();
    let skipped: Timestamp = skipped.trim_end().parse().unwrap();
    assert!(skipped > Timestamp::now() + SignedDuration::from_hours(399 * 24));
    let request =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let token = source.create(
        "/api/v1/namespaces/default/serviceaccounts/default/token",
        &request,
    );
    let review = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token["status"]["token"]},
    });
    let authority = |cluster| {
        kubeconfig(cluster)["clusters"][0]["cluster"]["certificate-authority-data"].take()
    };
    for copy in &copies(&source) {
        assert_eq!(authority(copy), authority(&source));
        assert_eq!(copy.get("/version")["emulationMinor"], "35");
        let reviewed = copy.create("/apis/authentication.k8s.io/v1/tokenreviews", &review);
        assert_eq!(reviewed["status"]["authenticated"], true, "{reviewed}");
        let created = copy.create(CONFIG_MAPS, &config_map("new"));
        let created = created["metadata"]["creationTimestamp"].as_str().unwrap();
        assert!(
            created.parse::<Timestamp>().unwrap() >= skipped,
            "{created}"
        );
        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
        copy.create("/api/v1/namespaces", &namespace);
        until("the copy's controllers have made a ServiceAccount", || {
            copy.find("/api/v1/namespaces/shop/serviceaccounts/default")
        });
    }
    assert_refused(&source.run(&["test", "skip", "36500d"]), "100 years");
}

#[test]
fn a_saved_state_takes_other_additions_but_no_other_version() {
    let sandbox = Sandbox::new();
    let save = ["test", "run", "--with=gc", "--save=base", "true"];
    sandbox.run(&save).success();
    let older = sandbox.run(&["test", "start", "--from=base", "--kubernetes-version=1.35"]);
    assert_not_started(&older, "the saved state is of Kubernetes 1.38");
    let cluster = sandbox.start(&["--from=base", "--with=nodes=2"]);
    assert_eq!(cluster.list("/api/v1/nodes").len(), 2);
    assert_eq!(listed(&sandbox)[0]["with"], "nodes=2");
}

#[test]
fn a_copy_names_only_its_own_api_server() {
    let source = Cluster::start(&[]);
    for copy in &copies(&source) {
        let config = kubeconfig(copy);
        let server = config["clusters"][0]["cluster"]["server"].as_str().unwrap();
        let port: u16 = server.rsplit_once(':').unwrap().1.parse().unwrap();
        for (path, pointer) in [
            (
                "/api/v1/namespaces/default/services",
                "/spec/ports/0/targetPort",
            ),
            (
                "/api/v1/namespaces/default/endpoints",
                "/subsets/0/ports/0/port",
            ),
            (
                "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
                "/ports/0/port",
            ),
        ] {
            // On a host without a default route, neither cluster has the endpoints.
            let path = format!("{path}/kubernetes");
            if source.find(&path).is_some() {
                let object = copy.get(&path);
                assert_eq!(object.pointer(pointer), Some(&json!(port)), "{object}");
            }
        }
    }
}

#[test]
fn a_state_with_a_webhook_that_nobody_serves_any_more_can_be_started() {
    let source = Cluster::start(&["--with=nodes=1"]);
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]});
    let webhooks = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "gone"},
        "webhooks": [{
            "name": "gone.example.com", "clientConfig": {"url": "https://127.0.0.1:1"}, "rules": [rule],
            "sideEffects": "None", "admissionReviewVersions": ["v1"],
        }],
    });
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    source.create(path, &webhooks);
    for copy in &copies(&source) {
        let (code, status) = copy.request("POST", CONFIG_MAPS, &config_map("refused"));
        assert_eq!(code, 500, "{status}");
    }
}

#[test]
fn a_state_that_is_cut_short_damaged_or_newer_is_a_clear_error() {
    let files = Sandbox::new();
    files.run(&["test", "run", "--save=base", "true"]).success();
    let file = files.path().join("base");
    let good = std::fs::read(&file).unwrap();
    let changed = |position: usize| {
        let mut bytes = good.clone();
        bytes[position] = bytes[position].wrapping_add(1);
        bytes
    };
    let end_of_format = "corten test cluster\n".len() + 3;
    let sandbox = Sandbox::new();
    let flag = format!("--from={}", file.display());
    for (bytes, expected) in [
        (Vec::new(), "is cut short"),
        (good[..good.len() - 1].to_vec(), "is cut short"),
        (changed(good.len() / 2), "is damaged"),
        ([&good, &b"more"[..]].concat(), "is damaged"),
        (changed(end_of_format), "has format 2, which is newer"),
    ] {
        std::fs::write(&file, bytes).unwrap();
        let expected = format!("base: the saved state {expected}");
        assert_not_started(&sandbox.run(&["test", "start", &flag]), &expected);
        assert_refused(&sandbox.run(&["test", "run", &flag, "echo"]), &expected);
        assert_nothing_is_left(&sandbox);
    }
    std::fs::write(&file, "kind: Pod").unwrap();
    let outcome = sandbox.run(&["test", "start", &flag]);
    assert_not_started(&outcome, "not the saved state of a test cluster");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs root for a network namespace"]
fn a_copy_on_a_host_without_a_default_route_has_no_endpoint_of_its_source() {
    const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints/kubernetes";
    const SLICE: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
    let ip = |words: &str| {
        let status = std::process::Command::new("ip")
            .args(words.split(' '))
            .status();
        assert!(status.unwrap().success(), "ip {words}");
    };
    ip("link set lo up");
    ip("address add 192.0.2.1/32 dev lo");
    ip("route add default dev lo src 192.0.2.1");
    let source = Cluster::start(&[]);
    ip("route delete default");
    let copy = source.fork();
    for path in [ENDPOINTS, SLICE] {
        assert!(source.get(path).to_string().contains("192.0.2.1"), "{path}");
        assert!(!copy.get(path).to_string().contains("192.0.2.1"), "{path}");
    }
}
