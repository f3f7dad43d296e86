//! Renders the resource usage of the node and its pods in the two forms that the kubelet's clients read:
//! `/metrics/resource` for Prometheus and metrics-server, and `/stats/summary` as JSON. Does no I/O.

use std::fmt::Write;

use jiff::Timestamp;
use serde_json::{Map, Value, json};

use crate::host::pressure::Availability;
use crate::stats::disk::DiskUsage;
use crate::stats::usage::{CgroupUsage, NodeUsage, PodUsage, Traffic};
use crate::traits::ClaimUsage;

/// The classic Prometheus text format, the only one that most consumers support.
pub(super) const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// One sample: labels, value and optional timestamp.
pub(super) type Sample = (String, f64, Option<Timestamp>);

/// Appends one metric with its samples to `out`, in the Prometheus text format. A metric without samples is still
/// described, so that the page always lists the same metrics.
pub(super) fn metric(out: &mut String, name: &str, kind: &str, help: &str, samples: Vec<Sample>) {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
    for (labels, value, at) in samples {
        let at = at.map_or_else(String::new, |at| format!(" {}", at.as_millisecond()));
        let _ = writeln!(out, "{name}{labels} {value}{at}");
    }
}

pub(super) fn seconds(nanos: u64) -> f64 {
    std::time::Duration::from_nanos(nanos).as_secs_f64()
}

#[expect(
    clippy::cast_precision_loss,
    reason = "Prometheus knows no other numbers"
)]
pub(super) fn number(value: u64) -> f64 {
    value as f64
}

fn cpu(used: &CgroupUsage) -> f64 {
    seconds(used.stats.cpu_usage_nanos)
}

fn memory(used: &CgroupUsage) -> f64 {
    number(used.stats.memory_working_set_bytes)
}

/// The response to `/metrics/resource`, in the Prometheus text format. The label values are names of pods and
/// containers, which need no escaping.
pub(super) fn resource_metrics(usage: &NodeUsage) -> String {
    let at = Some(usage.at);
    let of_node = |value: f64| vec![(String::new(), value, at)];
    let of_pods = |value: fn(&CgroupUsage) -> f64| -> Vec<Sample> {
        let sample = |pod: &PodUsage| {
            let name = &pod.pod_ref.name;
            let namespace = &pod.pod_ref.namespace;
            let labels = format!("{{namespace=\"{namespace}\",pod=\"{name}\"}}");
            (labels, value(&pod.used), at)
        };
        usage.pods.iter().map(sample).collect()
    };
    let mut out = String::new();
    of_containers(usage, &mut out);
    for (whose, cpu, memory) in [
        (
            "node",
            of_node(cpu(&usage.used)),
            of_node(memory(&usage.used)),
        ),
        ("pod", of_pods(cpu), of_pods(memory)),
    ] {
        let name = format!("{whose}_cpu_usage_seconds_total");
        let help = format!("Cumulative cpu time consumed by the {whose} in core-seconds");
        metric(&mut out, &name, "counter", &help, cpu);
        let name = format!("{whose}_memory_working_set_bytes");
        let help = format!("Current working set of the {whose} in bytes");
        metric(&mut out, &name, "gauge", &help, memory);
    }
    let help = "1 if there was an error while getting container metrics, 0 otherwise";
    let fine = vec![(String::new(), 0.0, None)];
    metric(&mut out, "resource_scrape_error", "gauge", help, fine);
    out
}

fn of_containers(usage: &NodeUsage, out: &mut String) {
    let mut cpus = Vec::new();
    let mut memories = Vec::new();
    let mut starts = Vec::new();
    for pod in &usage.pods {
        let name = &pod.pod_ref.name;
        let namespace = &pod.pod_ref.namespace;
        for container in &pod.containers {
            let own = &container.name;
            let labels =
                format!("{{container=\"{own}\",namespace=\"{namespace}\",pod=\"{name}\"}}");
            cpus.push((labels.clone(), cpu(&container.used), Some(usage.at)));
            memories.push((labels.clone(), memory(&container.used), Some(usage.at)));
            let started = container.started_at.as_duration().as_secs_f64();
            starts.push((labels, started, None));
        }
    }
    let help = "Cumulative cpu time consumed by the container in core-seconds";
    let name = "container_cpu_usage_seconds_total";
    metric(out, name, "counter", help, cpus);
    let help = "Current working set of the container in bytes";
    let name = "container_memory_working_set_bytes";
    metric(out, name, "gauge", help, memories);
    let help = "Start time of the container since unix epoch in seconds";
    metric(out, "container_start_time_seconds", "gauge", help, starts);
}

