//! Maintains the `kubernetes` Service and its endpoints, through which pods reach the live API servers.
//!
//! Each server registers in the store under a lease and writes all registered addresses to the Endpoints and the
//! EndpointSlice. Invariant: liveness depends only on the store's leases, never on comparing host clocks.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use corten_api::rules::keys::{LABEL_SERVICE_NAME, LABEL_SKIP_MIRROR};
use corten_api::status::Status;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::ticks;
use corten_json::{Value, json};
use corten_tunnel::Server;
use tokio::sync::oneshot;

use super::create;
use crate::dial::Tunnels;
use crate::objects::{Objects, Resource};
use crate::storage::Store;

const SLICES: Resource = Resource {
    group: "discovery.k8s.io",
    name: "endpointslices",
};
const ENDPOINTS: Resource = Resource::core("endpoints");
const SERVICES: Resource = Resource::core("services");
const NAME: &str = "kubernetes";
const NAMESPACE: &str = "default";
/// The TTL of the store lease with which an API server registers its address. A dead server stays in the endpoints of
/// the `kubernetes` Service for at most this long.
const LEASE_TTL: Duration = Duration::from_secs(15);
const RENEW: Duration = Duration::from_secs(5);

/// The addresses that this server advertises.
#[derive(Debug, Clone)]
pub struct Advertised {
    /// The address at which pods reach this API server.
    pub address: SocketAddr,
    /// The path of a file whose `IP:port` is advertised in place of `address`. The file is read each time the API
    /// server renews its lease.
    pub file: Option<PathBuf>,
    /// The ID of this API server. It tells apart servers that advertise the same address.
    pub server: String,
    /// The cluster IP of the `kubernetes` Service, which is the first address of the Service IP range.
    pub cluster_ip: IpAddr,
    /// Whether the `kubernetes` Service gets endpoints. If not, the API server only creates the Service.
    pub has_endpoints: bool,
}

/// Tracks the live API servers.
#[async_trait]
pub trait Presence: Send + Sync + 'static {
    /// Records that the API server with the ID `server` is alive at `address`. The record is attached to a store lease,
    /// and disappears when that lease expires.
    async fn announce(&self, server: &str, address: SocketAddr) -> Result<(), Status>;
    /// Removes the record that the API server with the ID `server` is alive.
    async fn withdraw(&self, server: &str) -> Result<(), Status>;
    /// The addresses of all live API servers. `port` is assumed for servers that announce no port.
    async fn living(&self, port: u16) -> Result<BTreeSet<SocketAddr>, Status>;
}

/// The record of the live API servers in the store.
pub struct StorePresence {
    pub store: Store,
    /// The nodes' tunnels, which are told the live servers each time that those are read. `None` if the API server
    /// accepts no tunnels.
    pub tunnels: Option<Arc<Tunnels>>,
}

#[async_trait]
impl Presence for StorePresence {
    async fn announce(&self, server: &str, address: SocketAddr) -> Result<(), Status> {
        Ok(self
            .store
            .announce(server, encode_lease(address), LEASE_TTL)
            .await?)
    }

    async fn withdraw(&self, server: &str) -> Result<(), Status> {
        Ok(self.store.withdraw(server).await?)
    }

    async fn living(&self, port: u16) -> Result<BTreeSet<SocketAddr>, Status> {
        let leases = self.store.announced().await?.into_iter();
        let servers = Vec::from_iter(leases.filter_map(|(id, value)| {
            let address = decode_lease(&id, &value, port)?;
            Some(Server { id, address })
        }));
        let addresses = servers.iter().map(|server| server.address).collect();
        if let Some(tunnels) = &self.tunnels {
            tunnels.set_servers(servers);
        }
        Ok(addresses)
    }
}

