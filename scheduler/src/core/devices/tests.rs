//! Allocations on the nodes `a` and `b`. Each pod has one claim of its own name.

use corten_api::rules::devices::results;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, from_value, json};

use super::*;
use crate::core::cluster::Cluster;
use crate::core::place::{Options, place};
use crate::core::pod::PodInfo;

const FULL: &str = "2 cannot allocate all claims";

fn added<K: corten_client::object::Object>(name: &str, spec: Value) -> Change<K> {
    Change::Added(Arc::new(
        from_value(json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec})).unwrap(),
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

/// A count of 0 asks for all.
fn subrequest(name: &str, count: u8, condition: &str) -> Value {
    let expression = format!("device.attributes[device.driver].{condition}");
    json!({"name": name, "deviceClassName": "c", "count": count, "selectors": [{"cel": {"expression": expression}}]})
}

fn claim(requests: &[(u8, &str)]) -> Value {
    let request = |&(count, condition): &(u8, &str)| json!({"name": condition, "exactly": subrequest("", count, condition)});
    json!({"requests": requests.iter().map(request).collect::<Value>()})
}

/// The names of the assumed devices, or the summary of why there are none.
fn schedule(cluster: &mut Cluster, name: &str, devices: &Value) -> String {
    cluster
        .devices
        .apply(Update::Claim(added(name, json!({"devices": devices}))));
    let spec =
        json!({"containers": [], "resourceClaims": [{"name": "x", "resourceClaimName": name}]});
    let pod = Arc::new(PodInfo::read(added(name, spec).object()));
    match place(
        cluster,
        &pod,
        &Options::default(),
        &mut StdRng::seed_from_u64(0),
    ) {
        Ok(slot) => {
            let reservations = filter::reservations(cluster, &pod, slot).unwrap();
            cluster.devices.assume(name, &reservations);
            Vec::from_iter(
                results(&reservations[0].allocation)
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
    let (cluster, one) = (
        &mut cluster(&[slice("a", &[0])]),
        claim(&[(1, "numa == 0")]),
    );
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
    let (cluster, all) = (
        &mut cluster(&[slice("a", &[0, 0])]),
        claim(&[(0, "numa == 0")]),
    );
    let mut admin = all.clone();
    admin["requests"][0]["exactly"]["adminAccess"] = json!(true);
    assert_eq!(schedule(cluster, "p", &admin), "a0 a1");
    assert_eq!(schedule(cluster, "q", &claim(&[(1, "numa == 0")])), "a0");
    assert_eq!(schedule(cluster, "r", &all), FULL);
    assert_eq!(schedule(cluster, "s", &admin), "a0 a1");
}

#[test]
fn only_the_newest_complete_generation_of_a_drivers_pool_counts() {
    // The driver, generation and slice count of a second slice in the pool `a`.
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
