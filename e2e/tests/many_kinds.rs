//! A cluster with more kinds than the controllers can watch on one connection to the API server.

use anyhow::{Result, ensure};
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::wait::eventually;
use serde_json::json;

/// As many definitions as a few providers of Crossplane bring.
const KINDS: usize = 400;

#[test]
#[ignore = "make e2e SUITE=many_kinds"]
fn the_controllers_serve_each_of_hundreds_of_custom_kinds() -> Result<()> {
    let cluster = Cluster::start("kinds", 1, 1)?;
    cluster.kubectl_with(
        &["create", "-f", "-"],
        &String::from_iter((0..KINDS).map(definition)),
    )?;

    step("the garbage collector deletes an object of each kind with its owner");
    cluster.kubectl(&["create", "configmap", "owner"])?;
    let uid = cluster.field("configmap", "owner", "/metadata/uid")?;
    let objects = String::from_iter((0..KINDS).map(|number| object(number, &uid)));
    eventually("all kinds are served", || cluster.apply(&objects))?;
    let count = || {
        Ok::<_, anyhow::Error>(
            cluster
                .kubectl(&["get", "things", "-o", "name"])?
                .lines()
                .count(),
        )
    };
    ensure!(count()? == KINDS);
    cluster.kubectl(&["delete", "configmap", "owner"])?;
    eventually("the objects are collected", || {
        let left = count()?;
        ensure!(left == 0, "{left} are left");
        Ok(())
    })?;

    step("the other controllers still get their requests through");
    cluster.kubectl(&["create", "namespace", "shop"])?;
    eventually("the account", || {
        cluster.kubectl(&["-n", "shop", "get", "serviceaccount", "default"])
    })?;
    cluster
        .kubectl(&["delete", "namespace", "shop", "--timeout=120s"])
        .map(drop)
}

fn definition(number: usize) -> String {
    let plural = format!("thing{number}s");
    let spec = json!({
        "group": "example.org",
        "scope": "Namespaced",
        "names": {"plural": plural, "kind": format!("Thing{number}"), "categories": ["things"]},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
    });
    let metadata = json!({"name": format!("{plural}.example.org")});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": metadata, "spec": spec}).to_string()
}

/// An object of the kind with this `number`, which the ConfigMap with the UID `owner` owns.
fn object(number: usize, owner: &str) -> String {
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner});
    let metadata = json!({"name": "one", "ownerReferences": [owner]});
    json!({"apiVersion": "example.org/v1", "kind": format!("Thing{number}"), "metadata": metadata})
        .to_string()
}
