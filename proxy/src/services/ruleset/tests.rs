//! Tests of the nftables rules for Services: the rule sets for given models, that a diff touches only what changed, and
//! that diffs always lead to the same kernel state as a full rebuild. A small interpreter of the proxy's own scripts
//! stands in for the kernel.

use proptest::prelude::*;

use super::*;
use crate::services::claims::IndexedModel;

const TABLE: Table = Table {
    family: Family::V4,
    name: "t",
};

fn scope() -> Scope {
    Scope {
        pod_cidr: "10.244.0.0/16".parse().expect("cidr"),
        service_cidr: "10.96.0.0/16".parse().expect("cidr"),
        masquerades_pods: true,
        api_ip: None,
        node_local: BTreeSet::from([IpAddr::from([10, 96, 0, 10])]),
    }
}

fn name(service: &str) -> PortName {
    PortName {
        namespace: "default".to_owned(),
        service: service.to_owned(),
        port: String::new(),
    }
}

fn port(last: u8, endpoints: &[u8]) -> ServicePort {
    ServicePort {
        protocol: Protocol::Tcp,
        cluster_ip: IpAddr::from([10, 96, 0, last]),
        port: 80,
        balancer_ips: Vec::new(),
        is_on_nodes: false,
        is_gateway: false,
        external_ips: Vec::new(),
        node_port: None,
        health_port: None,
        affinity_seconds: None,
        preferred: None,
        external_local: false,
        internal_local: false,
        source_ranges: None,
        flow_targets: BTreeSet::new(),
        endpoints: endpoints
            .iter()
            .map(|e| Endpoint {
                ip: IpAddr::from([10, 244, 0, *e]),
                port: 8080,
                local: e % 2 == 0,
                ready: true,
            })
            .collect(),
    }
}

#[test]
fn a_service_without_endpoints_is_refused() {
    let rules = compute(&Model::from([(name("a"), port(5, &[]))]), &scope());
    assert!(rules.chains.is_empty());
    assert_eq!(rules.closed.len(), 1);
}

#[test]
fn the_dns_address_gets_no_rules() {
    let rules = compute(&Model::from([(name("dns"), port(10, &[]))]), &scope());
    assert_eq!(rules, Ruleset::default());
}

#[test]
fn three_endpoints_share_by_numgen() {
    let rules = compute(&Model::from([(name("a"), port(5, &[1, 2, 3]))]), &scope());
    let service = rules.services.values().next().expect("one");
    let body = &rules.chains[service];
    assert_eq!(body[0], "ip saddr != 10.244.0.0/16 jump mark-masquerade");
    assert!(
        body[1].starts_with("numgen random mod 3 vmap { 0 : goto ep-"),
        "{body:?}"
    );
    assert_eq!(rules.chains.len(), 4);
}

#[test]
fn policy_local_uses_local_endpoints_and_keeps_the_source() {
    let mut local = port(5, &[1, 2]);
    local.node_port = Some(30080);
    local.external_local = true;
    let rules = compute(&Model::from([(name("a"), local)]), &scope());
    let body = &rules.chains[&rules.nodeports[&(Protocol::Tcp, 30080)]];
    let outside: Vec<_> = body.iter().filter(|r| !is_from_within(r)).collect();
    assert_eq!(
        outside.len(),
        1,
        "one local endpoint, no masquerade: {body:?}"
    );
    assert!(outside[0].ends_with("-0af40002-8080"), "{body:?}");
}

fn is_from_within(rule: &str) -> bool {
    rule.starts_with("ip saddr 10.244.0.0/16 goto ")
        || rule.starts_with("fib saddr type local goto ")
}

