//! What people do first on installed hosts, and what programs expect to find on a node.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::background::Background;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::image::{build, tools};
use corten_e2e::vm::output;
use corten_e2e::wait::has;

const TIMEOUT: Duration = Duration::from_secs(90);
const MANIFEST: &str = "---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: geese.example.org}
spec:
  group: example.org
  names: {kind: Goose, plural: geese}
  scope: Namespaced
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
{apiVersion: example.org/v1, kind: Goose, metadata: {name: first}}
---
apiVersion: v1
kind: Pod
metadata: {name: bare}
spec:
  tolerations: [{key: team, operator: Exists}]
  volumes: [{name: scratch, emptyDir: {}}]
  containers:
  - name: c
    image: example.org/tools:1
    command: [sh, -c, 'trap \"echo signal >> /s/log; exit\" TERM; echo start >> /s/log; sleep 1d & wait']
    lifecycle: {preStop: {exec: {command: [sh, -c, 'echo hook >> /s/log']}}}
    resources: {limits: {cpu: 500m}}
    volumeMounts: [{name: scratch, mountPath: /s}]
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: deaf}
spec:
  selector: {matchLabels: {app: deaf}}
  template:
    metadata: {labels: {app: deaf}}
    spec:
      nodeName: h2
      terminationGracePeriodSeconds: 1
      containers: [{name: c, image: 'example.org/tools:1', command: [sleep, 12345d]}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: last}
spec:
  selector: {matchLabels: {app: last}}
  template:
    metadata: {labels: {app: last}}
    spec:
      hostPID: true
      tolerations: [{key: team, operator: Exists}]
      containers:
      - name: c
        image: example.org/tools:1
        command: [sh, -c, 'trap \"grep -l 123[4]5d /proc/*/cmdline || echo alone; exit\" TERM; sleep 1d & wait']
";

