//! Tests device plugins and the pod resources socket. The checks in [`as_the_kubelet_does`] also run against upstream's
//! kubelet.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::{Cluster, Network, step, tool};
use corten_e2e::image::{Recipe, web};
use corten_e2e::wait::{eventually, has};
use corten_node_agent::plugins::channel;
use corten_proto::plugins::pod_resources::pod_resources_lister_client::PodResourcesListerClient;
use corten_proto::plugins::pod_resources::{ContainerDevices, Empty, GetRequest};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::TIMEOUT;
use super::plugin::{Mode, Plugin, RESOURCE, register};

/// A shell script that prints the variables, devices and mounts that a container has received from the device plugin.
const REPORT: &str = "echo $WIDGETS $OWN $VERSION; cd /dev; stat -c '%n %a %u %t:%T' widget-* widgets/*; head -c1 widget-$(echo $WIDGETS | cut -c1) | wc -c
    test -f /driver/bridge && touch /driver/x 2>&1";

struct Node<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    /// The path of the node's `/var/lib/kubelet`, as the test process sees it.
    dir: PathBuf,
    plugin: Plugin,
}

#[test]
#[ignore = "takes minutes: make e2e SUITE=devices"]
fn pods_get_the_devices_of_a_plugin_and_wait_for_it() {
    let cluster = Cluster::start("devplug", 1, 1).expect("cluster");
    let node = Node::new(&cluster, "h1").expect("a node");
    let run = || {
        let process = as_the_kubelet_does(&node)?;
        restarts(&node, process)?;
        reboot(&node)?;
        faulty_responses(&node)?;
        through_the_registry(&node)
    };
    run().unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "make e2e SUITE=kubelet"]
fn the_kubelet_treats_a_plugin_as_these_tests_expect() {
    let cluster = Cluster::start_on("devkube", 2, Network::Kubelet).expect("cluster");
    let node = Node::new(&cluster, "h2").expect("a node");
    as_the_kubelet_does(&node)
        .map(drop)
        .and_then(|()| through_the_registry(&node))
        .unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "make e2e SUITE=devices"]
fn generic_device_plugin_runs_from_its_manifest() -> Result<()> {
    let cluster = Cluster::start("devreal", 1, 1)?;
    let node = Node::new(&cluster, "h1")?;
    let recipe = Recipe {
        binaries: vec![("plugin".into(), tool("generic-device-plugin")?)],
        entrypoint: vec!["/plugin".into()],
        ..Recipe::default()
    };
    cluster.push(&recipe, "plugin:1")?;
    let manifest = std::fs::read_to_string(tool("generic-device-plugin-manifest")?)?
        .replace("squat/generic-device-plugin", "registry.test/plugin:1")
        .replace(
            " path: /var/lib/kubelet",
            &format!(" path: {}", node.dir.display()),
        );
    cluster.apply(&manifest)?;
    for name in ["first", "second"] {
        let container = json!({"name": "c", "image": "registry.test/web:1", "resources": {"limits": {"devic.es/fuse": 1}}});
        cluster.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}}).to_string())?;
        cluster.ready(&[name], TIMEOUT)?;
        cluster.shell(name, "test -c /dev/fuse && : < /dev/fuse")?;
        step("the plugin registers again after a restart of the agent");
        cluster.corten("h1", &["host", "restart", "node-agent"])?;
    }
    Ok(())
}

impl<'a> Node<'a> {
    fn new(cluster: &'a Cluster, name: &'a str) -> Result<Self> {
        cluster.push(&web("1"), "web:1")?;
        Ok(Self {
            cluster,
            name,
            dir: cluster.kubelet_dir(name)?,
            plugin: Plugin::new("abcD"),
        })
    }

    fn sockets(&self) -> PathBuf {
        self.dir.join("device-plugins")
    }

    /// Waits until the Node's capacity and allocatable amount of the plugin's resource are `expected`, written as
    /// `CAPACITY/ALLOCATABLE`.
    fn offers(&self, expected: &str) -> Result<()> {
        let key = RESOURCE.replace('.', "\\.");
        let path = format!("jsonpath=<{{.status.capacity.{key}}}/{{.status.allocatable.{key}}}>");
        self.cluster.shows(
            &["get", "node", self.name, "-o", &path],
            &[&format!("<{expected}>")],
        )
    }

