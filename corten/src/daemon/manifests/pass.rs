//! One pass over a server's manifests: it prunes what was removed, applies what is due, and saves the inventory.
//!
//! Invariant: the inventory is saved before anything is deleted or Helm is run, so a pass may be killed at any point.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use corten_client::Client;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;

use super::Events;
use super::chart::{self, Chart};
use super::directory::{Directory, Manifest};
use super::helm::{Helm, release_records};
use super::inventory::{Entry, Inventory, Made, Server};
use super::objects::{self, PRUNE, Pruned};
use crate::dev::apply::Resources;
use crate::host::context::Context;
use crate::host::seed::NAMESPACE;

/// The name of the Secret with the inventory. It is no ConfigMap, because whoever writes it can have objects deleted.
const SECRET: &str = "corten-manifests";
/// The key of the inventory in its Secret. Compressed, a Secret has room for about 15,000 objects.
const SECRET_KEY: &str = "inventory.json.zst";

/// The inventory, and the Secret that it was read from.
pub(super) struct Stored {
    pub(super) inventory: Inventory,
    /// The inventory as the Secret has it.
    saved: Inventory,
    secret: Secret,
}

impl Stored {
    /// Reads the inventory, which is empty if the cluster has none.
    pub(super) async fn load(client: &Client) -> Result<Self> {
        let secret = client.get_opt::<Secret>(NAMESPACE, SECRET).await?;
        let mut secret = secret.unwrap_or_default();
        let decode = |bytes: ByteString| -> Result<Inventory> {
            Ok(serde_json::from_slice(&zstd::decode_all(&bytes.0[..])?)?)
        };
        let bytes = secret
            .data
            .take()
            .and_then(|mut data| data.remove(SECRET_KEY));
        let inventory = bytes.map(decode).transpose().with_context(|| {
            format!("the Secret {NAMESPACE}/{SECRET} is damaged; delete it, which prunes nothing")
        })?;
        let inventory = inventory.unwrap_or_default();
        Ok(Self {
            saved: inventory.clone(),
            inventory,
            secret,
        })
    }

    pub(super) fn exists(&self) -> bool {
        self.secret.metadata.resource_version.is_some()
    }

    /// Writes the inventory if it has changed. Fails if somebody else has written it since it was read.
    async fn save(&mut self, client: &Client) -> Result<()> {
        if self.inventory == self.saved {
            return Ok(());
        }
        let bytes = zstd::encode_all(&serde_json::to_vec(&self.inventory)?[..], 0)?;
        self.secret.metadata.namespace = Some(NAMESPACE.to_owned());
        self.secret.metadata.name = Some(SECRET.to_owned());
        self.secret.data = Some(BTreeMap::from([(SECRET_KEY.to_owned(), ByteString(bytes))]));
        let written = if self.exists() {
            client.update(&self.secret).await
        } else {
            client.create(&self.secret).await
        };
        self.secret = written.context("cannot save the inventory of manifests")?;
        self.saved.clone_from(&self.inventory);
        Ok(())
    }

    fn entry(&mut self, manifest: &Manifest) -> &mut Entry {
        let entry = self.inventory.entries.get_mut(&manifest.id.key());
        entry.expect("only manifests with an entry are due")
    }
}

/// The inputs of one pass.
pub(super) struct Pass<'a> {
    pub(super) context: &'a Context,
    pub(super) events: &'a Events,
    pub(super) server: &'a Server,
    pub(super) directory: &'a Directory,
    /// Whether manifests that are missing from the directory count as removed.
    pub(super) is_settled: bool,
    /// Whether manifests are applied even if they have been applied before.
    pub(super) applies_all: bool,
}

