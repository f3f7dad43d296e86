//! The roles' settings in pods. File names are the keys of the Secrets that `keeper::pki` fills.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use corten_api::rules::ip::Family;

use super::{ADVERTISE, ControlPlane, secret_file};
use crate::cluster::pki::STORE_MEMBER;
use crate::cluster::ports;

/// A member that founds a cluster alone, unless its data directory holds one.
pub(super) fn store(plane: &ControlPlane, ordinal: u8) -> corten_store::Config {
    let name = plane.store_pod(ordinal);
    corten_store::Config {
        // Releases and members may share one hostPath.
        data_dir: Path::new("/var/lib/corten")
            .join(&plane.namespace)
            .join(&name),
        name,
        listen_client_urls: vec![format!("https://{}", listen(ports::STORE_CLIENT))],
        listen_peer_urls: vec![format!("https://{}", listen(ports::STORE_PEER))],
        listen_metrics: Some(listen(ports::STORE_METRICS).to_string()),
        advertise_client_urls: vec![plane.client_url(ordinal)],
        initial_advertise_peer_urls: vec![plane.peer_url(ordinal)],
        cert_file: file("store.crt"),
        key_file: file("store.key"),
        trusted_ca_file: file("store-ca.crt"),
        peer_cert_file: file("store.crt"),
        peer_key_file: file("store.key"),
        peer_trusted_ca_file: file("store-ca.crt"),
        peer_cert_allowed_hostname: vec![STORE_MEMBER.to_owned()],
        raise_level: corten_store::RaiseLevel::Held,
        ..corten_store::Config::default()
    }
}

pub(super) fn apiserver(plane: &ControlPlane) -> corten_apiserver::Config {
    corten_apiserver::Config {
        bind_address: Some(listen(ports::API).ip()),
        advertise_file: file(ADVERTISE),
        store_cafile: file("store-ca.crt"),
        store_certfile: file("apiserver-store-client.crt"),
        store_keyfile: file("apiserver-store-client.key"),
        client_ca_file: file("ca.crt"),
        tls_cert_file: file("apiserver.crt"),
        tls_private_key_file: file("apiserver.key"),
        kubelet_certificate_authority: file("node-ca.crt"),
        kubelet_client_certificate: file("apiserver-node-client.crt"),
        kubelet_client_key: file("apiserver-node-client.key"),
        front_proxy: corten_apiserver::config::FrontProxy::of(corten_base::tls::TlsFiles {
            ca: secret_file("front-proxy-ca.crt"),
            cert: secret_file("front-proxy-client.crt"),
            key: secret_file("front-proxy-client.key"),
        }),
        service_account_signing_key_file: file("service-account.key"),
        service_cluster_ip_range: Some(plane.service_cidr),
        encryption_key_file: file("encryption.key"),
        audit_log_path: Some("-".into()),
        ..corten_apiserver::Config::default()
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
        cluster_cidr: Some(plane.pod_cidr),
        root_ca_file: file("ca.crt"),
        cluster_signing_cert_file: file("ca.crt"),
        cluster_signing_key_file: file("ca.key"),
        cluster_signing_kubelet_serving_cert_file: file("node-ca.crt"),
        cluster_signing_kubelet_serving_key_file: file("node-ca.key"),
        cluster_signing_duration: Some(crate::hosted::keeper::CERTIFICATE_LIFETIME.as_secs()),
        service_account_private_key_file: file("service-account.key"),
        ..corten_controllers::Config::default()
    }
}

/// All addresses of the pod: probes and scrapes come from outside it.
pub(crate) fn listen(port: u16) -> SocketAddr {
    let family = crate::cluster::address(Family::V6).map_or(Family::V4, Family::of);
    (family.unspecified(), port).into()
}

fn file(key: &str) -> Option<PathBuf> {
    Some(secret_file(key))
}
