//! Tests of what `--with` adds to a test cluster: controllers, the scheduler and simulated nodes.

use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::{Api, Cluster, until};

const NAMESPACES: &str = "/api/v1/namespaces";
const NODES: &str = "/api/v1/nodes";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const STATEFUL_SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

/// A Deployment or a StatefulSet with two replicas.
fn workload(name: &str) -> Value {
    json!({
        "metadata": {"name": name},
        "spec": {
            "replicas": 2,
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"containers": [{"name": "app", "image": "app:1"}]},
            },
        },
    })
}

fn job(name: &str, annotations: &Value) -> Value {
    let spec =
        json!({"restartPolicy": "Never", "containers": [{"name": "work", "image": "work:1"}]});
    json!({
        "metadata": {"name": name},
        "spec": {"backoffLimit": 0, "template": {"metadata": {"annotations": annotations}, "spec": spec}},
    })
}

fn names(api: &Api, collection: &str) -> Vec<String> {
    let name = |object: &Value| object["metadata"]["name"].as_str().unwrap().to_owned();
    api.list(collection).iter().map(name).collect()
}

fn has_condition(object: &Value, type_: &str) -> bool {
    let mut conditions = object["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    conditions.any(|condition| condition["type"] == type_ && condition["status"] == "True")
}

#[track_caller]
fn wait_for_condition(api: &Api, path: &str, type_: &str) {
    until(&format!("{path} is {type_}"), || {
        has_condition(&api.get(path), type_).then_some(())
    });
}

#[track_caller]
fn wait_for_two_replicas(api: &Api, path: &str) {
    until(&format!("{path} is available"), || {
        (api.get(path)["status"]["availableReplicas"] == 2).then_some(())
    });
}

#[track_caller]
fn wait_until_gone(api: &Api, path: &str) {
    until(&format!("{path} is gone"), || {
        api.find(path).is_none().then_some(())
    });
}

/// Deletes the namespace `shop`, which holds a claim, and deletes the owner of the ConfigMap `dependent`.
fn leave_garbage(api: &Api) {
    api.create(NAMESPACES, &named("shop"));
    let mut claim = named("data");
    claim["spec"] = claim_spec();
    api.create("/api/v1/namespaces/shop/persistentvolumeclaims", &claim);
    api.delete("/api/v1/namespaces/shop");
    let uid = &api.create(CONFIG_MAPS, &named("owner"))["metadata"]["uid"];
    let mut dependent = named("dependent");
    dependent["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid}]);
    api.create(CONFIG_MAPS, &dependent);
    api.delete(&format!("{CONFIG_MAPS}/owner"));
}

fn claim_spec() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})
}

#[test]
fn with_gc_dependents_and_namespaces_go_and_no_other_controller_runs() {
    let cluster = Cluster::start(&["--with", "gc"]);
    cluster.get("/api/v1/namespaces/default/serviceaccounts/default");
    cluster.create(DEPLOYMENTS, &workload("web"));
    leave_garbage(&cluster);
    wait_until_gone(&cluster, &format!("{CONFIG_MAPS}/dependent"));
    wait_until_gone(&cluster, "/api/v1/namespaces/shop");
    cluster.create(NAMESPACES, &named("shop"));
    assert!(cluster.list("/api/v1/persistentvolumeclaims").is_empty());
    assert!(cluster.list("/apis/apps/v1/replicasets").is_empty());
}

#[test]
fn without_additions_nothing_is_collected() {
    let cluster = Cluster::start(&[]);
    leave_garbage(&cluster);
    // With `gc`, both objects are gone within milliseconds.
    std::thread::sleep(Duration::from_secs(1));
    cluster.get(&format!("{CONFIG_MAPS}/dependent"));
    assert_eq!(
        cluster.get("/api/v1/namespaces/shop")["status"]["phase"],
        "Terminating"
    );
    assert!(cluster.list("/api/v1/serviceaccounts").is_empty());
}

#[test]
fn the_word_controllers_runs_those_of_upstream_and_none_of_cortens_own() {
    let cluster = Cluster::start(&["--with", "controllers"]);
    cluster.create(DEPLOYMENTS, &workload("web"));
    until("the pods exist", || {
        (cluster.list(PODS).len() == 2).then_some(())
    });
    until("the role admin is aggregated", || {
        let role = cluster.get("/apis/rbac.authorization.k8s.io/v1/clusterroles/admin");
        role["rules"][0].is_object().then_some(())
    });
    assert!(cluster.list(CLASSES).is_empty());
    assert!(
        cluster
            .list("/apis/storage.k8s.io/v1/csidrivers")
            .is_empty()
    );
    assert!(cluster.list(NODES).is_empty());
}

