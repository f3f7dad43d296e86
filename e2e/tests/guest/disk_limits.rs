//! The limit on a pod's disk writes with cgroup v2, on a disk that QEMU slows down. The judge is the kernel's `io.max`.

use anyhow::{Context, Result, ensure};
use corten_e2e::background::Background;
use corten_e2e::cluster::step;
use corten_e2e::guest::Guest;
use corten_e2e::shell::Shell;
use corten_e2e::wait::has;

use super::{eventually, wait_for_pods};

/// What a namespace may always write in a second, in bytes.
const RATE_MIN: u64 = 32 << 20;

/// A pod that commits a small write twice a second, as a database does.
const COMMITS: &str =
    "while sleep 0.5; do dd if=/dev/zero of=/scratch/log bs=4k count=1 conv=notrunc,fsync; done";

pub(super) fn run(flood: &Shell<'_>, _: &mut Guest) -> Result<()> {
    let quiet = Shell::new(flood.cluster, "quiet")?;
    quiet.apply(&pod(COMMITS))?;
    flood.apply(&pod("sleep 3600"))?;
    wait_for_pods(&quiet)?;
    wait_for_pods(flood)?;

    step("a pod that floods the disk with direct writes is limited");
    flood_is_limited(flood, &quiet, "bs=8M count=4 oflag=direct")?;
    step("so is one that only fills the page cache, which cgroup v1 would miss");
    flood_is_limited(flood, &quiet, "bs=1M count=128")?;

    has(&flood.run("kubectl get events")?, &["DiskWritesLimited"])?;
    let events = quiet.run("kubectl get events; kubectl delete pod writer --wait=false")?;
    ensure!(!events.contains("DiskWritesLimited"), "{events}");
    Ok(())
}

/// Runs four loops of dd with `operands` in the pod of `flood`. Checks that only this pod gets a limit, and that the
/// limit ends with the load.
fn flood_is_limited(flood: &Shell<'_>, quiet: &Shell<'_>, operands: &str) -> Result<()> {
    // The loops end when the test closes their standard input.
    let script = format!(
        "touch /tmp/go
        for file in 1 2 3 4; do
            while [ -e /tmp/go ]; do dd if=/dev/zero of=/scratch/$file {operands} conv=notrunc status=none; done &
        done
        cat; rm /tmp/go; wait"
    );
    let exec = [
        "exec", "-i", "-n", "flood", "writer", "--", "sh", "-c", &script,
    ];
    let mut load = Background::kubectl(flood.cluster, "flood", &exec)?;
    let rate = eventually("the pod has a limit", || {
        limit(flood)?.context("it has none")
    })?;
    step(&format!("the limit is {} MiB a second", rate >> 20));
    ensure!(rate >= RATE_MIN, "the limit is only {rate} bytes a second");
    ensure!(limit(quiet)?.is_none(), "the quiet pod has a limit");
    flood.until("corten top tenants", |_, table| {
        let row = table.lines().find(|line| line.starts_with("flood "));
        row.is_some_and(|row| row.contains("on nodes"))
    })?;

    eventually("the load ends", || load.wait_without_input())?;
    eventually("the limit ends", || {
        ensure!(limit(flood)?.is_none(), "the pod still has a limit");
        Ok(())
    })
}

/// The limit that the kernel applies to the writes of the shell's pod to the system disk, in bytes a second.
fn limit(shell: &Shell<'_>) -> Result<Option<u64>> {
    let uid = shell.run("kubectl get pod writer -o jsonpath={.metadata.uid}")?;
    let script = format!(
        r#"sed -n "s/^$(cat /sys/block/vda/dev) .*wbps=\([0-9]*\).*/\1/p" "$(find /sys/fs/cgroup -name '*{uid}' -print -quit)/io.max""#
    );
    let rate = shell.cluster.on("h2", &["sh", "-ec", &script])?;
    Ok(rate.trim().parse().ok())
}

/// The manifest of the pod `writer` on `h2`, which runs `script` and has an `emptyDir` at `/scratch`.
fn pod(script: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: writer}}
spec:
  nodeName: h2
  terminationGracePeriodSeconds: 1
  volumes: [{{name: scratch, emptyDir: {{}}}}]
  containers:
  - name: writer
    image: registry.test/web:1
    command: [sh, -c, '{script}']
    volumeMounts: [{{name: scratch, mountPath: /scratch}}]
"
    )
}
