//! Tests of gang scheduling against a real API server. The pods of the PodGroup `g` are `g-0`, `g-1`, ..., and request
//! one CPU each.

use corten_api::rules::pod_group;
use k8s_openapi::api::scheduling::v1beta1::PodGroup;

use super::*;

impl Cluster {
    async fn gang(&self, name: &str, min_count: usize, mut spec: Value) {
        spec["schedulingPolicy"] = json!({"gang": {"minCount": min_count}});
        self.add::<PodGroup>(name, json!({"spec": spec})).await;
    }

    async fn members(&self, group: &str, numbers: std::ops::Range<usize>, mut spec: Value) {
        spec["schedulingGroup"] = json!({"podGroupName": group});
        for number in numbers {
            self.pod_with(&format!("{group}-{number}"), "1", spec.clone())
                .await;
        }
    }

    /// How many pods of the group have a node.
    async fn bound_in(&self, group: &str) -> usize {
        let pods = self
            .admin
            .list::<Pod>(&ListOptions::namespace("default"))
            .await
            .expect("pods");
        let bound = pods
            .items
            .iter()
            .filter(|pod| pod.spec.iter().any(|spec| spec.node_name.is_some()));
        bound.filter(|it| pod_group::of(it) == Some(group)).count()
    }

    /// Waits for the group's condition to have this reason, and a message with `text`.
    async fn group_is(&self, name: &str, reason: &str, text: &str) {
        self.until(&format!("{name} is {reason}: {text}"), async |admin| {
            let group: PodGroup = admin.get("default", name).await.ok()?;
            let condition = pod_group::scheduled(&group)?;
            assert_eq!(condition.status == "True", condition.reason == "Scheduled");
            (condition.reason == reason && condition.message.contains(text)).then_some(())
        })
        .await;
    }

    /// Waits until the scheduler has attempted all existing pods, by creating the pod `name` and waiting until it is
    /// bound.
    async fn settle(&self, name: &str) {
        self.pod(name, "0", None).await;
        self.bound(name).await;
    }

