//! A VerticalPodAutoscaler resizes a running pod.

use anyhow::{Result, ensure};
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use serde_json::json;

use super::{busy, eventually, kubectl, shows};

pub(crate) fn run(cluster: &Cluster) -> Result<()> {
    cluster.apply(include_str!(
        "../../../examples/autoscaling/vertical-crds.yaml"
    ))?;
    cluster.apply(&busy("sized").to_string())?;
    shows(cluster, "top pods -l app=sized", "sized-")?;
    let identity =
        "get pods -l app=sized -o jsonpath={.items[*].status.containerStatuses[0].containerID}";
    let before = shows(cluster, identity, "://")?;
    let autoscaler = json!({"apiVersion": "autoscaling.k8s.io/v1", "kind": "VerticalPodAutoscaler",
        "metadata": {"name": "sized"},
        "spec": {"targetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "sized"},
            "resourcePolicy": {"containerPolicies": [{"containerName": "*", "maxAllowed": {"cpu": "8m"}}]}}});
    eventually("the kind is served", || {
        cluster.apply(&autoscaler.to_string())
    })?;
    let actual =
        "get pods -l app=sized -o jsonpath={.items[0].status.containerStatuses[0].resources}";
    shows(
        cluster,
        actual,
        r#"{"limits":{"cpu":"48m"},"requests":{"cpu":"8m"}}"#,
    )?;
    ensure!(
        kubectl(cluster, identity)? == before,
        "the container was replaced"
    );
    step(&shows(cluster, "get vpa sized", "250Mi")?);
    shows(
        cluster,
        "get vpacheckpoint sized-main -o yaml",
        "totalSamplesCount",
    )?;

    kubectl(cluster, "autoscale deployment sized --max=1")?;
    kubectl(
        cluster,
        r#"patch vpa sized --type=merge -p {"spec":{"updatePolicy":{"updateMode":"InPlace"}}}"#,
    )?;
    shows(
        cluster,
        "describe vpa sized",
        "a HorizontalPodAutoscaler scales the same target on cpu",
    )
    .map(drop)
}
