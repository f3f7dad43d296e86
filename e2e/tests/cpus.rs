//! The CPU manager's policy `static`. Corten's node h3 gets the same pods as the node h2, which has upstream's kubelet.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::guest::Guest;
use corten_e2e::image::web;
use corten_e2e::wait::eventually;
use serde_json::json;

const NODES: [&str; 2] = ["h3", "h2"];
const TIMEOUT: Duration = Duration::from_secs(300);
const AGENT_SETTINGS: &str = "cpu_manager_policy = 'static'\nreserved_cpus = '0'";
const KUBELET_SETTINGS: &str = "apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cpuManagerPolicy: static
cpuManagerReconcilePeriod: 2s
reservedSystemCPUs: '0'
";
const TWO_NUMA_NODES: &str = "-smp sockets=2,cores=2
    -object memory-backend-ram,id=first,size=1G -numa node,cpus=0-1,memdev=first
    -object memory-backend-ram,id=second,size=1G -numa node,cpus=2-3,memdev=second";
/// Prints the CPUs of a container's first process, and its CPU quota under either version of cgroups.
const SHOW_CPUS: &str = "grep Cpus_allowed_list /proc/1/status | cut -f2
    cat /sys/fs/cgroup/cpu.max /sys/fs/cgroup/cpu*/cpu.cfs_quota_us 2>/dev/null | head -n 1";

#[test]
#[ignore = "make e2e SUITE=cpus"]
fn containers_get_the_same_cpus_as_under_a_kubelet() -> Result<()> {
    let mut cluster = prepare("cpus")?;
    join(&mut cluster)?;
    compare(&cluster, &["1"])
}

#[test]
#[ignore = "make e2e SUITE=cpus"]
fn the_choice_among_two_numa_nodes_equals_the_kubelets() -> Result<()> {
    let mut cluster = prepare("numa")?;
    let mut guests = [
        Guest::create(&cluster, "h2")?,
        Guest::create(&cluster, "h3")?,
    ];
    for guest in &mut guests {
        guest.cpus = 4;
        guest.qemu_arguments = TWO_NUMA_NODES;
        guest.power_on()?;
        guest.wait_until_up()?;
    }
    guests[0].install_kubelet()?;
    join(&mut cluster)?;
    // The first pod must get the second NUMA node as a whole, although a CPU with a lower number is free.
    compare(&cluster, &["2", "1"])
}

/// A lab with a server, and two workers that have not joined yet. Both will have the policy `static`.
fn prepare(name: &str) -> Result<Cluster> {
    let cluster = Cluster::bare(name, 3)?;
    cluster.push(&web("1"), "web:1")?;
    let lab = cluster.lab();
    lab.override_setting("h3", Role::NodeAgent, AGENT_SETTINGS)?;
    cluster.configure_kubelet(KUBELET_SETTINGS)?;
    cluster.init("h1", &[])?;
    Ok(cluster)
}

fn join(cluster: &mut Cluster) -> Result<()> {
    cluster.join("h3", &cluster.token("h1", "node")?, &[])?;
    cluster.join_kubelet()
}

/// Runs a shared pod on each node, and a Guaranteed pod for each of the CPU requests in `sizes`.
fn compare(cluster: &Cluster, sizes: &[&str]) -> Result<()> {
    let allocatable = "/status/allocatable/cpu";
    same(|node| cluster.field("node", node, allocatable))?;
    let cpus_of = |pod: &str| same(|node| cluster.shell(&format!("{pod}-{node}"), SHOW_CPUS));
    start(cluster, "shared", None)?;
    let all = cpus_of("shared")?;

    step("Guaranteed pods get CPUs of their own, and the running pod leaves them");
    let mut pinned = Vec::new();
    for size in sizes {
        let name = format!("pinned-{size}");
        start(cluster, &name, Some(size))?;
        pinned.push((cpus_of(&name)?, name));
    }
    let rest = cpus_of("shared")?;
    ensure!(rest != all, "the shared pod still has all CPUs");

    step("a pod for which no CPUs are left is rejected, and a resize is infeasible");
    let query = |pod: &str, path: &str, expected: &str| {
        same(|node| {
            let pod = format!("{pod}-{node}");
            let text = cluster.kubectl(&["get", "pod", &pod, &format!("-o=jsonpath={path}")])?;
            ensure!(text.contains(expected), "{pod} has {text:?}");
            Ok(text)
        })
    };
    create(cluster, "huge", Some("4096"))?;
    let rejection = "{.status.phase} {.status.reason} {.status.message}";
    query("huge", rejection, "Failed")?;
    let first = &pinned[0].1;
    let size = json!({"cpu": "500m"});
    let resources = json!({"requests": size, "limits": size});
    let patch =
        json!({"spec": {"containers": [{"name": "c", "resources": resources}]}}).to_string();
    for node in NODES {
        let pod = format!("pod/{first}-{node}");
        cluster.kubectl(&["patch", &pod, "--subresource=resize", "-p", &patch])?;
    }
    let pending = "{.status.conditions[?(@.type=='PodResizePending')]['reason','message']}";
    query(first, pending, "Infeasible")?;

    step("a restarted agent keeps the assignments, and frees them with their pods");
    cluster.corten("h3", &["host", "restart", "node-agent"])?;
    start(cluster, "late", None)?;
    ensure!(cpus_of("late")? == rest, "the new pod has other CPUs");
    for (cpus, name) in &pinned {
        ensure!(cpus_of(name)? == *cpus, "{name} has other CPUs");
    }
    cluster.kubectl(&["delete", "pods", "-l", "guaranteed=true"])?;
    eventually("the shared pod has all CPUs again", || {
        ensure!(cpus_of("shared")? == all, "it has fewer");
        Ok(())
    })
}

/// Waits until `read` gives the same for both nodes, and returns that.
fn same(read: impl Fn(&str) -> Result<String>) -> Result<String> {
    let text = eventually("the nodes agree", || {
        let [ours, kubelets] = [read("h3")?, read("h2")?];
        ensure!(ours == kubelets, "ours: {ours}\nthe kubelet's: {kubelets}");
        Ok(ours)
    })?;
    step(&format!("both have {text:?}"));
    Ok(text)
}

/// Creates the pod `NAME-NODE` on each node. It is Guaranteed if it has a `cpu` request, and otherwise BestEffort.
fn create(cluster: &Cluster, name: &str, cpu: Option<&str>) -> Result<()> {
    let limits = cpu.map(|cpu| json!({"cpu": cpu, "memory": "64Mi"}));
    let container =
        json!({"name": "c", "image": "registry.test/web:1", "resources": {"limits": limits}});
    for node in NODES {
        let labels = json!({"guaranteed": cpu.is_some().to_string()});
        let metadata = json!({"name": format!("{name}-{node}"), "labels": labels});
        let spec = json!({"nodeName": node, "containers": [container]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
        cluster.apply(&pod.to_string())?;
    }
    Ok(())
}

/// Like [`create`], and waits until both pods are ready.
fn start(cluster: &Cluster, name: &str, cpu: Option<&str>) -> Result<()> {
    create(cluster, name, cpu)?;
    cluster.ready(&[&format!("{name}-h3"), &format!("{name}-h2")], TIMEOUT)
}