    async fn remove(&self, name: &str) {
        let now = DeleteOptions::default().grace(0);
        self.admin
            .delete::<Pod>("default", name, &now)
            .await
            .expect("gone");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gang_waits_for_its_group_its_pods_and_room_for_all_of_them() {
    let cluster = Cluster::start().await;
    cluster.node("n1", "2").await;
    cluster.members("g", 0..2, json!({})).await;
    cluster.settle("first").await;
    cluster.gang("g", 3, json!({})).await;
    cluster.settle("second").await;
    assert_eq!(cluster.why_unschedulable("g-0").await, None);
    cluster.members("g", 2..3, json!({})).await;
    let summary =
        "minCount (3) cannot be satisfied: 2 scheduled, 0 remaining; pod g-2 does not fit";
    cluster
        .unschedulable("g-0", &["minCount (3) cannot be satisfied: see podgroup/g"])
        .await;
    cluster
        .unschedulable("g-2", &[summary, "1 Insufficient cpu"])
        .await;
    cluster
        .group_is("g", "Unschedulable", "n1 (cpu wants 1, free 0 of 2)")
        .await;
    assert_eq!(cluster.bound_in("g").await, 0);
    // The gang reserves no room while it waits, so another pod fits.
    cluster.pod("other", "2", None).await;
    cluster.bound("other").await;
    cluster.node("n2", "3").await;
    cluster.group_is("g", "Scheduled", "").await;
    assert_eq!(cluster.bound_in("g").await, 3);

    // A pod beyond `minCount` is scheduled on its own, and the PodGroup's condition stays true.
    cluster.members("g", 3..4, json!({})).await;
    cluster.unschedulable("g-3", &["0/2 nodes"]).await;
    cluster.remove("other").await;
    cluster.bound("g-3").await;
    cluster.group_is("g", "Scheduled", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gang_starts_when_its_min_count_is_lowered_or_its_last_gate_is_removed() {
    let cluster = Cluster::start().await;
    cluster.node("n1", "4").await;
    for name in ["few", "gated"] {
        cluster.gang(name, 2, json!({})).await;
        cluster.members(name, 0..1, json!({})).await;
    }
    cluster
        .members("gated", 1..2, json!({"schedulingGates": [{"name": "a"}]}))
        .await;
    cluster.settle("marker").await;
    assert_eq!(
        cluster.bound_in("few").await + cluster.bound_in("gated").await,
        0
    );
    let lower = Patch::Merge(json!({"spec": {"schedulingPolicy": {"gang": {"minCount": 1}}}}));
    cluster
        .admin
        .patch::<PodGroup>("default", "few", &lower)
        .await
        .expect("lowered");
    cluster.group_is("few", "Scheduled", "").await;
    let open = Patch::Merge(json!({"spec": {"schedulingGates": null}}));
    cluster
        .admin
        .patch::<Pod>("default", "gated-1", &open)
        .await
        .expect("opened");
    cluster.group_is("gated", "Scheduled", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gangs_whose_pods_arrive_in_turns_do_not_block_each_other() {
    let cluster = Cluster::start().await;
    cluster.node("n1", "4").await;
    for number in 0..3 {
        for name in ["a", "b"] {
            cluster.members(name, number..number + 1, json!({})).await;
        }
    }
    cluster.gang("a", 3, json!({})).await;
    cluster.group_is("a", "Scheduled", "").await;
    cluster.gang("b", 3, json!({})).await;
    cluster.group_is("b", "Unschedulable", "1 scheduled").await;
    assert_eq!(cluster.bound_in("b").await, 0);
    for pod in ["a-0", "a-1"] {
        cluster.remove(pod).await;
    }
    cluster.group_is("b", "Scheduled", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gang_preempts_a_whole_group_and_starts_when_all_victims_are_gone() {
    let cluster = Cluster::start().await;
    let class = json!({"metadata": {"name": "high"}, "value": 1000});
    cluster
        .admin
        .create(&object::<PriorityClass>(class))
        .await
        .expect("a class");
    cluster.node("n1", "3").await;
    cluster
        .gang("low", 3, json!({"disruptionMode": {"all": {}}}))
        .await;
    cluster.members("low", 0..3, json!({})).await;
    cluster.group_is("low", "Scheduled", "").await;
    let high = json!({"priorityClassName": "high"});
    cluster.gang("high", 2, high.clone()).await;
    cluster.members("high", 0..2, high).await;
    for victim in ["low-0", "low-1", "low-2"] {
        assert!(
            cluster
                .event("Preempted", victim)
                .await
                .starts_with("Preempted by podgroup ")
        );
    }
    cluster.remove("low-0").await;
    cluster.pod("other", "1", None).await;
    cluster.unschedulable("other", &["Insufficient cpu"]).await;
    assert_eq!(cluster.bound_in("high").await, 0);
    cluster.remove("low-1").await;
    cluster.group_is("high", "Scheduled", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_with_another_priority_than_their_group_are_refused() {
    let cluster = Cluster::start().await;
    cluster.node("n1", "4").await;
    cluster.gang("g", 2, json!({})).await;
    cluster.members("g", 0..1, json!({})).await;
    cluster
        .members(
            "g",
            1..2,
            json!({"priorityClassName": "system-node-critical"}),
        )
        .await;
    cluster
        .group_is("g", "SchedulerError", r#"got 2000001000 ("g-1") and 0"#)
        .await;
    assert_eq!(cluster.bound_in("g").await, 0);
    cluster.remove("g-1").await;
    cluster.members("g", 2..3, json!({})).await;
    cluster.group_is("g", "Scheduled", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_first_completes_a_gang_that_is_bound_in_part() {
    let cluster = Cluster::with_schedulers(&[]).await;
    cluster.node("n1", "3").await;
    cluster.pod("earlier", "1", None).await;
    cluster.gang("g", 3, json!({})).await;
    cluster.members("g", 0..1, json!({"nodeName": "n1"})).await;
    cluster.members("g", 1..3, json!({})).await;
    cluster.start_scheduler(true);
    cluster.group_is("g", "Scheduled", "").await;
    cluster
        .unschedulable("earlier", &["Insufficient cpu"])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_whose_binding_is_refused_keeps_its_node_for_its_gang() {
    use k8s_openapi::api::admissionregistration::v1::{
        ValidatingAdmissionPolicy as Policy, ValidatingAdmissionPolicyBinding as Binding,
    };
    let cluster = Cluster::start().await;
    cluster.node("n1", "2").await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods/binding", "serviceaccounts"]});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "request.name != 'g-1'"}]});
    let policy = json!({"metadata": {"name": "p"}, "spec": spec});
    cluster
        .admin
        .create(&object::<Policy>(policy))
        .await
        .expect("a policy");
    let binding = json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    cluster
        .admin
        .create(&object::<Binding>(binding))
        .await
        .expect("a binding");
    let probe: ServiceAccount =
        object(json!({"metadata": {"namespace": "default", "name": "g-1"}}));
    cluster
        .until("the policy holds", async |admin| {
            admin
                .create(&probe)
                .await
                .err()
                .filter(|it| it.to_string().contains("denied"))
        })
        .await;

    cluster.gang("g", 2, json!({})).await;
    cluster.members("g", 0..2, json!({})).await;
    cluster.event_with("binding to n1 was refused").await;
    cluster.pod("other", "1", None).await;
    cluster.unschedulable("other", &["Insufficient cpu"]).await;
    cluster
        .admin
        .delete::<Binding>("", "p", &DeleteOptions::default())
        .await
        .expect("deleted");
    cluster.group_is("g", "Scheduled", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_pod_of_a_gang_is_bound_until_the_devices_of_all_are_ready() {
    let cluster = Cluster::start().await;
    cluster.offer(json!([{"name": "x", "bindingConditions": ["Ready"], "bindingFailureConditions": ["Failed"]}])).await;
    cluster.claim("shared", json!({})).await;
    cluster.gang("g", 3, json!({})).await;
    cluster
        .members(
            "g",
            0..2,
            json!({"resourceClaims": [{"name": "x", "resourceClaimName": "shared"}]}),
        )
        .await;
    cluster.members("g", 2..3, json!({})).await;
    for pod in ["g-0", "g-1"] {
        cluster.event("BindingConditionsPending", pod).await;
    }
    // The pod `g-3` joins the gang while the others are assumed but still wait for their devices. It must not be bound
    // yet, because assumed pods do not count as bound.
    cluster.members("g", 3..4, json!({})).await;
    cluster.settle("marker").await;
    assert_eq!(cluster.bound_in("g").await, 0);
    cluster.report("shared", "Ready").await;
    for number in 0..4 {
        cluster.bound(&format!("g-{number}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gang_that_loses_a_pod_at_its_barrier_binds_none_and_frees_its_devices() {
    let cluster = Cluster::start().await;
    cluster.offer(json!([{"name": "x", "bindingConditions": ["Ready"], "bindingFailureConditions": ["Failed"]}])).await;
    cluster.claim("slow", json!({})).await;
    cluster.gang("g", 2, json!({})).await;
    cluster
        .members(
            "g",
            0..1,
            json!({"resourceClaims": [{"name": "x", "resourceClaimName": "slow"}]}),
        )
        .await;
    cluster.members("g", 1..2, json!({})).await;
    cluster.event("BindingConditionsPending", "g-0").await;
    cluster.remove("g-1").await;
    cluster.settle("marker").await;
    cluster.report("slow", "Ready").await;
    cluster
        .event_with("another pod of its group has failed: it was deleted")
        .await;
    cluster
        .until("the device is free", async |_| {
            cluster.device_of("slow").await.is_none().then_some(())
        })
        .await;
    assert_eq!(cluster.bound_in("g").await, 0);
}
