//! Tests of StatefulSet updates: which pods are replaced when the template changes, and from which revision new pods
//! are created.

use serde_json::{Value, json};

use super::super::*;
use super::fixtures::*;

/// Builds the pods `web-0`, `web-1` and so on from entries of the form `revision` or `revision:state`. The default
/// state is `up`.
fn of(revisions: &[&str]) -> Vec<Pod> {
    let pods = revisions.iter().enumerate();
    pods.map(|(index, text)| {
        let (revision, state) = text.split_once(':').unwrap_or((text, "up"));
        pod(&format!("web-{index}"), revision, state)
    })
    .collect()
}

fn rolling(partition: i32, max_unavailable: Value) -> Value {
    let rolling = json!({"partition": partition, "maxUnavailable": max_unavailable});
    json!({"type": "RollingUpdate", "rollingUpdate": rolling})
}

#[test]
fn outdated_pods_are_replaced_highest_ordinal_first() {
    let old = ["r1", "r1", "r1"];
    for (strategy, pods, expected) in [
        (rolling(0, json!(1)), of(&old), vec!["delete pods d/web-2"]),
        (
            rolling(0, json!(1)),
            of(&["r1", "r1", "r2"]),
            vec!["delete pods d/web-1"],
        ),
        // `maxUnavailable` is 1 and one pod is already unavailable, so no further pod is deleted.
        (rolling(0, json!(1)), of(&["r1", "r1", "r2:going"]), vec![]),
        (
            rolling(0, json!(1)),
            of(&["r1", "r1", "r2:starting"]),
            vec![],
        ),
        (rolling(2, json!(1)), of(&["r1", "r1", "r2"]), vec![]),
        (rolling(2, json!(1)), of(&old), vec!["delete pods d/web-2"]),
        (rolling(3, json!(1)), of(&old), vec![]),
        (
            rolling(0, json!(2)),
            of(&old),
            vec!["delete pods d/web-2", "delete pods d/web-1"],
        ),
        (
            rolling(0, json!("70%")),
            of(&old),
            vec!["delete pods d/web-2", "delete pods d/web-1"],
        ),
        // A `maxUnavailable` percentage that rounds down to zero still allows one pod.
        (
            rolling(0, json!("10%")),
            of(&old),
            vec!["delete pods d/web-2"],
        ),
        (
            json!({"type": "RollingUpdate", "rollingUpdate": null}),
            of(&old),
            vec!["delete pods d/web-2"],
        ),
        (
            json!({"type": "OnDelete", "rollingUpdate": null}),
            of(&old),
            vec![],
        ),
    ] {
        let set = set(json!({"spec": {"updateStrategy": strategy.clone()}}));
        assert_eq!(summarize(&plan(set, pods)), expected, "{strategy}");
    }
}