fn time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// The response to `/stats/summary`.
pub(super) fn summary(usage: &NodeUsage) -> Value {
    let at = time(usage.at);
    let mut node = of_group(&usage.used, &at);
    node.insert("nodeName".to_owned(), json!(usage.node));
    node.insert("startTime".to_owned(), json!(time(usage.booted_at)));
    let used = DiskUsage {
        bytes: usage.disk.all - usage.disk.left,
        inodes: usage.inodes.all - usage.inodes.left,
    };
    let disk = |used: DiskUsage| file_system(used, usage.disk, usage.inodes, &at);
    node.insert("fs".to_owned(), disk(used));
    let images = json!({"imageFs": disk(used), "containerFs": disk(used)});
    node.insert("runtime".to_owned(), images);
    node.extend(network(&usage.interfaces, &at));
    let ids = usage.process_ids;
    let running = ids.all - ids.left;
    node.insert(
        "rlimit".to_owned(),
        json!({"time": at, "maxpid": ids.all, "curproc": running}),
    );
    let pods: Vec<Value> = usage
        .pods
        .iter()
        .map(|pod| of_pod(pod, &at, &disk))
        .collect();
    json!({"node": node, "pods": pods})
}

/// The `network` field of the stats summary, as a key and a value. The field lists all interfaces and repeats the first
/// at its top level. `None` if there are no interfaces.
fn network(interfaces: &[(String, Traffic)], at: &str) -> Option<(String, Value)> {
    let interface = |(name, traffic): &(String, Traffic)| {
        json!({"name": name, "rxBytes": traffic.received_bytes, "rxErrors": traffic.receive_errors,
            "txBytes": traffic.sent_bytes, "txErrors": traffic.send_errors})
    };
    let mut network = interface(interfaces.first()?);
    network["time"] = json!(at);
    network["interfaces"] = interfaces.iter().map(interface).collect();
    Some(("network".to_owned(), network))
}

fn of_pod(pod: &PodUsage, at: &str, disk: &dyn Fn(DiskUsage) -> Value) -> Value {
    let containers = pod.containers.iter().map(|container| {
        let mut all = of_group(&container.used, at);
        all.insert("name".to_owned(), json!(container.name));
        all.insert("startTime".to_owned(), json!(time(container.started_at)));
        let files = pod.disk.as_ref();
        if let Some(files) = files.and_then(|files| files.containers.get(&container.name)) {
            all.insert("rootfs".to_owned(), disk(files.root));
            all.insert("logs".to_owned(), disk(files.logs));
        }
        Value::Object(all)
    });
    let containers: Vec<Value> = containers.collect();
    let mut all = of_group(&pod.used, at);
    let reference = &pod.pod_ref;
    let reference =
        json!({"name": reference.name, "namespace": reference.namespace, "uid": reference.uid});
    all.insert("podRef".to_owned(), reference);
    all.insert("startTime".to_owned(), json!(time(pod.started_at)));
    all.insert("containers".to_owned(), json!(containers));
    let processes = json!({"process_count": pod.used.stats.pids});
    all.insert("process_stats".to_owned(), processes);
    all.extend(network(
        pod.traffic.map(|it| ("eth0".to_owned(), it)).as_slice(),
        at,
    ));
    if let Some(files) = &pod.disk {
        let volumes = files.volumes.iter().map(|(name, taken)| {
            let mut volume = disk(*taken);
            volume["name"] = json!(name);
            volume
        });
        let claims = pod
            .claims
            .iter()
            .map(|it| of_claim(it, &pod.pod_ref.namespace, at));
        all.insert("volume".to_owned(), volumes.chain(claims).collect());
        all.insert("ephemeral-storage".to_owned(), disk(files.total()));
    }
    Value::Object(all)
}

fn of_claim(usage: &ClaimUsage, namespace: &str, at: &str) -> Value {
    let mut volume = json!({"time": at, "name": usage.volume, "pvcRef": {"name": usage.claim, "namespace": namespace}});
    for (fill, [total, used, available]) in [
        (
            usage.bytes,
            ["capacityBytes", "usedBytes", "availableBytes"],
        ),
        (usage.inodes, ["inodes", "inodesUsed", "inodesFree"]),
    ] {
        if let Some(fill) = fill {
            volume[total] = json!(fill.total);
            volume[used] = json!(fill.used);
            volume[available] = json!(fill.available);
        }
    }
    volume
}

