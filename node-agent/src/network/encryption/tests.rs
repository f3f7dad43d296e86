//! Tests of the decisions about encryption. Those that need the kernel are in [`kernel`] and [`device`](mod@device).

mod device;
mod kernel;
mod mesh;

use std::net::SocketAddr;

use corten_api::rules::wireguard::{Cause, Problem, State};
use corten_net::wireguard::{Change, Device, Key};
use serde_json::{Value, json};

use super::plan::{Found, PROBLEM_GRACE, SETTLE, SWITCH_TIMEOUT, View};
use super::*;

fn config(directory: &std::path::Path) -> EncryptionConfig {
    EncryptionConfig {
        is_on: true,
        node: "n1".to_owned(),
        hosts: PerFamily::single([192, 0, 2, 1].into()),
        pods: vec![net("10.244.0.0/16")],
        services: vec![net("10.96.0.0/16")],
        port: 8471,
        mtu: 1440,
        data_dir: directory.to_owned(),
        run_dir: directory.join("run"),
    }
}

fn net(text: &str) -> IpNet {
    text.parse().expect("a network")
}

/// The key of the node `n<number>`.
fn key_of(number: u8) -> PrivateKey {
    PrivateKey::from_seed(&[number; 32], &format!("n{number}")).expect("a key")
}

fn announce(key: &PrivateKey, phase: Phase) -> Announcement {
    Announcement {
        public_key: key.public_text(),
        port: 8471,
        phase,
        proof: key.proof.clone(),
    }
}

/// The Ready node `n<number>`, with the address `192.0.2.<number>` and the pods `10.244.<number>.0/24`. A node with a
/// lower number is older.
fn node(number: u8, published: Option<Announcement>) -> Node {
    let annotations =
        published.map(|published| json!({rules::ANNOTATION: json!(published).to_string()}));
    let node = json!({
        "metadata": {
            "name": format!("n{number}"),
            "creationTimestamp": format!("2026-01-01T00:{number:02}:00Z"),
            "annotations": annotations,
        },
        "spec": {"podCIDRs": [format!("10.244.{number}.0/24")]},
        "status": {
            "addresses": [{"type": "InternalIP", "address": format!("192.0.2.{number}")}],
            "conditions": [{"type": "Ready", "status": ConditionStatus::True}],
        },
    });
    serde_json::from_value(node).expect("a Node")
}

fn keyed(number: u8, phase: Phase) -> Node {
    node(number, Some(announce(&key_of(number), phase)))
}

fn with_addresses(mut node: Node, addresses: Value) -> Node {
    node.status.get_or_insert_default().addresses =
        serde_json::from_value(addresses).expect("addresses");
    node
}

/// The device of `n1`, which has had a handshake with each of the nodes `live`.
fn device(live: &[u8]) -> Device {
    let peer = |number: &u8| {
        let peer = wireguard::Peer {
            endpoint: Some(([192, 0, 2, *number], 8471).into()),
            allowed: [net(&format!("10.244.{number}.0/24"))].into(),
            keepalive_seconds: 25,
            last_handshake: Some(SystemTime::now()),
        };
        (key_of(*number).public, peer)
    };
    Device {
        public_key: Some(key_of(1).public),
        port: 8471,
        peers: live.iter().map(peer).collect(),
    }
}

fn routed(nodes: &[Node]) -> BTreeMap<IpNet, Peer> {
    let peer = |node: &Node| {
        let pods = corten_api::rules::ip::pod_cidrs(node)[0];
        let host = corten_api::rules::node::host_addresses(node)[0];
        let node = node.metadata.name().to_owned();
        let next_hop = Some(host);
        (
            pods,
            Peer {
                node,
                host,
                next_hop,
                pods,
            },
        )
    };
    nodes
        .iter()
        .filter(|node| node.metadata.name() != "n1")
        .map(peer)
        .collect()
}

