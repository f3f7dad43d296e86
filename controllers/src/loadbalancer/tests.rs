//! Plans of the LoadBalancer controller, applied to fixed caches until nothing is left to write.

use std::cell::Cell;
use std::time::Duration;

use corten_client::cache::CacheOptions;
use corten_client::object::Object;
use corten_client::runner::Action;
use serde_json::{Value, from_value, json};

use super::*;

const NODES: &str = "192.0.2.1,192.0.2.2";

/// The objects of a simulated cluster for the load balancer tests. Services that come earlier in `services` are older.
#[derive(Default)]
struct Cluster {
    services: Vec<Value>,
    pools: Value,
    slices: Vec<Value>,
    leases: Vec<Value>,
    ingress_ports: &'static str,
    /// Extra nodes, in addition to the four that every test cluster has.
    more_nodes: Vec<Value>,
    /// Whether to report the normally ready nodes as not ready.
    is_down: bool,
    require_class: bool,
    /// The namespaces, if only the privileged ones get ports on the nodes' addresses.
    namespaces: Option<Vec<Value>>,
    now: Timestamp,
    /// The controller's record of recently used addresses, which is kept from one plan to the next.
    recent: Cell<Option<Recent>>,
}

fn cache<K: Object>(objects: &[Value]) -> Cache<K> {
    Cache::fixed(
        objects
            .iter()
            .map(|object| from_value(object.clone()).unwrap()),
        CacheOptions::all(),
    )
}

impl Cluster {
    fn add(&mut self, port: u16) -> &mut Value {
        let index = self.services.len();
        self.services.push(json!({
            // Older Services get names that sort later, so that the tests can tell ordering by age from ordering by
            // name.
            "metadata": {"namespace": "a", "name": format!("s{}", 9 - index), "creationTimestamp": format!("202{index}-01-01T00:00:00Z")},
            "spec": {
                "type": "LoadBalancer", "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"],
                "ports": [{"port": port, "protocol": "TCP", "nodePort": 30000 + index}],
            },
        }));
        &mut self.services[index]
    }

    fn plan(&self) -> Plan {
        let node = |number: u8, ready: &str, label: &str| {
            json!({
                "metadata": {"name": format!("n{number}"), "labels": {label: ""}, "annotations": {"corten.dev/ingress-ports": self.ingress_ports}},
                "status": {
                    "conditions": [{"type": "Ready", "status": ready}],
                    "addresses": [{"type": "InternalIP", "address": format!("192.0.2.{number}")}],
                },
            })
        };
        let excluded = corten_api::rules::load_balancer::EXCLUDED_NODE;
        let pod = json!({"metadata": {"namespace": "a", "name": "p"}, "spec": {"containers": [{"ports": [{"hostPort": 9100}]}]}});
        let recent = self.recent.take();
        let ready = if self.is_down { "Unknown" } else { "True" };
        let mut nodes = vec![
            node(1, ready, "x"),
            node(2, ready, "x"),
            node(3, "Unknown", "x"),
            node(4, "True", excluded),
        ];
        nodes.extend_from_slice(&self.more_nodes);
        let controller = LoadBalancers {
            require_class: self.require_class,
            namespaces: self.namespaces.as_deref().map(cache),
            services: cache(&self.services).with_index(RELEVANT, service_keys),
            nodes: cache(&nodes),
            slices: cache(&self.slices),
            pods: cache(&[pod]).with_index(RELEVANT, pod_keys),
            pools: cache(&[
                json!({"metadata": {"namespace": "kube-system", "name": POOLS_CONFIG_MAP}, "data": self.pools}),
            ]),
            leases: cache(&self.leases),
            recent: Mutex::new(recent.unwrap_or_else(|| Recent::new(Instant::now()))),
        };
        let plan = controller.plan(&controller.view(&()), self.now);
        self.recent.set(Some(controller.recent.into_inner()));
        plan
    }

    /// Computes one plan and applies it to the simulated cluster. Returns whether the plan wrote anything.
    fn step(&mut self) -> bool {
        let mut written = false;
        for action in self.plan().actions {
            match action {
                Action::Update { target, object } => {
                    *self
                        .services
                        .iter_mut()
                        .find(|old| old["metadata"]["name"] == target.name)
                        .unwrap() = object
                }
                Action::Create { object, .. } => self.leases.push(object),
                // A patch to a Lease is simulated by removing the Lease. The next step creates it again with the new
                // content.
                Action::Delete { target, .. } | Action::Patch { target, .. } => self
                    .leases
                    .retain(|lease| lease["metadata"]["name"] != target.name),
                _ => continue,
            }
            written = true;
        }
        written
    }

    /// Applies plans until nothing is written, then checks each Service against its entry in `expected`: the Service's
    /// addresses, or `!` followed by part of the reason why it has none.
    #[track_caller]
    fn expect(&mut self, expected: &[&str]) {
        assert!((0..5).any(|_| !self.step()), "the plans do not settle");
        assert_eq!(self.services.len(), expected.len());
        for (service, expected) in self.services.iter().zip(expected) {
            let service: Service = from_value(service.clone()).unwrap();
            let (ips, reason) = expected.split_once('!').unwrap_or((expected, ""));
            let message =
                load_balancer::condition(&service).map_or("", |condition| &condition.message);
            let found: Vec<_> = request::addresses(&service)
                .map(|ip| ip.to_string())
                .collect();
            assert!(
                found.join(",") == ips && message.contains(reason),
                "expected {expected}: {found:?} {message}"
            );
        }
    }
}