fn of_group(used: &CgroupUsage, at: &str) -> Map<String, Value> {
    let stats = used.stats;
    let mut cpu = json!({"time": at, "usageCoreNanoSeconds": stats.cpu_usage_nanos});
    if let Some(rate) = used.rate {
        cpu["usageNanoCores"] = json!(rate.nano_cores);
        // `windowMillis` is Corten's addition to the kubelet's stats summary: the time over which the CPU rate was
        // averaged. Corten's API server reports it as the `window` in `metrics.k8s.io`.
        cpu["windowMillis"] = json!(u64::try_from(rate.window.as_millis()).ok());
    }
    let mut memory = json!({"time": at, "usageBytes": stats.memory_usage_bytes,
        "workingSetBytes": stats.memory_working_set_bytes, "rssBytes": stats.memory_rss_bytes,
        "pageFaults": stats.page_faults, "majorPageFaults": stats.major_page_faults});
    if let Some(limit) = used.memory_limit_bytes {
        let left = limit.saturating_sub(stats.memory_working_set_bytes);
        memory["availableBytes"] = json!(left);
    }
    Map::from_iter([("cpu".to_owned(), cpu), ("memory".to_owned(), memory)])
}

fn file_system(used: DiskUsage, disk: Availability, inodes: Availability, at: &str) -> Value {
    json!({"time": at, "availableBytes": disk.left, "capacityBytes": disk.all, "usedBytes": used.bytes,
        "inodesFree": inodes.left, "inodes": inodes.all, "inodesUsed": used.inodes})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::ContainerStats;
    use crate::stats::disk::PodDisk;
    use crate::stats::usage::ContainerUsage;
    use crate::traits::PodRef;

    fn usage() -> NodeUsage {
        let used = CgroupUsage {
            stats: ContainerStats {
                cpu_usage_nanos: 1_500_000_000,
                memory_working_set_bytes: 4096,
                ..ContainerStats::default()
            },
            rate: None,
            memory_limit_bytes: Some(10_000),
        };
        let pod_ref = PodRef {
            namespace: "d".to_owned(),
            name: "p".to_owned(),
            uid: "u".to_owned(),
        };
        let second = Timestamp::from_second(1_000_000_000).expect("a time");
        let pod = PodUsage {
            pod_ref,
            started_at: second,
            used,
            containers: vec![ContainerUsage {
                name: "c".to_owned(),
                started_at: second,
                used,
                ..ContainerUsage::default()
            }],
            traffic: None,
            claims: Vec::new(),
            disk: Some(PodDisk::default().into()),
        };
        NodeUsage {
            node: "n".to_owned(),
            at: second,
            used,
            pods: vec![pod],
            ..NodeUsage::default()
        }
    }

    #[test]
    fn metrics_have_the_names_and_labels_that_metrics_server_reads() {
        let text = resource_metrics(&usage());
        for line in [
            "# TYPE container_cpu_usage_seconds_total counter",
            "container_cpu_usage_seconds_total{container=\"c\",namespace=\"d\",pod=\"p\"} 1.5 1000000000000",
            "container_memory_working_set_bytes{container=\"c\",namespace=\"d\",pod=\"p\"} 4096 1000000000000",
            "container_start_time_seconds{container=\"c\",namespace=\"d\",pod=\"p\"} 1000000000",
            "node_cpu_usage_seconds_total 1.5 1000000000000",
            "pod_memory_working_set_bytes{namespace=\"d\",pod=\"p\"} 4096 1000000000000",
            "resource_scrape_error 0",
        ] {
            assert!(text.lines().any(|known| known == line), "{line}\n{text}");
        }
    }

    #[test]
    fn the_summary_has_kubelets_fields() {
        let summary = summary(&usage());
        let pod = &summary["pods"][0];
        assert_eq!(
            pod["podRef"],
            json!({"name": "p", "namespace": "d", "uid": "u"})
        );
        let container = &pod["containers"][0];
        assert_eq!(container["cpu"]["usageCoreNanoSeconds"], 1_500_000_000);
        assert_eq!(container["memory"]["availableBytes"], 10_000 - 4096);
        assert_eq!(container["startTime"], "2001-09-09T01:46:40Z");
        assert_eq!(pod["ephemeral-storage"]["usedBytes"], 0);
        assert_eq!(summary["node"]["nodeName"], "n");
    }
}
