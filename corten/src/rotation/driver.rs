//! `corten certificates rotate`: checks that a rotation may begin, and carries out the steps that its plan chooses.
//!
//! Invariant: the command changes nothing unless all hosts are up. A second run, on any server, continues an
//! interrupted first run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use corten_api::rules::MetaExt;
use corten_api::rules::keys::HOST_REPORT;
use corten_apiserver::http::REQUEST_TIMEOUT;
use corten_base::shutdown::Shutdown;
use corten_client::Client;
use corten_client::cache::{Cache, CacheOptions};
use corten_syntax::duration::parse_period;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use serde_json::json;
use tokio::time::sleep;

use super::Journal;
use super::keys::NewKeys;
use super::objects;
use super::plan::{self, Cursor, NodeState, Step, Task, View};
use super::record::{KEY, Phase, Report, Rotation};
use crate::cluster::identities::CA;
use crate::cluster::membership;
use crate::host::config::Installation;
use crate::host::seed::{self, NAMESPACE, ROTATION_CONFIG_MAP};
use crate::host::steps::{POLL, Progress, STEP_TIMEOUT, retry};
use crate::host::{is_node_up, registration, token};
use crate::upgrade::objects::Record;

/// How long to wait until all roles have reloaded their certificate files. Roles check for changed files at least every
/// 5 s.
const RELOAD_DELAY: Duration = Duration::from_secs(6);

/// The flags of `corten certificates rotate`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The name of a worker that is lost or not trusted. Its Node is deleted, and it gets no new certificate. Can be
    /// repeated.
    #[arg(long, value_name = "NODE")]
    revoke: Vec<String>,
    /// How long old certificates and tokens keep working once all hosts and pods have new ones.
    #[arg(long, value_name = "TIME", value_parser = parse_period, default_value = "2m")]
    grace: Duration,
    /// How long to wait for the hosts to finish one step of the rotation before the command fails.
    #[arg(long, value_name = "TIME", value_parser = parse_period, default_value = "10m")]
    timeout: Duration,
}

struct Driver<'a> {
    installation: &'a Installation,
    client: Client,
    nodes: Cache<Node>,
    options: &'a Options,
    progress: Progress<'a>,
    /// The names of the store's members.
    servers: Vec<String>,
    keys: NewKeys,
    rotation: Rotation,
    /// The text of the rotation record in the ConfigMap, as this run last read or wrote it. `None` if there was no
    /// record.
    stored: Option<String>,
    started: Instant,
    /// The error that was last shown for each host during the current wait.
    shown_errors: BTreeMap<String, String>,
}

/// Replaces the three CAs, each server's front-proxy CA and the service account key. Returns when the old ones have stopped
/// working. Fails, with the host and the next step, if a host is down or does not finish a step in time.
pub async fn run(
    installation: &Installation,
    options: &Options,
    progress: Progress<'_>,
) -> Result<()> {
    let shutdown = Shutdown::new();
    let mut driver = Box::pin(Driver::start(installation, options, progress, &shutdown)).await?;
    let result = Box::pin(driver.run()).await;
    shutdown.trigger();
    result.context("the rotation is not finished; the cluster works meanwhile, and the same command continues it")
}

