//! A test harness that runs the whole node agent against an API server with an in-memory store. Each has its own tokio
//! runtime, so that a test can make the server hang or kill the agent.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use corten_apiserver::{Server, User};
use corten_base::pki::{Authority, CertRequest, Usage};
pub use corten_base::poll::until;
use corten_base::shutdown::Shutdown;
use corten_client::events::Recorder;
use corten_client::options::DeleteOptions;
use corten_client::{Client, Object};
use corten_node_agent::api::ClusterApi;
use corten_node_agent::cgroup::Cgroups;
use corten_node_agent::container::runtime::{OciRuntime, OciSettings};
use corten_node_agent::container::sandbox::share_mounts_of;
use corten_node_agent::host::mounts;
use corten_node_agent::testing::{DirectoryImage, LoopbackNetwork};
use corten_node_agent::volumes::Volumes;
use corten_node_agent::volumes::certificates::Certificates;
use corten_node_agent::volumes::csi::Storage;
use corten_node_agent::{Agent, Config, Services};
use k8s_openapi::api::core::v1::{Pod, PodStatus, ServiceAccount};
use serde_json::{Value, from_value, json};
use tokio::runtime::{Builder, Runtime};

use crate::harness::Node;

pub const NODE: &str = "node";

pub struct Cluster {
    /// An API client with an administrator's permissions.
    pub client: Client,
    pub config: Config,
    pub dir: PathBuf,
    pub of_node: Client,
    server: Option<Runtime>,
    agent: Option<Runtime>,
}

/// A tokio runtime with one worker thread, so that a single task can block the whole runtime.
fn runtime() -> Runtime {
    let mut builder = Builder::new_multi_thread();
    let builder = builder.worker_threads(1).thread_stack_size(8 << 20);
    builder.enable_all().build().expect("a runtime")
}

fn server_config(dir: &Path) -> corten_apiserver::Config {
    let authority = Authority::create("test").expect("an authority");
    authority.write(dir, "ca").expect("written");
    let request = CertRequest {
        common_name: "kubernetes".to_owned(),
        usage: Usage::Server,
        ips: vec![[127, 0, 0, 1].into()],
        ..CertRequest::default()
    };
    let cert = dir.join("server.crt");
    let key = dir.join("server.key");
    let issued = authority.issue_to_files(&request, &cert, &key);
    issued.expect("issued");
    let (private, _) = corten_base::pki::signing_key_pair().expect("a key");
    std::fs::write(dir.join("sa.key"), private).expect("written");
    corten_apiserver::Config {
        service_account_signing_key_file: Some(dir.join("sa.key")),
        bind_address: Some([127, 0, 0, 1].into()),
        secure_port: Some(0),
        client_ca_file: Some(dir.join("ca.crt")),
        tls_cert_file: Some(cert),
        tls_private_key_file: Some(key),
        ..corten_apiserver::Config::default()
    }
}

impl Cluster {
    /// Starts an API server, waits until it is ready, and starts a node agent.
    pub async fn start(name: &str) -> Self {
        let dir = Node::directory(name);
        let server = runtime();
        let config = server_config(&dir);
        let built = server.spawn(async move {
            let server = Server::build_on(&config, corten_store_services::memory::channel()).await;
            let server = server.expect("a server");
            let client = |name: &str, group| {
                Client::from_channel(server.channel(User::authenticated(name, [group])))
            };
            let of_node = client(&format!("system:node:{NODE}"), "system:nodes");
            (client("test", "system:masters"), of_node, server)
        });
        let (client, of_node, built) = built.await.expect("a server");
        let admin = built.admin().clone();
        server.spawn(built.run(Shutdown::new()));
        until("the server is ready", async || {
            (admin.handle("/readyz", None)?.status() == 200).then_some(())
        })
        .await;
        let config = Config {
            node_name: NODE.to_owned(),
            node_ips: vec![[192, 0, 2, 1].into()],
            data_dir: dir.join("data"),
            run_dir: dir.join("run"),
            pod_log_dir: dir.join("logs"),
            volume_dir: dir.join("volumes"),
            supervisor: env!("CORTEN_SUPERVISOR_BINARY").into(),
            cgroup_prefix: format!("/corten-test-{name}-{}", std::process::id()),
            listen: ([127, 0, 0, 1], 0).into(),
            admin_listen: ([127, 0, 0, 1], 0).into(),
            pressure_disk_percent: 0,
            runtime: crate::harness::oci_runtime(),
            ..Config::default()
        };
        let mut cluster = Self {
            client,
            config,
            dir,
            of_node,
            server: Some(server),
            agent: None,
        };
        let account = json!({"metadata": {"name": "default", "namespace": "default"}});
        cluster.create::<ServiceAccount>(account).await;
        cluster.restart_agent().await;
        cluster
    }

