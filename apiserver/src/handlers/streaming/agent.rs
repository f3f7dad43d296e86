//! The API server's HTTP client for node agents. Each request has its own connection, which the dialer provides.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use corten_api::status::Status;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tenants::Tenant;
use corten_json::Value;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use crate::dial::{Dialer, Node, Payer};
use crate::http::request::{Body, empty};

/// The API server's client for node agents. It opens connections over mutual TLS and limits the streams per node.
#[derive(Clone)]
pub struct Agents {
    dialer: Arc<Dialer>,
    pub(super) shares: Arc<super::shares::Shares>,
}

/// An open HTTP/1.1 connection to a node agent or to the backend of a proxied request.
pub(super) struct Connection {
    pub(super) sender: http1::SendRequest<Body>,
    /// The `address:port` of the peer, used in the `Host` header and in error messages.
    pub(super) host: String,
}

impl Agents {
    /// Creates the client for node agents. Returns `None` if `dialer` has no client certificate for them.
    pub fn new(dialer: &Arc<Dialer>) -> Option<Self> {
        dialer.reaches_agents().then(|| Self {
            dialer: Arc::clone(dialer),
            shares: Arc::default(),
        })
    }

    /// Takes one of the slots that `namespace` has for requests to the agent of `node`, until the result is dropped.
    pub(crate) fn share(&self, node: &str, namespace: &str) -> Result<impl Send + use<>, Status> {
        self.shares.take(node, &Tenant::of(namespace))
    }

    /// GETs `path` from the agent of `node`. Fails unless the response is 2xx and at most `limit` bytes long.
    pub(crate) async fn get(
        &self,
        name: &str,
        node: &Value,
        path: &str,
        limit: usize,
    ) -> Result<Bytes, Status> {
        let Connection { mut sender, host } = self.connect(name, node, None, None).await?;
        let request = http::Request::get(path).header(http::header::HOST, host);
        let request = request.body(empty()).map_err(Status::internal)?;
        let response = sender
            .send_request(request)
            .await
            .map_err(Status::internal)?;
        if !response.status().is_success() {
            return Err(super::refusal(response).await);
        }
        let body = corten_base::body::read(response.into_body(), limit).await;
        body.map_err(Status::internal)
    }

    /// Opens a connection to the node agent of the Node `node`, whose name is `name`. If the caller has already
    /// resolved and checked the node's host name, it passes the IP address as `resolved`, and that address is dialed.
    pub(super) async fn connect(
        &self,
        name: &str,
        node: &Value,
        resolved: Option<IpAddr>,
        payer: Option<&Payer>,
    ) -> Result<Connection, Status> {
        let node = Node::new(name, node);
        let host = node.authority();
        let dialed = self.dialer.agent(&node, resolved, payer).await;
        let stream = dialed.map_err(|error| {
            Status::internal(format!("error dialing the node agent at {host}: {error}"))
        })?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(Status::internal)?;
        spawn("agent-connection", TaskKind::Connection, async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "connection to node agent ended");
            }
        });
        Ok(Connection { sender, host })
    }
}