    fn create(&self, name: &str, mut spec: Value) -> Result<()> {
        (spec["nodeName"], spec["terminationGracePeriodSeconds"]) = (json!(self.name), json!(1));
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        self.cluster.apply(&pod.to_string()).map(drop)
    }

    fn has_event(&self, pod: &str, parts: &[&str]) -> Result<()> {
        self.cluster
            .shows(&["events", "--for", &format!("pod/{pod}")], parts)
    }

    fn has_widgets(&self, pod: &str, expected: &str) -> Result<()> {
        self.cluster.shows(
            &[
                "exec",
                pod,
                "-c",
                "app",
                "--",
                "sh",
                "-c",
                "echo \"<$WIDGETS>\"",
            ],
            &[&format!("<{expected}>")],
        )
    }
}

fn container(name: &str, widgets: u8) -> Value {
    json!({
        "name": name, "image": "registry.test/web:1", "env": [{"name": "OWN", "value": "pod"}],
        "command": ["sh", "-c", "until [ -e /tmp/stop ]; do sleep 0.2; done"],
        "resources": {"limits": {RESOURCE: widgets}},
    })
}

fn as_the_kubelet_does(node: &Node<'_>) -> Result<Runtime> {
    step("a plugin registers, and the node offers its healthy devices");
    let cluster = node.cluster;
    let plugin = &node.plugin;
    let process = plugin.start(&node.sockets())?;
    for (version, resource) in [
        ("v1alpha", RESOURCE),
        ("v1beta1", "cpu"),
        ("v1beta1", "kubernetes.io/widget"),
    ] {
        ensure!(
            process
                .block_on(register(&node.sockets(), version, "widget.sock", resource))
                .is_err(),
            "{version} {resource}"
        );
    }
    node.offers("4/3")?;

    step("a sidecar takes over the device of an init container, and keeps it");
    let mut init = container("init", 1);
    let mut sidecar = container("sidecar", 2);
    (init["command"], sidecar["restartPolicy"]) =
        (json!(["test", "-c", "/dev/widget-c"]), json!("Always"));
    node.create(
        "all",
        json!({"initContainers": [init, sidecar], "containers": [container("app", 1)]}),
    )?;
    node.create("none", json!({"containers": [container("app", 0)]}))?;
    cluster.ready(&["all", "none"], TIMEOUT)?;
    let expected = [
        "options",
        "prefer 1 of abc with []",
        "prefer 2 of abc with [c]",
        "prefer 1 of a with []",
        "allocate c",
        "allocate bc",
        "allocate a",
        "start c",
        "start bc",
        "start a",
    ];
    // Sort the calls by kind, because their order differs. The kubelet allocates devices for one container after the
    // other, while Corten first chooses the devices for all containers.
    let mut calls = plugin.take_calls();
    calls.sort_by_key(|call| {
        ["options", "prefer", "allocate", "start"]
            .iter()
            .position(|kind| call.starts_with(kind))
    });
    ensure!(calls == expected, "{calls:?}");
    let report = format!("{REPORT}; true");
    let seen = cluster.kubectl(&["exec", "all", "-c", "sidecar", "--", "sh", "-c", &report])?;
    let tun = cluster.on(node.name, &["stat", "-c", "%a %u %t:%T", "/dev/net/tun"])?;
    let expected = format!(
        "bc pod bc\nwidget-b 666 0 1:5\nwidget-c 666 0 1:5\nwidgets/tun {tun}1\ntouch: /driver/x: Read-only file system\n"
    );
    ensure!(seen == expected, "{seen}");
    let listed = process.block_on(pod_resources(&node.dir))?;
    ensure!(
        listed
            == [
                "all sidecar: b@1 c@1",
                "all app: a@1",
                "none app: ",
                "allocatable: a@1 b@1 c@1"
            ],
        "{listed:?}"
    );
    devices_outlast_restarts(node, process)
}

