//! Tests of the EndpointSlice controller's plans: the content of an endpoint, the number of slices, and that no slice
//! is written without need.

use corten_api::rules::keys::{LABEL_SERVICE_NAME, LABEL_SLICE_MANAGED_BY};
use corten_client::cache::CacheOptions;
use serde_json::{Value, json};

use super::*;

mod leftovers;

fn service(extra: Value) -> Service {
    let mut service = json!({
        "metadata": {"name": "web", "namespace": "d", "uid": "s1", "labels": {"team": "a"}},
        "spec": {"clusterIP": "10.96.0.5", "selector": {"app": "web"}, "ports": [{"name": "http", "port": 80, "targetPort": "http"}]},
    });
    for (key, value) in extra.as_object().into_iter().flatten() {
        service["spec"][key] = value.clone();
    }
    serde_json::from_value(service).expect("service")
}

fn pod(name: &str, ip: &str, port: i32, ready: bool, deleting: bool) -> Pod {
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "d", "uid": name, "labels": {"app": "web"}},
        "spec": {"nodeName": "n1", "hostname": name, "subdomain": "web",
                 "containers": [{"name": "c", "ports": [{"name": "http", "containerPort": port}]}]},
        "status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
                   "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]},
    });
    if deleting {
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    }
    serde_json::from_value(pod).expect("pod")
}

fn plan(service: Service, pods: Vec<Pod>, slices: Vec<EndpointSlice>) -> Plan {
    let node = serde_json::from_value(
        json!({"metadata": {"name": "n1", "labels": {"topology.kubernetes.io/zone": "z"}}}),
    );
    let controller = EndpointSlices {
        services: Cache::fixed([service], CacheOptions::all()),
        pods: Cache::fixed(pods, CacheOptions::all()),
        nodes: Cache::fixed([node.expect("node")], CacheOptions::all()),
        slices: Cache::fixed(slices, CacheOptions::all().index(BY_SERVICE, service_of)),
        prunes_leftovers: false,
    };
    let view = controller.view(&ObjectName::new("d", "web"));
    controller.plan(&view, Timestamp::UNIX_EPOCH)
}

/// The EndpointSlices that the plan creates or updates.
fn written(plan: &Plan) -> Vec<EndpointSlice> {
    let objects = plan.actions.iter().filter_map(|action| match action {
        Action::Create { object, .. } | Action::Update { object, .. } => Some(object.clone()),
        _ => None,
    });
    objects
        .map(|object| serde_json::from_value(object).expect("slice"))
        .collect()
}

#[test]
fn the_slices_of_a_terminating_service_follow_its_pods() {
    let pods = |ready| vec![pod("a", "10.0.0.1", 8080, ready, false)];
    let slices = written(&plan(service(json!({})), pods(true), vec![]));
    let mut going = service(json!({}));
    going.metadata.deletion_timestamp =
        serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("time");
    assert_eq!(plan(going.clone(), pods(true), vec![]).actions, []);
    let updated = json!(written(&plan(going, pods(false), slices)));
    assert_eq!(updated[0]["endpoints"][0]["conditions"]["ready"], false);
}

#[test]
fn endpoints_beyond_the_limit_of_port_sets_are_reported() {
    let mut large = service(json!({}));
    large.metadata.annotations = Some([("note".to_owned(), "x".repeat(200 << 10))].into());
    for (sets, events) in [(20, 0), (21, 1)] {
        let pods =
            (1..=sets).map(|n| pod(&format!("p{n}"), &format!("10.0.0.{n}"), n, true, false));
        let plan = plan(large.clone(), pods.collect(), vec![]);
        let is_warning = |it: &&Action| matches!(it, Action::Event { reason, .. } if reason == "TooManyPortSets");
        assert_eq!(written(&plan).len(), 20);
        assert_eq!(plan.actions.iter().filter(is_warning).count(), events);
    }
}

#[test]
fn an_endpoint_describes_its_pod() {
    let slice = written(&plan(
        service(json!({})),
        vec![pod("a", "10.0.0.1", 8080, true, false)],
        vec![],
    ))
    .remove(0);
    assert_eq!(slice.metadata.generate_name.as_deref(), Some("web-"));
    let labels = slice.metadata.labels.clone().unwrap_or_default();
    assert_eq!(
        (
            labels[LABEL_SERVICE_NAME].as_str(),
            labels[LABEL_SLICE_MANAGED_BY].as_str(),
            labels["team"].as_str()
        ),
        ("web", MANAGED_BY, "a")
    );
    assert_eq!(
        slice.metadata.owner_references.as_ref().expect("owner")[0].uid,
        "s1"
    );
    let endpoint = serde_json::to_value(&slice.endpoints.as_ref().unwrap()[0]).expect("json");
    let expected = json!({
        "addresses": ["10.0.0.1"], "conditions": {"ready": true, "serving": true, "terminating": false}, "hostname": "a",
        "nodeName": "n1", "zone": "z", "targetRef": {"kind": "Pod", "namespace": "d", "name": "a", "uid": "a"},
    });
    assert_eq!(endpoint, expected);
    assert_eq!(slice.ports.as_ref().expect("ports")[0].port, Some(8080));
}

#[test]
fn conditions_follow_readiness_and_deletion() {
    for (ready, deleting, publish, expected) in [
        (true, false, false, [true, true, false]),
        (false, false, false, [false, false, false]),
        (true, true, false, [false, true, true]),
        (false, false, true, [true, false, false]),
        (true, true, true, [true, true, true]),
    ] {
        let service = service(json!({"publishNotReadyAddresses": publish}));
        let slice = written(&plan(
            service,
            vec![pod("a", "10.0.0.1", 80, ready, deleting)],
            vec![],
        ))
        .remove(0);
        let found = slice.endpoints.as_ref().unwrap()[0]
            .conditions
            .clone()
            .expect("conditions");
        assert_eq!(
            [found.ready, found.serving, found.terminating],
            expected.map(Some),
            "{ready} {deleting} {publish}"
        );
    }
}