#[test]
fn policy_local_serves_pods_from_everywhere_and_drops_what_it_cannot_serve() {
    let mut elsewhere = port(5, &[1, 3]); // odd ones are on other nodes
    elsewhere.external_ips = vec![IpAddr::from([192, 0, 2, 1])];
    elsewhere.node_port = Some(30080);
    elsewhere.external_local = true;
    for internal_local in [false, true] {
        elsewhere.internal_local = internal_local;
        let rules = compute(&Model::from([(name("a"), elsewhere.clone())]), &scope());
        assert!(rules.closed_nodeports.is_empty(), "nothing is rejected");
        let key = (IpAddr::from([192, 0, 2, 1]), Protocol::Tcp, 80);
        let body = &rules.chains[&rules.services[&key]];
        assert_eq!(body.len(), 3, "{body:?}");
        assert!(
            body[..2].iter().all(|rule| is_from_within(rule)),
            "{body:?}"
        );
        assert_eq!(body[2], "goto ignore");
        let everywhere = body[0].split(' ').next_back().expect("a chain");
        let shared = &rules.chains[everywhere];
        assert!(shared[1].starts_with("numgen random mod 2"), "{shared:?}");
    }
    // If the Service has no endpoint on any node, connections are refused instead of dropped, as at the cluster IP.
    elsewhere.endpoints.clear();
    let rules = compute(&Model::from([(name("a"), elsewhere)]), &scope());
    assert_eq!((rules.closed.len(), rules.closed_nodeports.len()), (2, 1));
}

#[test]
fn internal_policy_local_ignores_clients_while_endpoints_are_elsewhere_and_refuses_them_when_there_is_none()
 {
    let mut elsewhere = port(5, &[1]); // odd ones are on other nodes
    elsewhere.internal_local = true;
    let rules = compute(&Model::from([(name("a"), elsewhere.clone())]), &scope());
    assert_eq!(rules.services.values().collect::<Vec<_>>(), ["ignore"]);
    assert!(rules.closed.is_empty());
    elsewhere.endpoints.clear();
    let rules = compute(&Model::from([(name("a"), elsewhere)]), &scope());
    assert_eq!((rules.services.len(), rules.closed.len()), (0, 1));
}

#[test]
fn an_address_stays_with_its_service() {
    let owner = port(5, &[1]);
    let taken = [owner.cluster_ip, IpAddr::from([10, 96, 0, 10])];
    let free = IpAddr::from([192, 0, 2, 1]);
    let external = |last, address: &[IpAddr]| {
        let mut other = port(last, &[2]);
        other.external_ips = address.to_vec();
        other
    };
    // The other Service sorts once before and once after the owner of the address, `m`.
    for other in ["a", "z"] {
        let mut model = Model::from([(name("m"), owner.clone())]);
        let before = compute(&model, &scope());
        model.insert(name(other), external(6, &[taken[0], taken[1], free]));
        let rules = compute(&model, &scope());
        let key = |ip| (ip, Protocol::Tcp, 80);
        assert_eq!(
            rules.services[&key(taken[0])],
            before.services[&key(taken[0])]
        );
        assert!(!rules.services.contains_key(&key(taken[1])));
        assert!(rules.services[&key(free)].starts_with("ext-"));
        // Of two Services with the same external IP, the first keeps it.
        model.insert(name("zz"), external(7, &[free]));
        let again = compute(&model, &scope());
        assert_eq!(again.services[&key(free)], rules.services[&key(free)]);
    }
}

// With a weak hash such as FNV-1a, a user could compute a Service name that gets the chains of a Service in another
// namespace.
#[test]
fn chains_are_named_by_a_cryptographic_hash() {
    // The expected value is the start of the output of `printf default/a:/tcp | sha256sum`.
    assert_eq!(
        chain_id(&name("a"), Protocol::Tcp),
        "03cfda64072ee745712335b9"
    );
}

#[test]
fn a_changed_service_leaves_the_others_alone() {
    let mut model = Model::from([(name("a"), port(5, &[1, 2])), (name("b"), port(6, &[3]))]);
    let before = compute(&model, &scope());
    model.insert(name("b"), port(6, &[3, 4]));
    let script = diff(TABLE, &before, &compute(&model, &scope()));
    let a = chain_id(&name("a"), Protocol::Tcp);
    assert!(!script.contains(&a), "{script}");
    assert_eq!(diff(TABLE, &before, &before), "");
}

