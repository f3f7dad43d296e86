//! The settings of the control plane's roles in the pods of the Helm chart. The certificate file names are the keys of
//! the Secrets that `keeper::pki` fills.

use std::net::SocketAddr;
use std::path::Path;

use corten_api::rules::ip::Family;

use super::keeper::CERTIFICATE_LIFETIME;
use super::{ADVERTISE, ControlPlane, PKI_DIR, secret_file};
use crate::cluster::pki::Pki;
use crate::cluster::{ports, settings};

/// The configuration of the store member in the pod with `ordinal`. Unless changed, it bootstraps a one-member cluster
/// if its data directory holds none.
pub(super) fn store(plane: &ControlPlane, ordinal: u8) -> corten_store::Config {
    let name = plane.store_pod(ordinal);
    corten_store::Config {
        // The data directory includes the namespace and the pod's name, because several Helm releases and members may
        // share one hostPath volume.
        data_dir: Path::new("/var/lib/corten")
            .join(&plane.namespace)
            .join(&name),
        name,
        listen_client_urls: vec![format!("https://{}", listen(ports::STORE_CLIENT))],
        listen_peer_urls: vec![format!("https://{}", listen(ports::STORE_PEER))],
        listen_metrics: Some(listen(ports::STORE_METRICS).to_string()),
        advertise_client_urls: vec![plane.client_url(ordinal)],
        initial_advertise_peer_urls: vec![plane.peer_url(ordinal)],
        ..settings::store(&pki(), "store")
    }
}

pub(super) fn apiserver(plane: &ControlPlane) -> corten_apiserver::Config {
    corten_apiserver::Config {
        bind_address: Some(listen(ports::API).ip()),
        advertise_file: Some(secret_file(ADVERTISE)),
        audit_log_path: Some("-".into()),
        // The API servers' pods are in the network of the management cluster, which has no routes to the hosted pods.
        node_tunnels: Some(corten_apiserver::dial::TunnelUse::Always),
        ..settings::apiserver(&pki(), &plane.networks())
    }
}

pub(super) fn scheduler(plane: &ControlPlane) -> corten_scheduler::Config {
    corten_scheduler::Config {
        client: plane.client("scheduler"),
        admin_listen: Some(listen(ports::SCHEDULER)),
        ..corten_scheduler::Config::default()
    }
}

pub(super) fn controllers(plane: &ControlPlane) -> corten_controllers::Config {
    corten_controllers::Config {
        client: plane.client("controllers"),
        bind_address: Some(listen(ports::CONTROLLERS)),
        ..settings::controllers(&pki(), &plane.networks())
    }
}

/// The wildcard address with `port`, in the pod's IP family. Servers listen on all of the pod's addresses because
/// probes and scrapes come from outside the pod.
pub(crate) fn listen(port: u16) -> SocketAddr {
    let family = crate::cluster::address(Family::V6).map_or(Family::V4, Family::of);
    (family.unspecified(), port).into()
}

fn pki() -> Pki {
    Pki::of_secret(Path::new(PKI_DIR), CERTIFICATE_LIFETIME)
}