#[test]
fn hints_follow_traffic_distribution() {
    let hints = |distribution: &str, ready: bool| {
        let service = service(json!({"trafficDistribution": distribution}));
        let pods = vec![pod("a", "10.0.0.1", 80, ready, false)];
        let slice = written(&plan(service, pods, vec![])).remove(0);
        serde_json::to_value(&slice.endpoints.as_ref().unwrap()[0].hints).expect("json")
    };
    let zones = json!([{"name": "z"}]);
    let both = json!({"forZones": zones, "forNodes": [{"name": "n1"}]});
    assert_eq!(hints("PreferSameNode", true), both);
    for by_zone in ["PreferSameZone", "PreferClose"] {
        assert_eq!(hints(by_zone, true), json!({"forZones": zones}));
    }
    assert_eq!(hints("PreferSameNode", false), Value::Null);
}

#[test]
fn a_pod_whose_node_is_gone_is_no_endpoint_unless_unready_ones_are_published() {
    let mut orphan = pod("a", "10.0.0.1", 80, true, false);
    orphan.spec.as_mut().expect("a spec").node_name = Some("gone".to_owned());
    for (is_published, expected) in [(false, 0), (true, 1)] {
        let service = service(json!({"publishNotReadyAddresses": is_published}));
        let slices = written(&plan(service, vec![orphan.clone()], vec![]));
        assert_eq!(slices[0].endpoints.iter().flatten().count(), expected);
    }
}

#[test]
fn named_ports_may_differ_per_pod() {
    let pods = vec![
        pod("a", "10.0.0.1", 80, true, false),
        pod("b", "10.0.0.2", 81, true, false),
    ];
    let slices = written(&plan(service(json!({})), pods, vec![]));
    let ports: Vec<_> = slices
        .iter()
        .map(|slice| slice.ports.as_ref().expect("ports")[0].port)
        .collect();
    assert_eq!(ports, [Some(80), Some(81)]);
}

#[test]
fn no_pods_make_one_empty_slice_and_a_headless_service_needs_no_ports() {
    let empty = written(&plan(service(json!({})), vec![], vec![]));
    assert_eq!(
        (empty.len(), empty[0].endpoints.as_ref().unwrap().len()),
        (1, 0)
    );
    let headless = service(json!({"clusterIP": "None", "ports": []}));
    let slice = written(&plan(
        headless,
        vec![pod("a", "10.0.0.1", 80, true, false)],
        vec![],
    ))
    .remove(0);
    assert_eq!(
        (
            slice.endpoints.as_ref().unwrap().len(),
            slice.ports.as_ref().map(Vec::len)
        ),
        (1, Some(0))
    );
    assert!(
        slice
            .metadata
            .labels
            .expect("labels")
            .contains_key(LABEL_HEADLESS)
    );
}

#[test]
fn slices_hold_a_hundred_and_settle() {
    let pods: Vec<Pod> = (0..250)
        .map(|i| pod(&format!("p{i}"), &format!("10.0.1.{i}"), 80, true, false))
        .collect();
    let slices = written(&plan(service(json!({})), pods.clone(), vec![]));
    assert_eq!(
        slices
            .iter()
            .map(|slice| slice.endpoints.as_ref().unwrap().len())
            .collect::<Vec<_>>(),
        [100, 100, 50]
    );
    assert_eq!(
        plan(service(json!({})), pods.clone(), slices.clone()),
        Plan::nothing()
    );

    // An added pod goes into the slice that has room, and a removed pod changes only its own slice. Each takes a single
    // write.
    let mut more = pods.clone();
    more.push(pod("x", "10.0.2.1", 80, true, false));
    assert_eq!(
        plan(service(json!({})), more, slices.clone()).actions.len(),
        1
    );
    assert_eq!(
        plan(service(json!({})), pods[1..].to_vec(), slices)
            .actions
            .len(),
        1
    );
}

#[test]
fn services_without_selector_are_left_alone_and_external_names_cleaned() {
    let slices = written(&plan(service(json!({})), vec![], vec![]));
    assert_eq!(
        plan(service(json!({"selector": {}})), vec![], slices.clone()),
        Plan::nothing()
    );
    let external = plan(service(json!({"type": "ExternalName"})), vec![], slices);
    assert!(
        matches!(external.actions[..], [Action::Delete { .. }]),
        "{external:?}"
    );
}

#[test]
fn a_pod_without_the_named_port_is_an_endpoint_without_ports() {
    let mut portless = pod("a", "10.0.0.1", 8080, true, false);
    portless.spec.get_or_insert_default().containers[0].ports = None;
    let slices = written(&plan(service(json!({})), vec![portless], vec![]));
    assert_eq!(
        (slices.len(), slices[0].endpoints.as_ref().unwrap().len()),
        (1, 1)
    );
    assert!(slices[0].ports.iter().all(Vec::is_empty));
}

#[test]
fn new_slices_get_names_that_no_other_slice_has() {
    let pods = |count: i32| {
        let one = |n: i32| pod(&format!("p{n}"), &format!("10.0.0.{n}"), n, true, false);
        Vec::from_iter((1..=count).map(one))
    };
    let mut slices = written(&plan(service(json!({})), pods(2), vec![]));
    slices.extend(written(&plan(service(json!({})), pods(5), slices.clone())));
    let names = BTreeSet::from_iter(slices.iter().map(|it| &it.metadata.name));
    assert_eq!((slices.len(), names.len()), (5, 5));
}
