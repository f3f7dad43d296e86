//! Turns the flags of kube-apiserver into the settings of Corten's API server. A flag that is not given has upstream's
//! default, and not Corten's.

use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_api::level::ApiLevel;
use corten_api::rules::ip;
use corten_apiserver::{Config, Embedding};
use corten_base::pki::{self, Authority, CertRequest, Usage};

use super::flags::Flags;
use super::{access, apis};
use crate::host;

const CERT_DIR: &str = "/var/run/kubernetes";
const SERVICE_CIDR: &str = "10.0.0.0/24";
/// How long a self-signed serving certificate is valid.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// All that the flags say about the API server.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) config: Config,
    pub(super) embedding: Embedding,
    /// The directory of the serving certificate, unless the flags name the certificate's files.
    cert_dir: Option<PathBuf>,
}

impl Settings {
    /// Reads all flags. `level` is the Kubernetes version if no flag names one. Fails on a value that is invalid
    /// upstream, or that asks for what a test cluster cannot do.
    pub(super) fn read(mut flags: Flags, level: Option<ApiLevel>) -> Result<Self> {
        let mut settings = Self {
            config: Config::default(),
            embedding: Embedding::upstream(),
            cert_dir: None,
        };
        settings.read_serving(&mut flags)?;
        settings.read_advertising(&mut flags)?;
        settings.read_audit(&mut flags)?;
        let Self {
            config, embedding, ..
        } = &mut settings;
        apis::read(&mut flags, level, config, embedding)?;
        access::read(&mut flags, config, embedding)?;
        config.store_endpoints = flags.list("etcd-servers");
        ensure!(
            !config.store_endpoints.is_empty(),
            "--etcd-servers must be specified"
        );
        config.store_cafile = flags.path("etcd-cafile");
        config.store_certfile = flags.path("etcd-certfile");
        config.store_keyfile = flags.path("etcd-keyfile");
        config.kubelet_certificate_authority = flags.path("kubelet-certificate-authority");
        config.kubelet_client_certificate = flags.path("kubelet-client-certificate");
        config.kubelet_client_key = flags.path("kubelet-client-key");
        // The server connects to a node's InternalIP, so the types after that one do not matter for a node that has one.
        let address_types = flags.list("kubelet-preferred-address-types");
        ensure!(
            address_types
                .first()
                .is_none_or(|first| first == "InternalIP"),
            "--kubelet-preferred-address-types: a test cluster supports only lists that begin with InternalIP"
        );
        config.enable_priority_and_fairness = flags.parsed("enable-priority-and-fairness")?;
        config.max_requests_inflight = flags.parsed("max-requests-inflight")?;
        config.max_mutating_requests_inflight = flags.parsed("max-mutating-requests-inflight")?;
        flags.finish()?;
        Ok(settings)
    }

    fn read_serving(&mut self, flags: &mut Flags) -> Result<()> {
        let config = &mut self.config;
        config.bind_address = flags.parsed("bind-address")?;
        let port: Option<NonZeroU16> = flags.parsed("secure-port")?;
        config.secure_port = port.map(NonZeroU16::get);
        let directory = flags.path("cert-dir").unwrap_or_else(|| CERT_DIR.into());
        let (cert, key) = match (
            flags.path("tls-cert-file"),
            flags.path("tls-private-key-file"),
        ) {
            (Some(cert), Some(key)) => (cert, key),
            (None, None) => {
                let directory = self.cert_dir.insert(directory);
                (
                    directory.join("apiserver.crt"),
                    directory.join("apiserver.key"),
                )
            }
            _ => bail!("--tls-cert-file and --tls-private-key-file must be given together"),
        };
        config.tls_cert_file = Some(cert);
        config.tls_private_key_file = Some(key);
        Ok(())
    }

