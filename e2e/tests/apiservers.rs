//! Failover between three API servers: when one is killed, writes succeed within seconds, and resumed watches neither
//! miss nor repeat an event.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten_base::tasks::{TaskKind, spawn};
use corten_e2e::cluster::{Cluster, step};
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ListParams, Patch, PatchParams, PostParams, WatchEvent, WatchParams};
use kube::config::KubeConfigOptions;
use kube::{Api, Client, Config};
use serde_json::json;

/// The environment variable that passes the API servers' URLs to the part of the test that runs inside the hosts'
/// network.
const SERVERS: &str = "CORTEN_E2E_SERVERS";
/// How long the writers keep writing. The time is chosen to outlast the killing of all API servers in turn.
const LOAD: Duration = Duration::from_secs(24);
/// How long a server stays down, and then up before the next is killed.
const PAUSE: Duration = Duration::from_secs(3);
/// How long a write waits for one API server. All tries of the write together may take four times as long.
const WRITE_MAX: Duration = Duration::from_secs(5);
/// How long a watcher may take to get the last writes.
const CATCH_UP: Duration = Duration::from_secs(20);
const WRITERS: usize = 6;
const WATCHERS: usize = 9;

#[test]
#[ignore = "takes minutes: make e2e SUITE=apiservers"]
fn killed_api_servers_cost_no_write_and_no_event() {
    let cluster = Cluster::start("servers", 3, 1).expect("cluster");
    run(&cluster).unwrap_or_else(|error| panic!("{error:#}"));
}

fn run(cluster: &Cluster) -> Result<()> {
    let lab = cluster.lab();
    let hosts: Vec<_> = lab
        .plan()
        .hosts
        .iter()
        .filter(|host| host.roles.contains(&Role::Apiserver))
        .collect();
    ensure!(hosts.len() == 3, "{} API servers", hosts.len());
    let servers: Vec<String> = hosts
        .iter()
        .map(|host| format!("https://{}:6443", host.ip))
        .collect();
    let own = std::env::current_exe()?;
    let out = std::fs::File::create(cluster.dir().join("load.log"))?;
    let mut load = lab
        .beside(&own.display().to_string())
        .args([
            "--ignored",
            "--exact",
            "--nocapture",
            "apiservers::writers_and_watchers",
        ])
        .env("KUBECONFIG", lab.kubeconfig())
        .env(SERVERS, servers.join(","))
        .stdout(out.try_clone()?)
        .stderr(out)
        .spawn()?;
    for host in &hosts {
        std::thread::sleep(PAUSE);
        step(&format!("kill -9 of the API server on {}", host.name));
        lab.kill_host(&host.name, Some(Role::Apiserver))?;
        std::thread::sleep(PAUSE);
        lab.start_host(&host.name, Some(Role::Apiserver))?;
    }
    let ended = load.wait()?;
    let said = std::fs::read_to_string(cluster.dir().join("load.log"))?;
    ensure!(ended.success() && said.contains("1 passed"), "{said}");
    let reported = said.lines().filter(|line| line.starts_with("== "));
    reported.for_each(|line| step(line.trim_start_matches("== ")));
    Ok(())
}

#[test]
#[ignore = "the load of the test above, which starts it beside a cluster"]
fn writers_and_watchers() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime
        .block_on(load())
        .unwrap_or_else(|error| panic!("{error:#}"));
}

/// Creates one client for each API server.
async fn clients(connect_timeout: Duration) -> Result<Vec<Client>> {
    let servers = std::env::var(SERVERS).context("which servers?")?;
    let mut clients = Vec::new();
    for server in servers.split(',') {
        let mut config = Config::from_kubeconfig(&KubeConfigOptions::default()).await?;
        config.cluster_url = server.parse()?;
        config.connect_timeout = Some(connect_timeout);
        clients.push(Client::try_from(config)?);
    }
    Ok(clients)
}

async fn load() -> Result<()> {
    // The client that creates the test's objects does not retry, so it gets a long timeout in case the machine is busy.
    // This client uses the API server that the test kills last.
    let maps = api(&clients(CATCH_UP).await?, 2);
    let clients = Arc::new(clients(Duration::from_secs(1)).await?);
    for writer in 0..WRITERS {
        maps.create(&PostParams::default(), &counter(writer))
            .await?;
    }
    let from = maps
        .list(&ListParams::default())
        .await?
        .metadata
        .resource_version;
    let from = from.context("a list without a version")?;
    let over = Arc::new(OnceLock::new());
    let watching: Vec<_> = (0..WATCHERS)
        .map(|n| {
            spawn(
                "watcher",
                TaskKind::Background,
                watch(clients.clone(), n, from.clone(), over.clone()),
            )
        })
        .collect();
    let writing: Vec<_> = (0..WRITERS)
        .map(|n| spawn("writer", TaskKind::Background, write(clients.clone(), n)))
        .collect();
    let mut last = BTreeMap::new();
    let mut longest = Duration::ZERO;
    for (writer, task) in writing.into_iter().enumerate() {
        let (count, waited) = task.await??;
        last.insert(name(writer), count);
        longest = longest.max(waited);
    }
    let writes: u64 = last.values().sum();
    step(&format!(
        "{writes} writes, the longest took {} ms",
        longest.as_millis()
    ));
    over.set(last.clone()).expect("it is set once");
    let mut resumed = 0;
    for (n, task) in watching.into_iter().enumerate() {
        let seen = tokio::time::timeout(CATCH_UP, task)
            .await
            .context("a watcher does not get the last writes")???;
        seen.check(&last).with_context(|| format!("watcher {n}"))?;
        resumed += seen.resumed;
    }
    step(&format!(
        "{WATCHERS} watches went on {resumed} times elsewhere, without a gap or a double"
    ));
    ensure!(
        resumed >= WATCHERS,
        "the kills ended {resumed} watches only"
    );
    Ok(())
}

