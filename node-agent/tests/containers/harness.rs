//! A test harness for one node without an API server. It uses real supervisors, a real OCI runtime, cgroups and
//! namespaces, with busybox as the image. Tests pass pods directly to the pod workers. It needs root and busybox, and
//! fails with a message if either is missing.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_node_agent::cgroup::Cgroups;
use corten_node_agent::config::default_runtime;
use corten_node_agent::container::runtime::{OciRuntime, OciSettings, container_of};
use corten_node_agent::container::sandbox::{DnsSettings, share_mounts_of};
use corten_node_agent::host;
use corten_node_agent::paths::Paths;
use corten_node_agent::pod::Event;
use corten_node_agent::testing::{
    DirectoryImage, LoopbackNetwork, MemoryApi, NoObjects, PlainVolumes, SeenEvent,
};
use corten_node_agent::volumes::Volumes;
use corten_node_agent::worker::context::NodeContext;
use corten_node_agent::worker::{self, WorkerHandle};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use serde_json::{Value, json};

pub struct Node {
    pub dir: PathBuf,
    pub prefix: String,
    pub context: Arc<NodeContext>,
    pub api: Arc<MemoryApi>,
}

impl Node {
    /// A node in a fresh directory.
    pub fn new(name: &str) -> Self {
        Self::again(name, Self::directory(name))
    }

    /// A node in a fresh directory that has the agent's own volume service, and not only plain directories.
    pub fn with_volumes(name: &str) -> Self {
        let mut node = Self::new(name);
        let context = Arc::get_mut(&mut node.context).expect("no worker has started");
        context.volumes = Arc::new(Volumes::new(Arc::new(NoObjects)));
        node
    }

    /// Creates a fresh directory for a test node, which contains only a busybox root file system as its image.
    pub fn directory(name: &str) -> PathBuf {
        assert!(
            nix::unistd::geteuid().is_root(),
            "these tests run real containers and must run as root"
        );
        let dir = std::env::temp_dir().join(format!("ct-{name}-{}", std::process::id()));
        let root = dir.join("image");
        std::fs::create_dir_all(root.join("bin")).expect("a directory");
        for sub in ["etc", "tmp", "proc", "sys", "dev"] {
            std::fs::create_dir_all(root.join(sub)).expect("a directory");
        }
        // busybox is copied by a separate process. Otherwise a child that a parallel test forks would inherit the file
        // while it is open for writing, and executing the copy would fail with `ETXTBSY`.
        let copied = Command::new("cp")
            .arg("/bin/busybox")
            .arg(root.join("bin"))
            .status();
        assert!(
            copied.expect("cp").success(),
            "busybox-static must be installed"
        );
        let status = Command::new("chroot")
            .arg(&root)
            .args(["/bin/busybox", "--install", "-s", "/bin"])
            .status();
        assert!(
            status.expect("chroot").success(),
            "busybox could not be installed"
        );
        dir
    }

    /// A test node over an existing directory, as after its agent was killed and restarted: the disk is the same, and
    /// nothing is in memory.
    pub fn again(name: &str, dir: PathBuf) -> Self {
        Self::with_settings(name, dir, |_| {})
    }

    /// A node over this directory whose supervisors run from this binary.
    pub fn with_supervisor(name: &str, dir: PathBuf, supervisor: &str) -> Self {
        Self::with_settings(name, dir, |settings| {
            settings.supervisor = supervisor.into()
        })
    }

