//! Tests of the scheduler's DRA device allocation, on the nodes `a` and `b`. Each pod has one ResourceClaim with the
//! pod's name.

use corten_api::rules::devices::results;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, from_value, json};

use super::*;
use crate::core::cluster::Cluster;
use crate::core::place::place;
use crate::core::pod::PodInfo;

const FULL: &str = "2 cannot allocate all claims";

fn added<K: corten_client::object::Object>(name: &str, spec: Value) -> Change<K> {
    Change::Added(Arc::new(
        from_value(
            json!({"metadata": {"name": name, "namespace": "n", "uid": name}, "spec": spec}),
        )
        .unwrap(),
    ))
}

/// The whole pool of a node, with one device `<node><position>` per NUMA zone in `zones`.
fn slice(node: &str, zones: &[i64]) -> Value {
    let device = |(position, zone)| json!({"name": format!("{node}{position}"), "attributes": {"numa": {"int": zone}}});
    json!({"driver": "d.io", "nodeName": node, "pool": {"name": node, "generation": 1, "resourceSliceCount": 1},
        "devices": zones.iter().enumerate().map(device).collect::<Value>()})
}

fn cluster(slices: &[Value]) -> Cluster {
    let mut cluster = Cluster::new();
    for name in ["a", "b"] {
        cluster.set_node(name, crate::core::tests::node(name, &[]));
    }
    cluster.devices.apply(Update::Class(added("c", json!({}))));
    for (position, slice) in slices.iter().enumerate() {
        cluster
            .devices
            .apply(Update::Slice(added(&position.to_string(), slice.clone())));
    }
    cluster
}

/// A device subrequest for `count` devices whose attributes meet the CEL `condition`. A count of 0 asks for all.
fn subrequest(name: &str, count: u8, condition: &str) -> Value {
    let expression = format!("device.attributes[device.driver].{condition}");
    json!({"name": name, "deviceClassName": "c", "count": count, "selectors": [{"cel": {"expression": expression}}]})
}

fn claim(requests: &[(u8, &str)]) -> Value {
    let request = |&(count, condition): &(u8, &str)| json!({"name": condition, "exactly": subrequest("", count, condition)});
    json!({"requests": requests.iter().map(request).collect::<Value>()})
}

/// Schedules a pod with a claim for `devices`. Returns the names of the devices that it gets, or the summary of why it
/// is unschedulable.
fn schedule(cluster: &mut Cluster, name: &str, devices: &Value) -> String {
    cluster
        .devices
        .apply(Update::Claim(added(name, json!({"devices": devices}))));
    let spec =
        json!({"containers": [], "resourceClaims": [{"name": "x", "resourceClaimName": name}]});
    let pod = Arc::new(PodInfo::read(added(name, spec).object()));
    match place(cluster, &pod, &mut StdRng::seed_from_u64(0)) {
        Ok(slot) => {
            let reservations = filter::reservations(cluster, &pod, slot).unwrap();
            cluster.devices.assume(&pod, &reservations);
            Vec::from_iter(
                results(reservations[0].allocation().expect("an allocation"))
                    .iter()
                    .map(|it| &*it.device),
            )
            .join(" ")
        }
        Err(no_fit) => {
            let message = no_fit
                .message(cluster, None)
                .replace("0/2 nodes are available: ", "");
            message.split(". ").next().unwrap().to_owned()
        }
    }
}

#[test]
fn an_assumed_device_is_held_until_its_write_has_failed() {
    let cluster = &mut cluster(&[slice("a", &[0])]);
    let one = claim(&[(1, "numa == 0")]);
    assert_eq!(schedule(cluster, "p", &one), "a0");
    assert!(schedule(cluster, "p", &one).contains("being allocated"));
    assert!(!cluster.devices.finish("p", |_| true));
    assert_eq!(schedule(cluster, "q", &one), FULL);
    assert!(cluster.devices.finish("p", |_| false));
    assert_eq!(schedule(cluster, "q", &one), "a0");
}

