//! `corten up --rootless` for an ordinary user of Debian 13, who logs in by SSH and has a systemd of their own.

use anyhow::{Result, ensure};
use corten_e2e::cluster::{binary, step};
use corten_e2e::vm::{Site, TIMEOUT, Vm};
use corten_e2e::wait::{has, until};

use super::{ROOT, install};

/// Creates the user, as Debian's installer would, and lets root log in as that user. The user may use sudo only through
/// `follow`, which runs the indented commands of its input.
const MAKE_USER: &str = r#"
    useradd --create-home --shell /bin/bash ann
    ssh-keygen -q -t ed25519 -N '' -f ann-key
    install -D -m 644 ann-key.pub ~ann/.ssh/authorized_keys
    cp demo.tar ~ann/
    printf '#!/bin/bash\nsudo() { "$@"; }; eval "$(sed -n "s/^    //p")"\n' > follow
    chmod +x follow"#;

/// Publishes the demo's image as `pulled:1` in the static files of a registry on the host's loopback address.
const SERVE_IMAGE: &str = r#"
    mkdir -p image registry/v2/pulled/{manifests,blobs}
    tar -xf demo.tar -C image
    blob() {
        digest=sha256:$(sha256sum < image/$1 | cut -d' ' -f1)
        cp image/$1 registry/v2/pulled/blobs/$digest
        printf '{"mediaType": "application/vnd.oci.image.%s", "digest": "%s", "size": %s}' $2 $digest $(stat -c %s image/$1)
    }
    printf '{"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json", "config": %s, "layers": [%s]}' \
        "$(blob config.json config.v1+json)" "$(blob layer.tar layer.v1.tar)" > registry/v2/pulled/manifests/1
    busybox httpd -p 5000 -h registry
    echo '192.168.9.1 outside.test' >> /etc/hosts"#;

/// Everything of the user's cluster that could be left: processes, cgroups, mounts and units.
const LEFTOVERS: &str = r#"
    ps -eo uid,args | awk 'NR > 1 && ($1 >= 100000 || $1 == 1000 && $2 !~ /systemd|sd-pam|sshd|dbus/)'
    find /sys/fs/cgroup -type d \( -name kubepods -o -name 'run-*.scope' \)
    grep -l corten/rootless /proc/[0-9]*/mountinfo || true"#;

#[test]
#[ignore = "emulates a machine, and needs the package"]
fn an_ordinary_user_of_debian_has_limits_and_leaves_nothing() -> Result<()> {
    let dir = binary()?.with_file_name("test-logs").join("vm-rootless");
    let site = Site::new(&dir)?;
    let mut vm = site.machine(1)?;
    install(&mut vm, ".deb")?;
    let stages = [prepare_host, demo, pulls, limits, stop, some_controllers];
    let result = stages.iter().try_for_each(|stage| stage(&vm));
    let logs = "cat ~ann/.local/share/corten/rootless/corten.log; journalctl";
    std::fs::write(dir.join("journal.log"), vm.run(&format!("set +e; {logs}"))?)?;
    result
}

/// Runs a script in a new login session of the user, and returns its output and its errors together.
fn as_user(vm: &Vm, script: &str) -> Result<String> {
    let ssh = "ssh -i ann-key -oStrictHostKeyChecking=no -oLogLevel=error ann@127.0.0.1";
    vm.run(&format!(
        "{ssh} 'bash -e -o pipefail' 2>&1 <<'SCRIPT'\n{script}\nSCRIPT"
    ))
}

fn shows(vm: &Vm, script: &str, parts: &[&str]) -> Result<()> {
    until(script, TIMEOUT, || {
        let checked = as_user(vm, script).and_then(|output| has(&output, parts));
        checked.map_err(|error| format!("{error:#}"))
    })
}

fn prepare_host(vm: &Vm) -> Result<()> {
    step("the advice of corten check prepares the host");
    vm.run(MAKE_USER)?;
    vm.run(SERVE_IMAGE)?;
    vm.run("modprobe -r br_netfilter")?;
    vm.upload(
        format!("{ROOT}/e2e/tests/rootless/pods.yaml").as_ref(),
        "~ann/pods.yaml",
    )?;
    let findings = as_user(vm, "! corten check")?;
    step(&findings);
    has(&findings, &["br_netfilter", "enable-linger"])?;
    vm.run(&format!("./follow <<'FINDINGS'\n{findings}\nFINDINGS"))?;
    has(&as_user(vm, "corten check")?, &["no problem found\n"])
}