    /// A test node over `dir`, with its OCI runtime settings modified by `change`.
    pub fn with_settings(name: &str, dir: PathBuf, change: impl FnOnce(&mut OciSettings)) -> Self {
        let cgroups = Cgroups::detect().expect("cgroups");
        let prefix = format!("/corten-test-{name}-{}", std::process::id());
        // A test may have put a wrapper script for the OCI runtime into the node's directory.
        let wrapper = Some(dir.join("wrapped-crun")).filter(|it| it.exists());
        let mut settings = OciSettings {
            runtimes: [(String::new(), wrapper.unwrap_or_else(oci_runtime))].into(),
            root: dir.join("run/oci"),
            supervisor: env!("CORTEN_SUPERVISOR_BINARY").into(),
            request_timeout: Duration::from_secs(120),
            supervisor_cgroup: format!("{prefix}/supervisors"),
            log_max_bytes: 10 << 20,
            log_max_files: 5,
        };
        change(&mut settings);
        for sub in ["data", "run"] {
            // The directories get mode 0700, as the real agent creates them. Pods that run as other users must work
            // with that mode.
            use std::os::unix::fs::PermissionsExt;
            let path = dir.join(sub);
            std::fs::create_dir_all(&path).expect("a directory");
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o700)).expect("a mode");
        }
        for sub in ["data/pods", "data/kubelet/pods", "run/pods"] {
            share_mounts_of(&dir.join(sub)).expect("a shared mount");
        }
        let api = Arc::new(MemoryApi::default());
        let context = NodeContext {
            starts: Default::default(),
            node_name: "test".to_owned(),
            host_ips: corten_node_agent::worker::host_ips::HostIps::fixed(vec![
                [192, 0, 2, 1].into(),
            ]),
            paths: Paths {
                data_dir: dir.join("data"),
                run_dir: dir.join("run"),
                pod_log_dir: dir.join("logs"),
                kubelet_dir: dir.join("data/kubelet"),
                cgroup_prefix: prefix.clone(),
            },
            pod_pids_limit: None,
            waits_for_policies: true,
            binary: settings.supervisor.clone(),
            dns: DnsSettings {
                servers: vec![[10, 96, 0, 10].into()],
                domain: "cluster.local".to_owned(),
                resolv_conf: "/etc/resolv.conf".into(),
            },
            allocatable: host::capacity(Path::new("/"), 110, &cgroups),
            host: host::facts(&cgroups, true),
            sysctls: corten_api::rules::sysctls::Allowed::default(),
            cgroups: cgroups.clone(),
            origin: Instant::now(),
            probes: corten_node_agent::probes::ProbeCounts::default(),
            disks: Arc::default(),
            metrics: corten_node_agent::stats::metrics::Metrics::default(),
            fence: corten_node_agent::fence::Fence::new(&dir.join("run")),
            runtime: Arc::new(OciRuntime::new(settings, cgroups)),
            images: Arc::new(DirectoryImage(dir.join("image"))),
            volumes: Arc::new(PlainVolumes),
            devices: None,
            cpus: None,
            selinux: None,
            network: Arc::new(LoopbackNetwork),
            objects: Arc::new(NoObjects),
            api: api.clone(),
        };
        Self {
            dir,
            prefix,
            context: Arc::new(context),
            api,
        }
    }

    pub fn start(&self, pod: &Pod) -> WorkerHandle {
        worker::start(self.context.clone(), Arc::new(pod.clone()), None)
    }

    pub fn status(&self, pod: &Pod) -> Option<PodStatus> {
        self.api
            .statuses
            .lock()
            .get(pod.metadata.uid.as_deref().unwrap_or(""))
            .cloned()
    }

    /// Waits until the pod's status is as wanted.
    pub async fn wait(
        &self,
        pod: &Pod,
        what: &str,
        wanted: impl Fn(&PodStatus) -> bool,
    ) -> PodStatus {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let status = self.status(pod);
            if let Some(status) = status.as_ref().filter(|status| wanted(status)) {
                return status.clone();
            }
            let shown = serde_json::to_string_pretty(&status).expect("json");
            assert!(
                Instant::now() < deadline,
                "never {what}: {shown}\nevents: {:#?}",
                self.api.events.lock()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Runs a shell command line in the first run of the pod's container `c`. Tests use this to tell a container to
    /// proceed, where a sleep would race.
    pub async fn signal(&self, pod: &Pod, line: &str) {
        let uid = pod.metadata.uid.as_deref().expect("a uid");
        let target = container_of(&self.context.paths.pod_dir(uid), uid, "c", 0);
        let command = ["sh", "-c", line].map(str::to_owned);
        let output = self.context.runtime.exec_sync(&target, &command, None);
        // The exit code is not checked, because the container may end before the command does.
        output.await.expect("exec");
    }

    pub fn events(&self, reason: &str) -> Vec<SeenEvent> {
        self.api
            .events
            .lock()
            .iter()
            .filter(|event| event.reason == reason)
            .cloned()
            .collect()
    }

    /// Sends the worker the pod with a deletion timestamp, as the API would show it, and waits for the worker to end.
    /// Returns how long that took.
    pub async fn delete(&self, worker: &WorkerHandle, pod: &Pod, grace: i64) -> Duration {
        let mut pod = pod.clone();
        pod.metadata.deletion_timestamp =
            serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("a time");
        pod.metadata.deletion_grace_period_seconds = Some(grace);
        let begun = Instant::now();
        worker.send(Event::Updated(Arc::new(pod.clone()))).await;
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        while !self.api.deleted.lock().iter().any(|gone| gone.uid == uid) || worker.view().is_some()
        {
            assert!(
                begun.elapsed() < Duration::from_secs(60),
                "never deleted: {:#?}",
                self.status(&pod)
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        begun.elapsed()
    }

    /// Asserts that the cgroup has the settings of the kubelet's `NoSwap` behavior, as far as this kernel supports
    /// them.
    pub fn assert_no_swap(&self, cgroup: &str) {
        let (root, is_v2) = match &self.context.cgroups {
            Cgroups::V1 { controllers, .. } => (&controllers["memory"], false),
            Cgroups::V2 { root } => (root, true),
        };
        let dir = root.join(&cgroup[1..]);
        assert!(dir.is_dir(), "{cgroup}");
        let read = |name: &str| std::fs::read_to_string(dir.join(name)).ok();
        let wanted = if is_v2 {
            vec![("memory.swap.max", Some("0\n".to_owned()))]
        } else {
            vec![
                ("memory.swappiness", Some("0\n".to_owned())),
                ("memory.memsw.limit_in_bytes", read("memory.limit_in_bytes")),
            ]
        };
        for (name, value) in wanted.into_iter().filter(|it| read(it.0).is_some()) {
            assert_eq!(read(name), value, "{cgroup} {name}");
        }
    }

    /// Asserts that no pod directories and no processes are left, and cleans up the test node.
    pub fn clean_up(self) {
        for sub in ["data/pods", "run/pods"] {
            let left: Vec<_> = std::fs::read_dir(self.dir.join(sub))
                .expect("a directory")
                .collect();
            assert!(left.is_empty(), "left in {sub}: {left:?}");
        }
        corten_node_agent::host::mounts::unmount_tree(&self.dir).expect("unmount");
        // A supervisor releases its lock just before it exits, so it may still be running.
        let deadline = Instant::now() + Duration::from_secs(5);
        loop {
            let left = self.context.cgroups.pids(&self.prefix);
            if left.is_empty() {
                break;
            }
            assert!(Instant::now() < deadline, "processes left: {left:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
        self.context
            .cgroups
            .remove(&self.prefix)
            .expect("cgroups removed");
        std::fs::remove_dir_all(&self.dir).expect("directory removed");
    }
}

/// A pod with these fields in its spec.
pub fn pod(name: &str, spec: Value) -> Pod {
    serde_json::from_value(json!({
        "metadata": {"name": name, "namespace": "test", "uid": format!("uid-{name}"), "generation": 1},
        "spec": spec,
    }))
    .expect("a pod")
}

/// A container that runs a shell line.
pub fn shell(name: &str, line: &str) -> Value {
    json!({"name": name, "image": "busybox:1", "command": ["sh", "-c", line]})
}

pub fn first(status: &PodStatus) -> &ContainerStatus {
    &status
        .container_statuses
        .as_ref()
        .expect("container statuses")[0]
}

pub fn is_running(status: &PodStatus) -> bool {
    status.phase.as_deref() == Some("Running")
        && first(status)
            .state
            .as_ref()
            .is_some_and(|state| state.running.is_some())
}

/// Pid of the first process of a container's run.
pub fn pid_of(node: &Node, pod: &Pod, container: &str, attempt: u32) -> i32 {
    let uid = pod.metadata.uid.as_deref().expect("a uid");
    let dir = node.context.paths.pod_dir(uid);
    container_of(&dir, uid, container, attempt)
        .dir
        .started()
        .expect("a started record")
        .pid
}

/// The host's OCI runtime, or the one that `CORTEN_TEST_RUNTIME` names.
pub fn oci_runtime() -> PathBuf {
    let named = std::env::var_os("CORTEN_TEST_RUNTIME").map(PathBuf::from);
    named
        .or_else(default_runtime)
        .expect("crun or runc must be installed")
}
