//! The settings of the control plane's roles that are the same wherever the roles run: on installed hosts, in the pods
//! of the Helm chart, and under `corten up`. Each of those environments adds its own addresses and directories.

use corten_apiserver::config::{FrontProxy, Security};

use super::identities::{self, APISERVER, CA, NODE_CA, STORE_MEMBER};
use super::pki::{ENCRYPTION_KEY, Pki, SERVICE_ACCOUNT_KEY, SERVICE_ACCOUNT_KEYS};
use super::{Networks, Part, Plugin};

/// The common settings of a store member whose certificate has the file name `certificate`.
pub(crate) fn store(pki: &Pki, certificate: &str) -> corten_store::Config {
    let files = pki.store_tls(certificate);
    corten_store::Config {
        cert_file: Some(files.cert.clone()),
        key_file: Some(files.key.clone()),
        trusted_ca_file: Some(files.ca.clone()),
        peer_cert_file: Some(files.cert),
        peer_key_file: Some(files.key),
        peer_trusted_ca_file: Some(files.ca),
        peer_cert_allowed_hostname: vec![STORE_MEMBER.to_owned()],
        // The store must not raise its cluster level by itself, so that an upgrade can be rolled back until it is
        // finalized.
        raise_level: corten_store::RaiseLevel::Held,
        ..corten_store::Config::default()
    }
}

pub(crate) fn apiserver(pki: &Pki, networks: &Networks) -> corten_apiserver::Config {
    let serving = pki.tls(APISERVER);
    let store = pki.files_of(&identities::apiserver_to_store());
    let nodes = pki.files_of(&identities::apiserver_to_nodes());
    corten_apiserver::Config {
        store_cafile: Some(store.ca),
        store_certfile: Some(store.cert),
        store_keyfile: Some(store.key),
        client_ca_file: Some(serving.ca),
        tls_cert_file: Some(serving.cert),
        tls_private_key_file: Some(serving.key),
        kubelet_certificate_authority: Some(pki.authority(NODE_CA).0),
        kubelet_client_certificate: Some(nodes.cert),
        kubelet_client_key: Some(nodes.key),
        front_proxy: FrontProxy::of(pki.files_of(&identities::front_proxy())),
        service_account_signing_key_file: Some(pki.path(SERVICE_ACCOUNT_KEY)),
        service_account_key_file: Vec::from_iter(
            Some(pki.path(SERVICE_ACCOUNT_KEYS)).filter(|it| it.exists()),
        ),
        service_cluster_ip_range: Some(networks.services),
        ingress_class: Some(networks.runs(Part::Ingress)),
        encryption_key_file: Some(pki.path(ENCRYPTION_KEY)),
        security: Security {
            pod_network: Some(networks.pods),
            // With a CNI provider the setting stays unset, so that it follows `hardened`.
            restrict_pod_ips: (networks.plugin == Plugin::BuiltIn).then_some(true),
            ..Security::default()
        },
        ..corten_apiserver::Config::default()
    }
}

pub(crate) fn controllers(pki: &Pki, networks: &Networks) -> corten_controllers::Config {
    let (ca_cert, ca_key) = pki.authority(CA);
    let (node_cert, node_key) = pki.authority(NODE_CA);
    corten_controllers::Config {
        cluster_cidr: Some(networks.pods),
        ingress: Some(networks.runs(Part::Ingress)),
        load_balancer: Some(networks.runs(Part::LoadBalancer)),
        root_ca_file: Some(ca_cert.clone()),
        cluster_signing_cert_file: Some(ca_cert),
        cluster_signing_key_file: Some(ca_key),
        cluster_signing_kubelet_serving_cert_file: Some(node_cert),
        cluster_signing_kubelet_serving_key_file: Some(node_key),
        cluster_signing_duration: Some(pki.lifetime().as_secs()),
        service_account_private_key_file: Some(pki.path(SERVICE_ACCOUNT_KEY)),
        ..corten_controllers::Config::default()
    }
}