fn devices_outlast_restarts(node: &Node<'_>, process: Runtime) -> Result<Runtime> {
    let cluster = node.cluster;
    let plugin = &node.plugin;
    step("a container that restarts keeps its devices, also an unhealthy one");
    plugin.devices.send_replace("AbcD");
    node.offers("4/2")?;
    let health = "jsonpath={.status.containerStatuses[*].allocatedResourcesStatus}";
    cluster.shows(
        &["get", "pod", "all", "-o", health],
        &[RESOURCE, "Unhealthy"],
    )?;
    // The exit status is ignored, because the container's exit may kill this command.
    cluster.kubectl_output(
        &["exec", "all", "-c", "app", "--", "touch", "/tmp/stop"],
        "",
    )?;
    cluster.shows(&["get", "pod", "all", "-o", "jsonpath={.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].ready}"], &["1 true"])?;
    let calls = plugin.take_calls();
    ensure!(calls == ["start a"], "{calls:?}");
    drop(process);
    node.offers("4/0")?;
    plugin.devices.send_replace("abcD");
    let process = plugin.start(&node.sockets())?;
    node.offers("4/3").map(|()| process)
}

fn through_the_registry(node: &Node<'_>) -> Result<()> {
    step("a plugin may also wait to be found in plugins_registry, as that for SR-IOV does");
    node.offers("4/0")?;
    let _process = Plugin::new("abcdeF").serve(&node.dir.join("plugins_registry"))?;
    node.offers("6/5")
}

/// Reads the pod resources socket. Returns a line for each container and one for the node, with each device as
/// `ID@NUMA`.
async fn pod_resources(dir: &Path) -> Result<Vec<String>> {
    let mut client =
        PodResourcesListerClient::new(channel(&dir.join("pod-resources/kubelet.sock")));
    let text = |devices: &[ContainerDevices]| {
        let entry = |devices: &ContainerDevices| {
            format!(
                "{}@{}",
                devices.device_ids.concat(),
                devices
                    .topology
                    .as_ref()
                    .map_or(0, |topology| topology.nodes[0].id)
            )
        };
        let mut entries: Vec<_> = devices
            .iter()
            .filter(|it| it.resource_name == RESOURCE)
            .map(entry)
            .collect();
        entries.sort();
        entries.join(" ")
    };
    let mut pods = client.list(Empty {}).await?.into_inner().pods;
    pods.sort_by_key(|it| it.name.clone());
    let get = |name: &str| GetRequest {
        name: name.into(),
        namespace: "default".into(),
    };
    ensure!(client.get(get("absent")).await.is_err());
    ensure!(client.get(get("none")).await?.into_inner().pod.as_ref() == pods.last());
    let lines = pods.iter().flat_map(|pod| {
        pod.containers
            .iter()
            .map(|it| format!("{} {}: {}", pod.name, it.name, text(&it.devices)))
    });
    let allocatable = client
        .get_allocatable_resources(Empty {})
        .await?
        .into_inner()
        .devices;
    Ok(lines
        .chain([format!("allocatable: {}", text(&allocatable))])
        .collect())
}