#[test]
fn workloads_become_available_on_simulated_nodes_and_leave_nothing_behind() {
    let cluster = Cluster::start(&["--with", "nodes=3"]);
    let nodes = cluster.list(NODES);
    assert_eq!(nodes.len(), 3);
    assert!(
        nodes
            .iter()
            .all(|node| has_condition(node, "Ready") && node["spec"]["taints"].is_null())
    );
    let mut database = workload("db");
    database["spec"]["volumeClaimTemplates"] =
        json!([{"metadata": {"name": "data"}, "spec": claim_spec()}]);
    database["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/data"}]);
    cluster.create(STATEFUL_SETS, &database);
    cluster.create(DEPLOYMENTS, &workload("web"));
    wait_for_two_replicas(&cluster, &format!("{STATEFUL_SETS}/db"));
    wait_for_two_replicas(&cluster, &format!("{DEPLOYMENTS}/web"));
    assert_eq!(cluster.list("/api/v1/persistentvolumes").len(), 2);

    let (code, refusal) = cluster.request("GET", &format!("{PODS}/db-0/log"), &Value::Null);
    assert!(
        code == 400 && refusal.to_string().contains("is simulated"),
        "{code} {refusal}"
    );

    for collection in [STATEFUL_SETS, DEPLOYMENTS, CLAIMS] {
        cluster.delete(collection);
    }
    for collection in [PODS, "/api/v1/persistentvolumes"] {
        until(&format!("{collection} is empty"), || {
            cluster.list(collection).is_empty().then_some(())
        });
    }
}

#[test]
fn a_job_completes_or_fails_as_its_annotations_say() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    cluster.create(
        JOBS,
        &job("slow", &json!({"simulation.corten.dev/exit-after": "1h"})),
    );
    cluster.create(JOBS, &job("plain", &json!({})));
    cluster.create(
        JOBS,
        &job("broken", &json!({"simulation.corten.dev/exit-code": "3"})),
    );
    wait_for_condition(&cluster, &format!("{JOBS}/plain"), "Complete");
    wait_for_condition(&cluster, &format!("{JOBS}/broken"), "Failed");
    until("the slow pod runs", || {
        (cluster.get(&format!("{JOBS}/slow"))["status"]["ready"] == 1).then_some(())
    });
    cluster.run(&["test", "skip", "1h"]).success();
    wait_for_condition(&cluster, &format!("{JOBS}/slow"), "Complete");
    assert!(has_condition(
        &cluster.get(&format!("{NODES}/node-1")),
        "Ready"
    ));
}

#[test]
fn a_pod_starts_only_when_its_secret_exists() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let mut pod = named("app");
    pod["spec"] = json!({"containers": [{"name": "app", "image": "app:1", "envFrom": [{"secretRef": {"name": "token"}}]}]});
    cluster.create(PODS, &pod);
    until("the pod says what it lacks", || {
        let pod = cluster.get(&format!("{PODS}/app"));
        let waiting = &pod["status"]["containerStatuses"][0]["state"]["waiting"];
        (waiting["message"] == "secret \"token\" not found").then_some(())
    });
    cluster.create("/api/v1/namespaces/default/secrets", &named("token"));
    wait_for_condition(&cluster, &format!("{PODS}/app"), "Ready");
}

#[test]
fn a_saved_cluster_goes_on_with_another_number_of_nodes() {
    let first = Cluster::start(&["--with", "nodes=3"]);
    first.delete(&format!("{NODES}/node-2"));
    first.patch(
        &format!("{NODES}/node-1"),
        &json!({"spec": {"unschedulable": true}}),
    );
    first.create(DEPLOYMENTS, &workload("web"));
    wait_for_two_replicas(&first, &format!("{DEPLOYMENTS}/web"));
    first.patch(
        &format!("{NODES}/node-1"),
        &json!({"spec": {"unschedulable": false}}),
    );
    first.run(&["test", "save", "saved"]).success();

    let larger = first
        .sandbox
        .start(&["--from", "saved", "--with", "nodes=4"]);
    assert_eq!(names(&larger, NODES), ["node-1", "node-3", "node-4"]);
    assert_eq!(names(&larger, PODS), names(&first, PODS));

    let smaller = first
        .sandbox
        .start(&["--from", "saved", "--with", "nodes=1"]);
    assert_eq!(names(&smaller, NODES), ["node-1"]);
    until("both pods run on the remaining node", || {
        let pods = smaller.list(PODS);
        let has_moved =
            |pod: &Value| pod["spec"]["nodeName"] == "node-1" && has_condition(pod, "Ready");
        (pods.len() == 2 && pods.iter().all(has_moved)).then_some(())
    });
}