#[test]
fn ports_that_the_nodes_use_are_never_taken() {
    let mut cluster = Cluster {
        ingress_ports: "80,443",
        ..Cluster::default()
    };
    for port in [5432, 5432, 6443, 22, 9100, 443, 30000] {
        cluster.add(port);
    }
    cluster.add(5432)["spec"]["ports"][0]["protocol"] = json!("UDP");
    cluster.expect(&[
        NODES,
        "!Service a/s9",
        "!hosts",
        "!hosts",
        "!pod a/p",
        "!ingress",
        "!Service a/s9",
        NODES,
    ]);
}

#[test]
fn a_port_stays_with_whoever_had_it_first() {
    let mut cluster = Cluster::default();
    cluster.add(81);
    cluster.add(80);
    cluster.expect(&[NODES, NODES]);
    cluster.ingress_ports = "80";
    cluster.services[0]["spec"]["ports"][0]["port"] = json!(80);
    cluster.expect(&["!Service a/s8", NODES]);
    cluster.ingress_ports = "";
    cluster.services[1]["spec"]["type"] = json!("ClusterIP");
    cluster.expect(&[NODES, ""]);
    assert!(cluster.services[1]["status"]["conditions"].is_null());
}

#[test]
fn a_port_is_free_only_once_it_has_left_the_status() {
    let mut cluster = Cluster::default();
    cluster.add(81);
    cluster.expect(&[NODES]);
    cluster.services[0]["spec"]["ports"][0]["port"] = json!(82);
    cluster.add(81);
    // Simulate that the first Service's status update fails with a conflict, and that the Service then asks for its old
    // port again.
    let status = cluster.services[0]["status"].clone();
    cluster.step();
    cluster.services[0]["status"] = status;
    cluster.services[0]["spec"]["ports"][0]["port"] = json!(81);
    cluster.expect(&[NODES, "!Service a/s9"]);
}

#[test]
fn a_hardened_cluster_gives_new_ports_of_the_nodes_only_to_privileged_namespaces() {
    let mut cluster = Cluster::default();
    cluster.add(81);
    cluster.expect(&[NODES]);
    let drivers = json!({"metadata": {"name": "b", "labels": {POD_SECURITY_LEVEL: "privileged"}}});
    cluster.namespaces = Some(vec![json!({"metadata": {"name": "a"}}), drivers]);
    cluster.pools = json!({"spare": "192.0.2.240"});
    cluster.add(80);
    cluster.add(82)["metadata"]["namespace"] = json!("b");
    cluster.add(83)["metadata"]["namespace"] = json!("kube-system");
    cluster.add(30004);
    cluster.add(80)["metadata"]["annotations"] = json!({load_balancer::POOL: "spare"});
    cluster.expect(&[NODES, "!hardened", NODES, NODES, NODES, "192.0.2.240"]);
}

