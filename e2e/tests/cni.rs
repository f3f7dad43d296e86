//! Tests the node agent with Debian's CNI plugins: what the plugins receive, and that no fault leaks an address, an
//! interface or a rule. The suites `services`, `policies`, `ingress` and `dual_stack` also run on these plugins.

mod cilium;
mod faults;
mod flannel;
mod switches;

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::image::tools;
use corten_e2e::wait::{eventually, has};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(90);
/// The node agent's timeout for one call of a CNI plugin, in seconds. It is long enough that a working plugin does not
/// reach it on a busy machine.
const TIMEOUT: u32 = 15;

/// A cluster of one host on which the CNI plugins `bridge` and `portmap` are replaced by `spy.sh`, which records their
/// calls.
struct Host {
    cluster: Cluster,
    root: PathBuf,
}

#[test]
#[ignore = "takes minutes: make e2e SUITE=cni"]
fn a_provider_installs_itself_and_no_fault_of_a_plugin_leaks() {
    Host::test("cni", |host| {
        plugins_get_what_containerd_gives_them(host)?;
        faults::of_plugins(host)
    });
}

#[test]
#[ignore = "takes minutes: make e2e SUITE=cni"]
fn nothing_leaks_when_the_agent_is_killed_between_calls_or_the_host_reboots() {
    Host::test("cnikill", faults::of_the_host);
}

impl Host {
    fn test(name: &str, scenario: fn(&Self) -> Result<()>) {
        let cluster = Cluster::bare(name, 1).expect("lab");
        let root = cluster.layout("h1").expect("h1").root;
        let host = Self { cluster, root };
        host.install()
            .and_then(|()| scenario(&host))
            .unwrap_or_else(|error| panic!("{error:#}"));
    }

    fn install(&self) -> Result<()> {
        step("init does not wait for a provider, and a pod says what it lacks");
        let cluster = &self.cluster;
        cluster.push(&tools("1"), "tools:1")?;
        cluster.lab().override_setting(
            "h1",
            Role::NodeAgent,
            &format!("cni_timeout_seconds = {TIMEOUT}"),
        )?;
        let printed = cluster.init("h1", &["--no-taint", "--network-plugin", "cni"])?;
        has(
            &printed,
            &["NotReady until a CNI provider runs", "10.244.0.0/16"],
        )?;
        cluster.shows(
            &[
                "get",
                "service",
                "-A",
                "-l",
                "service.kubernetes.io/service-proxy-name",
            ],
            &["kube-dns"],
        )?;
        eventually("the first pod", || cluster.apply(&pod("early").to_string()))?;
        self.has_event("early", &["cni plugin not initialized", "etc/cni/net.d"])?;
        std::fs::create_dir_all(self.root.join("opt/cni/bin"))?;
        for name in ["bridge", "portmap"] {
            std::fs::write(self.plugin(name), include_str!("cni/spy.sh"))?;
            std::fs::set_permissions(self.plugin(name), PermissionsExt::from_mode(0o755))?;
        }

        step(
            "a DaemonSet on the host's network installs the configuration while the node is not Ready",
        );
        let mut list = cluster.bridge_list("h1")?;
        list["plugins"][0]["unknown"] = json!({"key": [1]});
        list["plugins"][0]["capabilities"] = json!({"dns": true, "cgroupPath": true, "io.kubernetes.cri.pod-annotations": true, "portMappings": false});
        let bandwidth = json!({"type": "bandwidth", "capabilities": {"bandwidth": true}});
        list["plugins"]
            .as_array_mut()
            .expect("a list")
            .push(bandwidth);
        let spec = json!({
            "hostNetwork": true,
            "tolerations": [{"operator": "Exists"}],
            "volumes": [{"name": "conf", "hostPath": {"path": self.root.join("etc/cni/net.d")}}],
            "containers": [{
                "name": "install", "image": "registry.test/tools:1",
                "command": ["sh", "-c", "echo \"$0\" > /conf/10-pods.conflist; sleep 3600", list.to_string()],
                "volumeMounts": [{"name": "conf", "mountPath": "/conf"}],
            }],
            "terminationGracePeriodSeconds": 0,
        });
        let labels = json!({"app": "provider"});
        let template = json!({"metadata": {"labels": labels}, "spec": spec});
        let spec = json!({"selector": {"matchLabels": labels}, "template": template});
        let set = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "provider"}, "spec": spec});
        cluster.apply(&set.to_string())?;
        cluster.kubectl(&["wait", "--for=condition=Ready", "node/h1", "--timeout=90s"])?;
        self.serves("early")?;
        cluster.kubectl(&["delete", "daemonset", "provider"])?;
        self.delete("early")
    }

    fn plugin(&self, name: &str) -> PathBuf {
        self.root.join("opt/cni/bin").join(name)
    }

    /// Returns the CNI plugin calls that were recorded since the last call of this method, and clears the record.
    fn take_calls(&self) -> Result<Vec<Value>> {
        let text = std::fs::read_to_string(self.plugin("calls"))?;
        std::fs::write(self.plugin("calls"), "")?;
        Ok(text
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<_, _>>()?)
    }

    fn has_event(&self, pod: &str, parts: &[&str]) -> Result<()> {
        self.cluster
            .shows(&["events", "--for", &format!("pod/{pod}")], parts)
    }

    /// Waits until the pod answers at its host port.
    fn serves(&self, pod: &str) -> Result<()> {
        let url = format!("{}:8000", self.cluster.lab().plan().hosts[0].ip);
        has(&self.cluster.answers("h1", &url, LIMIT)?, &[pod])?;
        self.cluster.ready(&[pod], LIMIT)
    }

    fn delete(&self, pod: &str) -> Result<()> {
        self.cluster
            .kubectl(&["delete", "pod", pod, "--timeout=90s"])?;
        self.holds(0)
    }

    /// Waits until the host has exactly the IP leases, interfaces, iptables rules, network namespaces and CNI records
    /// of `pods` pods.
    fn holds(&self, pods: usize) -> Result<()> {
        let script = format!(
            "cd {}; ls var/lib/cni/pods | grep -c ^10; ip -o link show master cni0 | wc -l
             iptables -t nat -S | grep -c to-destination; ls var/run/netns | wc -l; find var/lib/corten/node/cni -type f | wc -l",
            self.root.display()
        );
        eventually("what the pods hold", || {
            let counts = self.cluster.on("h1", &["sh", "-c", &script])?;
            ensure!(
                counts == format!("{pods}\n").repeat(5),
                "{counts:?}, not {pods} each"
            );
            Ok(())
        })
    }
}

