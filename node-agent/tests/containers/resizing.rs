//! In-place resize of a running container: cgroups, status, a limit below usage, and restarts.

use corten_node_agent::container::runtime::container_of;
use corten_node_agent::container::spec::resources::{group_of, of_pod};
use corten_node_agent::pod::Event;
use corten_node_agent::pod::resize::{Allocation, Verdict};
use corten_node_agent::worker::WorkerHandle;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use serde_json::json;

use crate::harness::{Node, first, is_running, pid_of, pod, shell};

/// The test pod, whose container has these CPU and memory requests and limits, and this `resizePolicy` for memory.
fn sized(cpu: &str, memory: &str, policy: &str) -> Pod {
    let mut container = shell("c", "sleep 1000");
    let amounts = json!({"cpu": cpu, "memory": memory});
    container["resources"] = json!({"requests": amounts, "limits": amounts});
    container["resizePolicy"] = json!([{"resourceName": "memory", "restartPolicy": policy}]);
    pod(
        "resize",
        json!({"restartPolicy": "OnFailure", "terminationGracePeriodSeconds": 1, "containers": [container]}),
    )
}

async fn allocate(worker: &WorkerHandle, pod: &Pod) {
    let verdict = Verdict::Allocated {
        allocation: Allocation::of(pod),
        generation: Some(2),
    };
    worker.send(Event::Resize(verdict)).await;
}

/// Whether `status` shows the container running with the resources of `pod`, and has no resize condition.
fn has(status: &PodStatus, pod: &Pod) -> bool {
    let resources = &pod.spec.as_ref().expect("a spec").containers[0].resources;
    let mut conditions = status.conditions.iter().flatten();
    is_running(status)
        && &first(status).resources == resources
        && !conditions.any(|condition| condition.type_.starts_with("PodResize"))
}

/// Asserts that the cgroups of the pod and of its container have the limits in the spec of `pod`.
fn check_groups(node: &Node, pod: &Pod, attempt: u32) {
    let uid = pod.metadata.uid.as_deref().expect("a uid");
    let group = node.context.paths.pod_cgroup(pod);
    let cgroups = &node.context.cgroups;
    assert_eq!(
        cgroups.limits(&group),
        cgroups.as_read(&of_pod(pod, None)),
        "the pod's"
    );
    let container = container_of(&node.context.paths.pod_dir(uid), uid, "c", attempt);
    let resources = &pod.spec.as_ref().expect("a spec").containers[0].resources;
    let wanted = group_of(resources.as_ref().expect("resources"));
    assert_eq!(
        cgroups.limits(&format!("{group}/{}", container.id)),
        cgroups.as_read(&wanted),
        "the container's"
    );
    for group in [format!("{group}/{}", container.id), group] {
        node.assert_no_swap(&group);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_container_is_resized() {
    let node = Node::new("resize");
    let small = sized("50m", "32Mi", "NotRequired");
    let worker = node.start(&small);
    node.wait(&small, "running", |s| has(s, &small)).await;
    check_groups(&node, &small, 0);
    let process = pid_of(&node, &small, "c", 0);
    let large = sized("200m", "64Mi", "NotRequired");
    for size in [&large, &small, &large] {
        allocate(&worker, size).await;
        node.wait(&small, "resized", |s| has(s, size)).await;
        check_groups(&node, size, 0);
    }
    assert_eq!(pid_of(&node, &small, "c", 0), process);
    assert_eq!(node.events("ResizeCompleted").len(), 3);

    // A memory limit below the container's usage is refused, and the container keeps its current resources.
    allocate(&worker, &sized("200m", "4Ki", "NotRequired")).await;
    let status = node
        .wait(&small, "refused", |s| {
            let mut conditions = s.conditions.iter().flatten();
            conditions
                .any(|c| c.type_ == "PodResizeInProgress" && c.reason.as_deref() == Some("Error"))
        })
        .await;
    let shown = serde_json::to_string(&status).expect("json");
    assert!(
        shown.contains("memory limit (4096) below current usage ("),
        "{shown}"
    );
    check_groups(&node, &large, 0);

    // The latest allocation applies, even if the previous one failed.
    allocate(&worker, &small).await;
    node.wait(&small, "resized", |s| has(s, &small)).await;

    let again = sized("200m", "64Mi", "RestartContainer");
    worker
        .send(Event::Updated(std::sync::Arc::new(again.clone())))
        .await;
    allocate(&worker, &again).await;
    let status = node.wait(&small, "restarted", |s| has(s, &again)).await;
    assert_eq!(first(&status).restart_count, 1);
    check_groups(&node, &again, 1);
    // The pod shrinks again, while the cgroup of the container's previous run may still exist.
    let less = sized("50m", "32Mi", "RestartContainer");
    allocate(&worker, &less).await;
    let status = node.wait(&small, "restarted", |s| has(s, &less)).await;
    assert_eq!(first(&status).restart_count, 2);
    check_groups(&node, &less, 2);
    let errors = node.events("ResizeError");
    assert_eq!(errors.len(), 1, "only the one from above: {errors:#?}");
    node.delete(&worker, &small, 1).await;
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_in_memory_is_resized_but_not_below_its_content() {
    let node = Node::with_volumes("resize-volume");
    let with_limit = |limit: &str| {
        let mut container = shell("c", "sleep 1000");
        container["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        let volume = json!({"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": limit}});
        pod(
            "resize-volume",
            json!({"containers": [container], "volumes": [volume]}),
        )
    };
    let small = with_limit("1Mi");
    let worker = node.start(&small);
    node.wait(&small, "running", is_running).await;
    let inside = format!("/proc/{}/root/v", pid_of(&node, &small, "c", 0));
    let size = || {
        let found = nix::sys::statvfs::statvfs(inside.as_str()).expect("statvfs");
        found.blocks() * found.fragment_size()
    };
    for (limit, bytes) in [("4Mi", 4 << 20), ("2Mi", 2 << 20)] {
        allocate(&worker, &with_limit(limit)).await;
        node.wait(&small, "resized", |_| size() == bytes).await;
    }

    std::fs::write(format!("{inside}/file"), vec![1_u8; 3 << 19]).expect("written");
    allocate(&worker, &small).await;
    node.wait(&small, "refused", |status| {
        json!(status)
            .to_string()
            .contains("failed to resize volume v")
    })
    .await;
    assert_eq!(size(), 2 << 20);
    node.delete(&worker, &small, 1).await;
    node.clean_up();
}