/// The members that `n1` finds among `nodes`, if its own address lies in `subnet`.
fn members_in(subnet: &str, nodes: &[Node], device: &Device) -> Vec<Member> {
    let view = View {
        config: &config("/nonexistent".as_ref()),
        subnets: &[net(subnet)],
        routed: &routed(nodes),
        device: Some(device),
        now: SystemTime::now(),
    };
    let nodes: Vec<_> = nodes.iter().cloned().map(Arc::new).collect();
    plan::members(&nodes, &view)
}

fn members(nodes: &[Node], device: &Device) -> Vec<Member> {
    members_in("192.0.2.1/32", nodes, device)
}

/// The endpoint and the allowed addresses that `changes` give to the peer with this key.
fn set_for(changes: &[Change], wanted: &Key) -> (Option<SocketAddr>, Option<BTreeSet<IpNet>>) {
    let found = changes.iter().find_map(|change| match change {
        Change::Set {
            key,
            endpoint,
            allowed,
            ..
        } if key == wanted => Some((*endpoint, allowed.clone())),
        _ => None,
    });
    found.unwrap_or_default()
}

#[test]
fn a_key_survives_a_restart_but_not_a_copy_to_another_node() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join(KEY_FILE);
    let load = |node| {
        PrivateKey::load_or_create(&file, node)
            .expect("a key")
            .public
    };
    let first = load("n1");
    assert_eq!(load("n1"), first);
    let mode = file.metadata().expect("the file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let copied = load("n2");
    assert_ne!(copied, first);
    std::fs::write(&file, "{").expect("damaged");
    assert_ne!(load("n2"), copied);
}

#[test]
fn a_proof_holds_only_for_its_own_key_and_node() {
    for number in 2..20 {
        let own = key_of(number);
        let name = format!("n{number}");
        assert!(key::is_proven(&own.public, &name, &own.proof));
        assert!(!key::is_proven(&own.public, "n1", &own.proof));
        assert!(!key::is_proven(&key_of(1).public, &name, &own.proof));
        assert!(!key::is_proven(&own.public, &name, ""));
    }
}

#[test]
fn an_older_node_that_publishes_the_key_of_another_harms_only_itself() {
    for (victim, proof) in [
        (3, key_of(3).proof),
        (3, key_of(2).proof),
        (1, key_of(1).proof),
    ] {
        let copied = Announcement {
            proof,
            ..announce(&key_of(victim), Phase::Enforcing)
        };
        let nodes = [
            keyed(1, Phase::Enforcing),
            node(2, Some(copied)),
            keyed(3, Phase::Enforcing),
        ];
        let found = members(&nodes, &device(&[3]));
        assert_eq!(found[0].tunnel.as_ref().err(), Some(&Cause::ForeignKey));
        assert_eq!(plan::path(true, true, &found[0]), Path::Blocked);
        assert_eq!(plan::path(true, true, &found[1]), Path::Tunnel);
        let changes = Endpoints::default().changes(&found, &device(&[3]), Instant::now());
        assert_eq!(changes, []);
    }
}

#[test]
fn only_a_node_with_plain_pod_traffic_begins_without_the_guard() {
    use Phase::{Enforcing, Starting, Stopping};
    // The setting, a key, a switch in progress, and a pod network.
    for (found, expected) in [
        ([true, false, false, false], (Some(Enforcing), true)),
        ([true, true, false, false], (Some(Enforcing), true)),
        ([true, true, false, true], (Some(Enforcing), true)),
        ([true, false, false, true], (Some(Starting), false)),
        ([true, true, true, true], (Some(Starting), false)),
        ([false, true, false, true], (Some(Stopping), true)),
        ([false, true, true, true], (Some(Stopping), false)),
        ([false, false, false, true], (None, false)),
    ] {
        let [is_on, has_key, is_switching, has_pod_network] = found;
        let found = Found {
            is_on,
            has_key,
            is_switching,
            has_pod_network,
        };
        assert_eq!(plan::first_phase(found), expected, "{found:?}");
    }
}