    fn read_advertising(&mut self, flags: &mut Flags) -> Result<()> {
        let config = &mut self.config;
        let range = flags.text("service-cluster-ip-range");
        let range = range.as_deref().unwrap_or(SERVICE_CIDR).parse();
        let range = range
            .map_err(anyhow::Error::msg)
            .context("--service-cluster-ip-range")?;
        let is_ipv4 = config
            .service_cluster_ip_range
            .insert(range)
            .primary()
            .addr()
            .is_ipv4();
        config.service_node_port_range = flags.text("service-node-port-range");
        let publishes = match flags.text("endpoint-reconciler-type").as_deref() {
            None | Some("lease") => true,
            Some("none") => false,
            Some(other) => bail!(
                "--endpoint-reconciler-type={other}: a test cluster supports only lease and none"
            ),
        };
        self.embedding.publishes_endpoints = publishes;
        let given: Option<IpAddr> = flags.parsed("advertise-address")?;
        let given = given.filter(|address| !address.is_unspecified());
        // Upstream 1.37 does not start with an address that the endpoints of the `kubernetes` Service cannot have
        // (`pkg/controlplane/instance.go`).
        if let Some(address) = given.filter(|_| publishes) {
            ensure!(
                ip::is_routable(address) && address.is_ipv4() == is_ipv4,
                "--advertise-address={address}: the Service kubernetes cannot have this endpoint; \
                 add --endpoint-reconciler-type=none, as upstream requires too"
            );
        }
        let bound = config
            .bind_address
            .filter(|address| ip::is_routable(*address));
        config.advertise_address = Some(given.or(bound).unwrap_or_else(|| host::address(is_ipv4)));
        Ok(())
    }

    fn read_audit(&mut self, flags: &mut Flags) -> Result<()> {
        let mut limit = |name| {
            // Upstream takes 0 for no limit.
            let limit: Option<u16> = flags.parsed(name)?;
            anyhow::Ok(limit.map(|limit| NonZeroU16::new(limit).unwrap_or(NonZeroU16::MAX)))
        };
        let security = &mut self.config.security;
        security.audit_log_maxage = limit("audit-log-maxage")?;
        security.audit_log_maxbackup = limit("audit-log-maxbackup")?;
        security.audit_log_maxsize = limit("audit-log-maxsize")?;
        security.audit_policy_file = flags.path("audit-policy-file");
        match flags.text("audit-log-mode").as_deref() {
            None | Some("blocking") => {}
            Some("batch") => self.embedding.blocking_audit_log = false,
            Some(other) => {
                bail!("--audit-log-mode={other}: a test cluster supports only blocking and batch")
            }
        }
        // Without a policy, upstream records no events, whereas Corten has a default policy.
        let has_policy = security.audit_policy_file.is_some();
        security.audit_webhook_config_file = flags
            .path("audit-webhook-config-file")
            .filter(|_| has_policy);
        self.config.audit_log_path = flags.path("audit-log-path").filter(|_| has_policy);
        Ok(())
    }

    /// Writes a new serving certificate with its own CA into the certificate directory, if the server is to use that
    /// directory and finds neither a certificate nor a key there.
    pub(super) fn ensure_certificate(&self) -> Result<()> {
        let config = &self.config;
        let (Some(directory), Some(cert), Some(key)) = (
            &self.cert_dir,
            &config.tls_cert_file,
            &config.tls_private_key_file,
        ) else {
            return Ok(());
        };
        if cert.exists() || key.exists() {
            return Ok(());
        }
        let mut names = vec!["kubernetes.default.svc", "kubernetes.default", "kubernetes"];
        let mut ips = Vec::from_iter(config.advertise_address);
        ips.extend(
            config
                .service_cluster_ip_range
                .map(|range| ip::nth(range.primary(), 1)),
        );
        match config
            .bind_address
            .filter(|address| !address.is_unspecified())
        {
            Some(address) => ips.push(address),
            None => names.push("localhost"),
        }
        let authority = Authority::create("kube-apiserver-ca")?;
        let issued = authority.issue(&CertRequest {
            common_name: "kube-apiserver".to_owned(),
            organizations: Vec::new(),
            dns_names: names.into_iter().map(str::to_owned).collect(),
            ips,
            usage: Usage::Server,
            valid_for: CERTIFICATE_LIFETIME,
        })?;
        std::fs::create_dir_all(directory)
            .with_context(|| format!("--cert-dir={}", directory.display()))?;
        pki::write_private(key, &issued.key_pem)?;
        // The file holds the CA too, so that clients can use it as their CA bundle.
        Ok(pki::write_public(
            cert,
            &(issued.cert_pem + authority.cert_pem()),
        )?)
    }
}