#[test]
fn broken_pods_do_not_keep_the_update_from_a_parallel_set() {
    for (max, pods, expected) in [
        // Outdated pods that are already unavailable are all deleted, whatever `maxUnavailable` is.
        (
            1,
            of(&["r1:starting", "r1:starting", "r2:starting"]),
            vec!["delete pods d/web-1", "delete pods d/web-0"],
        ),
        (
            1,
            of(&["r1", "r1:starting", "r1"]),
            vec!["delete pods d/web-1"],
        ),
        (1, of(&["r2:starting", "r1", "r1"]), vec![]),
        (1, of(&["r1", "r1", "r1:going"]), vec![]),
        // With a higher `maxUnavailable`, available pods are deleted only as long as the total of unavailable pods
        // stays within that limit.
        (
            2,
            of(&["r1", "r1:starting", "r1"]),
            vec!["delete pods d/web-1", "delete pods d/web-2"],
        ),
        (
            2,
            of(&["r1:starting"; 3]),
            vec![
                "delete pods d/web-2",
                "delete pods d/web-1",
                "delete pods d/web-0",
            ],
        ),
        (
            2,
            of(&["r1:starting", "r1", "r2:starting"]),
            vec!["delete pods d/web-0"],
        ),
        (2, of(&["r1", "r2:starting", "r2:starting"]), vec![]),
        (
            3,
            of(&["r1", "r1", "r2:starting"]),
            vec!["delete pods d/web-1", "delete pods d/web-0"],
        ),
        // An update broke the first pod that it replaced and was rolled back. The broken pod is replaced although it is
        // not ready.
        (
            1,
            of(&["r2", "r2", "r1:starting"]),
            vec!["delete pods d/web-2"],
        ),
        (
            1,
            of(&["r2:starting", "r2", "r1:starting"]),
            vec!["delete pods d/web-2"],
        ),
        // A pod that is both failed and outdated is deleted only once.
        (
            3,
            of(&["r2", "r2", "r1:failed"]),
            vec!["delete pods d/web-2"],
        ),
    ] {
        let spec =
            json!({"podManagementPolicy": "Parallel", "updateStrategy": rolling(0, json!(max))});
        let set = set(json!({"spec": spec}));
        assert_eq!(
            summarize(&plan(set, pods.clone())),
            expected,
            "{max} {pods:?}"
        );
    }
}

#[test]
fn scaling_comes_before_updating() {
    let pods = of(&["r1", "r1", "r1", "r1"]);
    assert_eq!(
        summarize(&plan(set(json!({})), pods)),
        ["delete pods d/web-3"]
    );
}

#[test]
fn below_the_partition_pods_stay_what_they_were() {
    for (strategy, current_replicas, expected) in [
        (rolling(1, json!(1)), 0, ["r1 v1", "r2 v2", "r2 v2"]),
        (rolling(0, json!(1)), 3, ["r2 v2", "r2 v2", "r2 v2"]),
        (
            json!({"type": "RollingUpdate", "rollingUpdate": null}),
            2,
            ["r1 v1", "r1 v1", "r2 v2"],
        ),
        (
            json!({"type": "OnDelete", "rollingUpdate": null}),
            2,
            ["r2 v2", "r2 v2", "r2 v2"],
        ),
    ] {
        let set = set(json!({
            "spec": {"podManagementPolicy": "Parallel", "updateStrategy": strategy.clone()},
            "status": {"currentReplicas": current_replicas},
        }));
        let plan = plan(set, vec![]);
        let created = plan.actions.iter().filter_map(|action| match action {
            Action::Create { object, .. } => Some(format!(
                "{} {}",
                object["metadata"]["labels"]["controller-revision-hash"]
                    .as_str()
                    .unwrap_or_default(),
                object["spec"]["containers"][0]["image"]
                    .as_str()
                    .unwrap_or_default()
            )),
            _ => None,
        });
        assert_eq!(created.collect::<Vec<_>>(), expected, "{strategy}");
    }
}

#[test]
fn an_undo_uses_the_old_revision_again() {
    let template = json!({"spec": {"containers": [{"name": "c", "image": "v1"}]}});
    let undone = set(json!({"spec": {"template": template}, "status": {"currentRevision": "r2"}}));
    let plan = plan(undone, row(&["up", "up", "up"]));
    assert_eq!(
        summarize(&plan),
        ["patch controllerrevisions.apps d/r1", "delete pods d/web-2"]
    );
    assert_eq!(status(&plan)["updateRevision"], json!("r1"));
}

#[test]
fn history_keeps_used_revisions_plus_the_limit() {
    let revisions = || {
        let old =
            (1..5).map(|number| revision(&format!("o{number}"), number, &format!("o{number}")));
        let mut all: Vec<_> = old.collect();
        all.push(revision("r1", 5, "v1"));
        all.push(revision("r2", 6, "v2"));
        all
    };
    let pods = || vec![pod("web-0", "o2", "starting")];
    for (limit, expected) in [
        (10, vec![]),
        (
            1,
            vec![
                "delete controllerrevisions.apps d/o1",
                "delete controllerrevisions.apps d/o3",
            ],
        ),
        (
            0,
            vec![
                "delete controllerrevisions.apps d/o1",
                "delete controllerrevisions.apps d/o3",
                "delete controllerrevisions.apps d/o4",
            ],
        ),
    ] {
        let set = set(json!({"spec": {"revisionHistoryLimit": limit}}));
        let plan = plan_of(&controller(set, pods(), vec![], revisions()));
        assert_eq!(summarize(&plan), expected, "{limit}");
    }
}

