//! The observations of a pod on a node with cgroup v2. The container's own view of its cgroup is the judge of the counts.

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::guest::Guest;
use corten_e2e::shell::Shell;
use corten_e2e::wait::has;
use serde_json::{Value, json};

use super::{eventually, wait_for_pods};

/// A pod that listens on a port, wants more CPU time than its limit, writes into its own layer, and looks up a name that
/// does not exist. Its claim covers a directory of its image.
const OBJECTS: &str = "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: busy}
spec:
  nodeSelector: {kubernetes.io/hostname: h2}
  terminationGracePeriodSeconds: 1
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: busy
    image: registry.test/web:1
    resources: {limits: {cpu: 300m, memory: 48Mi}}
    volumeMounts: [{name: data, mountPath: /srv}]
    command:
    - sh
    - -c
    - |
      mkdir /uploads; echo kept > /uploads/file
      httpd -p 8080
      sleep 3; nslookup absent
      while :; do :; done
";

pub(super) fn run(shell: &Shell<'_>, _: &mut Guest) -> Result<()> {
    shell.apply(OBJECTS)?;
    wait_for_pods(shell)?;

    step("a throttled container is observed with cgroup v2");
    shell.until("corten why pod/busy", |_, text| {
        text.contains("busy is slowed down by its CPU limit of 300m")
    })?;
    let before = cpu_stat(shell)?;
    let pod = observed(shell)?;
    let after = cpu_stat(shell)?;
    let container = &pod["containers"][0];
    for (field, key) in [
        ("periods", "nr_periods"),
        ("throttledPeriods", "nr_throttled"),
    ] {
        let range = counter(&before, key)?..=counter(&after, key)?;
        let is_within = container[field]
            .as_u64()
            .is_some_and(|count| range.contains(&count));
        ensure!(is_within, "{field} is not in {range:?}: {container}");
    }
    for pressure in [&container["pressure"], &pod["nodePressure"]] {
        ensure!(
            pressure["cpu"].as_f64() > Some(0.0),
            "no pressure on the CPU: {pod}"
        );
    }
    eventually("the other fields are observed", || other_fields(shell))?;

    step(
        "with cgroup v2, an OOM kill ends the whole container, and not only the process that took the memory",
    );
    shell.output("kubectl exec busy -- tail /dev/zero")?;
    let reason = "kubectl get pod busy -o jsonpath={.status.containerStatuses[0].lastState.terminated.reason}";
    shell.until(reason, |_, reason| reason == "OOMKilled")?;
    let answer = shell.until("corten why pod/busy -o json", |_, text| {
        text.contains("OutOfMemory")
    })?;
    has(&answer, &["48Mi"])
}

fn other_fields(shell: &Shell<'_>) -> Result<()> {
    let pod = observed(shell)?;
    let blocks = shell.run("kubectl exec busy -- stat -f -c %b /srv")?;
    let expected = [
        (
            "/claims/0/bytes",
            json!(blocks.trim().parse::<u64>()? * 4096),
        ),
        ("/mounts/0/hides", json!(["cgi-bin"])),
        ("/mounts/0/isEmpty", json!(true)),
        ("/written/0/directory", json!("/uploads")),
    ];
    for (pointer, value) in expected {
        ensure!(
            pod.pointer(pointer) == Some(&value),
            "{pointer} is not {value}: {pod}"
        );
    }
    has(&pod["listeners"].to_string(), &[":8080"])?;
    has(&pod["lookups"].to_string(), &["absent", "NotFound"])
}

fn observed(shell: &Shell<'_>) -> Result<Value> {
    let path = "/apis/observations.corten.dev/v1/namespaces/observations/pods/busy";
    let mut answer: Value =
        serde_json::from_str(&shell.run(&format!("kubectl get --raw {path}"))?)?;
    Ok(answer["pods"][0].take())
}

fn cpu_stat(shell: &Shell<'_>) -> Result<String> {
    shell.run("kubectl exec busy -- cat /sys/fs/cgroup/cpu.stat")
}

/// The value of `key` in the text of a cgroup's `cpu.stat`.
fn counter(stat: &str, key: &str) -> Result<u64> {
    let value = stat.lines().find_map(|line| line.strip_prefix(key));
    Ok(value
        .with_context(|| format!("no {key} in {stat}"))?
        .trim()
        .parse()?)
}
