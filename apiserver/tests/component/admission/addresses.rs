//! Tests which addresses and ports admission lets a node, a Service and a hand-written endpoint take.

use corten_apiserver::http::request::full;
use serde_json::{Value, json};

use super::{PODS, create, expect, get, named, patch, pod, post, with, with_spec};
use crate::harness::{Api, Reply, request, until};

const NODES: &str = "/api/v1/nodes";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const TRUSTED: &str = "node-restriction.kubernetes.io/trusted";

/// Starts an API server with the Node `n2`, which has an address of each IP family.
async fn start(is_hardened: bool, restrict_pod_ips: Option<bool>) -> Api {
    let api = Api::start(|config| {
        config.security.hardened = Some(is_hardened);
        config.security.pod_network = "10.244.0.0/16".parse().ok();
        config.security.restrict_pod_ips = restrict_pod_ips;
    })
    .await;
    for namespace in ["default", "kube-system"] {
        let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
        create(&api, &accounts, named("default")).await;
    }
    let other = with(named("n2"), listing(&["192.0.2.2", "2001:db8::7:3cd2"]));
    create(&api, NODES, other).await;
    api
}

/// A Node's status with these addresses.
fn listing(addresses: &[&str]) -> Value {
    let entry = |address: &&str| json!({"type": "InternalIP", "address": address});
    json!({"status": {"addresses": Vec::from_iter(addresses.iter().map(entry))}})
}

/// Lets the node `n1` register with `address`.
async fn register(api: &Api, address: &str) -> Reply {
    let node = with(named("n1"), listing(&[address]));
    api.rest("node", "POST", NODES, Some(&node)).await
}

/// Registers `n1` at 192.0.2.1, and gives it a pod CIDR.
async fn join(api: &Api) {
    expect(&register(api, "192.0.2.1").await, 201, "");
    change_node(api, json!({"spec": {"podCIDR": "10.244.1.0/24"}})).await;
}

/// Changes `n1` as an administrator.
async fn change_node(api: &Api, change: Value) {
    expect(&patch(api, "/api/v1/nodes/n1", change).await, 200, "");
    get(api, "/api/v1/nodes/n1").await;
}

async fn patch_as(api: &Api, user: &str, path: &str, change: &Value) -> Reply {
    let body = full(change.to_string());
    api.send(
        user,
        request("PATCH", path, "application/merge-patch+json", body),
    )
    .await
}

/// Expects that a write is refused with a message that contains `refusal`, or is allowed if `refusal` is empty.
#[track_caller]
fn expect_refusal(reply: &Reply, refusal: &str) {
    if refusal.is_empty() {
        assert!(reply.code < 300, "{}", reply.json());
    } else {
        expect(reply, 403, refusal);
    }
}

#[tokio::test]
async fn a_node_cannot_move_into_the_clusters_networks_or_to_another_nodes_tunnel() {
    let api = start(false, Some(true)).await;
    join(&api).await;
    let annotated =
        json!({"metadata": {"annotations": {"corten.dev/host-ips": "192.0.2.1, 10.244.2.5"}}});
    for (change, refusal) in [
        (listing(&["10.244.2.5"]), "lies in the pod network"),
        (listing(&["::ffff:10.96.0.10"]), "in the Service network"),
        (annotated, "lies in the pod network"),
        // The first five bytes of this address's SHA-256 digest equal those of n2's IPv6 address.
        (listing(&["2001:db8::10:fc7a"]), "the same MAC address"),
        (listing(&["192.0.2.9", "2001:db8::9"]), ""),
        // Nodes behind NAT may have the same addresses.
        (listing(&["192.0.2.2", "2001:db8::7:3cd2"]), ""),
    ] {
        let reply = patch_as(&api, "node", "/api/v1/nodes/n1/status", &change).await;
        expect_refusal(&reply, refusal);
    }
}