#[test]
fn an_earlier_choice_is_revised_for_a_later_request_or_a_constraint() {
    let slices = [slice("a", &[0, 1, 2, 1])];
    assert_eq!(
        schedule(
            &mut cluster(&slices),
            "p",
            &claim(&[(1, "numa >= 0"), (1, "numa == 0")])
        ),
        "a1 a0"
    );
    let mut pair = claim(&[(2, "numa >= 0")]);
    pair["constraints"] = json!([{"matchAttribute": "d.io/numa"}]);
    assert_eq!(schedule(&mut cluster(&slices), "p", &pair), "a1 a3");
}

#[test]
fn the_first_available_alternative_decides_between_nodes() {
    for (zones, expected) in [([0, 1], ["b0", "a0", FULL]), ([1, 0], ["a0", "b0", FULL])] {
        let cluster = &mut cluster(&[slice("a", &zones[..1]), slice("b", &zones[1..])]);
        let listed = [
            subrequest("x", 1, "numa == 1"),
            subrequest("y", 1, "numa == 0"),
        ];
        let devices = json!({"requests": [{"name": "r", "firstAvailable": listed}]});
        assert_eq!(
            ["p", "q", "r"].map(|pod| schedule(cluster, pod, &devices)),
            expected
        );
    }
}

#[test]
fn admin_access_neither_needs_nor_takes_free_devices() {
    let cluster = &mut cluster(&[slice("a", &[0, 0])]);
    let all = claim(&[(0, "numa == 0")]);
    let mut admin = all.clone();
    admin["requests"][0]["exactly"]["adminAccess"] = json!(true);
    assert_eq!(schedule(cluster, "p", &admin), "a0 a1");
    assert_eq!(schedule(cluster, "q", &claim(&[(1, "numa == 0")])), "a0");
    assert_eq!(schedule(cluster, "r", &all), FULL);
    assert_eq!(schedule(cluster, "s", &admin), "a0 a1");
}

#[test]
fn only_the_newest_complete_generation_of_a_drivers_pool_counts() {
    // Each case gives the driver, generation and slice count of a second slice in the pool `a`, and the expected
    // result.
    for (driver, generation, count, expected) in [
        ("d.io", 2, 1, "a1"),
        ("d.io", 2, 2, FULL),
        ("d.io", 1, 1, FULL),
        ("e.io", 2, 2, "a0"),
    ] {
        let mut second = slice("a", &[1, 0]);
        second["driver"] = json!(driver);
        second["pool"] =
            json!({"name": "a", "generation": generation, "resourceSliceCount": count});
        assert_eq!(
            schedule(
                &mut cluster(&[slice("a", &[0]), second]),
                "p",
                &claim(&[(1, "numa == 0")])
            ),
            expected
        );
    }
}

#[test]
fn a_slice_of_another_node_does_not_supersede_a_complete_pool() {
    for count in [1, 2] {
        let mut other = slice("b", &[1]);
        other["pool"] = json!({"name": "a", "generation": 2, "resourceSliceCount": count});
        let cluster = &mut cluster(&[slice("a", &[0]), other]);
        assert_eq!(schedule(cluster, "p", &claim(&[(1, "numa == 0")])), "a0");
    }
}

#[test]
fn a_failing_selector_is_reported_instead_of_skipped() {
    let found = schedule(
        &mut cluster(&[slice("a", &[0])]),
        "p",
        &claim(&[(1, "fast")]),
    );
    assert_eq!(
        found,
        "request fast: CEL runtime error on device d.io/a/a0: no such key: fast."
    );
}