impl Pass<'_> {
    /// Makes the pass, and returns a message for each object that could not be applied or pruned. Fails if the
    /// inventory cannot be read or saved.
    pub(super) async fn run(&self) -> Result<Vec<String>> {
        let client = &self.context.client;
        let members = self.context.installation.store().members().await?;
        let names = members.into_iter().map(|member| member.name);
        let members: BTreeSet<String> = names.filter(|name| !name.is_empty()).collect();
        let name = &self.server.name;
        ensure!(members.contains(name), "{name} is no member of the store");
        let mut stored = Stored::load(client).await?;
        stored.inventory.retain_servers(&members);
        stored
            .inventory
            .declare(self.server, self.directory, self.is_settled);
        stored.save(client).await?;

        let mut resources = Resources::new(client);
        let mut failures = Vec::new();
        let mut removed = stored.inventory.removed();
        // A Namespace or a definition goes last, because a chart may need it to uninstall.
        removed.sort_by_key(|entry| objects::holds_data(&entry.id));
        for entry in removed {
            let pruned = self.prune(&stored.inventory, &members, &entry, &mut resources);
            match Box::pin(pruned).await {
                Ok(()) => drop(stored.inventory.entries.remove(&entry.id.key())),
                Err(error) => failures.push(format!("{} is not pruned: {error:#}", entry.id)),
            }
        }
        for manifest in stored.inventory.due(name, self.directory, self.applies_all) {
            let outcome = Box::pin(self.apply(&mut stored, manifest, &mut resources)).await;
            stored.entry(manifest).is_applied = outcome.is_ok();
            let Manifest { file, id, .. } = manifest;
            match outcome {
                Ok(()) => tracing::info!(file, object = %id, "manifest applied"),
                Err(error) => {
                    let error = format!("{error:#}");
                    failures.push(match stored.inventory.advice_on_orphan(&error) {
                        Some(advice) => format!("{file}: {id}: {advice} ({error})"),
                        None => format!("{file}: {id}: {error}"),
                    });
                }
            }
        }
        stored.save(client).await?;
        Ok(failures)
    }

    async fn apply(
        &self,
        stored: &mut Stored,
        manifest: &Manifest,
        resources: &mut Resources,
    ) -> Result<()> {
        let id = &manifest.id;
        // With the definitions of k3s's helm-controller in the cluster, charts are that controller's work.
        let is_ours = (id.is_chart() || id.is_chart_config())
            && resources.find(&id.api_version, &id.kind).await?.is_none();
        if !is_ours {
            let entry = stored.entry(manifest);
            entry.made =
                objects::apply(&self.context.client, resources, manifest, &entry.made).await?;
            return Ok(());
        }
        if id.is_chart_config() {
            let key = Some(id.key());
            let mut others = self.directory.manifests.iter();
            ensure!(
                others.any(|other| other.id.config_key() == key),
                "this server has no HelmChart of that name"
            );
            return Ok(());
        }
        self.install(stored, manifest).await
    }

    async fn install(&self, stored: &mut Stored, manifest: &Manifest) -> Result<()> {
        let chart = Chart::parse(manifest)?;
        let helm = Helm::new(self.context)?;
        let entry = stored.entry(manifest);
        if let Made::Release { namespace, .. } = &entry.made
            && *namespace != chart.namespace
            && helm.has_release(namespace, &chart.name).await?
        {
            bail!(
                "the release is in the namespace {namespace}, and cannot move; to uninstall it there, remove the manifest first"
            );
        }
        entry.made = Made::Release {
            namespace: chart.namespace.clone(),
            is_kept: chart::is_kept(&manifest.object),
        };
        stored.save(&self.context.client).await?;
        if Box::pin(helm.install(&chart)).await? {
            let message = format!("{} of {} is installed", manifest.id, manifest.file);
            self.events.tell("ChartInstalled", &message);
        }
        Ok(())
    }

    async fn prune(
        &self,
        inventory: &Inventory,
        members: &BTreeSet<String>,
        entry: &Entry,
        resources: &mut Resources,
    ) -> Result<()> {
        if let Some(server) = inventory.undeclared(members) {
            bail!(
                "{server} has not said which manifests it has; its daemon is down, or of an older release"
            );
        }
        let id = &entry.id;
        let pruned = match &entry.made {
            Made::Nothing => Pruned::Absent,
            Made::Release { is_kept: true, .. } => {
                Pruned::Kept(format!("it has the annotation {PRUNE}: \"false\""))
            }
            Made::Release { namespace, .. } if self.declares_release(namespace, &id.name) => {
                Pruned::Absent
            }
            Made::Release { namespace, .. } => {
                Helm::new(self.context)?
                    .uninstall(namespace, &id.name)
                    .await?;
                Pruned::Deleted
            }
            Made::Change | Made::Object { .. } => {
                objects::prune(&self.context.client, resources, inventory, entry).await?
            }
        };
        if let Made::Release { namespace, .. } = &entry.made
            && !self.declares_release(namespace, &id.name)
        {
            release_records(&self.context.client, namespace, &id.name).await?;
        }
        match pruned {
            Pruned::Absent => {}
            Pruned::Deleted => {
                let message = format!("{id} was deleted, because no server has its manifest");
                self.events.tell("ManifestPruned", &message);
            }
            Pruned::Kept(reason) => {
                let message = format!("{id} has no manifest any more, and is kept: {reason}");
                self.events.tell("ManifestKept", &message);
            }
        }
        Ok(())
    }

    /// Whether a HelmChart in this server's directory is for this release. A HelmChart may move to another namespace
    /// and keep its `targetNamespace`.
    fn declares_release(&self, namespace: &str, name: &str) -> bool {
        self.directory.manifests.iter().any(|manifest| {
            manifest.id.is_chart()
                && manifest.id.name == name
                && chart::release_namespace(manifest) == namespace
        })
    }
}