#[test]
fn an_allocated_node_port_ends_a_grant() {
    let mut cluster = Cluster::default();
    cluster.add(30001);
    cluster.expect(&[NODES]);
    cluster.add(80)["spec"]["type"] = json!("NodePort");
    cluster.expect(&["!Service a/s8", ""]);
}

#[test]
fn an_external_name_service_has_no_node_port() {
    let mut cluster = Cluster::default();
    cluster.add(81);
    cluster.add(82);
    cluster.expect(&[NODES, NODES]);
    let status = cluster.services[0]["status"].clone();
    let spec = &mut cluster.services[1]["spec"];
    spec["type"] = json!("ExternalName");
    spec["ports"][0]["nodePort"] = json!(81);
    cluster.step();
    assert_eq!(cluster.services[0]["status"], status);
}

#[test]
fn a_port_stays_granted_when_the_nodes_change_their_addresses() {
    let mut cluster = Cluster::default();
    cluster.add(81);
    cluster.add(82);
    cluster.expect(&[NODES, NODES]);
    let status = cluster.services[1]["status"].to_string();
    cluster.services[1]["status"] = status.replace("192.0.2.", "198.51.100.").parse().unwrap();
    cluster.services[0]["spec"]["ports"][0]["port"] = json!(82);
    cluster.expect(&["!Service a/s8", NODES]);
}

#[test]
fn a_new_port_that_conflicts_costs_none_of_the_granted_ones() {
    let mut cluster = Cluster::default();
    for port in [81, 82, 81] {
        cluster.add(port);
    }
    cluster.expect(&[NODES, NODES, "!Service a/s9"]);
    let status = cluster.services[0]["status"].clone();
    let ports = cluster.services[0]["spec"]["ports"].as_array_mut().unwrap();
    ports.push(json!({"port": 82, "protocol": "TCP"}));
    cluster.expect(&[NODES, NODES, "!Service a/s9"]);
    assert_eq!(cluster.services[0]["status"], status);
    assert_eq!(cluster.plan().actions.len(), 1, "the warning");
}

#[test]
fn a_service_keeps_its_addresses_and_ports_while_no_node_is_ready() {
    let mut cluster = Cluster::default();
    cluster.add(80);
    cluster.add(81)["spec"]["loadBalancerIP"] = json!("192.0.2.1");
    cluster.expect(&[NODES, "192.0.2.1"]);
    cluster.add(82);
    let ports = cluster.services[0]["spec"]["ports"].as_array_mut().unwrap();
    ports.push(json!({"port": 81, "protocol": "TCP"}));
    cluster.is_down = true;
    cluster.expect(&[NODES, "192.0.2.1", "!no ready node"]);
    cluster.is_down = false;
    cluster.expect(&[NODES, "192.0.2.1", NODES]);
}

#[test]
fn a_pending_service_holds_no_port() {
    let mut cluster = Cluster::default();
    cluster.add(81)["spec"]["loadBalancerIP"] = json!("192.0.2.99");
    cluster.add(81);
    cluster.step();
    assert!(cluster.services[1]["status"]["loadBalancer"]["ingress"].is_array());
    cluster.expect(&["!Service a/s8", NODES]);
}

#[test]
fn ports_times_addresses_in_a_status_have_a_limit() {
    for (count, expected) in [(6_001, "192.0.2.1"), (12_001, "!more than 12000 ports")] {
        let mut cluster = Cluster::default();
        let ports = (0..count).map(|it| json!({"port": 40_000 + it, "protocol": "UDP"}));
        cluster.add(1)["spec"]["ports"] = ports.collect();
        cluster.expect(&[expected]);
    }
}