#[test]
fn a_tainted_device_needs_a_toleration_and_makes_all_impossible() {
    let mut slice = slice("a", &[0, 0]);
    slice["devices"][0]["taints"] = json!([{"key": "k", "effect": "NoSchedule"}]);
    slice["devices"][1]["taints"] = json!([{"key": "k", "effect": "None"}]);
    let cluster = &mut cluster(&[slice]);
    let mut one = claim(&[(1, "numa == 0")]);
    let without_selector = json!({"taint": {"key": "r", "effect": "NoExecute"}});
    cluster
        .devices
        .apply(Update::Rule(added("r", without_selector)));
    assert_eq!(schedule(cluster, "all", &claim(&[(0, "numa == 0")])), FULL);
    assert_eq!(
        ["p", "q"].map(|it| schedule(cluster, it, &one)),
        ["a1", FULL]
    );
    one["requests"][0]["exactly"]["tolerations"] = json!([{"key": "k"}]);
    assert_eq!(schedule(cluster, "q", &one), "a0");
}

/// The two slices of a pool with 4 cores in the counter set `gpu`. Each device consumes its entry of `sizes` from the
/// counter set `set`, and has that number as its `numa` attribute too.
fn partitions(set: &str, sizes: &[i64]) -> [Value; 2] {
    let cores = |count: i64| json!({"cores": {"value": count.to_string()}});
    let mut slices = [slice("a", sizes), slice("a", &[])];
    for (position, size) in sizes.iter().enumerate() {
        slices[0]["devices"][position]["consumesCounters"] =
            json!([{"counterSet": set, "counters": cores(*size)}]);
    }
    slices[1]["sharedCounters"] = json!([{"name": "gpu", "counters": cores(4)}]);
    for slice in &mut slices {
        slice["pool"]["resourceSliceCount"] = json!(2);
    }
    slices
}

#[test]
fn partitions_never_consume_more_than_their_counters() {
    let one = claim(&[(1, "numa > 0")]);
    assert_eq!(
        schedule(&mut cluster(&partitions("unknown", &[1])), "p", &one),
        FULL
    );
    let cluster = &mut cluster(&partitions("gpu", &[4, 2, 3, 1, 1]));
    assert_eq!(schedule(cluster, "p", &claim(&[(2, "numa > 0")])), "a1 a3");
    assert_eq!(
        ["q", "r"].map(|it| schedule(cluster, it, &one)),
        ["a4", FULL]
    );
}

#[test]
fn shares_add_up_to_the_capacity_and_consume_counters_once() {
    let mut slices = partitions("gpu", &[3, 1]);
    for device in slices[0]["devices"].as_array_mut().unwrap() {
        device["allowMultipleAllocations"] = json!(true);
        device["capacity"] = json!({"memory": {"value": "3"}});
    }
    let mut two = claim(&[(1, "numa > 0"), (1, "numa < 9")]);
    for request in two["requests"].as_array_mut().unwrap() {
        request["exactly"]["capacity"] = json!({"requests": {"memory": "1"}});
    }
    let filling = &mut cluster(&slices);
    assert_eq!(
        ["p", "q", "r", "s"].map(|it| schedule(filling, it, &two)),
        ["a0 a0", "a0 a1", "a1 a1", FULL]
    );
    two["constraints"] = json!([{"distinctAttribute": "d.io/numa"}]);
    assert_eq!(schedule(&mut cluster(&slices), "p", &two), "a0 a1");
}

#[test]
fn the_devices_of_a_claim_are_reached_by_one_node_and_ready_ones_come_first() {
    let mut slice = slice("a", &[0; 4]);
    (slice["nodeName"], slice["perDeviceNodeSelection"]) = (Value::Null, json!(true));
    for (position, node) in ["b", "a", "b", "b"].iter().enumerate() {
        slice["devices"][position]["nodeName"] = json!(node);
    }
    slice["devices"][0]["bindingConditions"] = json!(["Attached"]);
    let cluster = &mut cluster(&[slice]);
    let two = claim(&[(2, "numa == 0")]);
    assert_eq!(
        ["p", "q"].map(|it| schedule(cluster, it, &two)),
        ["a2 a3", FULL]
    );
}