#[test]
fn both_nodes_of_a_pair_choose_the_same_path_and_a_guarded_one_never_a_plain_one() {
    let phases = [
        Phase::Starting,
        Phase::Enforcing,
        Phase::Stopping,
        Phase::Idle,
    ];
    let path = |own, other: Option<Phase>, live: &[u8]| {
        let other = other.map_or_else(|| node(2, None), |phase| keyed(2, phase));
        let is_on = matches!(own, Phase::Starting | Phase::Enforcing);
        plan::path(
            is_on,
            own == Phase::Enforcing,
            &members(&[other], &device(live))[0],
        )
    };
    for own in phases {
        for other in phases {
            for live in [&[][..], &[2]] {
                assert_eq!(path(own, Some(other), live), path(other, Some(own), live));
            }
        }
        assert_eq!(path(Phase::Enforcing, Some(own), &[]), Path::Tunnel);
    }
    assert_eq!(path(Phase::Enforcing, None, &[]), Path::Blocked);
    assert_eq!(path(Phase::Starting, None, &[]), Path::Plain);
    assert_eq!(
        path(Phase::Starting, Some(Phase::Starting), &[]),
        Path::Plain
    );
    assert_eq!(
        path(Phase::Starting, Some(Phase::Starting), &[2]),
        Path::Tunnel
    );
    assert_eq!(
        path(Phase::Stopping, Some(Phase::Stopping), &[2]),
        Path::Plain
    );
}

#[test]
fn a_node_that_withholds_its_key_cannot_keep_the_switch_open() {
    let start = Instant::now();
    let with_key = members(&[node(2, None), keyed(3, Phase::Starting)], &device(&[3]));
    let without = members(&[node(2, None), node(3, None)], &device(&[]));
    let mut progress = Progress::new(start);
    assert!(!progress.is_over(&with_key, start));
    let later = start + SWITCH_TIMEOUT / 2;
    assert!(!progress.is_over(&without, later));
    assert!(!progress.is_over(&with_key, later));
    assert!(progress.is_over(&with_key, start + SWITCH_TIMEOUT));

    let mut down = with_key;
    down[0].is_ready = false;
    let mut progress = Progress::new(start);
    assert!(!progress.is_over(&down, start));
    assert!(progress.is_over(&down, start + SETTLE));
}

#[test]
fn the_device_stays_until_no_other_node_may_send_to_it() {
    for (other, expected) in [
        (keyed(2, Phase::Enforcing), Some(Phase::Stopping)),
        (keyed(2, Phase::Stopping), Some(Phase::Idle)),
        (keyed(2, Phase::Idle), None),
        (node(2, None), None),
    ] {
        assert_eq!(
            plan::phase_of_stop(&members(&[other], &device(&[2]))),
            expected
        );
    }
}

#[test]
fn only_a_server_that_does_not_answer_fails_a_switch() {
    let mut found = members(&[keyed(2, Phase::Starting)], &device(&[]));
    assert_eq!(
        plan::condition(Phase::Starting, &found, &[]).0,
        State::Starting
    );
    found[0].is_server = true;
    let (state, message) = plan::condition(Phase::Starting, &found, &[]);
    assert_eq!(state, State::Connecting);
    assert!(message.contains("n2 at 192.0.2.2:8471"), "{message}");
}

#[test]
fn a_removed_or_replaced_key_leaves_the_device() {
    let mut behind_nat = device(&[2, 3]);
    let seen_at: SocketAddr = ([198, 51, 100, 9], 4000).into();
    behind_nat
        .peers
        .entry(key_of(2).public)
        .or_default()
        .endpoint = Some(seen_at);
    let new = PrivateKey::from_seed(&[99; 32], "n2").expect("a key");
    let found = members(
        &[node(2, Some(announce(&new, Phase::Enforcing)))],
        &behind_nat,
    );
    let changes = Endpoints::default().changes(&found, &behind_nat, Instant::now());
    let pods = [net("10.244.2.0/24")].into();
    assert_eq!(set_for(&changes, &new.public), (Some(seen_at), Some(pods)));
    for number in [2, 3] {
        assert!(changes.contains(&Change::Remove(key_of(number).public)));
    }
}

