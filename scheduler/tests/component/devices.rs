//! Tests of the scheduler with DRA devices. The devices are of the class `c` and in the pool `p`, which every node
//! reaches. The test plays their driver.

use corten_api::rules::devices::{allocated_devices, allocation, extended};
use corten_client::object::Object;
use k8s_openapi::api::resource::v1::{
    DeviceClass, DeviceRequestAllocationResult, DeviceTaintRule, ResourceClaim, ResourceSlice,
};

use super::*;

const FULL: &[&str] = &["cannot allocate all claims"];

impl Cluster {
    pub(super) async fn add<K: Object>(&self, name: &str, mut body: Value) {
        let is_global = K::KIND.starts_with("Device") || K::KIND == "ResourceSlice";
        body["metadata"] = json!({"name": name, "namespace": (!is_global).then_some("default")});
        self.admin
            .create(&object::<K>(body))
            .await
            .expect("created");
    }

    pub(super) async fn claim(&self, name: &str, mut exactly: Value) {
        exactly["deviceClassName"] = json!("c");
        let spec = json!({"devices": {"requests": [{"name": "r", "exactly": exactly}]}});
        self.add::<ResourceClaim>(name, json!({"spec": spec})).await;
    }

    /// Publishes `devices` in the pool `p`, and adds the DeviceClass `c` and the node `a`. The pool has one shared
    /// counter, `s/cores`, with the value 1.
    pub(super) async fn offer(&self, devices: Value) {
        self.node("a", "4").await;
        self.add::<DeviceClass>("c", json!({"spec": {}})).await;
        let sets = json!([{"name": "s", "counters": {"cores": {"value": "1"}}}]);
        for (name, key, content) in [("one", "devices", devices), ("two", "sharedCounters", sets)] {
            let spec = json!({"driver": "d.io", "allNodes": true, "pool": {"name": "p", "resourceSliceCount": 2}, key: content});
            self.add::<ResourceSlice>(name, json!({"spec": spec})).await;
        }
    }

    async fn pod_with_claim(&self, name: &str, exactly: Value) {
        self.claim(name, exactly).await;
        let claims = json!({"resourceClaims": [{"name": "x", "resourceClaimName": name}]});
        self.pod_with(name, "1m", claims).await;
    }

    async fn pod_asking(&self, name: &str, resource: &str) {
        self.pod_with(
            name,
            "1m",
            json!({"resources": {"limits": {resource: "1"}}}),
        )
        .await;
    }

    pub(super) async fn device_of(&self, claim: &str) -> Option<DeviceRequestAllocationResult> {
        allocated_devices(&self.admin.get("default", claim).await.ok()?)
            .first()
            .cloned()
    }

    pub(super) async fn event_with(&self, text: &str) {
        self.until(text, async |admin| {
            let events = admin.list::<Event>(&ListOptions::default()).await.ok()?;
            events
                .items
                .into_iter()
                .find(|event| event.message.iter().any(|message| message.contains(text)))
        })
        .await;
    }