#[test]
fn other_implementations_keep_their_services() {
    let mut cluster = Cluster::default();
    cluster.add(1)["spec"]["loadBalancerClass"] = json!("example.com/other");
    cluster.add(2)["spec"]["loadBalancerClass"] = json!("corten.dev/node");
    cluster.add(3);
    cluster.add(4);
    cluster.expect(&["", NODES, NODES, NODES]);
    cluster.services[2]["status"]["loadBalancer"] = json!({"ingress": [{"ip": "192.0.2.10"}]});
    cluster.pools = json!({"default": "192.0.2.10-192.0.2.11"});
    cluster.expect(&["", NODES, "192.0.2.10", "192.0.2.11"]);
    assert_eq!(cluster.leases.len(), 1);
    cluster.require_class = true;
    cluster.expect(&["", NODES, "192.0.2.10", ""]);
    assert!(cluster.leases.is_empty());
}

/// MetalLB clears the status of a Service for which it has no address.
#[test]
fn addresses_that_another_controller_has_removed_return_only_after_a_pause() {
    let mut cluster = Cluster::default();
    cluster.add(1)["spec"]["loadBalancerClass"] = json!("corten.dev/node");
    cluster.add(2);
    cluster.expect(&[NODES, NODES]);
    for service in &mut cluster.services {
        service["status"]["loadBalancer"] = json!({});
    }
    cluster.expect(&[NODES, "!another controller"]);
    cluster.now += Duration::from_secs(59);
    cluster.expect(&[NODES, "!another controller"]);
    assert_eq!(cluster.plan().requeue_after, Some(Duration::from_secs(1)));
    cluster.now += Duration::from_secs(1);
    cluster.expect(&[NODES, NODES]);
}

#[test]
fn pool_addresses_are_unique_and_survive_a_typing_error() {
    let pools = json!({"default": "192.0.2.1, 192.0.2.254 - 192.0.3.1"});
    let mut cluster = Cluster {
        pools: pools.clone(),
        ..Cluster::default()
    };
    cluster.add(22);
    cluster.add(22)["spec"]["loadBalancerIP"] = json!("192.0.2.254");
    cluster.add(22);
    cluster.add(22)["spec"]["loadBalancerIP"] = json!("192.0.2.99");
    cluster.add(22)["metadata"]["annotations"] = json!({"corten.dev/pool": "dmz"});
    cluster.expect(&[
        "192.0.3.1",
        "192.0.2.254",
        "!no free",
        "!not in pool",
        "!no pool dmz",
    ]);
    cluster.services.truncate(3);
    cluster.pools = json!({"default": "192.0.2.254-192.0.3"});
    cluster.expect(&["192.0.3.1", "192.0.2.254", "!is not an address"]);
    assert_eq!(cluster.leases.len(), 2);
    cluster.pools = pools;
    cluster.services[0]["spec"]["loadBalancerIP"] = json!("192.0.2.254");
    cluster.expect(&["!in use", "192.0.2.254", "192.0.3.1"]);
}

#[test]
fn an_address_that_a_node_reports_stays_with_its_service_and_goes_to_no_other() {
    let mut cluster = Cluster::default();
    cluster.add(81);
    cluster.expect(&[NODES]);
    cluster.pools = json!({"default": "192.0.2.1, 192.0.2.10-192.0.2.12"});
    cluster.expect(&["192.0.2.10"]);
    let addresses =
        ["192.0.2.10", "192.0.2.11"].map(|it| json!({"type": "InternalIP", "address": it}));
    cluster.more_nodes =
        vec![json!({"metadata": {"name": "n5"}, "status": {"addresses": addresses}})];
    cluster.add(82);
    cluster.expect(&["192.0.2.10", "192.0.2.12"]);
    cluster.pools = json!({"default": "192.0.2"});
    cluster.expect(&["192.0.2.10", "192.0.2.12"]);
}

#[test]
fn a_node_that_may_not_run_the_ingress_reserves_no_port() {
    let mut cluster = Cluster {
        ingress_ports: "81",
        ..Cluster::default()
    };
    cluster.add(81);
    cluster.expect(&["!ingress"]);
    cluster.more_nodes =
        vec![json!({"metadata": {"name": "n5", "labels": {"corten.dev/ingress": ""}}})];
    cluster.expect(&[NODES]);
}

