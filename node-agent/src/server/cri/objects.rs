//! Presents pods and the runs of their containers as CRI sandboxes and containers. Labels, annotations and image names
//! are the same as on a kubelet with containerd, because monitoring agents use them to find a container's pod and
//! image.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use corten_api::rules;
use corten_api::rules::ConditionStatus;
use corten_api::rules::pod::is_terminal;
use corten_proto::plugins::cri::pod_sandbox_status::{Ip, Linux, Modes, Namespaces, Network};
use corten_proto::plugins::cri::{self, ContainerState, NamespaceMode, PodSandboxState};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ContainerStateTerminated;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::paths::Paths;
use crate::supervisor::record::{ExitRecord, StartedRecord, read_json};
use crate::traits::PodView;
use crate::worker::{Run, runs};

/// A pod that this node has admitted, presented as a CRI pod sandbox.
pub(super) struct Sandbox {
    pub(super) id: String,
    pub(super) view: PodView,
    dir: PathBuf,
    created_at: Timestamp,
}

/// One run of a container, from start to exit, presented as a CRI container.
pub(super) struct Container {
    pub(super) sandbox: Arc<Sandbox>,
    pub(super) run: Run,
    started: Option<StartedRecord>,
    exit: Option<ExitRecord>,
}

/// Nanoseconds since the epoch.
pub(super) fn nanoseconds(time: Timestamp) -> i64 {
    i64::try_from(time.as_nanosecond()).unwrap_or_default()
}

fn map(entries: Option<&BTreeMap<String, String>>) -> HashMap<String, String> {
    entries.into_iter().flat_map(BTreeMap::clone).collect()
}

impl Sandbox {
    pub(super) fn of(view: PodView, paths: &Paths) -> Option<Self> {
        let dir = Some(paths.pod_dir(&view.pod_ref.uid)).filter(|it| it.exists())?;
        let started = view
            .pod
            .status
            .as_ref()
            .and_then(|it| it.start_time.as_ref());
        let created_at = started.or(view.pod.metadata.creation_timestamp.as_ref())?.0;
        Some(Self {
            id: hex::encode(Sha256::digest(&view.pod_ref.uid)),
            view,
            dir,
            created_at,
        })
    }

    /// The runs of this pod's containers whose ID begins with `id`. Blocks while it reads their records from disk.
    pub(super) fn containers(self: &Arc<Self>, id: &str) -> Vec<Container> {
        let container = |run: Run| Container {
            sandbox: Arc::clone(self),
            started: run.container.dir.started(),
            exit: run.container.dir.exit(),
            run,
        };
        runs(&self.dir, &self.view.pod_ref.uid, id)
            .into_iter()
            .map(container)
            .collect()
    }

    pub(super) fn is_ready(&self) -> bool {
        let mut conditions = self
            .view
            .pod
            .status
            .iter()
            .flat_map(|it| it.conditions.iter().flatten());
        !is_terminal(&self.view.pod)
            && conditions.any(|it| {
                it.type_ == "PodReadyToStartContainers" && it.status == ConditionStatus::True
            })
    }

    fn own_labels(&self) -> HashMap<String, String> {
        let pod = &self.view.pod_ref;
        let labels = [
            ("name", &pod.name),
            ("namespace", &pod.namespace),
            ("uid", &pod.uid),
        ];
        labels
            .map(|(key, value)| (format!("io.kubernetes.pod.{key}"), value.clone()))
            .into()
    }

    /// The CRI labels of the sandbox: the pod's labels and the `io.kubernetes.pod.*` labels. The latter take
    /// precedence, so that a pod cannot use a label to pass for another pod.
    pub(super) fn labels(&self) -> HashMap<String, String> {
        map(self.view.pod.metadata.labels.as_ref())
            .into_iter()
            .chain(self.own_labels())
            .collect()
    }

    pub(super) fn summary(&self) -> cri::PodSandbox {
        let pod = self.view.pod_ref.clone();
        let state = if self.is_ready() {
            PodSandboxState::SandboxReady
        } else {
            PodSandboxState::SandboxNotready
        };
        cri::PodSandbox {
            id: self.id.clone(),
            metadata: Some(cri::PodSandboxMetadata {
                name: pod.name,
                uid: pod.uid,
                namespace: pod.namespace,
            }),
            state: state.into(),
            created_at: nanoseconds(self.created_at),
            labels: self.labels(),
            annotations: map(self.view.pod.metadata.annotations.as_ref()),
            // The runtime handler is left empty, because it is known only once a container has started.
            runtime_handler: String::new(),
        }
    }

    pub(super) fn status(&self) -> cri::PodSandboxStatus {
        let spec = self.view.pod.spec.clone().unwrap_or_default();
        let mode = |is_hosts: Option<bool>, own: NamespaceMode| {
            i32::from(if is_hosts == Some(true) {
                NamespaceMode::Node
            } else {
                own
            })
        };
        let processes = if spec.share_process_namespace == Some(true) {
            NamespaceMode::Pod
        } else {
            NamespaceMode::Container
        };
        let modes = Modes {
            network: mode(spec.host_network, NamespaceMode::Pod),
            pid: mode(spec.host_pid, processes),
            ipc: mode(spec.host_ipc, NamespaceMode::Pod),
        };
        let has_own = self.is_ready() && !self.view.host_network;
        let mut ips = self
            .view
            .pod_ips
            .iter()
            .filter(|_| has_own)
            .map(ToString::to_string);
        let cri::PodSandbox {
            id,
            metadata,
            state,
            created_at,
            labels,
            annotations,
            runtime_handler,
        } = self.summary();
        cri::PodSandboxStatus {
            id,
            metadata,
            state,
            created_at,
            network: Some(Network {
                ip: ips.next().unwrap_or_default(),
                additional_ips: ips.map(|ip| Ip { ip }).collect(),
            }),
            linux: Some(Linux {
                namespaces: Some(Namespaces {
                    options: Some(modes),
                }),
            }),
            labels,
            annotations,
            runtime_handler,
        }
    }
}

