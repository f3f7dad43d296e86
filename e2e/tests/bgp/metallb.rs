//! Installs MetalLB from its own manifests, which stay unchanged: the lab's registry stands in for the one that they
//! name, and has images with programs that were built from MetalLB's Go modules.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use corten_e2e::cluster::{Cluster, step, tool};
use corten_e2e::image::Recipe;
use corten_e2e::wait::eventually;
use serde_json::{Value, json};

use super::TIMEOUT;
use super::router::{NODES_ASN, ROUTER_ASN};

const NAMESPACE: &str = "metallb-system";

/// Which implementation of BGP MetalLB uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// FRR, which FRR-K8s runs on each node. This is MetalLB's default.
    Frr,
    /// The implementation in MetalLB's speaker.
    Native,
}

impl Mode {
    fn manifest(self) -> Result<String> {
        let name = match self {
            Self::Frr => "metallb-frr-k8s.yaml",
            Self::Native => "metallb-native.yaml",
        };
        let path = tool("metallb-manifests")?.join(name);
        Ok(std::fs::read_to_string(path)?)
    }
}

/// Builds each image that the manifest names, and makes the hosts pull it from the lab's registry.
pub(super) fn push_images(cluster: &Cluster, mode: Mode) -> Result<()> {
    let manifest = mode.manifest()?;
    let lines = manifest.lines();
    let images = lines.filter_map(|line| line.trim().strip_prefix("image: "));
    for image in BTreeSet::from_iter(images) {
        let (registry, tag) = image.split_once('/').context("no registry")?;
        let (repository, _) = tag.split_once(':').context("no tag")?;
        let mirror = cluster.registry().url();
        cluster.lab().add_registry(registry, &mirror)?;
        cluster.push(&recipe(repository)?, tag)?;
    }
    Ok(())
}

fn recipe(repository: &str) -> Result<Recipe> {
    // These are pairs of a path in the image and a tool. The first is the entrypoint.
    let programs: &[(&str, &str)] = match repository {
        "metallb/controller" => &[("controller", "metallb-controller")],
        "metallb/speaker" => &[("speaker", "metallb-speaker")],
        "metallb/frr-k8s" => &[
            ("frr-k8s", "frr-k8s-controller"),
            ("frr-metrics", "frr-k8s-metrics"),
            ("frr-reloader.sh", "frr-k8s-reloader"),
            ("frr-status", "frr-k8s-status"),
            ("statuscleaner", "frr-k8s-statuscleaner"),
        ],
        "frrouting/frr" => {
            return Ok(Recipe {
                root_archive: Some(tool("frr-image.tar")?),
                ..Recipe::default()
            });
        }
        _ => bail!("there is no recipe for the image {repository}"),
    };
    let mut recipe = Recipe {
        entrypoint: vec![format!("/{}", programs[0].0)],
        ..Recipe::default()
    };
    for (path, name) in programs {
        recipe.binaries.push(((*path).to_owned(), tool(name)?));
    }
    Ok(recipe)
}

/// Installs MetalLB, with a pool that has only `addresses`.
pub(super) fn install(cluster: &Cluster, mode: Mode, addresses: &[IpAddr]) -> Result<()> {
    step("MetalLB is installed");
    cluster.apply(&mode.manifest()?)?;
    let kinds = "daemonsets,deployments";
    let timeout = format!("--timeout={}s", TIMEOUT.as_secs());
    cluster.kubectl(&["-n", NAMESPACE, "rollout", "status", kinds, &timeout])?;
    let ranges = Vec::from_iter(addresses.iter().map(|ip| format!("{ip}-{ip}")));
    let pool = json!({"addresses": ranges});
    apply(cluster, "v1beta1", "IPAddressPool", "routed", pool)?;
    apply(cluster, "v1beta1", "BGPAdvertisement", "routed", json!({}))
}

/// Makes the nodes connect to the router with `password`, once for each IP family of the lab.
pub(super) fn set_peers(cluster: &Cluster, mode: Mode, password: &str) -> Result<()> {
    for (index, router) in cluster.lab().plan().gateway(0).iter().enumerate() {
        let mut spec = json!({"myASN": NODES_ASN, "peerASN": ROUTER_ASN, "peerAddress": router.addr(), "password": password});
        if mode == Mode::Frr {
            // By default, FRR waits long before it tries again. The native mode refuses this field.
            spec["connectTime"] = json!("2s");
        }
        let name = format!("router-{index}");
        apply(cluster, "v1beta2", "BGPPeer", &name, spec)?;
    }
    Ok(())
}

/// Applies one of MetalLB's objects. That is repeated, because MetalLB's webhook starts later than its pod is ready.
fn apply(cluster: &Cluster, version: &str, kind: &str, name: &str, spec: Value) -> Result<()> {
    let object = json!({"apiVersion": format!("metallb.io/{version}"), "kind": kind,
        "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec});
    eventually(kind, || cluster.apply(&object.to_string())).map(drop)
}