/// Applies an nft script to `state` as the kernel would. Understands only the commands that the proxy writes, and is
/// strict about their order.
fn run(state: &mut Ruleset, script: &str) {
    for line in script.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match (words[0], words[1]) {
            ("add", "chain") => assert!(
                state
                    .chains
                    .insert(words[4].to_owned(), Vec::new())
                    .is_none()
            ),
            ("flush", "chain") => state.chains.get_mut(words[4]).expect("known chain").clear(),
            ("delete", "chain") => {
                let used = format!("goto {}", words[4]);
                let refers = |rules: &Vec<String>| {
                    rules
                        .iter()
                        .any(|r| r.split([',', '}']).any(|p| p.trim().ends_with(&used)))
                };
                assert!(!state.chains.values().any(refers), "{line}: still used");
                assert!(
                    !state
                        .services
                        .values()
                        .chain(state.nodeports.values())
                        .any(|c| c == words[4]),
                    "{line}: in a map"
                );
                assert!(state.chains.remove(words[4]).is_some());
            }
            ("add", "rule") => {
                if let ["update", set, .., seconds, "}"] = words[5..] {
                    let seconds = seconds.trim_end_matches('s').parse();
                    let set = state.affinity.get_mut(&set[1..]).expect("declared");
                    *set = seconds.expect("seconds");
                }
                let chain = state.chains.get_mut(words[4]).expect("declared");
                chain.push(words[5..].join(" "));
            }
            ("add", "set") => drop(state.affinity.insert(words[4].to_owned(), 0)),
            ("delete", "set") => drop(state.affinity.remove(words[4])),
            ("flush", "set") => {}
            (verb, "element") => elements(state, verb, words[4], line),
            other => panic!("unknown line {other:?}"),
        }
    }
}

fn elements(state: &mut Ruleset, verb: &str, map: &str, line: &str) {
    let list = line.split_once('{').expect("list").1.trim_end_matches('}');
    for element in list.split(',').map(str::trim) {
        let (key, chain) = match element.split_once(" : goto ") {
            Some((key, chain)) => (key, Some(chain.to_owned())),
            None => (element, None),
        };
        let parts: Vec<&str> = key.split(" . ").collect();
        let number = |text: &str| text.trim().parse::<u16>().expect("port");
        let protocol = Protocol::Tcp;
        match map {
            "addresses" => {
                let address = element.trim().parse().expect("ip");
                assert!(if verb == "add" {
                    state.addresses.insert(address)
                } else {
                    state.addresses.remove(&address)
                });
            }
            "services" | "closed" => {
                let key = (parts[0].parse().expect("ip"), protocol, number(parts[2]));
                if map == "closed" {
                    assert!(if verb == "add" {
                        state.closed.insert(key)
                    } else {
                        state.closed.remove(&key)
                    });
                } else if verb == "add" {
                    assert!(
                        state
                            .services
                            .insert(key, chain.expect("verdict"))
                            .is_none()
                    );
                } else {
                    assert!(state.services.remove(&key).is_some());
                }
            }
            _ => {
                let key = (protocol, number(parts[1]));
                if map == "closed-nodeports" {
                    assert!(if verb == "add" {
                        state.closed_nodeports.insert(key)
                    } else {
                        state.closed_nodeports.remove(&key)
                    });
                } else if verb == "add" {
                    assert!(
                        state
                            .nodeports
                            .insert(key, chain.expect("verdict"))
                            .is_none()
                    );
                } else {
                    assert!(state.nodeports.remove(&key).is_some());
                }
            }
        }
    }
}

fn any_port() -> impl Strategy<Value = (u8, ServicePort)> {
    let endpoints = proptest::collection::btree_set(1u8..6, 0..4);
    (
        1u8..6,
        endpoints,
        proptest::option::of(60u32..62),
        any::<bool>(),
        any::<bool>(),
    )
        .prop_map(|(id, endpoints, affinity, node_port, local)| {
            let endpoints: Vec<u8> = endpoints.into_iter().collect();
            let mut made = port(100 + id, &endpoints);
            made.affinity_seconds = affinity;
            made.node_port = node_port.then_some(30_000 + u16::from(id));
            made.external_local = local;
            (id, made)
        })
}

fn only(service: &str) -> BTreeSet<corten_client::ObjectName> {
    [corten_client::ObjectName::new("default", service)].into()
}