/// Encodes the value that an API server stores under its lease to announce `address`. The value is an Endpoints object,
/// because upstream's API servers read that format (`pkg/controlplane/reconcilers/lease.go`).
fn encode_lease(address: SocketAddr) -> Bytes {
    let subset = json!({"addresses": [{"ip": address.ip()}], "ports": [{"port": address.port()}]});
    let value =
        json!({"kind": "Endpoints", "apiVersion": "v1", "metadata": {}, "subsets": [subset]});
    value.to_string().into()
}

fn decode_lease(server: &str, value: &[u8], port: u16) -> Option<SocketAddr> {
    // Upstream's kube-apiserver stores its lease record under its IP address and includes no port. So if the server ID
    // is an IP address, that address is used with the assumed `port`.
    if let Ok(ip) = server.parse() {
        return Some(SocketAddr::new(ip, port));
    }
    let value: Value = serde_json::from_slice(value).ok()?;
    let ip = value.pointer("/subsets/0/addresses/0/ip")?.as_str()?;
    let port = value.pointer("/subsets/0/ports/0/port")?.as_u64()?;
    Some(SocketAddr::new(ip.parse().ok()?, port.try_into().ok()?))
}

/// Starts the task that keeps the `kubernetes` Service and its endpoints up to date. At shutdown, the task removes this
/// API server's address and ends. `attempted` is dropped when the task's first attempt has succeeded or failed.
pub fn start(
    objects: &Arc<dyn Objects>,
    presence: Arc<dyn Presence>,
    advertised: Advertised,
    attempted: oneshot::Sender<()>,
    shutdown: &Shutdown,
) -> tokio::task::JoinHandle<()> {
    let reconciler = EndpointReconciler {
        objects: Arc::clone(objects),
        presence,
        advertised,
    };
    if reconciler.is_local() && reconciler.advertised.has_endpoints {
        tracing::warn!(
            address = %reconciler.advertised.address.ip(),
            "the kubernetes Service gets no endpoints: the advertised address is a loopback address, which means another host in \
             every pod; set --advertise-address to an address of this host"
        );
    }
    let shutdown = shutdown.clone();
    spawn("kubernetes-service", TaskKind::Background, async move {
        let mut last_error = String::new();
        let mut attempted = Some(attempted);
        while !shutdown.is_triggered() {
            // Log each distinct error only once, because an error such as an invalid advertise address repeats until an
            // operator fixes it.
            let outcome = reconciler.renew().await.map_err(|error| error.to_string());
            drop(attempted.take());
            if let Err(error) = &outcome
                && *error != last_error
            {
                tracing::warn!(
                    error,
                    "the kubernetes Service is not up to date, will try again"
                );
            }
            last_error = outcome.err().unwrap_or_default();
            tokio::select! {
                biased;
                () = shutdown.wait() => {}
                () = ticks::next(RENEW) => {}
            }
        }
        // Wait only briefly for this API server's address to be withdrawn. If the store is unreachable, the address
        // disappears anyway when its lease expires.
        drop(tokio::time::timeout(Duration::from_secs(1), reconciler.leave()).await);
    })
}

struct EndpointReconciler {
    objects: Arc<dyn Objects>,
    presence: Arc<dyn Presence>,
    advertised: Advertised,
}

impl EndpointReconciler {
    /// Whether this API server advertises a loopback address, which Endpoints do not allow.
    fn is_local(&self) -> bool {
        self.advertised.file.is_none() && self.advertised.address.ip().is_loopback()
    }

    async fn address(&self) -> Result<SocketAddr, Status> {
        let Some(path) = &self.advertised.file else {
            return Ok(self.advertised.address);
        };
        let text = tokio::fs::read_to_string(path).await;
        let address = text.and_then(|text| text.trim().parse().map_err(std::io::Error::other));
        address
            .map_err(|error| Status::internal(format!("no IP:port in {}: {error}", path.display())))
    }

    async fn renew(&self) -> Result<(), Status> {
        self.ensure_service().await?;
        if self.is_local() || !self.advertised.has_endpoints {
            return Ok(());
        }
        let address = self.address().await?;
        self.presence
            .announce(&self.advertised.server, address)
            .await?;
        self.write(Some(address)).await
    }