#[tokio::test]
async fn a_hardened_worker_keeps_what_it_has_registered_with_unless_it_is_trusted() {
    let api = start(true, None).await;
    for (address, refusal) in [
        ("192.0.2.2", "of node \"n2\""),
        ("N2", "of node \"n2\""),
        ("10.244.2.5", "lies in the pod network"),
    ] {
        expect_refusal(&register(&api, address).await, refusal);
    }
    join(&api).await;
    let same = listing(&["192.0.2.1", "n1"]);
    expect_refusal(
        &patch_as(&api, "node", "/api/v1/nodes/n1/status", &same).await,
        "",
    );
    let trust = json!({"metadata": {"labels": {TRUSTED: ""}}});
    let reply = patch_as(&api, "node", "/api/v1/nodes/n1", &trust).await;
    expect_refusal(&reply, "not allowed to modify labels");
    let provided =
        json!({"metadata": {"annotations": {"alpha.kubernetes.io/provided-node-ip": "192.0.2.8"}}});
    for refusal in [TRUSTED, ""] {
        for (path, change) in [
            ("n1/status", &listing(&["192.0.2.9"])),
            ("n1/status", &listing(&["db.example"])),
            ("n1", &provided),
            ("n1", &json!({"spec": {"providerID": "cloud://7"}})),
        ] {
            let reply = patch_as(&api, "node", &format!("{NODES}/{path}"), change).await;
            expect_refusal(&reply, refusal);
        }
        change_node(&api, trust.clone()).await;
    }
}

#[tokio::test]
async fn a_pod_gets_only_addresses_of_its_own_node() {
    const OUTSIDE: &str = "outside its pod CIDRs";
    const NOT_OF_NODE: &str = "its Node does not have";
    let attempts = [
        (false, "10.244.1.5"),
        (false, "10.244.2.5"),
        (true, "192.0.2.1"),
        (true, "192.0.2.2"),
        (true, "10.244.2.5"),
    ];
    for (is_hardened, restrict_pod_ips, refusals) in [
        (false, None, [""; 5]),
        (false, Some(true), ["", OUTSIDE, "", "", "pod network"]),
        (true, None, ["", OUTSIDE, "", NOT_OF_NODE, NOT_OF_NODE]),
        (true, Some(false), ["", "", "", NOT_OF_NODE, NOT_OF_NODE]),
    ] {
        let api = start(is_hardened, restrict_pod_ips).await;
        join(&api).await;
        let pods = "/api/v1/namespaces/kube-system/pods";
        for (index, (is_on_host, ip)) in attempts.into_iter().enumerate() {
            let spec = json!({"spec": {"nodeName": "n1", "hostNetwork": is_on_host}});
            create(&api, pods, with(pod(&format!("p{index}")), spec)).await;
            let path = format!("{pods}/p{index}/status");
            let status = json!({"status": {"podIP": ip, "podIPs": [{"ip": ip}]}});
            expect_refusal(
                &patch_as(&api, "node", &path, &status).await,
                refusals[index],
            );
            // An address that the pod already has never keeps the node from reporting.
            expect(&patch(&api, &path, status).await, 200, "");
            let running = json!({"status": {"phase": "Running"}});
            expect_refusal(&patch_as(&api, "node", &path, &running).await, "");
        }
    }
}

#[tokio::test]
async fn a_hardened_workers_mirror_pod_cannot_pose_as_another_pod() {
    let api = start(true, None).await;
    join(&api).await;
    let uid = &get(&api, "/api/v1/nodes/n1").await["metadata"]["uid"];
    let mirror = async |path: &str, name: &str, labels: Value| {
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": true});
        let annotations = json!({"kubernetes.io/config.mirror": "x"});
        let metadata =
            json!({"labels": labels, "annotations": annotations, "ownerReferences": [owner]});
        let pod = with(
            pod(name),
            json!({"metadata": metadata, "spec": {"nodeName": "n1"}}),
        );
        api.rest("node", "POST", path, Some(&pod)).await
    };
    let system = "/api/v1/namespaces/kube-system/pods";
    change_node(
        &api,
        json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "z"}}}),
    )
    .await;
    expect_refusal(&mirror(system, "plain", json!({})).await, "");
    for refusal in [TRUSTED, ""] {
        expect_refusal(
            &mirror(system, "labelled", json!({"app": "dns"})).await,
            refusal,
        );
        expect_refusal(&mirror(PODS, "of-tenant", json!({})).await, refusal);
        change_node(&api, json!({"metadata": {"labels": {TRUSTED: ""}}})).await;
    }
}