    /// Kills the agent, if one runs, and starts another.
    pub async fn restart_agent(&mut self) {
        if let Some(old) = self.agent.take() {
            old.shutdown_background();
        }
        let config = self.config.clone();
        let client = self.of_node.clone();
        let image = self.dir.join("image");
        let nfs_helper = self.dir.join("mount.nfs");
        let agent = self.agent.insert(runtime());
        let built = agent.spawn(async move {
            let never = Shutdown::new();
            let recorder = Recorder::start(&client, "kubelet", NODE, &never);
            let certificates = Certificates::new(&client, &recorder, &never);
            let objects = Arc::new(ClusterApi::new(client.clone(), recorder, &never));
            let storage = Storage::start(&config, &client, objects.clone(), &never);
            for dir in [&config.data_dir, &config.run_dir] {
                share_mounts_of(&dir.join("pods")).expect("a shared mount");
            }
            let cgroups = Cgroups::detect().expect("cgroups");
            let services = Services {
                runtime: Arc::new(OciRuntime::new(settings(&config), cgroups.clone())),
                cgroups,
                supervisor: config.supervisor.clone(),
                images: Arc::new(DirectoryImage(image)),
                volumes: Arc::new(
                    Volumes::new(objects)
                        .with_nfs_helper(nfs_helper)
                        .with_storage(storage.expect("storage"))
                        .with_certificates(certificates),
                ),
                devices: None,
                network: Arc::new(LoopbackNetwork),
            };
            Agent::build_with(config, client, Some(services)).await
        });
        let built = built.await.expect("no panic").expect("an agent");
        agent.spawn(built.run(Shutdown::new()));
    }

    /// Makes the API server hang. It answers nothing until the returned sender is dropped.
    pub fn hang(&self) -> mpsc::Sender<()> {
        let (sender, receiver) = mpsc::channel();
        let (begun, wait) = mpsc::channel();
        self.server.as_ref().expect("a server").spawn(async move {
            begun.send(()).expect("the test waits");
            receiver.recv()
        });
        wait.recv().expect("the server hangs");
        sender
    }

    pub async fn create<K: Object>(&self, object: Value) -> K {
        let object: K = from_value(object).expect("an object");
        self.client.create(&object).await.expect("created")
    }

    /// Creates the pod `p` on the test node, with a finalizer like those of a Job's pods and without a service account
    /// token.
    pub async fn create_pod(&self, mut spec: Value) -> Pod {
        spec["nodeName"] = json!(NODE);
        spec["automountServiceAccountToken"] = json!(false);
        let metadata = json!({"name": "p", "namespace": "default", "finalizers": ["a.b/c"]});
        self.create(json!({"metadata": metadata, "spec": spec}))
            .await
    }

    pub async fn wait(&self, what: &str, wanted: impl Fn(&PodStatus) -> bool) -> PodStatus {
        until(what, async || {
            let pod: Pod = self.client.get("default", "p").await.ok()?;
            pod.status
                .filter(|it| it.container_statuses.is_some() && wanted(it))
        })
        .await
    }

    /// Deletes the pod, and returns its status once the node agent has finished its part of the deletion.
    pub async fn delete_pod(&self) -> PodStatus {
        let options = DeleteOptions::default().grace(1);
        let deleted = self.client.delete::<Pod>("default", "p", &options).await;
        deleted.expect("deleted");
        until("the node is done with the pod", async || {
            let pod: Pod = self.client.get("default", "p").await.ok()?;
            let is_done = pod.metadata.deletion_grace_period_seconds == Some(0);
            pod.status.filter(|_| is_done)
        })
        .await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for runtime in [self.agent.take(), self.server.take()]
            .into_iter()
            .flatten()
        {
            runtime.shutdown_background();
        }
        let cgroups = Cgroups::detect().expect("cgroups");
        cgroups.kill_all(&self.config.cgroup_prefix);
        let _ = cgroups.remove(&self.config.cgroup_prefix);
        let _ = mounts::remove_tree(&self.dir);
    }
}

fn settings(config: &Config) -> OciSettings {
    OciSettings {
        request_timeout: std::time::Duration::from_secs(120),
        runtimes: config.resolved_runtimes(),
        root: config.run_dir.join("oci"),
        supervisor: config.supervisor.clone(),
        supervisor_cgroup: format!("{}/supervisors", config.cgroup_prefix),
        log_max_bytes: config.log_max_bytes,
        log_max_files: config.log_max_files,
    }
}
