//! The files of a plan's copies: new keys, the scheduler's configuration, and a kubeconfig.
//!
//! Invariant: their directory belongs to the user alone, and holds nothing secret of the live cluster.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use corten_api::json::{Get, json};
use corten_api::rules::keys::{DEFAULT_SCHEDULER, ROOT_CA_CONFIG_MAP};
use corten_base::pki::{self, Authority, CertRequest, Usage};
use corten_base::tls::TlsFiles;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use tempfile::TempDir;

use crate::contents::Contents;

/// The name of the copy's CA, cluster and user in its kubeconfig.
const NAME: &str = "corten-plan";

pub(crate) struct Files {
    directory: PathBuf,
    authority: Authority,
    pub(super) serving: TlsFiles,
    /// The CA certificate that the live cluster publishes in its namespaces.
    pub(super) root_ca: PathBuf,
    pub(super) service_account_key: PathBuf,
    /// A configuration with one default profile for each scheduler that has placed a pod in the live cluster.
    pub(super) scheduler_config: PathBuf,
}

impl Files {
    /// Writes the files into a new directory, which is removed when its handle is dropped. The handle is apart from the
    /// files, because the process may end before the threads of its copies do.
    pub(crate) fn create(contents: &Contents) -> Result<(Self, TempDir)> {
        let directory = tempfile::Builder::new()
            .prefix("corten-plan-")
            .permissions(std::fs::Permissions::from_mode(0o700))
            .tempdir_in(corten_testcluster::client::own_temp_dir()?);
        let directory = directory.context("cannot create a temporary directory")?;
        let write = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text)
                .with_context(|| format!("cannot write {}", path.display()))?;
            anyhow::Ok(path)
        };
        let authority = Authority::create(NAME)?;
        let serving = authority.issue(&CertRequest {
            common_name: NAME.to_owned(),
            ips: vec![Ipv4Addr::LOCALHOST.into()],
            usage: Usage::Server,
            ..CertRequest::default()
        })?;
        let mut published = contents
            .state
            .all::<ConfigMap>()
            .filter(|it| it.id.name == ROOT_CA_CONFIG_MAP);
        let root_ca = published.find_map(|it| it.value()["data"].opt_text("ca.crt"));
        let files = Self {
            serving: TlsFiles {
                ca: write("ca.crt", authority.cert_pem())?,
                cert: write("serving.crt", &serving.cert_pem)?,
                key: write("serving.key", &serving.key_pem)?,
            },
            root_ca: write("root-ca.crt", root_ca.unwrap_or(authority.cert_pem()))?,
            service_account_key: write("sa.key", &pki::signing_key_pair()?.0)?,
            scheduler_config: write("scheduler.json", &scheduler_config(contents))?,
            authority,
            directory: directory.path().to_owned(),
        };
        Ok((files, directory))
    }

    /// Writes the kubeconfig for the copy that listens on `address`, and returns its path. Its context has the name of
    /// the live cluster's, so that a script that names its context reaches the copy.
    pub(super) fn write_kubeconfig(
        &self,
        contents: &Contents,
        address: SocketAddr,
    ) -> Result<PathBuf> {
        let issued = self.authority.issue(&CertRequest {
            common_name: NAME.to_owned(),
            ..CertRequest::default()
        })?;
        let key = pki::to_sec1(&issued.key_pem).unwrap_or(issued.key_pem);
        let encode = |text: &str| BASE64_STANDARD.encode(text);
        let context = contents.context.as_deref().unwrap_or(NAME);
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": NAME, "cluster": {
                "server": format!("https://{address}"),
                "certificate-authority-data": encode(self.authority.cert_pem()),
            }}],
            "users": [{"name": NAME, "user": {
                "client-certificate-data": encode(&issued.cert_pem),
                "client-key-data": encode(&key),
            }}],
            "contexts": [{"name": context, "context": {"cluster": NAME, "user": NAME, "namespace": contents.namespace}}],
            "current-context": context,
        });
        let path = self.directory.join("kubeconfig");
        pki::write_private(&path, &config.to_string())?;
        Ok(path)
    }

    /// The directory for kubectl's cache of discovery.
    pub(crate) fn client_cache(&self) -> PathBuf {
        self.directory.join("cache")
    }
}

fn scheduler_config(contents: &Contents) -> String {
    // Only a pod that names another scheduler is parsed.
    let default = format!(r#""schedulerName":"{DEFAULT_SCHEDULER}""#);
    let names_another =
        |json: &[u8]| str::from_utf8(json).is_ok_and(|text| !text.contains(&default));
    let placed = contents
        .state
        .all::<Pod>()
        .filter(|it| !it.node.is_empty() && names_another(&it.json));
    let mut names =
        BTreeSet::from_iter(placed.filter_map(|it| it.value()["spec"].opt_text("schedulerName")));
    names.insert(DEFAULT_SCHEDULER);
    let profiles = Vec::from_iter(names.into_iter().map(|name| json!({"schedulerName": name})));
    let config = json!({
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "profiles": profiles,
    });
    config.to_string()
}