impl<'a> Driver<'a> {
    async fn start(
        installation: &'a Installation,
        options: &'a Options,
        progress: Progress<'a>,
        shutdown: &Shutdown,
    ) -> Result<Self> {
        let client = installation.client()?;
        let members = retry(STEP_TIMEOUT, async || installation.store().members().await).await?;
        ensure!(
            members
                .iter()
                .all(|it| !it.is_learner && !it.name.is_empty()),
            "a server is joining; run this again when it has finished"
        );
        let servers = Vec::from_iter(members.iter().map(|it| it.name.clone()));
        for name in &options.revoke {
            ensure!(
                corten_api::names::dns1123_subdomain(name).is_empty(),
                "--revoke needs the name of a node"
            );
            ensure!(
                !servers.contains(name),
                "{name} is a server; run `corten reset` on it, or stop it and run `corten member remove {name}`"
            );
        }
        token::refuse_joining_servers(installation, &membership::addresses(&members)).await?;
        crate::configuration::change::ensure_none(&client).await?;
        let upgrade = Record::load(&client).await?.status()?;
        ensure!(
            upgrade.is_none_or(|it| it.is_finished()),
            "an upgrade is not final; see `corten upgrade status`"
        );
        let nodes = Cache::start(&client, CacheOptions::all(), shutdown);
        ensure!(
            nodes.wait_until(STEP_TIMEOUT, Cache::is_synced).await,
            "cannot list the nodes"
        );
        let map = client
            .get_opt::<ConfigMap>(NAMESPACE, ROTATION_CONFIG_MAP)
            .await?;
        let (keys, mut rotation) = resume_or_begin(installation, map.as_ref())?;
        plan::note_removed_hosts(&mut rotation, &options.revoke, &servers);
        let stored = map.and_then(|it| it.data?.remove(KEY));
        let driver = Self {
            installation,
            client,
            nodes,
            options,
            progress,
            servers,
            keys,
            rotation,
            stored,
            started: Instant::now(),
            shown_errors: BTreeMap::new(),
        };
        // Require all hosts to be up only when a new rotation starts. When an earlier rotation is continued, one of its
        // steps may be restarting a role.
        if driver.stored.is_none() {
            driver.require_hosts_up()?;
        }
        Ok(driver)
    }

    fn require_hosts_up(&self) -> Result<()> {
        let nodes = self.node_states();
        let view = self.view(&nodes);
        for name in self.servers.iter().chain(view.workers()) {
            ensure!(
                self.nodes.get("", name).is_some_and(|it| is_node_up(&it)),
                "{name} is not ready, and nothing was changed; {}",
                self.way_out(name)
            );
        }
        Ok(())
    }

    /// Carries out the steps of the plan, until the last step is done or a step fails.
    async fn run(&mut self) -> Result<()> {
        let mut cursor = Cursor::default();
        loop {
            let (step, next) = plan::plan(cursor, &self.view(&self.node_states()));
            cursor = next;
            if !matches!(step, Step::Wait(_)) {
                self.shown_errors.clear();
            }
            match step {
                Step::Run(task) => Box::pin(self.run_task(task)).await?,
                Step::EncryptKeys(server) => self.encrypt_keys(&server)?,
                Step::StartTurn(phase, hosts) => {
                    self.rotation.phase = phase;
                    self.rotation.hosts = hosts;
                    self.save().await?;
                }
                Step::Wait(host) => {
                    self.show_new_error(host);
                    sleep(POLL).await;
                }
                Step::EndTurn(phase, hosts) => (self.progress)(phase.name(), &hosts.join(" ")),
                Step::TimedOut(host) => bail!(
                    "{host}: {}; {}",
                    self.error(&host)
                        .as_deref()
                        .unwrap_or("it has not finished in time"),
                    self.way_out(&host)
                ),
                Step::RefuseServer(server) => bail!(
                    "{server} has joined with the old keys; run `corten reset` on it, and let it join afterwards"
                ),
                Step::BeginAgain => self.begin_again()?,
                Step::Finish => return self.finish().await,
            }
        }
    }

    async fn run_task(&mut self, task: Task) -> Result<()> {
        let client = &self.client;
        let revoked = &self.rotation.revoked;
        match task {
            Task::Begin => {
                (self.progress)("keys", &format!("rotation {}", self.rotation.id));
                for object in seed::rotation_readers() {
                    seed::apply_object(client, object).await?;
                }
            }
            Task::Save => self.save().await?,
            Task::RefuseJoiningServers => {
                let installation = self.installation;
                let members =
                    retry(STEP_TIMEOUT, async || installation.store().members().await).await?;
                token::refuse_joining_servers(installation, &membership::addresses(&members))
                    .await?;
            }
            Task::AdmitKnownNodes => self.admit_known_nodes().await?,
            Task::Revoke => objects::revoke(client, revoked, &self.nodes).await?,
            Task::RemoveRevoked => objects::remove_revoked(client, revoked, &self.nodes).await?,
            Task::DeleteJoinTokens => objects::delete_join_tokens(client, self.progress).await?,
            Task::WaitForRequests => {
                (self.progress)("waiting", "a minute, for requests that are in flight");
                sleep(RELOAD_DELAY + REQUEST_TIMEOUT).await;
            }
            Task::WaitForGrace => {
                let seconds = self.options.grace.as_secs();
                (self.progress)(
                    "grace",
                    &format!(
                        "in {seconds} s old kubeconfigs stop working; copy {} again",
                        self.installation.layout.kubeconfig().display()
                    ),
                );
                sleep(self.options.grace.max(RELOAD_DELAY)).await;
            }
            Task::RenewTokenSecrets => objects::renew_token_secrets(client, self.progress).await?,
        }
        Ok(())
    }

