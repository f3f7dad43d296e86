//! `corten join`: makes this host a server or a worker of an existing cluster, as the token says.
//!
//! The first step, enrolling, exchanges the join token for the host's own credentials. All later steps use only those
//! credentials. Invariant: a refused token changes nothing on the host.

mod server;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use corten_base::pki::{write_private, write_public};
use corten_client::options::Patch;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use serde_json::json;

use super::restore::rejoin;
use super::{HostOptions, preflight};
use crate::cluster::certificates::{Period, is_signed_by};
use crate::cluster::identities::{self, NODE_CLIENT, NODE_SERVING};
use crate::configuration::transfer;
use crate::host::certificates;
use crate::host::certificates::request::{self, Api};
use crate::host::config::{Applied, ClusterConfig, HostConfig, Installation, Kind, Stage};
use crate::host::seed::{CONFIG_KEY, CONFIG_MAP, NAMESPACE};
use crate::host::steps::{Progress, STEP_TIMEOUT, retry};
use crate::host::token::{BootstrapClient, JoinToken};
use crate::rotation::Journal;

/// The flags of `corten join`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// File with the output of `corten token create`; `-` for standard input.
    #[arg(long, value_name = "FILE")]
    token_file: PathBuf,
    /// The name or ID of a lost store member that this host replaces. The lost member is removed once this host is a
    /// voting member. Needs a server token.
    #[arg(long, value_name = "MEMBER")]
    replace: Option<String>,
    /// Let an upstream kubelet, which you install and start, run this worker's pods.
    #[arg(long, conflicts_with = "node_external_ip")]
    kubelet: bool,
    #[command(flatten)]
    host: HostOptions,
}

/// Runs `corten join`, or continues an interrupted run. Returns when the node is Ready. On a worker that has already
/// joined, it adds the token's API servers to the known servers, and obtains a new certificate if the old certificate
/// has expired or the worker has missed a CA rotation.
pub async fn run(options: &Options, progress: Progress<'_>) -> Result<()> {
    let token = read_token(options)?;
    let layout = &options.host.layout;
    let _lock = super::lock(layout)?;
    let begin = Instant::now();
    let stage = HostConfig::load(layout)?.map(|host| host.stage);
    let mut installation = match stage {
        None | Some(Stage::Enrolling) => Box::pin(enroll(options, &token, progress)).await?,
        Some(Stage::Starting | Stage::Installed) => {
            Box::pin(resume(options, &token, progress)).await?
        }
        Some(Stage::Bootstrapping) => {
            bail!(
                "this host is bootstrapping a cluster; run `corten init` again, or `corten reset`"
            )
        }
        Some(Stage::Leaving) => bail!("`corten reset` was interrupted; run it again first"),
    };
    progress("keys", &layout.pki_dir().display().to_string());
    let steps = async {
        match installation.host.kind {
            Kind::Server => {
                receive_configuration(&mut installation, progress).await;
                server::become_member(&mut installation, &token, progress).await?;
            }
            Kind::Node => {
                register_node(&installation).await?;
                receive_configuration(&mut installation, progress).await;
            }
        }
        super::finish(&mut installation, begin, progress).await
    };
    Box::pin(steps)
        .await
        .with_context(|| super::interrupted("join", stage == Some(Stage::Installed)))
}

/// Fetches a new host's part of the cluster's configuration. If that fails, the host starts with the settings that came
/// with its token, and its daemon goes on trying.
async fn receive_configuration(installation: &mut Installation, progress: Progress<'_>) {
    if installation.host.stage == Stage::Installed {
        return;
    }
    if let Err(error) = Box::pin(transfer::receive_at_join(installation)).await {
        progress("config", &format!("not yet received: {error:#}"));
    }
}

fn read_token(options: &Options) -> Result<JoinToken> {
    let path = &options.token_file;
    let text = match path.to_str() {
        Some("-") => std::io::read_to_string(std::io::stdin()),
        _ => std::fs::read_to_string(path),
    };
    let token: JoinToken = text
        .with_context(|| format!("cannot read {}", path.display()))?
        .parse()?;
    ensure!(
        options.replace.is_none() || token.kind() == Kind::Server,
        "--replace needs a token from `corten token create server`"
    );
    ensure!(
        !options.kubelet || token.kind() == Kind::Node,
        "--kubelet needs a token from `corten token create node`"
    );
    Ok(token)
}