impl Container {
    pub(super) fn labels(&self) -> HashMap<String, String> {
        let mut labels = self.sandbox.own_labels();
        labels.insert(
            "io.kubernetes.container.name".to_owned(),
            self.run.name.clone(),
        );
        labels
    }

    pub(super) fn summary(&self) -> cri::Container {
        let Run {
            container,
            name,
            attempt,
            image,
            asked,
            created_at,
        } = &self.run;
        let state = match (&self.started, &self.exit) {
            (_, Some(_)) => ContainerState::ContainerExited,
            (Some(_), None) => ContainerState::ContainerRunning,
            (None, None) => ContainerState::ContainerCreated,
        };
        cri::Container {
            id: container.id.clone(),
            pod_sandbox_id: self.sandbox.id.clone(),
            metadata: Some(cri::ContainerMetadata {
                name: name.clone(),
                attempt: *attempt,
            }),
            image: Some(cri::ImageSpec {
                image: image.id.clone(),
                user_specified_image: asked.clone(),
            }),
            image_ref: image.id.clone(),
            image_id: image.id.clone(),
            state: state.into(),
            created_at: nanoseconds(*created_at),
            labels: self.labels(),
            annotations: [(
                "io.kubernetes.container.restartCount".to_owned(),
                attempt.to_string(),
            )]
            .into(),
        }
    }

    pub(super) fn status(&self, paths: &Paths, is_verbose: bool) -> cri::ContainerStatusResponse {
        let summary = self.summary();
        let image = &self.run.image;
        let config: Value = read_json(&self.run.container.dir.oci_config()).unwrap_or_default();
        let spec = rules::container::containers(&self.sandbox.view.pod)
            .into_iter()
            .find(|(_, it)| it.name == self.run.name);
        let is_privileged = spec.and_then(|(_, it)| it.security_context?.privileged) == Some(true);
        let terminated = self.terminated().unwrap_or_default();
        let name = image
            .references
            .iter()
            .find(|it| !it.contains('@'))
            .unwrap_or(&image.image_id);
        let status = cri::ContainerStatus {
            id: summary.id,
            metadata: summary.metadata,
            state: summary.state,
            created_at: summary.created_at,
            started_at: self
                .started
                .as_ref()
                .map_or(0, |it| nanoseconds(it.started_at)),
            finished_at: self
                .exit
                .as_ref()
                .map_or(0, |it| nanoseconds(it.finished_at)),
            exit_code: self.exit.as_ref().map_or(0, |it| it.exit_code),
            image: Some(cri::ImageSpec {
                image: name.clone(),
                user_specified_image: self.run.asked.clone(),
            }),
            image_ref: image.image_id.clone(),
            image_id: summary.image_id,
            reason: terminated.reason.unwrap_or_default(),
            message: terminated.message.unwrap_or_default(),
            labels: summary.labels,
            annotations: summary.annotations,
            mounts: config["mounts"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(bind_mount)
                .collect(),
            log_path: paths
                .log_path(&self.sandbox.view.pod_ref, &self.run.name, self.run.attempt)
                .display()
                .to_string(),
        };
        // No specification covers the verbose `info` of a container. Falco and other agents read the keys that
        // containerd uses.
        let info = json!({
            "sandboxID": self.sandbox.id,
            "pid": self.started.as_ref().filter(|_| self.exit.is_none()).map_or(0, |it| it.pid),
            "config": {"linux": {"security_context": {"privileged": is_privileged}}},
            "runtimeSpec": config,
        });
        cri::ContainerStatusResponse {
            status: Some(status),
            info: is_verbose
                .then(|| ("info".to_owned(), info.to_string()))
                .into_iter()
                .collect(),
        }
    }

    /// The terminated state of this run of the container, if the pod's status has one.
    fn terminated(&self) -> Option<ContainerStateTerminated> {
        let status = self.sandbox.view.pod.status.as_ref()?;
        let all = [
            &status.container_statuses,
            &status.init_container_statuses,
            &status.ephemeral_container_statuses,
        ];
        let states = all
            .into_iter()
            .flatten()
            .flatten()
            .flat_map(|it| [&it.state, &it.last_state])
            .flatten();
        let is_this = |terminated: &&ContainerStateTerminated| {
            terminated
                .container_id
                .as_ref()
                .is_some_and(|id| id.ends_with(&self.run.container.id))
        };
        states
            .filter_map(|it| it.terminated.as_ref())
            .find(is_this)
            .cloned()
    }
}

fn bind_mount(mount: &Value) -> Option<cri::Mount> {
    (mount["type"] == "bind").then_some(cri::Mount {
        container_path: mount["destination"].as_str()?.to_owned(),
        host_path: mount["source"].as_str()?.to_owned(),
        readonly: mount["options"].as_array()?.contains(&json!("ro")),
    })
}
