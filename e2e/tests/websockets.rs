//! Compares WebSocket handshakes and first messages with upstream's. `websockets/compare.py` has the cases.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{Cluster, Network};
use corten_e2e::image::web;
use corten_e2e::shell::{ROOT, Shell};
use serde_json::json;

#[test]
#[ignore = "needs upstream's kube-apiserver and kubelet: make e2e SUITE=websockets"]
fn handshakes_and_first_messages_match_upstreams() -> Result<()> {
    let cluster = Cluster::start_on("sockets", 2, Network::Kubelet)?;
    cluster.push(&web("1"), "web:1")?;
    for (name, node) in [("ours", "h1"), ("theirs", "h2")] {
        let container = json!({"name": "c", "image": "registry.test/web:1", "stdin": true,
            "command": ["sh", "-c", "httpd -p 8080; httpd -p 8081; echo started; exec sleep 1d"]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]}});
        cluster.apply(&pod.to_string())?;
    }
    cluster.ready(&["ours", "theirs"], Duration::from_secs(180))?;
    let script = format!("python3 {ROOT}/e2e/tests/websockets/compare.py");
    let status = Shell::new(&cluster, "sockets")?
        .command(&script)?
        .status()?;
    ensure!(status.success(), "see the differences above");
    Ok(())
}