#[test]
fn an_address_is_shared_only_on_request_within_a_namespace_and_on_different_ports() {
    let mut cluster = Cluster {
        pools: json!({"default": "192.0.2.16/28"}),
        ..Cluster::default()
    };
    for port in [1, 2, 2, 3] {
        cluster.add(port)["metadata"]["annotations"] = json!({"corten.dev/shared-address": "x"});
    }
    cluster.services[3]["metadata"]["namespace"] = json!("b");
    cluster.add(4);
    cluster.expect(&[
        "192.0.2.16",
        "192.0.2.16",
        "192.0.2.17",
        "192.0.2.18",
        "192.0.2.19",
    ]);
}

#[test]
fn a_dual_stack_service_gets_an_address_of_each_family() {
    let mut cluster = Cluster {
        pools: json!({"default": "192.0.2.16\n2001:db8::/64"}),
        ..Cluster::default()
    };
    for policy in ["RequireDualStack", "RequireDualStack", "PreferDualStack"] {
        let spec = &mut cluster.add(80)["spec"];
        (spec["clusterIPs"], spec["ipFamilyPolicy"]) =
            (json!(["10.96.0.9", "fd00::9"]), json!(policy));
    }
    cluster.expect(&["192.0.2.16,2001:db8::1", "!no free", "2001:db8::2"]);
}

#[test]
fn with_the_local_policy_only_nodes_with_endpoints_attract_traffic() {
    let mut cluster = Cluster::default();
    cluster.add(80)["spec"]["externalTrafficPolicy"] = json!("Local");
    cluster.slices.push(json!({
        "metadata": {"namespace": "a", "name": "x", "labels": {LABEL_SERVICE_NAME: "s9"}},
        "endpoints": [{"nodeName": "n1", "conditions": {"ready": false, "serving": true}}, {"nodeName": "n2"}],
    }));
    cluster.expect(&["192.0.2.2"]);
    cluster.pools = json!({"default": "192.0.2.16"});
    for candidates in ["n2", "n1", ""] {
        cluster.expect(&["192.0.2.16"]);
        assert_eq!(
            cluster.leases[0]["metadata"]["annotations"]["corten.dev/candidates"],
            candidates
        );
        cluster.slices[0]["endpoints"].as_array_mut().unwrap().pop();
    }
}

#[test]
fn only_nodes_that_exist_are_candidates_for_a_lease() {
    let mut cluster = Cluster {
        pools: json!({"default": "192.0.2.16"}),
        ..Cluster::default()
    };
    cluster.add(80)["spec"]["externalTrafficPolicy"] = json!("Local");
    cluster.slices.push(json!({
        "metadata": {"namespace": "a", "name": "x", "labels": {LABEL_SERVICE_NAME: "s9"}},
        "endpoints": [{"nodeName": "n1"}, {"nodeName": "absent"}],
    }));
    cluster.expect(&["192.0.2.16"]);
    let annotations = &cluster.leases[0]["metadata"]["annotations"];
    assert_eq!(annotations["corten.dev/candidates"], "n1");
}

#[test]
fn a_long_requested_address_is_invalid() {
    let mut cluster = Cluster::default();
    cluster.add(80)["spec"]["loadBalancerIP"] = json!("192.0.2.001");
    cluster.add(81)["spec"]["loadBalancerIP"] = json!(format!("192.0.2.{:064}", 1));
    cluster.expect(&["192.0.2.1", "!neither in a pool"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_lease_waits_for_whoever_may_still_have_its_address() {
    let mut cluster = Cluster {
        pools: json!({"default": "192.0.2.10"}),
        ..Cluster::default()
    };
    let starts_held = |cluster: &mut Cluster| {
        cluster.expect(&["192.0.2.10"]);
        cluster.leases[0]["spec"]["holderIdentity"].is_string()
    };
    cluster.expect(&[]);
    tokio::time::advance(Duration::from_secs(60)).await;
    cluster.add(1);
    assert!(!starts_held(&mut cluster), "the first use");
    cluster.leases.clear();
    assert!(starts_held(&mut cluster), "a deleted Lease");
    for (seconds, expected) in [(1, true), (60, false)] {
        cluster.services.clear();
        cluster.expect(&[]);
        tokio::time::advance(Duration::from_secs(seconds)).await;
        cluster.add(1);
        assert_eq!(starts_held(&mut cluster), expected, "{seconds} s later");
    }
}