#[test]
fn the_server_does_not_dial_simulated_pods() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    cluster.create(DEPLOYMENTS, &workload("web"));
    let mut service = named("web");
    service["spec"] = json!({"selector": {"app": "web"}, "ports": [{"port": 443}]});
    cluster.create("/api/v1/namespaces/default/services", &service);
    let mut webhooks = named("web");
    webhooks["webhooks"] = json!([{
        "name": "web.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "default", "name": "web"}},
        "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"]}],
    }]);
    cluster.create(
        "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
        &webhooks,
    );
    wait_for_two_replicas(&cluster, &format!("{DEPLOYMENTS}/web"));
    let pod_proxy = format!("{PODS}/{}/proxy/", names(&cluster, PODS)[0]);
    for (method, path, body, expected) in [
        ("GET", pod_proxy.as_str(), Value::Null, 503),
        (
            "GET",
            "/api/v1/namespaces/default/services/web:443/proxy/",
            Value::Null,
            503,
        ),
        (
            "POST",
            "/api/v1/namespaces/default/secrets?dryRun=All",
            named("a"),
            500,
        ),
    ] {
        // Until the controllers have written the Service's endpoints, the request fails for another reason.
        let code = until(&format!("{path} is refused"), || {
            let (code, status) = cluster.request(method, path, &body);
            status
                .to_string()
                .contains("simulated, and cannot answer")
                .then_some(code)
        });
        assert_eq!(code, expected, "{path}");
    }
}

#[test]
fn simulated_nodes_have_the_version_of_their_cluster() {
    let cluster = Cluster::start(&["--with=nodes=1", "--kubernetes-version=1.35"]);
    let version = &cluster.list(NODES)[0]["status"]["nodeInfo"]["kubeletVersion"];
    assert!(version.as_str().unwrap().starts_with("v1.35."), "{version}");
}

#[test]
fn a_pod_with_the_rule_restart_all_containers_is_scheduled_and_restarted() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let rule =
        json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}});
    let mut pod = named("app");
    pod["metadata"]["annotations"] = json!({"simulation.corten.dev/exit-code.b": "42"});
    pod["spec"] = json!({
        "restartPolicy": "Never",
        "initContainers": [{"name": "setup", "image": "a"}],
        "containers": [
            {"name": "a", "image": "a"},
            {"name": "b", "image": "a", "restartPolicy": "Never", "restartPolicyRules": [rule]},
        ],
    });
    cluster.create(PODS, &pod);
    until("the init container has run again", || {
        let pod = cluster.get(&format!("{PODS}/app"));
        let restarts = pod["status"]["initContainerStatuses"][0]["restartCount"].as_u64()?;
        (restarts > 0 && has_condition(&pod, "AllContainersRestarting")).then_some(())
    });
    wait_for_event(
        &cluster,
        "reason=Started,involvedObject.fieldPath=spec.containers%7Ba%7D",
    );
}

/// Waits for an Event in the namespace `default` that matches the field selector `fields`.
#[track_caller]
fn wait_for_event(api: &Api, fields: &str) {
    let path = format!("/api/v1/namespaces/default/events?fieldSelector={fields}");
    until(&format!("an event has {fields}"), || api.list(&path).pop());
}

#[test]
fn shared_and_block_volumes_need_another_class_than_standard() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let mut class = named("any");
    class["provisioner"] = json!("simulation.corten.dev/volumes");
    cluster.create(CLASSES, &class);
    for (name, field, value) in [
        ("shared", "accessModes", json!(["ReadWriteMany"])),
        ("block", "volumeMode", json!("Block")),
    ] {
        for class in ["standard", "any"] {
            let mut claim = named(&format!("{name}-{class}"));
            // The scheduler writes this annotation for the claim's first pod.
            claim["metadata"]["annotations"] =
                json!({"volume.kubernetes.io/selected-node": "node-1"});
            claim["spec"] = claim_spec();
            claim["spec"][field] = value.clone();
            claim["spec"]["storageClassName"] = json!(class);
            cluster.create(CLAIMS, &claim);
        }
        wait_for_event(
            &cluster,
            &format!("reason=ProvisioningFailed,involvedObject.name={name}-standard"),
        );
        until("the claim of the other class is bound", || {
            let claim = cluster.get(&format!("{CLAIMS}/{name}-any"));
            (claim["status"]["phase"] == "Bound").then_some(())
        });
    }
}
