//! A HorizontalPodAutoscaler on real CPU usage.

use anyhow::Result;
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use serde_json::json;

use super::{busy, kubectl, shows};

pub(crate) fn run(cluster: &Cluster) -> Result<()> {
    cluster.apply(&busy("web").to_string())?;
    shows(cluster, "top pods -l app=web", "web-")?;
    kubectl(cluster, "autoscale deployment web --cpu=50% --max=2")?;
    shows(cluster, "get deployment web", "2/2")?;
    shows(
        cluster,
        "describe hpa web",
        "New size: 2; reason: cpu resource utilization",
    )?;
    step(&kubectl(cluster, "get hpa web")?);

    shows(
        cluster,
        "get podmetrics -l app=web -o jsonpath={.items[*].kind}",
        "PodMetrics PodMetrics",
    )?;
    let target = json!({"type": "AverageValue", "averageValue": "1Gi"});
    let patch = json!({"spec": {
        "metrics": [{"type": "ContainerResource", "containerResource": {"name": "memory", "container": "main", "target": target}}],
        "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}},
    }});
    kubectl(cluster, &format!("patch hpa web -p {patch}"))?;
    shows(cluster, "get deployment web", "1/1")?;

    kubectl(cluster, "autoscale deployment web --name=second --max=2")?;
    shows(cluster, "describe hpa second", "AmbiguousSelector").map(drop)
}