async fn enroll(
    options: &Options,
    token: &JoinToken,
    progress: Progress<'_>,
) -> Result<Installation> {
    let layout = &options.host.layout;
    let client = BootstrapClient::new(token)?;
    let published: ConfigMap = client
        .get(&format!(
            "/api/v1/namespaces/{NAMESPACE}/configmaps/{CONFIG_MAP}"
        ))
        .await?;
    let text = published
        .data
        .unwrap_or_default()
        .remove(CONFIG_KEY)
        .context("the cluster publishes no settings")?;
    let cluster = ClusterConfig::parse(&text)
        .context("cannot use the cluster's settings; join with the release that it runs")?;
    let mut host = options
        .host
        .host(token.kind(), Stage::Enrolling, &cluster.networks)?;
    host.servers.clone_from(&token.servers);
    host.has_kubelet = options.kubelet;
    host.cloud_provider =
        (options.host.cloud_provider).filter(|given| *given != cluster.cloud_provider);
    let mut installation = Installation {
        layout: layout.clone(),
        cluster,
        host,
    };
    preflight::check(&installation, progress).await?;
    ensure!(
        layout.host_file().exists() || !layout.pki_dir().exists(),
        "{} holds keys of an earlier cluster; move it away",
        layout.pki_dir().display()
    );
    match token.kind() {
        Kind::Server => {
            server::enroll(&mut installation, token, options.replace.as_deref()).await?
        }
        Kind::Node => {
            let pem = client_certificate(&installation, &client).await?;
            begin_enrolling(&mut installation)?;
            let files = installation.pki().tls(NODE_CLIENT);
            write_public(&files.ca, &token.ca_pem)?;
            write_private(&files.cert, &pem)?;
        }
    }
    installation.advance(Stage::Starting)?;
    Ok(installation)
}

/// Makes the first writes of `corten join` to the host: the stage and the settings. Removes the credentials of an
/// earlier attempt, because that attempt may have used another kind of token.
fn begin_enrolling(installation: &mut Installation) -> Result<()> {
    installation.advance(Stage::Enrolling)?;
    super::reset::remove_credentials(&installation.layout)?;
    Applied::new(&installation.cluster, true).save(&installation.layout)
}

async fn resume(
    options: &Options,
    token: &JoinToken,
    progress: Progress<'_>,
) -> Result<Installation> {
    let mut installation = Installation::load(&options.host.layout)?;
    crate::host::identity::verify(&installation).await?;
    check_repeated(options, token, &installation, progress).await?;
    let files = installation.pki().tls(NODE_CLIENT);
    let current = std::fs::read_to_string(&files.cert).unwrap_or_default();
    if installation.is_server() {
        certificates::issue(&installation)?;
        Box::pin(rejoin::leave_old_store(&mut installation, token, progress)).await?;
        if installation.host.stage == Stage::Starting {
            server::refresh_keys(&installation, token).await?;
        }
        return Ok(installation);
    }
    if token
        .servers
        .iter()
        .any(|it| !installation.host.servers.contains(it))
    {
        // Add the token's API servers to the servers file, because every server that this worker knows may have moved.
        // Running roles read the file for each new connection.
        let file = installation.layout.servers_file();
        let known = std::fs::read_to_string(&file).unwrap_or_default();
        write_public(&file, &format!("{}\n{known}", token.servers.join("\n")))?;
        installation.host.servers.clone_from(&token.servers);
        installation.advance(installation.host.stage)?;
    }
    let has_missed_rotation = !is_signed_by(&current, &token.ca_pem);
    let is_valid =
        Period::of(&current).is_some_and(|period| period.problem(Timestamp::now()).is_none());
    if has_missed_rotation || !is_valid {
        let pem = client_certificate(&installation, &BootstrapClient::new(token)?).await?;
        if has_missed_rotation {
            Journal::remove(&installation.pki())?;
            write_public(&files.ca, &token.ca_pem)?;
            // Empty the serving certificate's file, so that the next step requests a new certificate from the new CA.
            write_private(&installation.pki().tls(NODE_SERVING).cert, "")?;
        }
        write_private(&files.cert, &pem)?;
    }
    Ok(installation)
}

