//! Tests of the changes that do harm although every pod stays ready and no write is refused. They need kubectl.

use serde_json::{Value, json};

use super::{DEFAULT, on_node, plan, problems, serve};
use crate::harness::{Cluster, until};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

/// The problems in the plan of a shell script.
#[track_caller]
fn problems_of(cluster: &Cluster, script: &str) -> Vec<String> {
    let outcome = cluster.run(&["plan", "-o", "json", "--", "sh", "-c", script]);
    assert!(matches!(outcome.code, Some(0 | 2)), "{outcome:?}");
    problems(&outcome.stdout.parse().unwrap())
}

/// The spec of a pod with one container, which has `fields` besides its name and its image.
fn container_with(mut fields: Value) -> Value {
    fields["name"] = "app".into();
    fields["image"] = "app:1".into();
    json!({"containers": [fields]})
}

/// Defines the kind Widget, whose `spec` keeps any field, and creates the Widget `blue`.
fn create_widget(cluster: &Cluster, finalizers: &[&str]) {
    let spec = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let spec = json!({
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    });
    cluster.create(
        DEFINITIONS,
        &json!({"metadata": {"name": "widgets.example.com"}, "spec": spec}),
    );
    until("Widgets are served", || cluster.find(WIDGETS));
    let metadata = json!({"name": "blue", "finalizers": finalizers});
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "spec": {"size": 1}});
    cluster.create(WIDGETS, &widget);
}

