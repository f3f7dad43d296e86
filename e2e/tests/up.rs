//! `corten up` in a network namespace: it becomes ready and serves the demo by name and node port. Containers survive a
//! crash, and the next start adopts them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{binary, step};
use corten_e2e::image::{build, web};
use corten_e2e::machine::{Machine, output, sh};
use corten_e2e::wait::until;

#[test]
fn one_machine_starts_serves_crashes_and_adopts() {
    // Keep the machine outside `run`, so that it is dropped during the panic of a failure and then prints its log.
    let machine = Machine::make("up", 99).expect("a machine");
    run(&machine).unwrap_or_else(|error| panic!("{error:#}"));
}

fn run(machine: &Machine) -> Result<()> {
    let out = machine.up(&[])?;
    step(out.lines().next().unwrap_or_default());
    let again = machine.up(&[])?;
    ensure!(again.contains("running already"), "{again}");
    let archive = build(&web("1"), "demo:1", &machine.dir().join("images"))?;
    output(machine.corten(&["image"]).arg("import").arg(&archive))?;
    let manifest = machine.dir().join("demo.yaml");
    std::fs::write(&manifest, MANIFEST)?;
    output(machine.corten(&["apply"]).arg("-f").arg(&manifest))?;
    machine.kubectl(&["rollout", "status", "deployment/demo", "--timeout=90s"])?;
    step("the demo answers through its name from a pod and through its node port from the host");
    let pod = machine.kubectl(&[
        "get",
        "pods",
        "-l",
        "app=demo",
        "-o",
        "jsonpath={.items[0].metadata.name}",
    ])?;
    until("by name", Duration::from_secs(20), || {
        let out = machine
            .kubectl(&[
                "exec",
                &pod,
                "--",
                "fetch",
                "demo.default.svc.cluster.local",
            ])
            .map_err(|e| e.to_string())?;
        if out.starts_with("1 demo-") {
            Ok(())
        } else {
            Err(out)
        }
    })?;
    let url = format!("http://{}:30080/", machine.address());
    until("by node port", Duration::from_secs(20), || {
        output(machine.inside("curl").args(["-fsS", "-m", "3", &url]))
            .map(drop)
            .map_err(|e| e.to_string())
    })?;
    runtime(machine)?;
    ingress(machine)?;
    crash(machine)?;
    backup_and_restore(machine)
}

fn runtime(machine: &Machine) -> Result<()> {
    step(
        "containers run on a copy of the release's runc, and a volume keeps its mount's restrictions",
    );
    let shown = machine.kubectl(&["get", "nodes", "-o", "wide"])?;
    ensure!(shown.contains("-runc"), "{shown}");
    let data = machine.dir().join("data").display().to_string();
    sh(&format!(
        "grep -rq --include='*.json' '\"{data}/[a-z/]*bin/runc\"' {data}"
    ))?;
    let mount = machine.kubectl(&[
        "exec",
        "deployment/demo",
        "--",
        "grep",
        " /dev/shm ",
        "/proc/mounts",
    ])?;
    ensure!(mount.contains("rw,nosuid,nodev"), "{mount}");
    Ok(())
}

fn ingress(machine: &Machine) -> Result<()> {
    step("the demo answers through an Ingress with TLS");
    let address = machine.address().to_string();
    let made = rcgen::generate_simple_self_signed(["demo.test".to_owned()])?;
    let pem = machine.dir().join("demo.pem").display().to_string();
    std::fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem())?;
    machine.kubectl(&[
        "create", "secret", "tls", "demo", "--cert", &pem, "--key", &pem,
    ])?;
    machine.kubectl(&[
        "create",
        "ingress",
        "demo",
        "--rule=demo.test/*=demo:80,tls=demo",
    ])?;
    until("by Ingress", Duration::from_secs(60), || {
        let mut curl = machine.inside("curl");
        curl.args([
            "-fsS",
            "-m",
            "3",
            "--noproxy",
            "*",
            "--cacert",
            &pem,
            "https://demo.test/",
        ]);
        output(curl.args(["--connect-to", &format!("::{address}:")]))
            .map(drop)
            .map_err(|e| e.to_string())
    })
}

fn crash(machine: &Machine) -> Result<()> {
    step("a crash leaves the containers running, the next start adopts them");
    let running = "jsonpath={range .items[*]}{.metadata.name} {.status.containerStatuses[0].containerID} {.status.containerStatuses[0].restartCount}{\"\\n\"}{end}";
    let before = machine.kubectl(&["get", "pods", "-o", running])?;
    let pid: i32 = std::fs::read_to_string(machine.dir().join("run/corten.pid"))?
        .trim()
        .parse()?;
    sh(&format!("kill -9 {pid}"))?;
    until("it is gone", Duration::from_secs(10), || {
        if corten::host::detach::is_alive(pid) {
            Err("alive".into())
        } else {
            Ok(())
        }
    })?;
    let url = format!("http://{}:30080/", machine.address());
    output(machine.inside("curl").args(["-fsS", "-m", "3", &url]))
        .context("the demo answers without the process")?;
    machine.up(&[])?;
    machine.kubectl(&["rollout", "status", "deployment/demo", "--timeout=60s"])?;
    let after = machine.kubectl(&["get", "pods", "-o", running])?;
    ensure!(before == after, "the same containers:\n{before}\n{after}");
    let out = output(&mut machine.corten(&["status"]))?;
    ensure!(out.contains("Ready"), "{out}");
    Ok(())
}

fn backup_and_restore(machine: &Machine) -> Result<()> {
    step("a backup brings a deleted Secret back");
    let taken = output(&mut machine.corten(&["backup", "now"]))?;
    let file = taken.lines().next().context("no output")?;
    machine.kubectl(&["delete", "secret", "demo"])?;
    // `corten restore` finds the directories of `corten up` only at their usual paths below a root.
    let dir = machine.dir().display().to_string();
    sh(&format!(
        "cd {dir}; mkdir -p root/var/lib root/run root/etc
         ln -s {dir}/data root/var/lib/corten; ln -s {dir}/run root/run/corten; ln -s {dir}/config root/etc/corten"
    ))?;
    let restore = || {
        let mut command = machine.inside(binary()?);
        command.args(["restore", file, "--node-ip", &machine.address()]);
        output(command.arg(format!("--root={dir}/root")))
    };
    let refusal = restore().err().context("restored a running cluster")?;
    ensure!(format!("{refusal:#}").contains("is running"), "{refusal:#}");
    output(machine.corten(&["down"]).arg("--keep-containers"))?;
    restore()?;
    machine.up(&[])?;
    machine.kubectl(&["get", "secret", "demo"])?;
    output(&mut machine.corten(&["down"])).map(drop)
}

const MANIFEST: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: demo}
spec:
  replicas: 2
  selector: {matchLabels: {app: demo}}
  template:
    metadata: {labels: {app: demo}}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - {name: web, image: 'demo:1', imagePullPolicy: IfNotPresent, ports: [{containerPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: demo}
spec:
  type: NodePort
  selector: {app: demo}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
";