/// Fails if the token or the flags do not fit a host that has joined already. Reports the flags that have no effect.
async fn check_repeated(
    options: &Options,
    token: &JoinToken,
    installation: &Installation,
    progress: Progress<'_>,
) -> Result<()> {
    let host = &installation.host;
    let ca = installation.pki().tls(NODE_CLIENT).ca;
    let trusted =
        std::fs::read_to_string(&ca).with_context(|| format!("cannot read {}", ca.display()))?;
    ensure!(
        is_same_cluster(token, trusted).await,
        "this host belongs to another cluster than the token, or the token's servers do not answer; nothing was changed. \
         To move it to another cluster, run `corten reset` first, which deletes this host's data"
    );
    match (host.kind, token.kind()) {
        (Kind::Server, Kind::Node) => bail!(
            "this host is a server of the token's cluster already, and the token is for a worker; \
             run `corten join` with it on the host that you want to add"
        ),
        (Kind::Node, Kind::Server) => bail!(
            "this host is a worker of the token's cluster already, and the token is for a server; \
             to repair the worker, use `corten token create node`. To make it a server, drain it and run `corten reset` first"
        ),
        _ => {}
    }
    ensure!(
        host.has_kubelet == options.kubelet,
        "this host joined {} --kubelet; give the same flags again. To change that, drain it and run `corten reset` first",
        if options.kubelet { "without" } else { "with" }
    );
    options.host.check_unchanged(host, progress)?;
    let provider = host
        .cloud_provider
        .unwrap_or(installation.cluster.cloud_provider);
    if (options.host.cloud_provider).is_some_and(|given| given != provider) {
        let message = "--cloud-provider has no effect, because this host has joined already; \
                       see \"Move a running cluster\" in docs/guides/clouds.md";
        progress("ignored", message);
    }
    if let (Some(member), None) = (&options.replace, &host.replaces) {
        let message = format!(
            "--replace has no effect, because this host has joined already; \
             if the lost member is still listed, run `corten member remove {member}`"
        );
        progress("ignored", &message);
    }
    Ok(())
}

/// Whether `token` belongs to the cluster whose CA bundle this host has in `trusted`. After a CA rotation the token has
/// another CA, but its API servers still present a chain that leads to the old CA.
async fn is_same_cluster(token: &JoinToken, trusted: String) -> bool {
    let with_own_ca = JoinToken {
        ca_pem: trusted,
        ..token.clone()
    };
    let ask = async || {
        BootstrapClient::new(&with_own_ca)?
            .get::<serde_json::Value>("/version")
            .await
    };
    with_own_ca.ca_pem == token.ca_pem || ask().await.is_ok()
}

async fn client_certificate(
    installation: &Installation,
    client: &BootstrapClient,
) -> Result<String> {
    let wanted = identities::node_client(&installation.host.name).request;
    Box::pin(request::obtain(Api::Bootstrap(client), &wanted)).await
}

/// Creates this worker's Node, obtains its serving certificate and installs its units. The Node comes first, because
/// the node agent cannot start without a serving certificate, and that is approved only for the addresses of an
/// existing Node.
async fn register_node(installation: &Installation) -> Result<()> {
    let client = installation.client()?;
    let name = &installation.host.name;
    // The Node gets its taints and labels now. A node may set its taints only when it creates its Node, and an upstream
    // kubelet also sets its labels only at that time.
    let registration = super::registration(installation)?;
    let register = async || {
        match client.create(&registration.node()).await {
            Ok(_) => {}
            Err(error) if error.is_already_exists() => {
                let node: Node = client.get("", name).await?;
                let patch = Patch::Merge(registration.patch(&node));
                client.patch::<Node>("", name, &patch).await?;
                if let Some(addresses) = registration.addresses(&node.status.unwrap_or_default()) {
                    let patch = Patch::Merge(json!({"status": {"addresses": addresses}}));
                    client.patch_status::<Node>("", name, &patch).await?;
                }
            }
            Err(error) => return Err(error.into()),
        }
        certificates::renew_node(installation, &client, None).await
    };
    retry(STEP_TIMEOUT, register)
        .await
        .context("cannot register the node")?;
    super::install_units(installation).await
}