    pub(super) async fn report(&self, claim: &str, type_: &str) {
        let device = self
            .until("it is allocated", async |_| self.device_of(claim).await)
            .await
            .device;
        let condition = json!({"type": type_, "status": "True", "reason": "Test", "lastTransitionTime": "2025-01-01T00:00:00Z"});
        let status = json!({"devices": [{"driver": "d.io", "pool": "p", "device": device, "conditions": [condition]}]});
        assert_eq!(claim_status::write(&self.admin, claim, status).await, "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_whose_claim_does_not_exist_gets_an_event_and_no_condition() {
    let cluster = Cluster::start().await;
    cluster.offer(json!([{"name": "x"}])).await;
    let claims = json!({"resourceClaims": [{"name": "x", "resourceClaimName": "late"}]});
    cluster.pod_with("p", "1m", claims).await;
    // The scheduler writes a condition before the event, so once the event is there, the missing condition is
    // conclusive.
    cluster
        .event_with(r#"resourceclaim "late" not found"#)
        .await;
    assert_eq!(cluster.why_unschedulable("p").await, None);
    cluster.claim("late", json!({})).await;
    cluster.bound("p").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_keeps_devices_from_claims_without_a_toleration_until_it_is_deleted() {
    let cluster = Cluster::start().await;
    let spec =
        json!({"deviceSelector": {"pool": "p"}, "taint": {"key": "k", "effect": "NoSchedule"}});
    cluster
        .add::<DeviceTaintRule>("r", json!({"spec": spec}))
        .await;
    cluster.offer(json!([{"name": "x"}, {"name": "y"}])).await;
    cluster
        .pod_with_claim("tolerant", json!({"tolerations": [{"key": "k"}]}))
        .await;
    cluster.bound("tolerant").await;
    assert!(
        cluster
            .device_of("tolerant")
            .await
            .expect("one")
            .tolerations
            .is_some()
    );
    cluster.pod_with_claim("plain", json!({})).await;
    cluster.unschedulable("plain", FULL).await;
    cluster
        .admin
        .delete::<DeviceTaintRule>("", "r", &DeleteOptions::default())
        .await
        .expect("deleted");
    cluster.bound("plain").await;
    for (selector, count) in [("spec.pool.name=p", 2), ("spec.pool.name=q", 0)] {
        let slices = cluster
            .admin
            .list::<ResourceSlice>(&ListOptions::default().fields(selector))
            .await;
        assert_eq!(slices.expect("listed").items.len(), count);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_shares_fill_one_of_two_overlapping_partitions() {
    let cluster = Cluster::start().await;
    let memory = json!({"value": "5Gi", "requestPolicy": {"default": "1Gi", "validRange": {"min": "1Gi", "step": "1Gi"}}});
    let consumed = json!([{"counterSet": "s", "counters": {"cores": {"value": "1"}}}]);
    let device = |name| json!({"name": name, "allowMultipleAllocations": true, "capacity": {"memory": memory}, "consumesCounters": consumed});
    cluster.offer(json!([device("x"), device("y")])).await;
    let request = json!({"capacity": {"requests": {"memory": "1100Mi"}}});
    let mut ids = Vec::new();
    for name in ["p", "q"] {
        cluster.pod_with_claim(name, request.clone()).await;
        cluster.bound(name).await;
        let share = cluster.device_of(name).await.expect("one");
        assert_eq!(
            json!([share.device, share.consumed_capacity]),
            json!(["x", {"memory": "2Gi"}])
        );
        ids.push(share.share_id);
    }
    assert_ne!(ids[0], ids[1]);
    cluster.pod_with_claim("r", request).await;
    cluster.unschedulable("r", FULL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_waits_for_binding_conditions_and_its_claim_is_allocated_again_after_a_failure() {
    let cluster = Cluster::start().await;
    let device = json!({"name": "x", "bindsToNode": true, "bindingConditions": ["Attached"], "bindingFailureConditions": ["Lost"]});
    cluster.offer(json!([device])).await;
    cluster
        .pod_asking("p", &format!("{}c", extended::CLASS_PREFIX))
        .await;
    cluster.event_with("waiting for binding conditions").await;
    // Autoscalers must see that the node is taken while the pod waits.
    let status = cluster.get("p").await.status.expect("a status");
    assert_eq!(status.nominated_node_name.as_deref(), Some("a"));
    let name = extended::status(&cluster.get("p").await)
        .expect("recorded")
        .resource_claim_name
        .clone();
    cluster.report(&name, "Lost").await;
    cluster.event_with("device binding failed").await;
    assert_eq!(cluster.get("p").await.spec.expect("a spec").node_name, None);
    let claim = cluster
        .until("it is allocated again", async |admin| {
            admin
                .get("default", &name)
                .await
                .ok()
                .filter(|it| allocation(it).is_some())
        })
        .await;
    let status = json!(claim.status);
    assert!(
        status["devices"].is_null() && status["allocation"]["nodeSelector"].is_object(),
        "{status}"
    );
    cluster.report(&name, "Attached").await;
    cluster.bound("p").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_class_serves_an_extended_resource_unless_the_node_advertises_it() {
    let cluster = Cluster::start().await;
    cluster.offer(json!([{"name": "x"}])).await;
    cluster.pod_asking("p", "d.io/gpu").await;
    cluster.unschedulable("p", &["Insufficient d.io/gpu"]).await;
    cluster
        .add::<DeviceClass>("gpu", json!({"spec": {"extendedResourceName": "d.io/gpu"}}))
        .await;
    cluster.bound("p").await;
    let status = extended::status(&cluster.get("p").await)
        .cloned()
        .expect("recorded");
    let device = cluster.device_of(&status.resource_claim_name).await;
    assert_eq!(
        device.expect("one").request,
        status.request_mappings[0].request_name
    );

    cluster.pod_asking("q", "d.io/gpu").await;
    cluster.unschedulable("q", FULL).await;
    let plugin = Patch::Merge(json!({"status": {"allocatable": {"d.io/gpu": "2"}}}));
    cluster
        .admin
        .patch_status::<Node>("", "a", &plugin)
        .await
        .expect("advertised");
    cluster.bound("q").await;
    assert_eq!(extended::status(&cluster.get("q").await), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_level_35_claims_work_but_none_is_made_for_an_extended_resource() {
    let cluster = Cluster::at(ApiLevel::V35, &[false]).await;
    cluster.offer(json!([{"name": "x"}])).await;
    cluster
        .pod_asking("p", &format!("{}c", extended::CLASS_PREFIX))
        .await;
    cluster.event_with("upgrade is finalized").await;
    cluster.pod_with_claim("q", json!({})).await;
    cluster.bound("q").await;
    let claims = cluster
        .admin
        .list::<ResourceClaim>(&ListOptions::default())
        .await;
    assert_eq!(claims.expect("listed").items.len(), 1);
    assert_eq!(cluster.get("p").await.spec.expect("a spec").node_name, None);
}