#[test]
fn a_silent_peer_is_tried_at_each_address_and_one_that_answers_is_left_alone() {
    let addresses = json!([
        {"type": "InternalIP", "address": "192.0.2.2"},
        {"type": "ExternalIP", "address": "10.244.7.7"},
        {"type": "ExternalIP", "address": "2001:db8::2"},
        {"type": "ExternalIP", "address": "203.0.113.2"},
    ]);
    let nodes = [with_addresses(keyed(2, Phase::Enforcing), addresses)];
    let key = key_of(2).public;
    let mut device = device(&[2]);
    let mut endpoints = Endpoints::default();
    let mut now = Instant::now();
    let mut round = |device: &mut Device, is_live: bool| {
        device.peers.entry(key).or_default().last_handshake = is_live.then(SystemTime::now);
        now += peers::ATTEMPT;
        let changes = endpoints.changes(&members(&nodes, device), device, now);
        let peer = device.peers.entry(key).or_default();
        peer.endpoint = set_for(&changes, &key).0.or(peer.endpoint);
        peer.endpoint.expect("an endpoint").ip().to_string()
    };
    let tried = [false, false, false, false, true, true].map(|is_live| round(&mut device, is_live));
    let [inner, outer] = ["192.0.2.2", "203.0.113.2"];
    assert_eq!(tried, [inner, outer, inner, outer, outer, outer]);
}

#[test]
fn a_node_that_reports_the_address_of_another_machine_does_not_get_it() {
    let taken = json!([{"type": "InternalIP", "address": "192.0.2.3"}]);
    let thief = with_addresses(keyed(2, Phase::Starting), taken);
    let kept = |nodes: &[Node], device: &Device| -> Vec<usize> {
        let found = members_in("192.0.2.1/24", nodes, device).into_iter();
        found.map(|node| node.neighbor_addresses.len()).collect()
    };
    // The thief's packets come from its real address. The other machine need not be a node.
    assert_eq!(kept(std::slice::from_ref(&thief), &device(&[2])), [0]);
    assert_eq!(kept(&[thief.clone(), node(3, None)], &device(&[2])), [0, 1]);
    // Nothing tells the two apart.
    assert_eq!(kept(&[thief.clone(), node(3, None)], &device(&[])), [0, 0]);

    let mut device = device(&[3]);
    let own = device.peers.entry(key_of(3).public).or_default();
    own.allowed.insert(net("192.0.2.3/32"));
    let new = PrivateKey::from_seed(&[99; 32], "n3").expect("a key");
    for key in [key_of(3), new] {
        let owner = node(3, Some(announce(&key, Phase::Starting)));
        assert_eq!(kept(&[thief.clone(), owner], &device), [0, 1]);
    }
}

#[test]
fn a_problem_is_reported_once_it_has_lasted_and_only_for_a_ready_node() {
    let nodes = [
        node(2, None),
        keyed(3, Phase::Enforcing),
        keyed(4, Phase::Enforcing),
        node(5, None),
    ];
    let mut found = members(&nodes, &device(&[4]));
    found[3].is_ready = false;
    let start = Instant::now();
    let mut problems = Problems::default();
    assert_eq!(problems.lasting(Phase::Enforcing, &found, start), []);
    let expected = [("n2", Cause::NoKey), ("n3", Cause::NoHandshake)];
    let expected = expected.map(|(node, cause)| Problem {
        node: node.to_owned(),
        cause,
    });
    assert_eq!(
        problems.lasting(Phase::Enforcing, &found, start + PROBLEM_GRACE),
        expected
    );
}

#[test]
fn a_request_for_a_new_key_is_removed_only_with_that_key() {
    let shown = keyed(1, Phase::Enforcing);
    for (number, is_removed) in [(1, false), (2, true)] {
        let report = Report {
            announcement: Some(announce(&key_of(number), Phase::Enforcing)),
            ..Report::default()
        };
        let patch = report.patch(&shown, jiff::Timestamp::UNIX_EPOCH);
        let request = patch["metadata"]["annotations"].get(rules::ROTATE_ANNOTATION);
        assert_eq!(request, is_removed.then_some(&Value::Null));
    }
}