fn restarts(node: &Node<'_>, process: Runtime) -> Result<()> {
    step("a second plugin replaces the first, whose end takes no device");
    let cluster = node.cluster;
    let plugin = &node.plugin;
    let second = plugin.start(&node.sockets())?;
    drop(process);
    let error = second.block_on(register(
        &node.sockets(),
        "v1beta1",
        "sub/widget.sock",
        RESOURCE,
    ));
    has(&format!("{error:?}"), &["is not a file name"])?;
    plugin.devices.send_replace("abcDE");
    node.offers("5/3")?;

    step("after a restart of the agent, a running pod needs no plugin and a new one waits for it");
    cluster.lab().kill_host("h1", Some(Role::NodeAgent))?;
    cluster.lab().start_host("h1", Some(Role::NodeAgent))?;
    node.offers("5/0")?;
    ensure!(
        !node.sockets().join("widget.sock").exists(),
        "the plugin cannot notice the restart"
    );
    node.create("late", json!({"containers": [container("app", 1)]}))?;
    node.has_event(
        "late",
        &[
            "FailedAllocateDevices",
            "example.com/widget is not registered",
        ],
    )?;
    node.has_widgets("all", "a")?;
    let _process = plugin.start(&node.sockets())?;
    node.has_event(
        "late",
        &["needs 1 more of example.com/widget, and the node has 0 healthy and free"],
    )?;

    step("a plugin's error is in the pod's event");
    plugin.mode.send_replace(Mode::Error);
    plugin.devices.send_replace("abcd");
    node.has_event(
        "late",
        &["example.com/widget failed (Allocate)", "overheated"],
    )?;
    plugin.mode.send_replace(Mode::Files);
    node.has_widgets("late", "d")?;

    step("a pod too many is rejected, and a pod that has ended frees its device");
    node.create("extra", json!({"containers": [container("app", 1)]}))?;
    cluster.shows(&["get", "pod", "extra"], &["OutOfexample.com/widget"])?;
    cluster.kubectl(&["delete", "pod", "late"])?;
    let mut job = container("app", 1);
    job["command"] = json!(["test", "-c", "/dev/widget-d"]);
    node.create(
        "job",
        json!({"restartPolicy": "Never", "containers": [job]}),
    )?;
    cluster.shows(&["get", "pod", "job"], &["Completed"])?;
    node.create("last", json!({"containers": [container("app", 1)]}))?;
    node.has_widgets("last", "d")
}

fn reboot(node: &Node<'_>) -> Result<()> {
    step(
        "after a reboot pods wait for a late plugin and keep their devices; one whose device is gone gets another",
    );
    node.cluster.reboot("h1", "")?;
    node.cluster.lab().start_host("h1", None)?;
    node.has_event("all", &["example.com/widget is not registered"])?;
    node.plugin.devices.send_replace("abce");
    node.plugin.take_calls();
    let _process = eventually("the agent listens", || node.plugin.start(&node.sockets()))?;
    node.has_widgets("all", "a")?;
    node.has_widgets("last", "e")?;
    let calls = node.plugin.take_calls();
    ensure!(
        calls.contains(&"allocate bc".to_owned())
            && calls.iter().filter(|it| it.starts_with("prefer")).count() == 1,
        "{calls:?}"
    );
    Ok(())
}

fn faulty_responses(node: &Node<'_>) -> Result<()> {
    step("an empty response is an event, and a kill during Allocate loses no device");
    let cluster = node.cluster;
    let plugin = &node.plugin;
    let specs = node.cluster.dir().join("cdi");
    let _first = plugin.start(&node.sockets())?;
    cluster.kubectl(&["delete", "pod", "last"])?;
    plugin.mode.send_replace(Mode::Empty);
    node.create("cdi", json!({"containers": [container("app", 1)]}))?;
    node.has_event("cdi", &["example.com/widget failed (Allocate)"])?;
    plugin.mode.send_replace(Mode::Never);
    eventually("the call", || {
        has(&plugin.take_calls().concat(), &["never"])
    })?;
    cluster.lab().kill_host("h1", Some(Role::NodeAgent))?;

    step("devices by their CDI names, as NVIDIA's plugin gives them");
    let devices = ["field", "annotation"]
        .map(|it| json!({"name": it, "containerEdits": {"env": [format!("by_{it}=yes")]}}));
    std::fs::create_dir_all(&specs)?;
    std::fs::write(
        specs.join("widget.json"),
        json!({"cdiVersion": "0.6.0", "kind": RESOURCE, "devices": devices}).to_string(),
    )?;
    cluster.lab().override_setting(
        "h1",
        Role::NodeAgent,
        &format!("cdi_spec_dirs = [{specs:?}]"),
    )?;
    plugin.mode.send_replace(Mode::Cdi);
    cluster.lab().start_host("h1", Some(Role::NodeAgent))?;
    let _second = eventually("the agent listens", || plugin.start(&node.sockets()))?;
    cluster.shows(
        &["exec", "cdi", "--", "env"],
        &["WIDGETS=e", "by_field=yes", "by_annotation=yes"],
    )
}