    async fn admit_known_nodes(&self) -> Result<()> {
        let mut names = BTreeSet::from_iter(self.servers.iter().cloned());
        names.extend(
            self.nodes
                .list()
                .iter()
                .map(|it| it.metadata.name().to_owned()),
        );
        retry(STEP_TIMEOUT, async || {
            registration::restrict(&self.client, &names).await
        })
        .await
    }

    fn encrypt_keys(&mut self, server: &str) -> Result<()> {
        let trusted = std::fs::read_to_string(self.installation.pki().authority(CA).0)?;
        let offer = self
            .report(server)
            .exchange_key
            .context("the server has withdrawn its key")?;
        let encrypted = self
            .keys
            .encrypt_for(&mut self.rotation, server, &offer, &trusted);
        encrypted.with_context(|| {
            format!("somebody has changed the key in the report of {server}; restart its daemon")
        })
    }

    fn show_new_error(&mut self, host: String) {
        if let Some(error) = self.error(&host)
            && self.shown_errors.get(&host) != Some(&error)
        {
            (self.progress)("waiting", &format!("{host}: {error}"));
            self.shown_errors.insert(host, error);
        }
    }

    fn begin_again(&mut self) -> Result<()> {
        (self.progress)(
            "again",
            "a host that was removed meanwhile may have the new keys",
        );
        let revoked = std::mem::take(&mut self.rotation.revoked);
        (self.keys, self.rotation) = NewKeys::generate(&self.installation.pki(), Timestamp::now())?;
        self.rotation.revoked = revoked;
        Ok(())
    }

    async fn finish(&self) -> Result<()> {
        let front_proxies =
            String::from_iter(self.servers.iter().map(|it| self.report(it).front_proxy_ca));
        retry(STEP_TIMEOUT, async || {
            objects::finish(&self.client, &self.rotation, &front_proxies).await
        })
        .await?;
        (self.progress)(
            "done",
            "the old keys no longer work; copy /etc/corten/pki to your safe place again",
        );
        Ok(())
    }

    /// Signs the rotation record and writes it to its ConfigMap. Fails if somebody else has changed the record.
    ///
    /// If the ConfigMap already holds the new text, that counts as success. The response to an earlier attempt may have
    /// been lost, because the rotation restarts API servers.
    async fn save(&mut self) -> Result<()> {
        let text = json!(self.keys.sign(&self.rotation)?).to_string();
        let write = async || {
            let mut map = self
                .client
                .get_opt::<ConfigMap>(NAMESPACE, ROTATION_CONFIG_MAP)
                .await?
                .unwrap_or_default();
            let found = map
                .data
                .get_or_insert_default()
                .insert(KEY.to_owned(), text.clone());
            if found != self.stored {
                return Ok(found.as_ref() == Some(&text));
            }
            (map.metadata.namespace, map.metadata.name) = (
                Some(NAMESPACE.to_owned()),
                Some(ROTATION_CONFIG_MAP.to_owned()),
            );
            match map.metadata.resource_version {
                Some(_) => self.client.update(&map).await?,
                None => self.client.create(&map).await?,
            };
            Ok(true)
        };
        ensure!(
            retry(STEP_TIMEOUT, write).await?,
            "another run has taken over, or the ConfigMap {ROTATION_CONFIG_MAP} was changed"
        );
        self.stored = Some(text);
        Ok(())
    }