/// Lets `dev` create and patch `resource` in the namespace `default`, and waits until that takes effect.
async fn allow(api: &Api, resource: &str) {
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let name = resource.replace('/', "-");
    let rule = json!({"apiGroups": ["*"], "resources": [resource], "verbs": ["create", "patch"]});
    create(
        api,
        &format!("{rbac}/roles"),
        with(named(&name), json!({"rules": [rule]})),
    )
    .await;
    let binding = json!({"roleRef": {"kind": "Role", "name": name}, "subjects": [{"kind": "User", "name": "dev"}]});
    create(
        api,
        &format!("{rbac}/rolebindings"),
        with(named(&name), binding),
    )
    .await;
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let asked = json!({"namespace": "default", "verb": "create", "resource": resource, "subresource": subresource});
    let review = json!({"spec": {"resourceAttributes": asked}});
    until("the role has arrived", async || {
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let reply = api.rest("dev", "POST", path, Some(&review)).await;
        (reply.json()["status"]["allowed"] == true).then_some(())
    })
    .await;
}

#[tokio::test]
async fn hand_written_endpoints_inside_a_hardened_cluster_need_a_permission() {
    const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";
    const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let slice = |ip: &str| json!({"addressType": "IPv4", "endpoints": [{"addresses": [ip]}]});
    for refusal in ["", "endpoints/restricted"] {
        let api = start(!refusal.is_empty(), None).await;
        allow(&api, "endpoints").await;
        allow(&api, "endpointslices").await;
        let write = async |ip: &str, refusal: &str| {
            let endpoints =
                json!({"subsets": [{"notReadyAddresses": [{"ip": ip}], "ports": [{"port": 80}]}]});
            for (path, content) in [(ENDPOINTS, endpoints), (SLICES, slice(ip))] {
                let object = with(json!({"metadata": {"generateName": "e-"}}), content);
                expect_refusal(&api.rest("dev", "POST", path, Some(&object)).await, refusal);
            }
        };
        write("198.51.100.1", "").await;
        write("10.244.2.5", refusal).await;
        write("10.96.0.10", refusal).await;
        create(&api, SLICES, with(named("s"), slice("10.244.2.5"))).await;
        for (part, refusal) in [("annotations", ""), ("labels", refusal)] {
            let change = json!({"metadata": {part: {"a": "b"}}});
            expect_refusal(
                &patch_as(&api, "dev", &format!("{SLICES}/s"), &change).await,
                refusal,
            );
        }
        allow(&api, "endpoints/restricted").await;
        write("10.244.2.5", "").await;
    }
}

/// Creates the LoadBalancer Service `name` without node ports, and grants it `ports` with the given `reason`.
async fn grant(api: &Api, name: &str, ports: &[u16], reason: &str) {
    let port = |number: &u16| json!({"port": number, "protocol": "TCP"});
    let spec = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [port(&ports[0])]});
    create(api, SERVICES, with_spec(name, spec)).await;
    let address = json!({"ip": "192.0.2.2", "ports": Vec::from_iter(ports.iter().map(port))});
    let condition = json!({
        "type": "corten.dev/LoadBalancerReady", "status": "True", "reason": reason, "message": "192.0.2.2",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    });
    let status =
        json!({"status": {"loadBalancer": {"ingress": [address]}, "conditions": [condition]}});
    expect(
        &patch(api, &format!("{SERVICES}/{name}/status"), status).await,
        200,
        "",
    );
    get(api, SERVICES).await;
}

#[tokio::test]
async fn a_node_port_does_not_take_a_load_balancers_port_on_the_nodes() {
    let api =
        Api::start(|config| config.service_node_port_range = Some("30000-30018".to_owned())).await;
    // The ports of a Service with an address from a pool stay available as node ports.
    grant(
        &api,
        "many",
        &Vec::from_iter(30_000..=30_016),
        "NodeAddresses",
    )
    .await;
    grant(&api, "pooled", &[30_017], "PoolAddresses").await;
    let service = |name: &str, node_port: u16| {
        with_spec(
            name,
            json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": node_port}]}),
        )
    };
    let reply = post(&api, SERVICES, service("asks", 30_016)).await;
    expect(&reply, 422, "allocated to a LoadBalancer Service");
    for name in ["first", "second"] {
        let created = create(&api, SERVICES, service(name, 0)).await;
        assert!(
            created["spec"]["ports"][0]["nodePort"].as_u64() > Some(30_016),
            "{created}"
        );
    }
    assert_ne!(post(&api, SERVICES, service("third", 0)).await.code, 201);
    let own = json!({"spec": {"ports": [{"port": 30_000, "nodePort": 30_000}]}});
    expect(
        &patch(&api, &format!("{SERVICES}/many"), own).await,
        200,
        "",
    );
}