    async fn leave(&self) -> Result<(), Status> {
        if self.is_local() || !self.advertised.has_endpoints {
            return Ok(());
        }
        self.presence.withdraw(&self.advertised.server).await?;
        self.write(None).await
    }

    async fn ensure_service(&self) -> Result<(), Status> {
        if self.objects.get(SERVICES, NAMESPACE, NAME).await?.is_some() {
            return Ok(());
        }
        let ip = self.advertised.cluster_ip;
        let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
        let service = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {
                "name": NAME, "namespace": NAMESPACE,
                "labels": {"component": "apiserver", "provider": "kubernetes"},
            },
            "spec": {
                "type": "ClusterIP", "clusterIP": ip, "clusterIPs": [ip],
                "ipFamilies": [family], "ipFamilyPolicy": "SingleStack", "sessionAffinity": "None",
                "ports": [{
                    "name": "https", "protocol": "TCP", "port": 443,
                    "targetPort": self.advertised.address.port(),
                }],
            },
        });
        create(&*self.objects, SERVICES, NAMESPACE, service).await
    }

    /// Writes the addresses of the live API servers to the Endpoints and the EndpointSlice. The address `announced` is
    /// among them even if its lease has just expired, which happens when a test cluster skips time.
    async fn write(&self, announced: Option<SocketAddr>) -> Result<(), Status> {
        let own_port = self.advertised.address.port();
        let mut living = self.presence.living(own_port).await?;
        living.extend(announced);
        // An EndpointSlice has one port for all its addresses. If the API servers use different ports, each server
        // picks the lowest, so that all of them write the same endpoints.
        let port = living
            .iter()
            .map(SocketAddr::port)
            .min()
            .unwrap_or(own_port);
        living.retain(|address| address.port() == port);
        let addresses: Vec<IpAddr> = living.iter().map(SocketAddr::ip).collect();
        let port = json!([{"name": "https", "port": port, "protocol": "TCP"}]);
        let listed: Vec<Value> = addresses.iter().map(|ip| json!({"ip": ip})).collect();
        let subsets = if listed.is_empty() {
            json!([])
        } else {
            json!([{"addresses": listed, "ports": port}])
        };
        let endpoints = json!({
            "apiVersion": "v1", "kind": "Endpoints",
            "metadata": {
                "name": NAME, "namespace": NAMESPACE,
                "labels": {LABEL_SKIP_MIRROR: "true"},
            },
            "subsets": subsets,
        });
        self.ensure(ENDPOINTS, endpoints, &["subsets"]).await?;
        let family = if self.advertised.address.is_ipv4() {
            "IPv4"
        } else {
            "IPv6"
        };
        let ready: Vec<Value> = addresses
            .iter()
            .map(|ip| json!({"addresses": [ip], "conditions": {"ready": true}}))
            .collect();
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {
                "name": NAME, "namespace": NAMESPACE,
                "labels": {LABEL_SERVICE_NAME: NAME},
            },
            "addressType": family, "endpoints": ready, "ports": port,
        });
        self.ensure(SLICES, slice, &["endpoints", "ports"]).await
    }

    async fn ensure(
        &self,
        resource: Resource,
        wanted: Value,
        fields: &[&str],
    ) -> Result<(), Status> {
        let Some(mut present) = self.objects.get(resource, NAMESPACE, NAME).await? else {
            return create(&*self.objects, resource, NAMESPACE, wanted).await;
        };
        let mut changed = false;
        for field in fields {
            let empty =
                |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
            let same = present[field] == wanted[field]
                || (empty(&present[field]) && empty(&wanted[field]));
            if !same {
                present[field] = wanted[field].clone();
                changed = true;
            }
        }
        if !changed {
            return Ok(());
        }
        self.objects
            .update(resource, NAMESPACE, present)
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests;
