//! How a host gets its part of a revision of the configuration. A server reads the document from the API. A worker may
//! not, and asks a server's host daemon over mutual TLS.
//!
//! Invariant: the server chooses a worker's part, from the name in the worker's certificate and the labels of that Node.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use corten_client::Client;
use http::{Request, Response, StatusCode};
use k8s_openapi::api::core::v1::Node;

use super::objects::{self, Record};
use crate::cluster::{https, ports};
use crate::host::config::{Applied, ClusterConfig, Installation, Kind};
use crate::rollout::servers;

/// The beginning of the URL path under which servers offer a worker's part. The revision follows.
pub(crate) const PATH: &str = "/configuration/";
/// The timeout for asking one server for a worker's part.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// This host's part of the document with this `revision`.
pub(super) async fn fetch(
    installation: &Installation,
    client: &Client,
    revision: &str,
) -> Result<ClusterConfig> {
    if installation.is_server() {
        let node = client.get_opt::<Node>("", &installation.host.name).await?;
        // A joining server has no Node yet.
        let labels = node.and_then(|node| node.metadata.labels);
        let labels = labels.unwrap_or_else(|| installation.host.labels.clone());
        let document = objects::document(client, revision).await?;
        return Ok(document.part(Kind::Server, &labels));
    }
    let mut last_error = anyhow!("this host knows no server");
    for server in servers::daemon_urls(installation) {
        match ask(installation, &server, revision).await {
            Ok(part) => return Ok(part),
            Err(error) => last_error = error.context(server),
        }
    }
    Err(last_error.context(format!(
        "no server sent this host's configuration; open port {} of the servers",
        ports::RELEASES
    )))
}

async fn ask(installation: &Installation, server: &str, revision: &str) -> Result<ClusterConfig> {
    let tls = corten_base::tls::client_config(&installation.pki().tls(installation.identity()))?;
    let request = Request::get(format!("{server}{PATH}{revision}")).body(Bytes::new())?;
    let sending = Box::pin(https::send(request, Some(tls)));
    let response = tokio::time::timeout(REQUEST_TIMEOUT, sending).await;
    let response = response.context("no response")??;
    let body = String::from_utf8_lossy(response.body());
    ensure!(
        response.status().is_success(),
        "{}: {body}",
        response.status()
    );
    ClusterConfig::parse(&body)
}

/// Gives a joining host its part of the cluster's configuration, before any of its roles starts. Does nothing in a
/// cluster that has no document.
pub(crate) async fn receive_at_join(installation: &mut Installation) -> Result<()> {
    let client = installation.client()?.with_timeout(REQUEST_TIMEOUT);
    if let Some(record) = Record::load(&client).await? {
        let part = fetch(installation, &client, &record.status.current).await?;
        Applied::new(&part, true).save(&installation.layout)?;
        installation.cluster = part;
    }
    Ok(())
}

/// A server's answer to the host with the user name `user`, which asks for its part of `revision`.
pub(crate) async fn respond(client: &Client, user: &str, revision: &str) -> Response<Bytes> {
    let (status, text) = match part_as_toml(client, user, revision).await {
        Ok(text) => (StatusCode::OK, text),
        Err(error) => {
            // The error may quote the document, so it stays in the server's log.
            tracing::warn!(user, "cannot send the configuration: {error:#}");
            let text = "see the log of this server's host daemon";
            (StatusCode::SERVICE_UNAVAILABLE, text.to_owned())
        }
    };
    let mut response = Response::new(Bytes::from(text));
    *response.status_mut() = status;
    response
}

async fn part_as_toml(client: &Client, user: &str, revision: &str) -> Result<String> {
    let name = user.strip_prefix("system:node:").context("it is no node")?;
    let status = Record::load(client).await?.unwrap_or_default().status;
    ensure!(
        revision == status.current || revision == status.wanted(),
        "it asks for a revision that is not in force"
    );
    let node: Node = client.get("", name).await?;
    let labels = node.metadata.labels.unwrap_or_default();
    let document = objects::document(client, revision).await?;
    // A node's certificate gets a worker's part even if the Node is a server's.
    Ok(toml::to_string(&document.part(Kind::Node, &labels))?)
}
