//! The status that the HorizontalPodAutoscaler controller writes at each API level. No metrics are served here.

use corten_api::level::ApiLevel;
use corten_api::rules::conditions;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler as Hpa;
use serde_json::json;

use crate::harness::{start_at, web};

#[tokio::test]
async fn the_status_names_the_observed_generation_from_level_37() {
    for (level, generation) in [(ApiLevel::V35, None), (ApiLevel::V37, Some(2))] {
        let cluster = start_at(level, |_| {}).await;
        cluster.create::<Deployment>(web("i", 1)).await;
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        let spec = json!({"scaleTargetRef": target, "maxReplicas": 5});
        cluster
            .create::<Hpa>(json!({"metadata": {"name": "h", "namespace": "default"}, "spec": spec}))
            .await;
        cluster
            .merge::<Hpa>("default", "h", json!({"spec": {"minReplicas": 2}}))
            .await;
        let has_scaled = |all: &[Hpa]| {
            all[0]
                .status
                .as_ref()
                .is_some_and(|it| it.desired_replicas == 2)
        };
        let status = cluster
            .wait("scaled", "default", has_scaled)
            .await
            .remove(0)
            .status
            .unwrap();
        assert_eq!(status.observed_generation, generation);
        let at_zero = conditions::find(status.conditions.iter().flatten(), "ScaledToZero");
        assert_eq!(
            at_zero.map(|it| it.status.as_str()),
            generation.map(|_| "False")
        );
    }
}

#[tokio::test]
async fn a_target_whose_kind_is_in_lower_case_is_scaled() {
    let cluster = start_at(ApiLevel::LATEST, |_| {}).await;
    cluster.create::<Deployment>(web("i", 1)).await;
    let target = json!({"apiVersion": "apps/v1", "kind": "deployment", "name": "web"});
    let spec = json!({"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 5});
    cluster
        .create::<Hpa>(json!({"metadata": {"name": "h", "namespace": "default"}, "spec": spec}))
        .await;
    let is_scaled = |all: &[Deployment]| all[0].spec.replicas == Some(2);
    cluster.wait("scaled", "default", is_scaled).await;
}
