//! Tests of the scheduler against the real API server over an in-memory store, in one process. Nodes are only API
//! objects, and no node agent runs.

mod claim_status;
mod devices;
mod gangs;
mod profiles;
mod resizes;

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use corten_api::level::ApiLevel;
use corten_apiserver::{Config as ServerConfig, Server, User};
use corten_base::pki::{self, Authority, CertRequest, Usage};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::options::{DeleteOptions, ListOptions, Patch};
use corten_client::{Client, Error};
use corten_scheduler::{Config, Scheduler};
use k8s_openapi::api::core::v1::{Event, Namespace, Node, Pod, ServiceAccount};
use k8s_openapi::api::scheduling::v1::PriorityClass;
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(30);

struct Cluster {
    admin: Client,
    /// A client with the identity of a DRA driver's pod on the node `a`.
    driver: Client,
    scheduler: Client,
    shutdown: Shutdown,
    _dir: tempfile::TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.shutdown.trigger();
    }
}

fn server_config(dir: &Path, level: ApiLevel) -> ServerConfig {
    let authority = Authority::create("test-ca").expect("an authority");
    authority.write(dir, "ca").expect("written");
    let request = CertRequest {
        common_name: "apiserver".to_owned(),
        ips: vec![IpAddr::V4(Ipv4Addr::LOCALHOST)],
        usage: Usage::Server,
        ..CertRequest::default()
    };
    let cert = dir.join("apiserver.crt");
    let key = dir.join("apiserver.key");
    authority
        .issue_to_files(&request, &cert, &key)
        .expect("issued");
    let (private, public) = pki::signing_key_pair().expect("a key");
    pki::write_private(&dir.join("sa.key"), &private).expect("written");
    pki::write_public(&dir.join("sa.pub"), &public).expect("written");
    ServerConfig {
        bind_address: Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
        secure_port: Some(0),
        api_level: Some(level),
        tls_cert_file: Some(cert),
        tls_private_key_file: Some(key),
        client_ca_file: Some(dir.join("ca.crt")),
        service_account_signing_key_file: Some(dir.join("sa.key")),
        service_account_key_file: vec![dir.join("sa.pub")],
        ..ServerConfig::default()
    }
}

fn object<K: serde::de::DeserializeOwned>(json: Value) -> K {
    serde_json::from_value(json).expect("well-formed")
}

impl Cluster {
    async fn start() -> Self {
        Self::with_schedulers(&[true]).await
    }

    /// Starts a test cluster with one scheduler for each entry of `elections`. The entry says whether that scheduler
    /// uses leader election.
    async fn with_schedulers(elections: &[bool]) -> Self {
        Self::at(ApiLevel::LATEST, elections).await
    }

    async fn at(level: ApiLevel, elections: &[bool]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let config = server_config(dir.path(), level);
        let server = Server::build_on(&config, corten_store_services::memory::channel())
            .await
            .expect("a server");
        let user = |name: &str, groups: &[&str]| {
            let groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
            Client::from_channel(server.channel(User::authenticated(name, groups)))
        };
        let admin = user("test", &["system:masters"]);
        let driver = Client::from_channel(server.channel(claim_status::driver()));
        let scheduler = user("system:kube-scheduler", &[]);
        let shutdown = Shutdown::new();
        spawn("server", TaskKind::Background, server.run(shutdown.clone()));
        let cluster = Self {
            admin,
            driver,
            scheduler,
            shutdown,
            _dir: dir,
        };
        cluster
            .until("the server is ready", async |admin| {
                admin
                    .get_opt::<Namespace>("", "kube-system")
                    .await
                    .ok()??
                    .metadata
                    .uid
            })
            .await;
        let account = json!({"metadata": {"namespace": "default", "name": "default"}});
        cluster
            .until("an account", async |admin| {
                match admin
                    .create(&object::<ServiceAccount>(account.clone()))
                    .await
                {
                    Ok(_) | Err(Error::AlreadyExists(_)) => Some(()),
                    Err(_) => None,
                }
            })
            .await;
        for leader_elect in elections {
            cluster.start_scheduler(*leader_elect);
        }
        cluster
    }

    fn start_scheduler(&self, leader_elect: bool) {
        self.start_scheduler_with(Config {
            leader_elect,
            ..Config::default()
        });
    }