fn demo(vm: &Vm) -> Result<()> {
    step("the demo answers on the host, after the session that started the cluster has ended");
    step(&as_user(
        vm,
        "corten up --rootless --detach --loopback-port 5000",
    )?);
    as_user(
        vm,
        "corten image import demo.tar
         corten apply -f /opt/corten/[0-9]*/share/examples/demo/demo.yaml
         corten apply -f pods.yaml",
    )?;
    for port in [30080, 9090, 8080] {
        let answer = vm.eventually(&format!("curl -fsSm5 127.0.0.1:{port}"))?;
        has(&answer, &["hello from demo-"])?;
    }
    has(
        &vm.eventually("curl -fsSm5 127.0.0.1:8088/log")?,
        &["start"],
    )?;
    vm.run("! curl -fsSm5 192.168.9.1:30080")?;
    shows(vm, "kubectl logs privileged", &["default_privileged_"])?;
    shows(
        vm,
        "kubectl exec db -- timeout 10 wget -qO- demo",
        &["hello"],
    )?;
    // Only systemd-resolved knows this name, from the host's `/etc/hosts`.
    shows(
        vm,
        "kubectl exec db -- nslookup -type=a outside.test",
        &["192.168.9.1"],
    )?;
    step(&as_user(vm, "corten status")?);
    Ok(())
}

fn pulls(vm: &Vm) -> Result<()> {
    step("images are pulled from the host's loopback address, and through the node's link");
    as_user(
        vm,
        "registry=.config/corten/rootless/registries/registry.test
         mkdir -p $registry
         echo 'server = \"http://192.168.9.1:5000\"' > $registry/hosts.toml
         kubectl run near --image localhost:5000/pulled:1
         kubectl run far --image registry.test/pulled:1",
    )?;
    for pod in ["near", "far"] {
        let describe = format!("kubectl describe pod {pod}");
        shows(vm, &describe, &["Successfully pulled", "Running"])?;
    }
    Ok(())
}

fn limits(vm: &Vm) -> Result<()> {
    step("limits are enforced, and pods have metrics");
    run_greedy_pod(vm)?;
    let of_demo = "kubectl exec deployment/demo -- cat /sys/fs/cgroup/memory.max";
    has(&as_user(vm, of_demo)?, &["33554432"])?;
    let quotas = "cat $(find /sys/fs/cgroup/user.slice -path '*/kubepods/*' -name cpu.max)";
    has(&vm.run(quotas)?, &["10000 100000"])?;
    shows(vm, "kubectl top pods", &["demo-"])
}

fn run_greedy_pod(vm: &Vm) -> Result<()> {
    as_user(
        vm,
        r#"kubectl delete pod greedy --ignore-not-found
           kubectl run greedy --image corten/demo:1 --restart Never --overrides '{"spec": {"containers": [{"name": "c",
             "image": "corten/demo:1", "command": ["dd", "if=/dev/zero", "of=/dev/null", "bs=200M", "count=1"],
             "resources": {"limits": {"cpu": "500m", "memory": "32Mi"}}}]}}'"#,
    )?;
    shows(vm, "kubectl get pod greedy", &["OOMKilled"])
}

fn stop(vm: &Vm) -> Result<()> {
    has(&vm.run(LEFTOVERS)?, &["httpd", "kubepods", "mountinfo"])?;
    step("nothing is left after corten down");
    as_user(vm, "corten down")?;
    nothing_is_left(vm)?;

    step("the volume has survived, and nothing is left after a killed launcher and corten down");
    as_user(vm, "corten up --rootless --detach")?;
    shows(vm, "curl -fsSm5 127.0.0.1:8088/log", &["start\nstart"])?;
    as_user(
        vm,
        "kill -9 $(pgrep -u ann -f 'rootless-stage launcher'); corten down",
    )?;
    nothing_is_left(vm)
}

fn some_controllers(vm: &Vm) -> Result<()> {
    step("with only the controllers that systemd before 252 delegates, memory is still limited");
    vm.run(
        "mkdir -p /etc/systemd/system/user@.service.d
         printf '[Service]\\nDelegate=\\nDelegate=memory pids\\n' > /etc/systemd/system/user@.service.d/0-old.conf
         systemctl daemon-reload
         systemctl restart user@1000",
    )?;
    let printed = as_user(vm, "corten up --rootless --detach")?;
    has(&printed, &["without limits for cpu"])?;
    run_greedy_pod(vm)?;
    as_user(vm, "corten down --delete")?;
    nothing_is_left(vm)?;
    let files = vm.run("find ~ann/.local ! -type d")?;
    ensure!(files.is_empty(), "{files}");

    vm.run(&format!(
        "./follow <<'FINDINGS'\n{printed}\nFINDINGS\nsystemctl restart user@1000"
    ))?;
    has(&as_user(vm, "corten check")?, &["no problem found\n"])
}

fn nothing_is_left(vm: &Vm) -> Result<()> {
    let left = vm.run(LEFTOVERS)?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}