fn pod(name: &str) -> Value {
    let ports = json!([{"containerPort": 8080, "hostPort": 8000}, {"containerPort": 9000}]);
    let container = json!({"name": "web", "image": "registry.test/tools:1", "ports": ports});
    let spec =
        json!({"nodeName": "h1", "terminationGracePeriodSeconds": 0, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

/// Checks the input that the CNI plugins receive. The expected values are those that containerd 2.1 sends, spelled as
/// in the CNI specification.
fn plugins_get_what_containerd_gives_them(host: &Host) -> Result<()> {
    step(
        "each plugin gets its settings, the previous result and the capabilities that it asks for",
    );
    let cluster = &host.cluster;
    cluster
        .lab()
        .override_setting("h1", Role::NodeAgent, "allowed_unsafe_sysctls = ['net.*']")?;
    cluster.corten("h1", &["host", "restart", "node-agent"])?;
    host.take_calls()?;
    let mut wanted = pod("told");
    wanted["metadata"]["annotations"] = json!({"kubernetes.io/ingress-bandwidth": "10M"});
    wanted["spec"]["securityContext"] =
        json!({"sysctls": [{"name": "net.ipv4.conf.eth0.arp_ignore", "value": "1"}]});
    cluster.kubectl_with(&["create", "-f", "-"], &wanted.to_string())?;
    host.serves("told")?;
    has(
        &cluster.on("h1", &["tc", "qdisc"])?,
        &["tbf", "rate 10Mbit"],
    )?;
    ensure!(cluster.shell("told", "cat /proc/sys/net/ipv4/conf/eth0/arp_ignore")? == "1\n");
    let uid = cluster.field("pod", "told", "/metadata/uid")?;
    let ip = cluster.field("pod", "told", "/status/podIP")?;
    let adds = host.take_calls()?;
    let [bridge, portmap] = &adds[..] else {
        anyhow::bail!("{adds:?}")
    };
    let text = |name: &str| bridge["env"][name].as_str().unwrap_or_default();
    let id = text("CNI_CONTAINERID");
    let arguments = format!(
        "IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=told;K8S_POD_UID={uid};K8S_POD_INFRA_CONTAINER_ID={id}"
    );
    ensure!(
        id.len() == 64 && text("CNI_ARGS") == arguments && bridge["env"] == portmap["env"],
        "{adds:?}"
    );
    has(text("CNI_NETNS"), &["/var/run/netns/cni-"])?;
    let given = &bridge["input"]["runtimeConfig"];
    ensure!(
        given.as_object().is_some_and(|it| it.len() == 3)
            && given["dns"]["servers"] == json!(["10.96.0.10"]),
        "{given}"
    );
    ensure!(
        given["io.kubernetes.cri.pod-annotations"] == wanted["metadata"]["annotations"],
        "{given}"
    );
    has(
        &given["cgroupPath"].to_string(),
        &[&format!("/kubepods/besteffort/pod{uid}")],
    )?;
    ensure!(
        bridge["input"]["unknown"] == json!({"key": [1]})
            && bridge["input"]["prevResult"].is_null(),
        "{bridge}"
    );
    let ports = json!({"portMappings": [{"hostPort": 8000, "containerPort": 8080, "protocol": "tcp", "hostIP": ""}]});
    ensure!(portmap["input"]["runtimeConfig"] == ports, "{portmap}");
    ensure!(
        portmap["input"]["prevResult"]["ips"][0]["address"] == format!("{ip}/24"),
        "{portmap}"
    );
    del_repeats_add(host, &adds)
}

fn del_repeats_add(host: &Host, adds: &[Value]) -> Result<()> {
    let cluster = &host.cluster;
    let portmap = &adds[1];
    step(
        "a restart of the agent calls no plugin, and DEL repeats the ADD's input although the configuration is gone",
    );
    cluster.corten("h1", &["host", "restart", "node-agent"])?;
    eventually("the agent has adopted the pod", || {
        cluster.shell("told", "true")
    })?;
    ensure!(cluster.field("pod", "told", "/status/containerStatuses/0/restartCount")? == "0");
    let file = host.root.join("etc/cni/net.d/10-pods.conflist");
    let away = host.root.join("away");
    std::fs::rename(&file, &away)?;
    host.delete("told")?;
    std::fs::rename(&away, &file)?;
    let dels = host.take_calls()?;
    ensure!(dels.len() == 2, "{dels:?}");
    for (del, add) in dels.iter().zip(adds.iter().rev()) {
        let same = [
            "/name",
            "/env/CNI_ARGS",
            "/env/CNI_NETNS",
            "/input/runtimeConfig",
        ];
        ensure!(
            same.iter().all(|it| del.pointer(it) == add.pointer(it)),
            "{del} after {add}"
        );
        ensure!(
            del["input"]["prevResult"]["ips"] == portmap["input"]["prevResult"]["ips"],
            "{del}"
        );
    }
    Ok(())
}