    fn start_scheduler_with(&self, mut config: Config) {
        config.admin_listen = None;
        let scheduler =
            Scheduler::build(config, Some(self.scheduler.clone())).expect("a scheduler");
        let stop = self.shutdown.clone();
        spawn("scheduler", TaskKind::Background, async move {
            scheduler.run(stop).await.expect("it runs");
        });
    }

    /// Polls until `ask` returns a value.
    async fn until<T>(&self, what: &str, ask: impl AsyncFn(&Client) -> Option<T>) -> T {
        corten_base::poll::until_within(LIMIT, what, async || ask(&self.admin).await).await
    }

    async fn node(&self, name: &str, cpu: &str) {
        let room = json!({"cpu": cpu, "memory": "8Gi", "pods": "110"});
        let node = json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}});
        self.admin
            .create(&object::<Node>(node))
            .await
            .expect("a node");
        let status = json!({"status": {"capacity": room, "allocatable": room}});
        self.admin
            .patch_status::<Node>("", name, &Patch::Merge(status))
            .await
            .expect("its status");
        // No node controller runs here, so remove the not-ready taint that admission added.
        let open = json!({"spec": {"taints": null}});
        self.admin
            .patch::<Node>("", name, &Patch::Merge(open))
            .await
            .expect("no taints");
    }

    async fn pod(&self, name: &str, cpu: &str, class: Option<&str>) {
        let class = class.map_or(json!({}), |class| json!({"priorityClassName": class}));
        self.pod_with(name, cpu, class).await;
    }

    /// Creates a pod with extra spec and container fields.
    async fn pod_with(&self, name: &str, cpu: &str, more: Value) {
        let mut pod = json!({"metadata": {"namespace": "default", "name": name},
            "spec": {"containers": [{"name": "c", "image": "pause", "resources": {"requests": {"cpu": cpu}}}]}});
        for (field, value) in more.as_object().expect("fields") {
            match field.as_str() {
                "ports" | "resources" => pod["spec"]["containers"][0][field] = value.clone(),
                _ => pod["spec"][field] = value.clone(),
            }
        }
        self.admin.create(&object::<Pod>(pod)).await.expect("a pod");
    }

    async fn change_node(&self, name: &str, patch: Value) {
        self.admin
            .patch::<Node>("", name, &Patch::Merge(patch))
            .await
            .expect("changed");
    }

    async fn get(&self, name: &str) -> Pod {
        self.admin.get("default", name).await.expect("the pod")
    }

    async fn bound(&self, name: &str) -> String {
        self.until(&format!("{name} is bound"), async |_| {
            self.get(name).await.spec?.node_name
        })
        .await
    }

    /// The message of the pod's `PodScheduled` condition, if that is false.
    async fn why_unschedulable(&self, name: &str) -> Option<String> {
        let mut conditions = self.get(name).await.status?.conditions?.into_iter();
        let reported = conditions.find(|it| it.type_ == "PodScheduled" && it.status == "False")?;
        assert_eq!(reported.reason.as_deref(), Some("Unschedulable"));
        reported.message
    }

    /// Waits until the pod's condition and an event have a message that contains all `parts`, and returns it. An
    /// earlier message may predate the latest change of a node, since the scheduler has separate watches for pods and
    /// nodes.
    async fn unschedulable(&self, name: &str, parts: &[&str]) -> String {
        self.until(
            &format!("{name} is unschedulable for {parts:?}"),
            async |_| {
                let why = self.why_unschedulable(name).await?;
                let is_reported = self.events("FailedScheduling", name).await.contains(&why);
                (is_reported && parts.iter().all(|part| why.contains(part))).then_some(why)
            },
        )
        .await
    }

    /// The messages of a pod's events.
    async fn events(&self, reason: &str, name: &str) -> Vec<String> {
        let all = ListOptions::namespace("default");
        let events = self.admin.list::<Event>(&all).await.expect("events").items;
        let about = events.into_iter().filter(|event| {
            event.reason.as_deref() == Some(reason)
                && event.involved_object.name.as_deref() == Some(name)
        });
        about.filter_map(|event| event.message).collect()
    }

    async fn event(&self, reason: &str, name: &str) -> String {
        self.until(&format!("event {reason} about {name}"), async |_| {
            self.events(reason, name).await.pop()
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_are_bound_and_reported_as_scheduled() {
    let cluster = Cluster::start().await;
    cluster.node("n1", "2").await;
    cluster.node("n2", "2").await;
    cluster.pod("a", "1500m", None).await;
    cluster.pod("b", "1500m", None).await;
    let a = cluster.bound("a").await;
    let b = cluster.bound("b").await;
    assert_ne!(a, b);
    assert_eq!(
        cluster.event("Scheduled", "a").await,
        format!("Successfully assigned default/a to {a}")
    );
    let conditions = cluster
        .get("a")
        .await
        .status
        .and_then(|status| status.conditions)
        .expect("conditions");
    assert!(
        conditions
            .iter()
            .any(|condition| condition.type_ == "PodScheduled" && condition.status == "True")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_without_room_says_why_and_is_bound_when_room_comes() {
    let cluster = Cluster::start().await;
    cluster.node("n1", "1").await;
    cluster.pod("big", "3", None).await;
    let summary = "0/1 nodes are available: 1 Insufficient cpu. preemption: ";
    let parts = [summary, "n1 (cpu wants 3, free 1 of 1)"];
    let why = cluster.unschedulable("big", &parts).await;
    assert!(why.starts_with(summary), "{why}");
    cluster.node("n2", "4").await;
    assert_eq!(cluster.bound("big").await, "n2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_higher_priority_pod_preempts_a_lower_one() {
    let cluster = Cluster::start().await;
    let class = json!({"metadata": {"name": "high"}, "value": 1000});
    cluster
        .admin
        .create(&object::<PriorityClass>(class))
        .await
        .expect("a class");
    cluster.node("n1", "1").await;
    cluster.pod("low", "1", None).await;
    assert_eq!(cluster.bound("low").await, "n1");
    cluster.pod("high", "1", Some("high")).await;
    let victim = cluster
        .until("the victim is going", async |_| {
            let victim = cluster.get("low").await;
            victim
                .metadata
                .deletion_timestamp
                .is_some()
                .then_some(victim)
        })
        .await;
    let conditions = victim
        .status
        .and_then(|status| status.conditions)
        .unwrap_or_default();
    let marked = conditions
        .iter()
        .find(|condition| condition.type_ == "DisruptionTarget");
    assert_eq!(
        marked.and_then(|condition| condition.reason.as_deref()),
        Some("PreemptionByScheduler")
    );
    let nominated = cluster
        .until("the nomination", async |_| {
            cluster.get("high").await.status?.nominated_node_name
        })
        .await;
    assert_eq!(nominated, "n1");
    // No node agent runs here to finish deleting the victim.
    let now = DeleteOptions::default().grace(0);
    cluster
        .admin
        .delete::<Pod>("default", "low", &now)
        .await
        .expect("gone");
    assert_eq!(cluster.bound("high").await, "n1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_event_says_node_by_node_why() {
    let cluster = Cluster::start().await;
    for name in ["cordoned", "full", "other", "tainted"] {
        cluster.node(name, "1").await;
    }
    cluster
        .change_node(
            "cordoned",
            json!({"spec": {"unschedulable": true}, "metadata": {"labels": {"disk": "ssd"}}}),
        )
        .await;
    cluster
        .change_node("full", json!({"metadata": {"labels": {"disk": "ssd"}}}))
        .await;
    let taint = json!([{"key": "gpu", "value": "yes", "effect": "NoSchedule"}]);
    cluster
        .change_node(
            "tainted",
            json!({"spec": {"taints": taint}, "metadata": {"labels": {"disk": "ssd"}}}),
        )
        .await;
    let picky = json!({"nodeSelector": {"disk": "ssd"}});
    cluster.pod_with("big", "2", picky.clone()).await;
    let parts = [
        "1 Insufficient cpu",
        "1 node(s) didn't match Pod's node affinity/selector",
        "1 node(s) had untolerated taint(s)",
        "1 node(s) were unschedulable",
        "cordoned (cordoned)",
        "full (cpu wants 2, free 1 of 1)",
        "other (node affinity/selector)",
        "tainted (taint gpu=yes)",
    ];
    let why = cluster.unschedulable("big", &parts).await;
    assert!(why.starts_with("0/4 nodes are available: "), "{why}");

    // Check that a pod is scheduled once the reason that rules out a node no longer applies, for example with a smaller
    // request, after uncordoning, or with a toleration.
    cluster.pod_with("small", "500m", picky.clone()).await;
    assert_eq!(cluster.bound("small").await, "full");
    cluster.pod_with("patient", "1", picky.clone()).await;
    cluster.unschedulable("patient", &[]).await;
    cluster
        .change_node("cordoned", json!({"spec": {"unschedulable": null}}))
        .await;
    assert_eq!(cluster.bound("patient").await, "cordoned");
    let mut tolerant = picky;
    tolerant["tolerations"] =
        json!([{"key": "gpu", "operator": "Equal", "value": "yes", "effect": "NoSchedule"}]);
    cluster.pod_with("tolerant", "1", tolerant).await;
    assert_eq!(cluster.bound("tolerant").await, "tainted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_port_is_given_once_per_node() {
    let cluster = Cluster::start().await;
    cluster.node("n1", "4").await;
    cluster.node("n2", "4").await;
    let web = json!({"ports": [{"containerPort": 80, "hostPort": 8080}]});
    for name in ["a", "b", "c"] {
        cluster.pod_with(name, "100m", web.clone()).await;
    }
    let taken = "2 node(s) didn't have free ports for the requested pod ports";
    let loser = cluster
        .until("one of the three finds no port", async |_| {
            for name in ["a", "b", "c"] {
                let why = cluster.why_unschedulable(name).await;
                if why.is_some_and(|why| why.contains(taken)) {
                    return Some(name);
                }
            }
            None
        })
        .await;
    // The same port number with another protocol does not conflict.
    let udp = json!({"ports": [{"containerPort": 80, "hostPort": 8080, "protocol": "UDP"}]});
    cluster.pod_with("udp", "100m", udp).await;
    cluster.bound("udp").await;
    let winner = ["a", "b", "c"]
        .into_iter()
        .find(|name| *name != loser)
        .expect("two won");
    let freed = cluster.bound(winner).await;
    cluster
        .admin
        .delete::<Pod>("default", winner, &DeleteOptions::default().grace(0))
        .await
        .expect("gone");
    assert_eq!(cluster.bound(loser).await, freed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_schedulers_that_bind_the_same_pods_lose_none_and_leak_no_room() {
    const PODS: usize = 40;
    let cluster = Cluster::with_schedulers(&[false, false]).await;
    cluster.node("n1", "4").await;
    cluster.node("n2", "4").await;
    for n in 0..PODS {
        cluster.pod(&format!("p{n}"), "100m", None).await;
    }
    for n in 0..PODS {
        cluster.bound(&format!("p{n}")).await;
    }
    // Both schedulers tried most pods; rejected bindings must have released their capacity.
    for n in 0..PODS {
        cluster
            .admin
            .delete::<Pod>(
                "default",
                &format!("p{n}"),
                &DeleteOptions::default().grace(0),
            )
            .await
            .expect("gone");
    }
    // Each node must take a pod that needs all of its CPU. The pods select their node, because two schedulers that do
    // not know of each other's choice may pick the same one.
    for node in ["n1", "n2"] {
        let there = json!({"nodeSelector": {"kubernetes.io/hostname": node}});
        let name = format!("whole-{node}");
        cluster.pod_with(&name, "4", there).await;
        assert_eq!(cluster.bound(&name).await, node);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_waits_until_a_node_declares_its_features() {
    let cluster = Cluster::start().await;
    cluster.node("n", "1").await;
    let rule =
        json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}});
    let init =
        json!({"name": "i", "image": "i", "restartPolicy": "Never", "restartPolicyRules": [rule]});
    cluster
        .pod_with("p", "1", json!({"initContainers": [init]}))
        .await;
    cluster
        .unschedulable("p", &["1 node(s) didn't match Pod's required features"])
        .await;
    let patch = Patch::Merge(
        json!({"status": {"declaredFeatures": ["RestartAllContainersOnContainerExits"]}}),
    );
    cluster
        .admin
        .patch_status::<Node>("", "n", &patch)
        .await
        .expect("declared");
    assert_eq!(cluster.bound("p").await, "n");
}
