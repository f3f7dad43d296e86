//! Tenants on a real cluster: a careless namespace is named, and cannot take the connections of another.
//!
//! The times of a quiet tenant are measured by `make bench SUITE=tenants`, and not here.

use anyhow::{Result, ensure};
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use corten_e2e::machine::sh;
use corten_e2e::shell::{ROOT, Shell, start};
use corten_e2e::wait::has;

#[test]
#[ignore = "takes minutes: make e2e SUITE=tenants"]
fn a_namespace_with_a_backlog_is_named_and_others_go_on() -> Result<()> {
    let cluster = start("tenants")?;
    let careless = Shell::new(&cluster, "careless")?;
    let quiet = Shell::new(&cluster, "quiet")?;
    careless.run(
        "kubectl create deployment huge --image corten/demo:1 --replicas 0
        kubectl set resources deployment huge --requests cpu=1000
        kubectl scale deployment huge --replicas 120",
    )?;

    step("the scheduler's backlog reaches `top` and `why` through its Lease");
    quiet.until("corten top tenants", |_, table| {
        let row = table.lines().find(|line| line.starts_with("careless "));
        row.is_some_and(|row| row.ends_with("120       most wait in scheduler: pending pods"))
    })?;
    quiet.until("corten why -A -o json", |_, text| {
        text.contains("TenantBusy")
    })?;

    step("a namespace sees only itself, and its pods start");
    quiet.run(
        "kubectl create rolebinding ann --clusterrole view --user ann
        kubectl create deployment web --image corten/demo:1
        kubectl rollout status deployment web --timeout 120s",
    )?;
    quiet.expect("corten top tenants --as ann", 2, &["cannot list resource"])?;
    let own = quiet.expect("corten top tenants --as ann -n quiet", 0, &["quiet "])?;
    ensure!(!own.contains("careless"), "{own}");
    Ok(())
}

#[test]
#[ignore = "fills a node's connection tracking table for a minute; run it with `make e2e SUITE=tenants`"]
fn a_pod_that_fills_the_connection_table_loses_only_its_own_connections() -> Result<()> {
    let cluster = start("flood")?;
    let careless = Shell::new(&cluster, "careless")?;
    let quiet = Shell::new(&cluster, "quiet")?;
    for shell in [&careless, &quiet] {
        shell.run(
            r#"kubectl run client --image corten/demo:1 --overrides '{"spec": {"nodeName": "h1"}}'
            kubectl wait --for condition=Ready pod/client --timeout 120s"#,
        )?;
    }
    let uid = careless.run("kubectl get pod client -o jsonpath={.metadata.uid}")?;
    let network = cluster
        .dir()
        .join(format!("h1/run/corten/node/pods/{uid}/net"));
    let target = quiet.run("kubectl get pod client -o jsonpath={.status.podIP}")?;
    let mut flood = std::process::Command::new("nsenter");
    flood.arg(format!("--net={}", network.display()));
    let mut flood = flood.args(["python3", "-c", FLOOD, &target]).spawn()?;

    step("the pod is told, and the other's lookups go on");
    let told = careless.until("kubectl get events", |_, events| {
        events.contains("TooManyConnections")
    });
    let lookups = "kubectl exec client -- sh -c \
        'for _ in $(seq 200); do nslookup -timeout=1 -retry=1 kubernetes.default.svc.cluster.local || exit; sleep 0.05; done'";
    let answered = quiet.run(lookups);
    flood.kill()?;
    flood.wait()?;
    told?;
    answered?;
    ensure!(
        !quiet
            .run("kubectl get events")?
            .contains("TooManyConnections")
    );

    step("the block ends when the entries have expired");
    careless.until(lookups, |code, _| code == 0)?;
    Ok(())
}

/// Sends 20,000 UDP datagrams a second for at most five minutes, each of a new flow, to the address in its argument.
const FLOOD: &str = "
import socket, sys, time
for _ in range(300):
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        for port in range(10000, 30000):
            sender.sendto(b'', (sys.argv[1], port))
            if port % 1000 == 0:
                time.sleep(0.04)
";

#[test]
fn a_hardened_cluster_confines_the_pods_of_every_host() -> Result<()> {
    let cluster = Cluster::bare("hardened", 2)?;
    cluster.init("h1", &["--hardened"])?;
    let unnamed = cluster
        .token("h1", "node")
        .expect_err("a token without a name");
    ensure!(
        format!("{unnamed:#}").contains("needs --name"),
        "{unnamed:#}"
    );
    cluster.join("h2", cluster.token_for("h1", "h2")?.trim(), &[])?;
    let archive = cluster.dir().join("demo.tar").display().to_string();
    sh(&format!("{ROOT}/examples/demo/image.sh {archive}"))?;
    cluster.corten("h2", &["image", "import", &archive])?;

    step("a pod cannot ask for privileges");
    let run = |more: &'static str| ["run", "p", "--image=corten/demo:1", more];
    let refusal = cluster.kubectl_fails(&run("--privileged"), "")?;
    has(&refusal, &["violates PodSecurity"])?;

    step("a plain pod has a seccomp filter, no NET_RAW, and a limit on its processes");
    cluster.kubectl(&run("--restart=Always"))?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/p", "--timeout=120s"])?;
    let status = cluster.kubectl(&["exec", "p", "--", "cat", "/proc/1/status"])?;
    // Docker's default capabilities are a80425fb, and NET_RAW is bit 13.
    has(&status, &["Seccomp:\t2", "CapBnd:\t00000000a80405fb"])?;
    let uid = cluster.field("pod", "p", "/metadata/uid")?;
    let limit = sh(&format!(
        "find /sys/fs/cgroup -path '*{uid}/pids.max' -exec cat {{}} +"
    ))?;
    has(&limit, &["4096"])
}
