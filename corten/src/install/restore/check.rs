//! `corten restore --check`: restores a backup into a private directory, serves it with a store and an API server of
//! its own, and reads every object.
//!
//! Invariant: both servers run in an empty network namespace. They take no port of the host, and cannot call the
//! running cluster or its webhooks.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use corten_api::kinds;
use corten_base::shutdown::Shutdown;
use corten_client::options::ListOptions;
use corten_client::{Client, Target};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use nix::sched::{CloneFlags, unshare};

use super::contents::{Backup, Contents};
use super::keys::Staged;
use super::{Options, swap};
use crate::cluster::identities::{self, SUPER_ADMIN};
use crate::cluster::roles::Role;
use crate::cluster::{lock, ports, settings, url};
use crate::host::config::Installation;
use crate::host::steps::{Progress, STEP_TIMEOUT, retry};
use crate::host::{remove_path, render};

/// What the private API server has served.
#[derive(Default)]
struct Served {
    objects: usize,
    /// The number of kinds that have objects.
    kinds: usize,
    secrets: usize,
    /// The custom resources that cannot be listed without their conversion webhook.
    unconverted: Vec<String>,
}

/// Checks that `backup` would restore on a new host. If the backup holds keys, no key of this host is used.
pub(super) async fn run(options: &Options, backup: &Backup, progress: Progress<'_>) -> Result<()> {
    let data_dir = options.layout().data_dir();
    let _lock = lock::acquire(&data_dir, ".restore-check.lock")?;
    let work = data_dir.join("restore-check");
    swap::make_empty(&work)?;
    let checked = Box::pin(check(options, backup, &work, progress)).await;
    let removed = remove_path(&work);
    checked.context("the backup would not restore")?;
    removed.with_context(|| format!("cannot remove {}, which holds keys", work.display()))
}

async fn check(
    options: &Options,
    backup: &Backup,
    work: &Path,
    progress: Progress<'_>,
) -> Result<()> {
    let contents = Contents::read(backup, work).await?;
    progress("backup", &contents.description);
    let staged = Staged::new(options, &contents, None, work)?;
    progress("keys", &staged.origin);
    if staged.has_other_ca() {
        let text = "this host has another CA; after a rotation of the CAs, take a new backup";
        progress("warning", text);
    }
    let installation = staged.installation;
    let member = member(&installation);
    contents.build(backup, member.clone(), &member.data_dir, true)?;
    let served = serve_in_isolation(installation, member)?;
    let Served {
        objects,
        kinds,
        secrets,
        ..
    } = served;
    progress(
        "objects",
        &format!("{objects} of {kinds} kinds are readable"),
    );
    progress("secrets", &format!("{secrets} decrypted"));
    for name in &served.unconverted {
        progress(
            "warning",
            &format!("{name} is readable only while its conversion webhook runs"),
        );
    }
    let condition = match (&options.keys, &contents.files) {
        (Some(_), _) => ", with these keys",
        (None, Some(_)) => ", on any host",
        (None, None) => ", but on another host only with a copy of this host's /etc/corten",
    };
    progress("result", &format!("the backup would restore{condition}"));
    Ok(())
}

/// The settings of the private store. It uses TLS, because the backup may have store users.
fn member(installation: &Installation) -> corten_store::Config {
    let name = &installation.host.name;
    corten_store::Config {
        name: name.clone(),
        data_dir: installation.layout.data_dir().join("store"),
        listen_client_urls: vec![url(Ipv4Addr::LOCALHOST, ports::STORE_CLIENT)],
        listen_peer_urls: vec![url(Ipv4Addr::LOCALHOST, ports::STORE_PEER)],
        ..settings::store(&installation.pki(), &format!("store-{name}"))
    }
}

