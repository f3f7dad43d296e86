//! What only Debian's own kernel can show, such as cgroup v2 and a power cut. The worker `h2` is a virtual machine, and
//! the server `h1` is not.

mod disk_limits;
mod observations;
mod power_cut;

use std::time::Duration;

use anyhow::{Result, ensure};
use corten::cluster::Stack;
use corten::dev::lab::Shape;
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use corten_e2e::guest::Guest;
use corten_e2e::image::web;
use corten_e2e::shell::Shell;
use corten_e2e::vm::TIMEOUT;
use corten_e2e::wait::until;

/// Makes QEMU limit a guest's system disk to 64 MiB a second, so that a pod can write more than the disk takes.
const SLOW_DISK: &str = "-set drive.system.throttling.bps-write=67108864";

/// One part of the test. It gets a shell with a namespace of its own, and the guest of `h2`.
type Stage = fn(&Shell<'_>, &mut Guest) -> Result<()>;

#[test]
#[ignore = "needs QEMU: make e2e SUITE=guest"]
fn features_that_need_debians_kernel_work() -> Result<()> {
    let shape = Shape {
        members: 1,
        nodes: 3,
        segments: 1,
    };
    let cluster = Cluster::prepare_stack("guest", shape, Stack::Dual)?;
    let mut worker = install(&cluster)?;
    let stages: [(&str, Stage); _] = [
        ("observations", observations::run),
        ("flood", disk_limits::run),
    ];
    // The test goes on after a stage has failed, because the virtual machines take minutes to start.
    let mut failed = Vec::new();
    for (namespace, stage) in stages {
        let shell = Shell::new(&cluster, namespace)?;
        if let Err(error) = stage(&shell, &mut worker) {
            let (_, state) = shell.output("kubectl get pods,pvc,events")?;
            step(&format!("{namespace} has failed: {error:#}\n{state}"));
            failed.push(namespace);
        }
        shell.run("kubectl delete statefulsets,pods --all --wait=false")?;
    }
    ensure!(failed.is_empty(), "these stages have failed: {failed:?}");
    Ok(())
}

/// Installs the server and the worker `h2`, and pushes the image `web:1`.
fn install(cluster: &Cluster) -> Result<Guest> {
    let mut worker = Guest::create(cluster, "h2")?;
    worker.qemu_arguments = SLOW_DISK;
    worker.power_on()?;
    cluster.init("h1", &["--ip-family", Stack::Dual.name()])?;
    let mut image = web("1");
    image.programs.push("/usr/bin/socat");
    cluster.push(&image, "web:1")?;
    worker.wait_until_up()?;
    step(&cluster.join("h2", &cluster.token("h1", "node")?, &[])?);
    Ok(worker)
}

/// Waits until all pods in the shell's namespace are ready.
fn wait_for_pods(shell: &Shell<'_>) -> Result<()> {
    let seconds = TIMEOUT.as_secs();
    let wait = format!("kubectl wait --for=condition=Ready pods --all --timeout={seconds}s");
    shell.run(&wait).map(drop)
}

/// Repeats `attempt` until it succeeds. It pauses between attempts, which take CPU time from the emulated hosts.
fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    until(what, Duration::from_secs(240), || {
        attempt().map_err(|error| {
            std::thread::sleep(Duration::from_secs(2));
            format!("{error:#}")
        })
    })
}
