//! The keys of a test cluster, and the certificates and the kubeconfig that are made from them. All keys are ECDSA
//! P-256, because generating one RSA key takes longer than the rest of the start.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use base64::prelude::{BASE64_STANDARD, Engine};
use corten_base::pki::{self, Authority, CertRequest, Usage};
use serde::{Deserialize, Serialize};

use super::directory::Directory;

/// The common name of the CA, and the name of the cluster and the context in the kubeconfig.
const NAME: &str = "corten-test";
const ADMINISTRATOR: &str = "admin";
/// How long the administrator's certificate is valid. It outlasts the CA's ten years, so it never ends a cluster's use.
const ADMINISTRATOR_VALIDITY: Duration = Duration::from_secs(200 * 365 * 24 * 3600);

/// The keys that a cluster shares with its forks and saved states, so that certificates and tokens stay valid there.
/// All are in PEM.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ClusterKeys {
    ca_certificate: String,
    ca_key: String,
    service_account_key: String,
}

/// The key files in a cluster's directory, and the CA that has issued the serving certificate.
pub(super) struct KeyFiles {
    authority: Authority,
    pub(super) ca_certificate: PathBuf,
    pub(super) ca_key: PathBuf,
    pub(super) service_account_key: PathBuf,
    pub(super) serving_certificate: PathBuf,
    pub(super) serving_key: PathBuf,
}

impl ClusterKeys {
    pub(super) fn generate() -> Result<Self> {
        let authority = Authority::create(NAME)?;
        let (service_account_key, _) = pki::signing_key_pair()?;
        Ok(Self {
            ca_certificate: authority.cert_pem().to_owned(),
            ca_key: authority.key_pem().to_owned(),
            service_account_key,
        })
    }

    /// Writes these keys and a new serving certificate into `directory`.
    pub(super) fn write(&self, directory: &Directory) -> Result<KeyFiles> {
        let certificate = self.ca_certificate.clone();
        let authority = Authority::from_pem(NAME.to_owned(), certificate, self.ca_key.clone())?;
        let serving = authority.issue(&CertRequest {
            common_name: "kube-apiserver".to_owned(),
            dns_names: vec!["localhost".to_owned()],
            ips: vec![Ipv4Addr::LOCALHOST.into()],
            usage: Usage::Server,
            ..CertRequest::default()
        })?;
        Ok(KeyFiles {
            authority,
            ca_certificate: directory.write("ca.crt", &self.ca_certificate)?,
            ca_key: directory.write("ca.key", &self.ca_key)?,
            service_account_key: directory.write("sa.key", &self.service_account_key)?,
            serving_certificate: directory.write("apiserver.crt", &serving.cert_pem)?,
            serving_key: directory.write("apiserver.key", &serving.key_pem)?,
        })
    }
}

impl KeyFiles {
    /// Returns a self-contained kubeconfig for the URL `server`. Its user has the name and the group of envtest's
    /// administrator.
    pub(super) fn kubeconfig(&self, server: &str) -> Result<String> {
        let issued = self.authority.issue(&CertRequest {
            common_name: ADMINISTRATOR.to_owned(),
            organizations: vec!["system:masters".to_owned()],
            valid_for: ADMINISTRATOR_VALIDITY,
            ..CertRequest::default()
        })?;
        // The key is converted to SEC1, because fabric8's Java client takes every PKCS#8 key for RSA.
        let key = pki::to_sec1(&issued.key_pem).unwrap_or(issued.key_pem);
        let encode = |text: &str| BASE64_STANDARD.encode(text);
        let config = serde_json::json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": NAME, "cluster": {
                "server": server,
                "certificate-authority-data": encode(self.authority.cert_pem()),
            }}],
            "users": [{"name": ADMINISTRATOR, "user": {
                "client-certificate-data": encode(&issued.cert_pem),
                "client-key-data": encode(&key),
            }}],
            // Without a namespace here, client-go in a CI job that runs in a pod would use the namespace of that pod.
            "contexts": [{"name": NAME, "context": {
                "cluster": NAME,
                "user": ADMINISTRATOR,
                "namespace": "default",
            }}],
            "current-context": NAME,
        });
        Ok(serde_json::to_string_pretty(&config)?)
    }
}
