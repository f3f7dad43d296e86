//! A user who deploys workloads, keeps changing them, and deletes them in the end.
//!
//! A change that fails is not tried again: the invariants judge by what the store holds.

use std::time::Duration;

use corten_client::client::{DeleteOptions, ListOptions, Patch, Propagation};
use corten_client::{Client, Error, PartialObject, Target};
use k8s_openapi::api::core::v1::{Node, Pod};
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Handle, Phase, core, ensure, phase, wait_for_phase};

/// The label of the namespaces that this user has made.
pub(crate) const LABEL: &str = "simulated";
const APP: &str = "app";

fn apps(resource: &str) -> Target {
    Target::resource("apps", "v1", resource).in_namespace(APP)
}

fn jobs() -> Target {
    Target::resource("batch", "v1", "jobs").in_namespace(APP)
}

fn namespace(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {LABEL: ""}}})
}

fn template(name: &str, command: &[&str]) -> Value {
    json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [
        {"name": "main", "image": "example.test/app:1", "command": command}]}})
}

fn workload(name: &str, replicas: Option<u32>) -> Value {
    let mut object = json!({"metadata": {"name": name}, "spec": {
        "selector": {"matchLabels": {"app": name}}, "template": template(name, &["serve"])}});
    if let Some(replicas) = replicas {
        object["spec"]["replicas"] = json!(replicas);
    }
    object
}

fn service(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"selector": {"app": name}, "ports": [{"port": 80}]}})
}

pub(crate) async fn run(client: Client, shared: Handle) {
    deploy(&client).await;
    wait_for_phase(&shared, Phase::Faults).await;
    for step in 0.. {
        sleep(Duration::from_millis(rand::random_range(1_000..20_000))).await;
        if phase(&shared) != Phase::Faults {
            break;
        }
        if let Err(error) = change(&client, step).await {
            tracing::info!(%error, "a change failed");
        }
    }
    wait_for_phase(&shared, Phase::Teardown).await;
    let (all, own) = (core("namespaces", ""), ListOptions::default().labels(LABEL));
    for item in client
        .list_raw(&all, &own)
        .await
        .expect("the cluster is healed")
        .items
    {
        let object: PartialObject = serde_json::from_slice(&item).expect("a namespace");
        let target = all.clone().named(&object.metadata.name.unwrap_or_default());
        // It may be terminating already.
        let _ = client.delete_raw(&target, &DeleteOptions::default()).await;
    }
}

async fn deploy(client: &Client) {
    ensure(client, &core("namespaces", ""), namespace(APP)).await;
    let secret = json!({"metadata": {"name": "web"}, "stringData": {"KEY": "value"}});
    ensure(client, &core("secrets", APP), secret).await;
    let mut web = workload("web", Some(3));
    web["spec"]["template"]["spec"]["containers"][0]["envFrom"] =
        json!([{"secretRef": {"name": "web"}}]);
    ensure(client, &apps("deployments"), web).await;
    ensure(client, &apps("statefulsets"), workload("db", Some(2))).await;
    ensure(client, &apps("daemonsets"), workload("logs", None)).await;
    for name in ["web", "db"] {
        ensure(client, &core("services", APP), service(name)).await;
    }
}

async fn change(client: &Client, step: u32) -> Result<(), Error> {
    let (web, db) = (
        apps("deployments").named("web"),
        apps("statefulsets").named("db"),
    );
    let scale = Patch::Merge(json!({"spec": {"replicas": rand::random_range(1..=4)}}));
    let annotations = json!({"metadata": {"annotations": {"step": step.to_string()}}});
    let roll = Patch::Merge(json!({"spec": {"template": annotations}}));
    match rand::random_range(0..9) {
        0 => client.patch_raw(&web, &scale).await.map(drop),
        1 => client.patch_raw(&db, &scale).await.map(drop),
        2 => client.patch_raw(&web, &roll).await.map(drop),
        3 => client.patch_raw(&db, &roll).await.map(drop),
        4 => delete_a_pod(client).await,
        // Always the same one, so that no other node gets the pod CIDR that its pods still use.
        7 => client
            .delete::<Node>("", "node-2", &DeleteOptions::default())
            .await
            .map(drop),
        5 | 6 => replace_the_job(client).await,
        _ => use_a_namespace(client, &format!("temporary-{step}")).await,
    }
}

async fn delete_a_pod(client: &Client) -> Result<(), Error> {
    let pods = client
        .list::<Pod>(&ListOptions::namespace(APP))
        .await?
        .items;
    let name = pods
        .choose(&mut rand::rng())
        .and_then(|pod| pod.metadata.name.clone());
    let Some(name) = name else { return Ok(()) };
    client
        .delete::<Pod>(APP, &name, &DeleteOptions::default())
        .await
        .map(drop)
}

async fn replace_the_job(client: &Client) -> Result<(), Error> {
    let policy = [Propagation::Background, Propagation::Foreground][rand::random_range(0..2)];
    let options = DeleteOptions::default().propagation(policy);
    match client.delete_raw(&jobs().named("batch"), &options).await {
        Err(error) if !error.is_not_found() => return Err(error),
        _ => {}
    }
    let mut template = template("batch", &["sleep", "5"]);
    template["spec"]["restartPolicy"] = json!("Never");
    let job = json!({"metadata": {"name": "batch"}, "spec": {
        "completionMode": "Indexed", "completions": 4, "parallelism": 2, "template": template}});
    client.create_raw(&jobs(), job.to_string()).await.map(drop)
}

/// Fills a new namespace, and deletes it a moment later.
async fn use_a_namespace(client: &Client, name: &str) -> Result<(), Error> {
    client
        .create_raw(&core("namespaces", ""), namespace(name).to_string())
        .await?;
    client
        .create_raw(&core("services", name), service("web").to_string())
        .await?;
    let web = workload("web", Some(1)).to_string();
    client
        .create_raw(&apps("deployments").in_namespace(name), web)
        .await?;
    sleep(Duration::from_millis(rand::random_range(0..3_000))).await;
    let target = core("namespaces", "").named(name);
    client
        .delete_raw(&target, &DeleteOptions::default())
        .await
        .map(drop)
}