#[test]
#[ignore = "takes minutes: make e2e SUITE=first_hour"]
fn installed_hosts_tell_the_truth_look_like_nodes_and_stop_their_pods_first() {
    let cluster = Cluster::bare("hour", 2).expect("a lab");
    for part in [install, commands, node, proxy_and_seccomp, shutdown] {
        part(&cluster).unwrap_or_else(|error| panic!("{error:#}"));
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn install(cluster: &Cluster) -> Result<()> {
    has(&cluster.corten("h1", &["check"])?, &["no problem"])?;
    for (line, why) in [
        ("init --vip 192.168.9.100", "prefix length"),
        (
            "init --node-label node-role.kubernetes.io/worker=",
            "kubectl label node",
        ),
        ("init --reserved-memory 1Pi", "no memory for pods"),
        ("init --node-taint a=b:Never", "--node-taint"),
    ] {
        has(&cluster.corten_fails("h1", &words(line))?, &[why])?;
    }
    step("manifests and images from directories, labels and taints from flags");
    let manifests = cluster.layout("h1")?.config_dir().join("manifests");
    std::fs::create_dir_all(&manifests)?;
    std::fs::write(manifests.join("all.yaml"), MANIFEST)?;
    build(
        &tools("1"),
        "example.org/tools:1",
        &cluster.layout("h2")?.data_dir().join("images"),
    )?;
    has(
        &output(
            cluster
                .corten_command("h1", &["init"])?
                .env("HTTP_PROXY", "http://ann:secret@127.0.0.1:3128")
                .env("NO_PROXY", ""),
        )?,
        &["kubectl taint node h1"],
    )?;
    cluster.join(
        "h2",
        &cluster.token("h1", "node")?,
        &words("--node-label disk=ssd --node-taint team=a:NoSchedule --reserved-cpu 123m --reserved-memory 1Gi"),
    )?;
    cluster.shows(
        &words("describe node h2"),
        &["disk=ssd", "team=a:NoSchedule", "NodeReady", "877m"],
    )?;
    cluster.shows(
        &words("get geese,replicasets -o yaml"),
        &["first", "readyReplicas: 1"],
    )?;
    cluster.shows(&words("get pods -l app=last"), &["1/1"])?;
    cluster.shows(
        &words("get node h1 -o jsonpath={.status.allocatable.cpu}"),
        &["750m"],
    )?;
    cluster.ready(&["bare"], TIMEOUT)
}

fn commands(cluster: &Cluster) -> Result<()> {
    for host in ["h1", "h2"] {
        has(
            &cluster.corten(host, &["status"])?,
            &["node-agent", "3 of 3"],
        )?;
        has(&cluster.corten(host, &["check"])?, &["no problem"])?;
    }
    has(
        &cluster.corten("h1", &["kubectl", "--help"])?,
        &["kubectl controls"],
    )?;
    let file = cluster
        .layout("h1")?
        .config_dir()
        .join("manifests/all.yaml")
        .display()
        .to_string();
    has(
        &cluster.corten("h1", &["apply", "-f", &file])?,
        &["goose/first configured"],
    )?;
    has(
        &cluster.corten_fails("h2", &["apply", "-f", &file])?,
        &["run this on a server"],
    )?;
    has(
        &cluster.corten_fails("h2", &words("image rm example.org/tools:1"))?,
        &["a pod of this node uses"],
    )?;
    let archive = build(&tools("2"), "other:2", cluster.dir())?;
    cluster.corten("h2", &["image", "import", &archive.to_string_lossy()])?;
    cluster.corten("h2", &words("image rm other:2"))?;
    let listed = cluster.corten("h2", &words("image list"))?;
    ensure!(
        listed.contains("example.org/tools:1") && !listed.contains("other"),
        "{listed}"
    );
    let kubeconfig = cluster.dir().join("ann");
    std::fs::write(
        &kubeconfig,
        cluster.corten("h1", &words("kubeconfig create ann --group developers"))?,
    )?;
    let who = cluster.kubectl(&[
        "auth",
        "whoami",
        "--kubeconfig",
        &kubeconfig.to_string_lossy(),
    ])?;
    has(&who, &["ann", "[developers system:authenticated]"])
}

fn node(cluster: &Cluster) -> Result<()> {
    let uid = cluster.field("pod", "bare", "/metadata/uid")?;
    let volumes = cluster
        .layout("h2")?
        .data_dir()
        .join(format!("node/kubelet/pods/{uid}/volumes"));
    ensure!(
        volumes.join("kubernetes.io~empty-dir/scratch").is_dir()
            && volumes.join("kubernetes.io~projected").is_dir()
    );
    let raw = |path| cluster.kubectl(&["get", "--raw", &format!("/api/v1/nodes/h2/proxy/{path}")]);
    let series = "machine_cpu_cores machine_memory_bytes _last_seen{ _oom_events_total{ _fs_usage_bytes{ _spec_cpu_quota{ _spec_cpu_period{";
    has(
        &raw("metrics/cadvisor")?,
        &words(&format!("{series} /kubepods/burstable/pod{uid}/")),
    )?;
    let summary: serde_json::Value = serde_json::from_str(&raw("stats/summary")?)?;
    ensure!(
        summary["node"]["network"]["name"] == "u0",
        "{}",
        summary["node"]
    );
    step("a token reads /pods only with the right to");
    let ask = format!(
        "curl -sk -H \"Authorization: Bearer $(cat /var/run/secrets/kubernetes.io/serviceaccount/token)\" https://{}:10250/pods",
        cluster.lab().plan().hosts[1].ip
    );
    has(&cluster.shell("bare", &ask)?, &["Forbidden"])?;
    cluster.kubectl(&words(
        "create clusterrole pods --verb=get --resource=nodes/pods",
    ))?;
    cluster.kubectl(&words(
        "create clusterrolebinding pods --clusterrole=pods --serviceaccount=default:default",
    ))?;
    cluster.shows(&["exec", "bare", "--", "sh", "-c", &ask], &[&uid])
}

fn proxy_and_seccomp(cluster: &Cluster) -> Result<()> {
    step(
        "pulls go through the HTTP proxy that `init` had, and a seccomp profile is found in the kubelet's directory",
    );
    let settings = cluster.dir().join("tinyproxy.conf");
    std::fs::write(
        &settings,
        "Port 3128\nListen 127.0.0.1\nBasicAuth ann secret\n",
    )?;
    let mut proxy = cluster.lab().on_host("h1", "tinyproxy")?;
    proxy.arg("-dc").arg(settings);
    let proxy = Background::spawn(proxy, cluster.dir().join("tinyproxy.log"))?;
    proxy.until_it_says("Accepting connections")?;
    // Restart the host daemon, so that it no longer inherits the HTTP proxy variable from `corten init`.
    cluster.lab().kill_host("h1", None)?;
    cluster.lab().start_host("h1", None)?;
    corten_base::pki::write_public(
        &cluster
            .layout("h1")?
            .data_dir()
            .join("node/kubelet/seccomp/own/a.json"),
        r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]}"#,
    )?;
    cluster.push(&tools("1"), "tools:1")?;
    cluster.shows(&words("get --raw /readyz"), &["ok"])?;
    cluster.apply(
        "apiVersion: v1\nkind: Pod\nmetadata: {name: pulled}
spec:
  nodeName: h1
  restartPolicy: Never
  securityContext: {seccompProfile: {type: Localhost, localhostProfile: own/a.json}}
  containers: [{name: c, image: 'registry.test/tools:1', command: [mkdir, /a]}]",
    )?;
    cluster.shows(&words("logs pulled"), &["Operation not permitted"])?;
    proxy.until_it_says("/v2/tools/blobs/").map(drop)
}

fn shutdown(cluster: &Cluster) -> Result<()> {
    step(
        "a controller's pod ends for good, and its successor waits; another pod goes on after the boot",
    );
    cluster.corten("h2", &words("host stop-pods"))?;
    cluster.shows(
        &words("describe node h2"),
        &["node is shutting down", "Shutdown"],
    )?;
    cluster.shows(
        &words("get pods -l app=deaf -o yaml"),
        &[
            "reason: Terminated",
            "TerminationByKubelet",
            "exitCode: 137",
            "phase: Pending",
        ],
    )?;
    cluster.lab().stop_host("h2", Some(Role::NodeAgent))?;
    cluster.lab().start_host("h2", Some(Role::NodeAgent))?;
    cluster.shows(
        &words("exec bare -- cat /s/log"),
        &["start\nhook\nsignal\nstart"],
    )?;
    cluster.shows(&words("get pods -l app=deaf"), &["Running"])?;
    cluster.shows(&words("logs --previous daemonset/last"), &["alone"])?;
    step("pods stop in the same way without the API");
    let uid = cluster.field("pod", "bare", "/metadata/uid")?;
    cluster.lab().cut("h2")?;
    cluster.corten("h2", &words("host stop-pods"))?;
    let log = cluster.layout("h2")?.data_dir().join(format!(
        "node/kubelet/pods/{uid}/volumes/kubernetes.io~empty-dir/scratch/log"
    ));
    has(
        &std::fs::read_to_string(log)?,
        &["signal\nstart\nhook\nsignal"],
    )
}