/// The settings of the private API server. Of the operator's settings it takes only those that decrypt objects, so it
/// writes no audit log.
fn apiserver(installation: &Installation) -> Result<corten_apiserver::Config> {
    let text = render::render(installation, Role::Apiserver)?;
    let real: corten_apiserver::Config = toml::from_str(&text)?;
    let mut config = corten_apiserver::Config {
        bind_address: Some(Ipv4Addr::LOCALHOST.into()),
        advertise_address: Some(installation.host.ip),
        secure_port: Some(ports::API),
        store_endpoints: vec![url(Ipv4Addr::LOCALHOST, ports::STORE_CLIENT)],
        encryption_key_file: real.encryption_key_file,
        ..settings::apiserver(&installation.pki(), &installation.cluster.networks)
    };
    config.security.encryption_kms_endpoint = real.security.encryption_kms_endpoint;
    Ok(config)
}

/// Serves the restored store and reads it, on threads whose network namespace has only a loopback interface. Blocks.
fn serve_in_isolation(installation: Installation, member: corten_store::Config) -> Result<Served> {
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).context("cannot make a network namespace")?;
        // The runtime's threads, and the programs that they start, inherit the namespace of this thread.
        let runtime = corten_apiserver::runtime()?;
        runtime.block_on(Box::pin(serve(&installation, member)))
    });
    thread
        .join()
        .map_err(|_| anyhow!("the private servers have crashed"))?
}

async fn serve(installation: &Installation, member: corten_store::Config) -> Result<Served> {
    corten_base::command::run("ip", &["link", "set", "lo", "up"], "").await?;
    let store = corten_store::Store::build(member).await?;
    let server = corten_apiserver::Server::build(&apiserver(installation)?).await?;
    let groups = vec![identities::MASTERS.to_owned()];
    let user = corten_apiserver::User::authenticated(SUPER_ADMIN, groups);
    let client = Client::from_channel(server.channel(user));
    let stop_store = Shutdown::new();
    let stop_server = Shutdown::new();
    let running_store = store.run(stop_store.clone());
    let running_server = async {
        let ended = server.run(stop_server.clone()).await;
        stop_store.trigger();
        ended
    };
    let reading = async {
        let served = read_all(&client).await;
        stop_server.trigger();
        served
    };
    let (stored, ended, served) = futures::join!(running_store, running_server, Box::pin(reading));
    stored.context("the store has failed")?;
    ended.context("the API server has failed")?;
    served
}

/// Lists the objects of each built-in and custom kind.
async fn read_all(client: &Client) -> Result<Served> {
    let all = ListOptions::default();
    let definitions = retry(STEP_TIMEOUT, async || {
        Ok(client.list::<CustomResourceDefinition>(&all).await?.items)
    })
    .await
    .context("the API server does not serve it")?;
    let mut served = Served::default();
    let mut listed = BTreeSet::new();
    for kind in kinds::registry().all().filter(|kind| !kind.is_virtual()) {
        // Several groups and versions can serve the same objects.
        if listed.contains(kind.storage_prefix) {
            continue;
        }
        let target = Target::resource(kind.group, kind.version, kind.resource);
        match client.list_raw(&target, &all).await {
            // The API level of the backup's cluster may be too low for this kind.
            Err(error) if error.is_not_found() => continue,
            list => served.add(
                &target,
                list.with_context(|| format!("cannot read {target}"))?
                    .items
                    .len(),
            ),
        }
        listed.insert(kind.storage_prefix);
    }
    for CustomResourceDefinition { spec, .. } in definitions {
        let versions = spec.versions.iter().filter(|version| version.served);
        let Some(version) = versions.max_by_key(|version| version.storage) else {
            continue;
        };
        let target = Target::resource(&spec.group, &version.name, &spec.names.plural);
        let has_webhook = spec
            .conversion
            .is_some_and(|conversion| conversion.webhook.is_some());
        match client.list_raw(&target, &all).await {
            // A definition whose names conflict with another's is not served.
            Err(error) if error.is_not_found() => {}
            Err(_) if has_webhook => served.unconverted.push(target.to_string()),
            list => served.add(
                &target,
                list.with_context(|| format!("cannot read {target}"))?
                    .items
                    .len(),
            ),
        }
    }
    Ok(served)
}

impl Served {
    fn add(&mut self, resource: &Target, count: usize) {
        self.objects += count;
        self.kinds += usize::from(count > 0);
        if resource.group.is_empty() && resource.resource == "secrets" {
            self.secrets = count;
        }
    }
}