#[test]
fn the_rules_computed_for_a_change_do_not_grow_with_the_services() {
    for size in [5, 200] {
        let mut model = IndexedModel::default();
        for id in 20..20 + size {
            let service = format!("s{id}");
            model.update(&only(&service), [(name(&service), port(id, &[1]))].into());
        }
        let part = model.update(&only("s20"), [(name("s20"), port(20, &[1, 2]))].into());
        assert_eq!(
            [part.before.len(), part.after.len(), model.ports().len()],
            [1, 1, size.into()]
        );
    }
}

proptest! {
    /// Applying only the diffs of the affected Service ports gives the same rules as a full rebuild, even when Services
    /// compete for three addresses and for node ports.
    #[test]
    fn diffs_of_the_affected_part_lead_where_building_anew_does(steps in proptest::collection::vec((any_port(), any::<[u8; 4]>()), 1..20)) {
        let mut kernel = Ruleset::default();
        let mut model = IndexedModel::default();
        let addresses = |pick: u8| Vec::from_iter((pick % 6 < 3).then(|| IpAddr::from([192, 0, 2, pick % 6])));
        for ((id, mut port), [balancer, external, stays, number]) in steps {
            (port.port, port.is_on_nodes) = (30_001 + u16::from(number % 3), number > 60);
            (port.balancer_ips, port.external_ips) = (addresses(balancer), addresses(external));
            let service = format!("s{id}");
            let part = model.update(&only(&service), Model::from_iter((stays > 60).then(|| (name(&service), port))));
            run(&mut kernel, &diff(TABLE, &compute(&part.before, &scope()), &compute(&part.after, &scope())));
            prop_assert_eq!(&kernel, &compute(model.ports(), &scope()));
        }
    }

    #[test]
    fn diffs_lead_where_building_anew_does(steps in proptest::collection::vec(proptest::collection::vec(any_port(), 0..5), 1..6)) {
        let mut kernel = Ruleset::default();
        let mut applied = Ruleset::default();
        for step in steps {
            let model: Model = step.into_iter().map(|(id, port)| (name(&format!("s{id}")), port)).collect();
            let wanted = compute(&model, &scope());
            run(&mut kernel, &diff(TABLE, &applied, &wanted));
            prop_assert_eq!(&kernel, &wanted);
            applied = wanted;
        }
    }
}

/// A load balancer address can be any address, because each node reports its own addresses and LoadBalancer Services
/// then use them.
#[test]
fn no_load_balancer_address_closes_loopback_or_the_apis_virtual_ip() {
    let [loopback, api, other] =
        [[127, 0, 0, 1], [192, 0, 2, 100], [192, 0, 2, 7]].map(IpAddr::from);
    let model = Model::from([(
        name("web"),
        ServicePort {
            balancer_ips: vec![loopback, api, other],
            ..port(5, &[2])
        },
    )]);
    let scope = Scope {
        api_ip: Some(api),
        ..scope()
    };
    let mut rules = compute(&model, &scope);
    rules.close_announced(&[loopback, api, other], &scope, &BTreeSet::new());
    assert_eq!(rules.announced, BTreeSet::from([other]));
    assert!(rules.services.keys().all(|key| key.0 != loopback));
}

#[test]
fn the_node_port_of_another_service_wins_on_the_nodes_addresses() {
    let key = (IpAddr::from([192, 0, 2, 7]), Protocol::Tcp, 30080);
    let mut node_port = port(6, &[]);
    let mut health = port(6, &[1]);
    (node_port.node_port, health.health_port) = (Some(key.2), Some(key.2));
    for (other, is_on_nodes, is_served) in [
        (&node_port, true, false),
        (&health, true, false),
        (&node_port, false, true),
    ] {
        let balancer = ServicePort {
            port: key.2,
            balancer_ips: vec![key.0],
            is_on_nodes,
            ..port(5, &[2])
        };
        let mut model = IndexedModel::default();
        model.update(&only("a"), [(name("a"), balancer)].into());
        let part = model.update(&only("b"), [(name("b"), other.clone())].into());
        let serves = |model: &Model| compute(model, &scope()).services.contains_key(&key);
        assert_eq!(serves(model.ports()), is_served);
        // `part` holds the Service ports that adding the Service `b` has affected. The load balancer's port must be
        // among them only if `b` takes that port number away from it.
        assert_eq!(serves(&part.before), !is_served);
        assert!(!serves(&part.after));
    }
}
