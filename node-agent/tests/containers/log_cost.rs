//! The work of writing a container's log counts toward the container's CPU limit.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::cluster::until;
use crate::harness::{Node, is_running, pod, shell};

/// Regression: `yes` with a limit of 100m made its supervisor use three times that limit.
#[tokio::test(flavor = "multi_thread")]
async fn a_container_and_the_writing_of_its_log_share_one_cpu_limit() {
    let node = Node::new("log-cost");
    let mut container = shell("c", "exec yes LINE");
    container["resources"] = json!({"limits": {"cpu": "100m"}});
    let pod = pod("log-cost", json!({"containers": [container]}));
    let worker = node.start(&pod);
    node.wait(&pod, "running", is_running).await;
    let supervisors = format!("{}/supervisors", node.prefix);
    let cgroups = [supervisors, node.context.paths.pod_cgroup(&pod)];
    let used = || {
        let stats = cgroups.iter().map(|path| node.context.cgroups.stats(path));
        Duration::from_nanos(stats.map(|stats| stats.cpu_usage_nanos).sum())
    };
    let began = Instant::now();
    let before = used();
    let spent = until("a second of CPU time is used", async || {
        Some(used() - before).filter(|spent| *spent >= Duration::from_secs(1))
    })
    .await;
    // A busy machine can only lower the share. The margin is for the accounting, which happens in batches.
    let share = spent.div_duration_f64(began.elapsed());
    assert!(share < 0.12, "the pod has used {share} cores");
    node.delete(&worker, &pod, 0).await;
    node.clean_up();
}
