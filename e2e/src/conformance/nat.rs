//! The conformance run in which the only worker is behind NAT, so that the API server reaches it only through its
//! tunnel.

use anyhow::{Result, ensure};
use corten::dev::lab::Shape;

use crate::cluster::{Cluster, step};

/// One server, h1, and one worker, h2, each in its own network segment.
pub(super) const SHAPE: Shape = Shape {
    members: 1,
    nodes: 2,
    segments: 2,
};
pub(super) const WORKER: &str = "h2";

/// Matches the names of the tests in which the API server connects to a node or a pod for more than a pod's final log.
pub(super) const FOCUS: &str = "AdmissionWebhook|CustomResourceConversionWebhook|Aggregator|\\[sig-network\\] Proxy|\
    Kubectl logs|Kubectl Port forwarding|Simple pod|Guestbook|Update Demo|over websockets|Ephemeral Containers|output to logs";

/// Keeps the tests' pods off the server, with the taint that upstream's suite expects of a control plane.
pub(super) fn taint_server(cluster: &Cluster) -> Result<()> {
    let taint = "node-role.kubernetes.io/control-plane=:NoSchedule";
    cluster.kubectl(&["taint", "node", "h1", taint]).map(drop)
}

/// Prints how the API server has connected to nodes and pods, and fails if it has not used a tunnel.
pub(super) fn check_dials(cluster: &Cluster) -> Result<()> {
    let metrics = cluster.kubectl(&["get", "--raw", "/metrics"])?;
    let dials = metrics
        .lines()
        .filter(|line| line.starts_with("apiserver_node_dials_total"));
    dials.for_each(step);
    let unused = "apiserver_node_dials_total{route=\"tunnel\",result=\"success\"} 0\n";
    ensure!(!metrics.contains(unused), "no test has used the tunnel");
    Ok(())
}
