//! Tests of when a pod keeps its nominated node.

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::super::preempt::still_waits;
use super::*;

#[test]
fn a_nomination_is_dropped_when_waiting_cannot_help() {
    let mut cluster = Cluster::new();
    cluster.set_node("n1", node("n1", &[("cpu", "2")]));
    let (big, _) = pod(
        "big",
        &[("cpu", "2"), ("priority", "5"), ("nominated", "n1")],
    );
    cluster.nominate(&big, "n1");
    let waits = |cluster: &mut Cluster| {
        let mut rng = StdRng::seed_from_u64(7);
        let no_fit = place(cluster, &big, &mut rng).expect_err("no room");
        let evicts = preempt(cluster, &big, &no_fit, &[], 0).is_ok();
        (evicts, still_waits(cluster, &big, &no_fit))
    };
    // The victim is terminating, so the pod waits.
    let going = |reason| {
        pod(
            "victim",
            &[("cpu", "1"), ("terminating", ""), ("disrupted", reason)],
        )
        .0
    };
    cluster.add_pod(&going("PreemptionByScheduler"), "n1");
    assert_eq!(waits(&mut cluster), (false, true));
    // A pod that terminates for another reason than preemption may be stuck, so it is no reason to wait.
    cluster.remove_pod("victim");
    cluster.add_pod(&going("EvictionByEvictionAPI"), "n1");
    assert!(!waits(&mut cluster).1);
    // A higher-priority pod took the capacity, so waiting is pointless.
    cluster.remove_pod("victim");
    let (top, _) = pod("top", &[("cpu", "1"), ("priority", "9")]);
    cluster.add_pod(&top, "n1");
    assert_eq!(waits(&mut cluster), (false, false));
    // The nominated node is gone, so the pod stops waiting.
    cluster.remove_pod("top");
    cluster.remove_node("n1");
    assert_eq!(waits(&mut cluster), (false, false));
}
