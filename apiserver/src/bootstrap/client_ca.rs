//! Publishes the client and front-proxy CAs for extension API servers in the ConfigMap
//! `kube-system/extension-apiserver-authentication`.
//!
//! API servers may trust different CAs. Each server adds its own CAs to the ConfigMap, and only expired certificates
//! are removed.
//!
//! Invariant: an up-to-date ConfigMap is not written.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_api::kinds::certificates::pem::encode_certificate;
use corten_api::status::Status;
use corten_base::clock;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_json::{Value, json};
use jiff::Timestamp;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::access::authn::front_proxy;
use crate::objects::{Objects, Resource};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "extension-apiserver-authentication";
const KEY: &str = "client-ca-file";
/// How often the CA files are compared with the ConfigMap `extension-apiserver-authentication`. Upstream uses the same
/// interval (`pkg/controlplane/controller/clusterauthenticationtrust/cluster_authentication_trust_controller.go`).
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The delay before the next attempt when writing the ConfigMap conflicted with another API server that is starting.
const RETRY: Duration = Duration::from_secs(1);

/// The CA files and front-proxy names that this API server trusts, and publishes to extension API servers.
#[derive(Debug, Clone)]
pub struct Trusted {
    pub client_ca: PathBuf,
    pub front_proxy_ca: Option<PathBuf>,
    /// The common names that a front proxy's client certificate may have. An empty list allows any name.
    pub front_proxy_names: Vec<String>,
    /// Whether a front proxy can name its user's UID.
    pub front_proxy_uid: bool,
}

/// Starts the task that keeps the CAs of `trusted` in the ConfigMap `extension-apiserver-authentication` until
/// shutdown.
pub fn start(objects: &Arc<dyn Objects>, trusted: Trusted, shutdown: &Shutdown) {
    let objects = Arc::clone(objects);
    let shutdown = shutdown.clone();
    spawn("client-ca", TaskKind::Background, async move {
        loop {
            let published = async {
                let read = |file| std::fs::read_to_string(file).map_err(Status::internal);
                let proxy = trusted.front_proxy_ca.as_ref().map(read).transpose()?;
                let proxy = proxy.as_deref().map(|pem| (pem, &trusted));
                publish(
                    &*objects,
                    &read(&trusted.client_ca)?,
                    proxy,
                    // TLS checks the validity of a CA on the host's clock.
                    clock::host_now(),
                )
                .await
            };
            let delay = match published.await {
                Ok(()) => POLL_INTERVAL,
                Err(status) if status.code() == 409 => RETRY,
                Err(error) => {
                    tracing::warn!(%error, "{NAMESPACE}/{NAME} is not up to date");
                    RETRY * 10
                }
            };
            tokio::select! {
                biased;
                () = shutdown.wait() => return,
                () = tokio::time::sleep(delay) => {}
            }
        }
    });
}

/// Adds the client CA `pem` to the ConfigMap `extension-apiserver-authentication`, which is created if it is missing.
/// `proxy` holds the front-proxy CA in PEM and the settings for front proxies, which are published too.
async fn publish(
    objects: &dyn Objects,
    pem: &str,
    proxy: Option<(&str, &Trusted)>,
    now: Timestamp,
) -> Result<(), Status> {
    let resource = Resource::core("configmaps");
    let present = objects.get(resource, NAMESPACE, NAME).await?;
    let new = || json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": NAME}});
    let mut object = present.clone().unwrap_or_else(new);
    let data = &mut object["data"];
    let add_ca =
        |bundle: &mut Value, pem| *bundle = merged(bundle.as_str().unwrap_or(""), pem, now).into();
    add_ca(&mut data[KEY], pem);
    if let Some((pem, trusted)) = proxy {
        add_ca(&mut data["requestheader-client-ca-file"], pem);
        let known = data["requestheader-allowed-names"].as_str().unwrap_or("");
        let mut all: BTreeSet<String> = serde_json::from_str(known).unwrap_or_default();
        all.extend(trusted.front_proxy_names.iter().cloned());
        for (key, list) in [
            ("allowed-names", json!(all)),
            ("username-headers", json!([front_proxy::USER])),
            ("group-headers", json!([front_proxy::GROUP])),
            ("extra-headers-prefix", json!([front_proxy::EXTRA_PREFIX])),
        ] {
            data[format!("requestheader-{key}")] = list.to_string().into();
        }
        if trusted.front_proxy_uid {
            data["requestheader-uid-headers"] = json!([front_proxy::UID]).to_string().into();
        }
    }
    match present {
        None => objects.create(resource, NAMESPACE, object).await.map(drop),
        Some(present) if present == object => Ok(()),
        Some(_) => objects.update(resource, NAMESPACE, object).await.map(drop),
    }
}

/// The union of both PEM bundles, without duplicates and expired certificates.
fn merged(present: &str, own: &str, now: Timestamp) -> String {
    let mut all: Vec<Vec<u8>> = Vec::new();
    for pem in [present, own] {
        // Malformed PEM blocks are dropped.
        for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()).flatten() {
            if is_unexpired(&certificate, now) && !all.iter().any(|known| **known == *certificate) {
                all.push(certificate.to_vec());
            }
        }
    }
    all.iter().map(|der| encode_certificate(der)).collect()
}

fn is_unexpired(certificate: &[u8], now: Timestamp) -> bool {
    x509_parser::parse_x509_certificate(certificate)
        .is_ok_and(|(_, parsed)| parsed.validity().not_after.timestamp() > now.as_second())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::fake::Fake;

    fn ca(name: &str) -> String {
        let ca = corten_base::pki::Authority::create(name).expect("a CA");
        ca.cert_pem().to_owned()
    }

    async fn published(objects: &Fake) -> String {
        let found = objects.get(Resource::core("configmaps"), NAMESPACE, NAME);
        let found = found.await.expect("read").expect("there");
        found["data"][KEY].as_str().expect("text").to_owned()
    }

    #[tokio::test]
    async fn each_server_adds_its_ca_and_expired_ones_are_removed() {
        let objects = Fake::with(&[]);
        let one = ca("one");
        let two = ca("two");
        let now = clock::host_now();
        for pem in [&one, &two, &one] {
            publish(&*objects, pem, None, now).await.expect("published");
        }
        let count = |pem: &str| pem.matches("BEGIN CERTIFICATE").count();
        let both = published(&objects).await;
        assert_eq!(count(&both), 2, "{both}");
        let writes = objects.writes();
        publish(&*objects, &two, None, now)
            .await
            .expect("published");
        assert_eq!(objects.writes(), writes, "nothing is written for nothing");
        let later: Timestamp = "2100-01-01T00:00:00Z".parse().expect("a time");
        publish(&*objects, "no certificate", None, later)
            .await
            .expect("published");
        assert_eq!(published(&objects).await, "");
    }
}
