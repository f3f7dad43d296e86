//! Tests of a scheduler that has several profiles from a `KubeSchedulerConfiguration`.

use corten_api::rules::keys::SCHEDULER_PROFILES;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Service;

use super::*;

const FILE: &str = "
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
profiles:
- schedulerName: default-scheduler
- schedulerName: gentle
  plugins:
    postFilter:
      disabled: [{name: DefaultPreemption}]
- schedulerName: zoned
  pluginConfig:
  - name: PodTopologySpread
    args:
      defaultingType: List
      defaultConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule}]
";

/// Starts a scheduler with the profiles of `FILE`. It reads the file before this returns.
fn start_with_profiles(cluster: &Cluster) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, FILE).expect("written");
    cluster.start_scheduler_with(Config {
        kube_scheduler_config_file: Some(file.path().to_owned()),
        ..Config::default()
    });
}

#[tokio::test]
async fn each_pod_is_scheduled_and_reported_by_its_profile() {
    let cluster = Cluster::with_schedulers(&[]).await;
    start_with_profiles(&cluster);
    let class = json!({"metadata": {"name": "high"}, "value": 10});
    cluster
        .admin
        .create(&object::<PriorityClass>(class))
        .await
        .expect("a class");
    cluster.node("a", "1").await;
    cluster
        .pod_with("foreign", "0", json!({"schedulerName": "other"}))
        .await;
    cluster.pod("low", "1", None).await;
    cluster.bound("low").await;
    let gentle = json!({"schedulerName": "gentle", "priorityClassName": "high"});
    cluster.pod_with("high", "1", gentle).await;
    let why = cluster.unschedulable("high", &["Insufficient cpu"]).await;
    assert!(!why.contains("preemption"), "{why}");
    assert_eq!(cluster.get("low").await.metadata.deletion_timestamp, None);
    assert_eq!(
        cluster
            .get("foreign")
            .await
            .spec
            .and_then(|spec| spec.node_name),
        None
    );

    let events = cluster
        .admin
        .list::<Event>(&ListOptions::namespace("default"))
        .await;
    let mut events = events.expect("events").items.into_iter();
    let event = events.find(|event| event.involved_object.name.as_deref() == Some("high"));
    assert_eq!(
        event.and_then(|event| event.source?.component).as_deref(),
        Some("gentle")
    );
    let lease: Lease = cluster
        .admin
        .get("kube-system", "kube-scheduler")
        .await
        .expect("the Lease");
    let annotations = lease.metadata.annotations.expect("annotations");
    assert_eq!(
        annotations[SCHEDULER_PROFILES],
        "default-scheduler,gentle,zoned"
    );
}

#[tokio::test]
async fn a_default_constraint_ends_with_the_service_that_it_came_from() {
    let cluster = Cluster::with_schedulers(&[]).await;
    cluster.node("a", "1").await;
    let service = json!({"metadata": {"namespace": "default", "name": "web"},
        "spec": {"clusterIP": "None", "selector": {"app": "web"}}});
    cluster
        .admin
        .create(&object::<Service>(service))
        .await
        .expect("a Service");
    let pod = json!({"metadata": {"namespace": "default", "name": "web", "labels": {"app": "web"}},
        "spec": {"schedulerName": "zoned", "containers": [{"name": "c", "image": "pause"}]}});
    cluster
        .admin
        .create(&object::<Pod>(pod))
        .await
        .expect("a pod");
    start_with_profiles(&cluster);
    cluster
        .unschedulable("web", &["missing required label"])
        .await;
    let options = DeleteOptions::default();
    cluster
        .admin
        .delete::<Service>("default", "web", &options)
        .await
        .expect("deleted");
    assert_eq!(cluster.bound("web").await, "a");
}