    fn view<'v>(&'v self, nodes: &'v BTreeMap<String, NodeState>) -> View<'v> {
        View {
            record: &self.rotation,
            servers: &self.servers,
            nodes,
            timeout: self.options.timeout,
            now: self.started.elapsed(),
        }
    }

    fn node_states(&self) -> BTreeMap<String, NodeState> {
        let mut states = BTreeMap::new();
        for node in self.nodes.list() {
            let report = Report::of(&node, &self.rotation.id);
            let state = NodeState {
                has_daemon: node.metadata.annotation(HOST_REPORT).is_some(),
                done: report.done,
                has_exchange_key: report.exchange_key.is_some(),
            };
            states.insert(node.metadata.name().to_owned(), state);
        }
        states
    }

    /// The error that `host` reports, if any. The text is escaped, because the host may not be trustworthy.
    fn error(&self, host: &str) -> Option<String> {
        self.report(host)
            .error
            .map(|error| corten_why::printable(&error))
    }

    fn report(&self, host: &str) -> Report {
        let node = self.nodes.get("", host);
        node.map(|it| Report::of(&it, &self.rotation.id))
            .unwrap_or_default()
    }

    fn way_out(&self, host: &str) -> String {
        if self.servers.iter().any(|it| it == host) {
            format!("see `corten host status` there, or run `corten member remove {host}`")
        } else {
            format!("see `corten host status` there, or add `--revoke {host}`")
        }
    }
}

/// Returns the rotation to carry out and its new keys: the rotation in the ConfigMap, or else the rotation in this
/// server's journal, or else a new rotation.
fn resume_or_begin(
    installation: &Installation,
    map: Option<&ConfigMap>,
) -> Result<(NewKeys, Rotation)> {
    let pki = installation.pki();
    let trusted = std::fs::read_to_string(pki.authority(CA).0)?;
    // Compare the ConfigMap with the local journal. After a restore from a backup, the ConfigMap can be missing, can
    // lag behind the hosts, or can describe a rotation that is long over.
    let stored = map.and_then(|it| Rotation::read(it, &trusted).ok());
    let journaled = Journal::load(&pki)?
        .filter(|it| !it.is_complete() || map.is_some())
        .map(|it| it.rotation);
    let latest = match (stored, journaled) {
        (Some(stored), Some(own))
            if own.succeeds(&stored) || (own.phase > stored.phase && !stored.succeeds(&own)) =>
        {
            Some(own)
        }
        (stored, own) => stored.or(own),
    };
    let mut revoked = BTreeSet::new();
    if let Some(rotation) = latest {
        if let Some(keys) = NewKeys::of(&rotation, &pki, &installation.host.name) {
            return Ok((keys, rotation));
        }
        ensure!(
            rotation.phase == Phase::Trust || rotation.is_complete_for(&trusted),
            "this server lacks the keys of the rotation {}; continue it on another",
            rotation.id
        );
        // The keys of the unfinished rotation were lost with the run that generated them, so a new rotation begins. The
        // workers that the old rotation revoked stay revoked.
        if !rotation.is_complete_for(&trusted) {
            revoked = rotation.revoked;
        }
    }
    let (keys, rotation) = NewKeys::generate(&pki, Timestamp::now())?;
    Ok((
        keys,
        Rotation {
            revoked,
            ..rotation
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::pki::Pki;

    #[test]
    fn a_rotation_that_has_lost_its_keys_keeps_its_revocations() {
        let dir = tempfile::tempdir().unwrap();
        let installation = Installation::example(dir.path());
        Pki::ensure(&installation.layout.pki_dir()).unwrap();
        let (keys, mut first) = resume_or_begin(&installation, None).unwrap();
        first.revoked.insert("w1".to_owned());
        let record = json!(keys.sign(&first).unwrap()).to_string();
        let map: ConfigMap = serde_json::from_value(json!({"data": {KEY: record}})).unwrap();
        let (_, second) = resume_or_begin(&installation, Some(&map)).unwrap();
        assert_ne!(second.certificates, first.certificates);
        assert_eq!(second.revoked, first.revoked);
    }
}