/// Runs the Deployment `operator`, whose ServiceAccount may update Widgets.
fn run_operator(cluster: &Cluster) {
    let metadata = json!({"name": "operator"});
    cluster.create(
        &format!("{DEFAULT}/serviceaccounts"),
        &json!({"metadata": metadata}),
    );
    let rule =
        json!({"apiGroups": ["example.com"], "resources": ["widgets"], "verbs": ["get", "update"]});
    cluster.create(
        &format!("{RBAC}/roles"),
        &json!({"metadata": metadata, "rules": [rule]}),
    );
    let binding = json!({
        "metadata": metadata,
        "roleRef": {"kind": "Role", "name": "operator"},
        "subjects": [{"kind": "ServiceAccount", "name": "operator"}],
    });
    cluster.create(&format!("{RBAC}/rolebindings"), &binding);
    serve(
        cluster,
        "operator",
        1,
        json!({"serviceAccountName": "operator"}),
    );
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn a_workload_that_loses_rights_in_the_api_may_fail() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    run_operator(&cluster);
    serve(&cluster, "web", 1, json!({}));
    let without_token = |name: &str| {
        let patch =
            json!({"spec": {"template": {"spec": {"automountServiceAccountToken": false}}}});
        format!("kubectl patch deployment {name} -p '{patch}'")
    };

    for script in [
        "kubectl delete rolebinding operator",
        &without_token("operator"),
    ] {
        assert_eq!(problems_of(&cluster, script), ["RightsLost operator?"]);
    }
    assert!(problems_of(&cluster, &without_token("web")).is_empty());
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn a_deletion_hangs_if_the_operator_goes_before_it_has_removed_its_finalizer() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    run_operator(&cluster);
    create_widget(&cluster, &["example.com/clean-up"]);
    let operator = "kubectl delete deployment,service operator";

    let too_early = format!("{operator}; kubectl delete widget blue --wait=false");
    let found = problems_of(&cluster, &too_early);
    assert!(
        found.contains(&"DeletionHangs blue?".to_owned()),
        "{found:?}"
    );
    let in_order = format!("kubectl delete widget blue; {operator}");
    assert!(problems_of(&cluster, &in_order).is_empty());
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn a_schema_that_prunes_fields_of_existing_objects_loses_data() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    create_widget(&cluster, &[]);
    let declare_only = |field: &str| {
        let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
        let schema = json!({"type": "object", "properties": {field: {"type": "integer"}}});
        let patch = json!([{"op": "replace", "path": path, "value": schema}]);
        let script = format!("kubectl patch crd widgets.example.com --type=json -p '{patch}'");
        problems_of(&cluster, &script)
    };

    assert_eq!(declare_only("weight"), ["DataLost widgets.example.com"]);
    assert!(declare_only("size").is_empty());
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn an_item_that_an_apply_removes_against_its_manifest_is_a_problem() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let deployment = |names: &[&str]| {
        let variables = names.iter().enumerate();
        let variables = variables.map(|(it, name)| json!({"name": name, "value": it.to_string()}));
        let pod = container_with(json!({"env": Vec::from_iter(variables)}));
        let labels = json!({"app": "web"});
        let template = json!({"metadata": {"labels": labels}, "spec": pod});
        let spec = json!({"selector": {"matchLabels": labels}, "template": template});
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec})
    };
    let mut applied = deployment(&["A", "B", "A"]);
    applied["metadata"]["annotations"] =
        json!({"kubectl.kubernetes.io/last-applied-configuration": applied.to_string()});
    cluster.create(super::DEPLOYMENTS, &applied);
    let apply = |names: &[&str], code| {
        cluster
            .sandbox
            .write("web.json", &deployment(names).to_string());
        problems(&plan(&cluster, code, &["apply", "-f", "web.json"]))
    };

    assert_eq!(apply(&["A", "B"], 2), ["Broken web"]);
    assert!(apply(&["B"], 0).is_empty());
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn a_service_with_ready_endpoints_can_send_requests_astray() {
    let cluster = Cluster::start(&["--with", "nodes=2"]);
    let mut server = container_with(json!({"ports": [{"containerPort": 443}]}));
    server["nodeSelector"] = on_node("node-1")["nodeSelector"].clone();
    serve(&cluster, "db", 1, server);
    let mut client = container_with(json!({"args": ["db:443"]}));
    client["nodeSelector"] = on_node("node-2")["nodeSelector"].clone();
    serve(&cluster, "web", 1, client);
    let keep_local = |name: &str| {
        let patch = json!({"spec": {"internalTrafficPolicy": "Local"}});
        problems_of(
            &cluster,
            &format!("kubectl patch service {name} -p '{patch}'"),
        )
    };
    let run = |label: &str| {
        let script = format!("kubectl run migrate --image=app:1 --labels=app={label}");
        problems_of(&cluster, &script)
    };

    assert_eq!(keep_local("db"), ["ConnectionRefused db"]);
    assert!(keep_local("web").is_empty());
    assert_eq!(run("db"), ["ConnectionRefused db?"]);
    assert!(run("migrate").is_empty());
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn a_new_service_may_select_pods_that_lack_its_port() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let server = container_with(json!({"ports": [{"containerPort": 443}]}));
    serve(&cluster, "db", 1, server);
    serve(&cluster, "web", 1, json!({}));
    let expose = |pods: &str| {
        let script = format!(
            "kubectl label pods -l '{pods}' tier=all && \
             kubectl expose deployment db --name=all --selector=tier=all --port=443"
        );
        problems_of(&cluster, &script)
    };

    assert_eq!(expose("app"), ["ConnectionRefused all?"]);
    assert!(expose("app=db").is_empty());
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn a_service_may_select_the_pods_of_another_helm_release() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    serve(&cluster, "blue", 1, json!({}));
    serve(&cluster, "green", 1, json!({}));
    let switch_to_release = |release: &str| {
        let own = "--overwrite meta.helm.sh/release-namespace=default meta.helm.sh/release-name";
        let script = format!(
            "kubectl annotate service/blue {own}=blue && \
             kubectl annotate deployment/green {own}={release} && \
             kubectl set selector service/blue app=green"
        );
        problems_of(&cluster, &script)
    };

    assert_eq!(switch_to_release("green"), ["ConnectionRefused blue?"]);
    assert!(switch_to_release("blue").is_empty());
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn a_policy_that_denies_egress_cuts_an_operator_off_from_the_api() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    run_operator(&cluster);
    serve(&cluster, "web", 1, json!({}));
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    until("the API server has published its address", || {
        cluster.find(&format!("{slices}/kubernetes"))
    });
    let deny_egress = |app: &str| {
        let spec = json!({"podSelector": {"matchLabels": {"app": app}}, "policyTypes": ["Egress"]});
        let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"}, "spec": spec});
        problems_of(&cluster, &format!("echo '{policy}' | kubectl create -f -"))
    };

    assert_eq!(deny_egress("operator"), ["ConnectionRefused operator?"]);
    assert!(deny_egress("web").is_empty());
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn an_ingress_that_loses_its_class_and_an_api_service_that_loses_its_service_are_told() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    serve(&cluster, "web", 1, json!({}));
    let class = json!({"metadata": {"name": "edge"}, "spec": {"controller": "example.com/edge"}});
    cluster.create("/apis/networking.k8s.io/v1/ingressclasses", &class);
    let backend = json!({"service": {"name": "web", "port": {"number": 443}}});
    let spec = json!({"ingressClassName": "edge", "defaultBackend": backend});
    cluster.create(
        "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
        &json!({"metadata": {"name": "shop"}, "spec": spec}),
    );
    let script = r#"kubectl patch ingress shop -p '{"spec": {"ingressClassName": null}}'"#;
    assert_eq!(problems_of(&cluster, script), ["Broken shop?"]);

    cluster.create(
        "/api/v1/namespaces",
        &json!({"metadata": {"name": "metrics"}}),
    );
    cluster.create(
        "/api/v1/namespaces/metrics/services",
        &json!({"metadata": {"name": "adapter"}, "spec": {"ports": [{"port": 443}]}}),
    );
    let spec = json!({
        "group": "example.com",
        "version": "v1",
        "groupPriorityMinimum": 100,
        "versionPriority": 100,
        "service": {"namespace": "metrics", "name": "adapter"},
    });
    cluster.create(
        "/apis/apiregistration.k8s.io/v1/apiservices",
        &json!({"metadata": {"name": "v1.example.com"}, "spec": spec}),
    );
    let text = cluster
        .run(&["plan", "delete", "namespace", "metrics"])
        .stdout;
    assert!(text.contains("/v1.example.com"), "{text}");
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn an_account_that_is_created_again_invalidates_the_tokens_of_running_pods() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    run_operator(&cluster);
    let script = "kubectl delete serviceaccount operator; kubectl create serviceaccount operator";
    assert_eq!(problems_of(&cluster, script), ["RightsLost operator?"]);
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn a_change_that_works_against_an_autoscaler_is_a_problem() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let resources = json!({"requests": {"cpu": "10m"}});
    serve(
        &cluster,
        "web",
        3,
        container_with(json!({"resources": resources})),
    );
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let spec = json!({"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 5});
    cluster.create(
        "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers",
        &json!({"metadata": {"name": "scaler"}, "spec": spec}),
    );
    let sidecar = json!({"containers": [{"name": "proxy", "image": "app:1"}]});
    let patch = json!({"spec": {"template": {"spec": sidecar}}});

    let scale = "kubectl scale deployment web --replicas";
    assert_eq!(problems_of(&cluster, &format!("{scale} 1")), ["Broken web"]);
    assert!(problems_of(&cluster, &format!("{scale} 2")).is_empty());
    let script = format!("kubectl patch deployment web -p '{patch}'");
    assert_eq!(problems_of(&cluster, &script), ["Broken scaler"]);
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn a_claim_that_is_left_behind_and_an_object_that_is_collected_are_problems() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    cluster.create(
        &format!("{DEFAULT}/persistentvolumeclaims"),
        &json!({"metadata": {"name": "data"}, "spec": spec}),
    );
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
    serve(&cluster, "db", 1, json!({"volumes": [volume]}));

    let script =
        r#"kubectl patch deployment db -p '{"spec": {"template": {"spec": {"volumes": null}}}}'"#;
    assert_eq!(problems_of(&cluster, script), ["Broken db?"]);
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "elsewhere", "uid": "1"});
    let metadata = json!({"name": "settings", "ownerReferences": [owner]});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
    let script = format!("echo '{map}' | kubectl create -f -");
    assert_eq!(problems_of(&cluster, &script), ["Broken settings"]);
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn the_service_of_a_conversion_webhook_counts_as_used() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    create_widget(&cluster, &[]);
    serve(&cluster, "converter", 1, json!({}));
    let config = json!({"service": {"namespace": "default", "name": "converter"}});
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": config});
    cluster.patch(
        &format!("{DEFINITIONS}/widgets.example.com"),
        &json!({"spec": {"conversion": {"strategy": "Webhook", "webhook": webhook}}}),
    );

    let report = plan(&cluster, 2, &["delete", "service", "converter"]);
    assert_eq!(problems(&report), ["Deleted converter"]);
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn pods_keep_the_old_address_of_a_service_that_is_created_again() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    let service = json!({"metadata": {"name": "db"}, "spec": {"ports": [{"port": 443}]}});
    cluster.create(&format!("{DEFAULT}/services"), &service);
    serve(
        &cluster,
        "web",
        1,
        container_with(json!({"args": ["$(DB_SERVICE_HOST)"]})),
    );

    let script = "kubectl delete service db; kubectl create service clusterip db --tcp=443";
    assert_eq!(problems_of(&cluster, script), ["ConnectionRefused db"]);
}

#[test]
#[ignore = "these take ten minutes together: make test-long"]
fn a_memory_limit_in_thousandths_of_a_byte_starts_no_container() {
    let cluster = Cluster::start(&["--with", "nodes=1"]);
    serve(&cluster, "web", 1, json!({}));
    let limit = "kubectl set resources deployment web --limits=memory=512";

    assert_eq!(problems_of(&cluster, &format!("{limit}m")), ["Stalled web"]);
    assert!(problems_of(&cluster, &format!("{limit}Mi")).is_empty());
}