fn api(clients: &[Client], n: usize) -> Api<ConfigMap> {
    Api::namespaced(clients[n % clients.len()].clone(), "default")
}

fn name(writer: usize) -> String {
    format!("counter-{writer}")
}

fn counter(writer: usize) -> ConfigMap {
    ConfigMap {
        metadata: kube::api::ObjectMeta {
            name: Some(name(writer)),
            labels: Some(BTreeMap::from([("is".to_owned(), "counter".to_owned())])),
            ..Default::default()
        },
        data: Some(BTreeMap::from([("n".to_owned(), "0".to_owned())])),
        ..Default::default()
    }
}

/// Writes increasing numbers to one ConfigMap, retrying each until it is acknowledged. Repeating a write whose response
/// was lost changes nothing. Returns the last number and the longest latency.
async fn write(clients: Arc<Vec<Client>>, writer: usize) -> Result<(u64, Duration)> {
    let start = Instant::now();
    let mut server = writer;
    let mut count = 0;
    let mut longest = Duration::ZERO;
    while start.elapsed() < LOAD {
        count += 1;
        let asked = Instant::now();
        let patch = Patch::Merge(json!({"data": {"n": count.to_string()}}));
        loop {
            let maps = api(&clients, server);
            let name = name(writer);
            let params = PatchParams::default();
            let written = maps.patch(&name, &params, &patch);
            match tokio::time::timeout(WRITE_MAX, written).await {
                Ok(Ok(_)) => break,
                _ => server += 1,
            }
            ensure!(asked.elapsed() < 4 * WRITE_MAX, "no server takes a write");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        longest = longest.max(asked.elapsed());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok((count, longest))
}

/// The events that a watcher received.
#[derive(Default)]
struct Received {
    values: BTreeMap<String, Vec<u64>>,
    resumed: usize,
}

impl Received {
    fn has_reached(&self, last: &BTreeMap<String, u64>) -> bool {
        last.iter().all(|(name, last)| {
            self.values
                .get(name)
                .is_some_and(|seen| seen.contains(last))
        })
    }

    /// Checks that the watcher received each writer's numbers up to `last` exactly once, in order.
    fn check(&self, last: &BTreeMap<String, u64>) -> Result<()> {
        for (name, last) in last {
            let reported = self.values.get(name).map_or(&[][..], Vec::as_slice);
            let wrong = reported
                .iter()
                .zip(1..)
                .find(|(reported, expected)| *reported != expected);
            ensure!(
                wrong.is_none() && reported.len() as u64 == *last,
                "{name}: {} events for {last} writes, first wrong: {wrong:?}",
                reported.len()
            );
        }
        Ok(())
    }
}

/// Watches from a resourceVersion, and resumes at the next server when the watch closes. Ends once it has seen
/// the `last` number of each writer.
async fn watch(
    clients: Arc<Vec<Client>>,
    n: usize,
    from: String,
    last: Arc<OnceLock<BTreeMap<String, u64>>>,
) -> Result<Received> {
    let mut server = n;
    let mut version = from;
    let mut seen = Received::default();
    let params = WatchParams::default().labels("is=counter");
    while !last.get().is_some_and(|last| seen.has_reached(last)) {
        let maps = api(&clients, server);
        let Ok(stream) = maps.watch(&params, &version).await else {
            server += 1;
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let mut stream = stream.boxed();
        loop {
            let next = tokio::time::timeout(Duration::from_millis(300), stream.try_next()).await;
            let event = match next {
                Err(_) if last.get().is_some_and(|last| seen.has_reached(last)) => return Ok(seen),
                Err(_) => continue,
                Ok(Ok(Some(event))) => event,
                Ok(_) => break,
            };
            version = take(&mut seen, event, version)?;
        }
        seen.resumed += 1;
        server += 1;
    }
    Ok(seen)
}

/// Records an event and returns the resourceVersion to resume from.
fn take(seen: &mut Received, event: WatchEvent<ConfigMap>, before: String) -> Result<String> {
    let version = match event {
        WatchEvent::Modified(map) => {
            let n = map.data.as_ref().context("no data")?["n"].parse()?;
            let name = map.metadata.name.context("no name")?;
            seen.values.entry(name).or_default().push(n);
            map.metadata.resource_version.context("no version")?
        }
        WatchEvent::Bookmark(bookmark) => bookmark.metadata.resource_version,
        other => anyhow::bail!("not expected: {other:?}"),
    };
    let ordered = version.parse::<u64>()? >= before.parse::<u64>()?;
    ensure!(ordered, "version {version} after {before}");
    Ok(version)
}