#[test]
fn the_devices_of_a_class_count_in_the_score_for_its_extended_resource() {
    let mut cluster = cluster(&[slice("a", &[1, 0, 0, 0, 0]), slice("b", &[0, 0])]);
    let class = added("c", json!({"extendedResourceName": "x.io/gpu"}));
    cluster.devices.apply(Update::Class(class));
    assert_eq!(
        schedule(&mut cluster, "first", &claim(&[(1, "numa == 1")])),
        "a0"
    );
    let strategy = "{type: MostAllocated, resources: [{name: x.io/gpu}]}";
    let fields = format!(
        "pluginConfig: [{{name: NodeResourcesFit, args: {{scoringStrategy: {strategy}}}}}]"
    );
    let (mut pod, _) = crate::core::tests::pod("p", &[("x.io/gpu", "1")]);
    crate::core::tests::profile(&fields).assign(&mut pod);
    // With the pod, two of five devices would be in use on the first node, and one of two on the second.
    let ranking = crate::core::place::rank(&mut cluster, &pod).expect("it fits");
    assert_eq!(ranking.scores, [40, 50]);
}

#[test]
fn lists_match_by_a_value_common_to_all_and_are_distinct_without_any_common_value() {
    let mut slice = slice("a", &[0; 5]);
    for (position, links) in [[1, 2], [2, 3], [1, 3], [2, 4], [5, 6]].iter().enumerate() {
        slice["devices"][position]["attributes"]["links"] = json!({"ints": links});
    }
    let slices = [slice];
    let mut three = claim(&[(3, "numa == 0")]);
    three["constraints"] = json!([{"matchAttribute": "d.io/links"}]);
    assert_eq!(schedule(&mut cluster(&slices), "p", &three), "a0 a1 a3");
    three["constraints"] = json!([{"distinctAttribute": "d.io/links"}]);
    assert_eq!(schedule(&mut cluster(&slices), "p", &three), "a2 a3 a4");
}

#[test]
fn a_device_that_skips_node_operations_needs_a_node_that_declares_the_feature() {
    let mut slice = slice("a", &[0]);
    slice["skipNodeOperations"] = json!(["*"]);
    let cluster = &mut cluster(&[slice]);
    let one = claim(&[(1, "numa == 0")]);
    assert_eq!(schedule(cluster, "p", &one), FULL);
    let mut node = crate::core::tests::node("a", &[]);
    node.features = vec!["DRAOptionalNodeOperations".to_owned()];
    cluster.set_node("a", node);
    assert_eq!(schedule(cluster, "p", &one), "a0");
    let assumed = cluster.devices.assumed.values().next().unwrap();
    let skipped = &results(&assumed.allocation)[0].skip_node_operations;
    assert_eq!(*skipped, Some(vec!["*".to_owned()]));
}

#[test]
fn admin_access_gets_no_share_and_ignores_the_request_policy() {
    let mut slice = slice("a", &[0]);
    let policy = json!({"default": "1", "validValues": ["1"]});
    slice["devices"][0]["allowMultipleAllocations"] = json!(true);
    slice["devices"][0]["capacity"] = json!({"memory": {"value": "3", "requestPolicy": policy}});
    let cluster = &mut cluster(&[slice]);
    let mut admin = claim(&[(1, "numa == 0")]);
    admin["requests"][0]["exactly"]["adminAccess"] = json!(true);
    for (memory, expected) in [("4", FULL), ("2", "a0")] {
        admin["requests"][0]["exactly"]["capacity"] = json!({"requests": {"d.io/memory": memory}});
        assert_eq!(schedule(cluster, "p", &admin), expected);
    }
    let assumed = cluster.devices.assumed.values().next().unwrap();
    let result = &results(&assumed.allocation)[0];
    assert!(result.share_id.is_none() && result.consumed_capacity.is_none());
}