#[test]
fn a_terminating_set_counts_its_pods_after_its_revisions_are_gone() {
    let going =
        set(json!({"metadata": {"deletionTimestamp": NOW}, "status": {"updateRevision": "r2"}}));
    let plan = plan_of(&controller(going, row(&["going"]), vec![], vec![]));
    assert!(summarize(&plan).is_empty());
    assert_eq!(status(&plan)["replicas"], 1);
}

#[test]
fn an_on_delete_update_is_complete_once_all_pods_are_new_and_ready() {
    for (last, current) in [("r1", "r1"), ("r2:starting", "r1"), ("r2", "r2")] {
        let strategy = json!({"type": "OnDelete", "rollingUpdate": null});
        let set =
            set(json!({"spec": {"updateStrategy": strategy}, "status": {"currentRevision": "r1"}}));
        let plan = plan(set, of(&["r2", "r2", last]));
        assert_eq!(status(&plan)["currentRevision"], current, "{last}");
    }
}

#[test]
fn max_unavailable_counts_only_the_pods_from_the_partition_upwards() {
    for (max, pods) in [
        (json!(1), of(&["r1:starting", "r1", "r1"])),
        (json!("70%"), of(&["r1", "r1", "r1"])),
    ] {
        let spec = json!({"podManagementPolicy": "Parallel", "updateStrategy": rolling(1, max)});
        let plan = plan(set(json!({"spec": spec})), pods);
        assert_eq!(summarize(&plan), ["delete pods d/web-2"]);
    }
}

fn recreating(current_revision: &str) -> StatefulSet {
    let strategy = json!({"type": "Recreate", "rollingUpdate": null});
    set(
        json!({"spec": {"updateStrategy": strategy}, "status": {"currentRevision": current_revision}}),
    )
}

#[test]
fn recreate_deletes_all_old_pods_before_it_creates_a_new_one() {
    const DELETING: &str = "Deleting old revision pods";
    const WAITING: &str = "Waiting for new-revision pods to be created";
    for (pods, expected, message) in [
        (
            of(&["r1:starting", "r2", "r1:going", "r1"]),
            vec!["delete pods d/web-0", "delete pods d/web-3"],
            DELETING,
        ),
        (vec![pod("web-2", "r1", "going")], vec![], DELETING),
        (vec![], vec!["create pods d/web-0"], WAITING),
        (of(&["r2:starting"]), vec![], WAITING),
        (of(&["r2"; 3]), vec![], "All pods recreated successfully"),
    ] {
        let plan = plan(recreating("r1"), pods);
        assert_eq!(summarize(&plan), expected);
        let condition = &status(&plan)["conditions"][0];
        assert_eq!(condition["type"], "Progressing");
        assert_eq!(condition["message"], message);
    }
}

#[test]
fn recreate_reports_no_progress_before_the_first_update() {
    for pods in [vec![], of(&["r2"; 3])] {
        let status = status(&plan(recreating("r2"), pods));
        assert!(status.is_object() && status["conditions"].is_null());
    }
}

#[test]
fn a_name_with_a_leading_zero_or_a_huge_ordinal_is_not_a_member() {
    for (name, expected) in [
        ("web-0", true),
        ("web-10", true),
        ("web-01", false),
        ("web-99999999999", false),
    ] {
        let is_member = identity::is_member(&set(json!({})), &pod(name, "r2", "up"));
        assert_eq!(is_member, expected, "{name}");
    }
}
