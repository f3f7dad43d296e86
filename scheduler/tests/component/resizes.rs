//! Tests of preemption for deferred resizes. Each test plays the part of the node agent.

use corten_api::rules::pod::condition;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deferred_resize_preempts_once_its_node_allows_it_and_is_then_reported_to_fit() {
    let cluster = Cluster::start().await;
    let class = json!({"metadata": {"name": "high"}, "value": 1000});
    let class = object::<PriorityClass>(class);
    cluster.admin.create(&class).await.expect("a class");
    cluster.node("n1", "2").await;
    let policy = json!({"disableResizePreemption": ["example.com/test"]});
    let forbid = json!({"spec": {"podPreemptionPolicy": policy}});
    cluster.change_node("n1", forbid).await;
    cluster.pod("low", "1", None).await;
    cluster.bound("low").await;
    // A scheduler that has bound this pod has seen the node's policy, which was set before the label.
    let label = json!({"metadata": {"labels": {"seen": "yes"}}});
    cluster.change_node("n1", label).await;
    let selector = json!({"nodeSelector": {"seen": "yes"}});
    cluster.pod_with("marker", "0", selector).await;
    cluster.bound("marker").await;

    let placed = json!({"priorityClassName": "high", "nodeName": "n1"});
    cluster.pod_with("high", "2", placed).await;
    let deferred = json!({"type": "PodResizePending", "status": "True", "reason": "Deferred"});
    let patch = Patch::Strategic(json!({"status": {"conditions": [deferred]}}));
    cluster
        .admin
        .patch_status::<Pod>("default", "high", &patch)
        .await
        .expect("deferred");
    let why = cluster.event("FailedScheduling", "high").await;
    assert!(why.contains("node had resize preemption disabled"), "{why}");

    let allow = json!({"spec": {"podPreemptionPolicy": null}});
    cluster.change_node("n1", allow).await;
    let preempted = cluster.event("Preempted", "low").await;
    assert!(preempted.ends_with("on node n1"), "{preempted}");
    let now = DeleteOptions::default().grace(0);
    cluster
        .admin
        .delete::<Pod>("default", "low", &now)
        .await
        .expect("gone");
    let reason = cluster
        .until("the resize is reported to fit", async |_| {
            let pod = cluster.get("high").await;
            let evaluation = condition(&pod, "SchedulerEvaluationCompleted")?;
            evaluation.reason.clone()
        })
        .await;
    assert_eq!(reason, "DeferredPodResize");
    assert_eq!(cluster.why_unschedulable("high").await, None);
}
