//! The cluster's key and certificate files. CAs and shared keys are created once; leaf certificates are reissued when
//! due or different. This module chooses names and usages, and `corten_base::pki` signs.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use corten_apiserver::config::FrontProxy;
use corten_base::pki::{
    Authority, CertRequest, Usage, signing_key_pair, write_private, write_public,
};
use corten_base::tls::{TlsFiles, check_pair};
use jiff::Timestamp;
use rand::RngCore;

use super::certificates::renewal_reason;

/// File name of the cluster CA, without extension.
pub(crate) const CA: &str = "ca";
/// File name of the store's CA. It is separate so that a certificate from the cluster CA, which every node has, gives
/// no direct access to the store.
const STORE_CA: &str = "store-ca";
/// File name of the CA that signs only what node agents serve with. Only API servers trust it, so a node that claims the
/// API's address cannot pose as the API.
pub(crate) const NODE_CA: &str = "node-ca";
/// File name of the CA that signs only the API server's certificate for aggregated servers. Each server has its own, and
/// aggregated servers read all of them from a ConfigMap, so no key has to reach the servers of an existing cluster.
pub(crate) const FRONT_PROXY_CA: &str = "front-proxy-ca";
/// The files that all servers of a cluster share; everything else is issued from them.
pub(crate) const SHARED_FILES: [&str; 9] = [
    "ca.crt",
    "ca.key",
    "store-ca.crt",
    "store-ca.key",
    "node-ca.crt",
    "node-ca.key",
    "service-account.pub",
    "service-account.key",
    "encryption.key",
];
/// Upstream's group for scrapers.
pub(crate) const MONITORING: &str = "system:monitoring";
/// A DNS name that only members' certificates have. The store's CA also signs the API server's client certificate,
/// which must not authenticate as a peer.
pub(crate) const STORE_MEMBER: &str = "member.store.corten.internal";

/// The directory that holds a cluster's PKI.
#[derive(Clone, Debug)]
pub struct Pki {
    dir: PathBuf,
    /// Validity of the leaf certificates that are issued.
    lifetime: Duration,
    /// Whether a leaf certificate and its key share one `.pem` file, which a renewal replaces atomically.
    combined: bool,
}

/// Where an apiserver can be reached, for its certificate.
#[derive(Clone, Debug, Default)]
pub struct ServerNames {
    /// Host names beyond the in-cluster ones.
    pub dns: Vec<String>,
    /// Addresses beyond loopback and the service address.
    pub ips: Vec<IpAddr>,
}

impl Pki {
    /// Opens the directory, and creates the CAs, the service-account key pair and the encryption key if they are
    /// missing.
    pub fn ensure(dir: &Path) -> Result<Self> {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let pki = Self {
            dir: dir.to_owned(),
            lifetime: CertRequest::default().valid_for,
            combined: false,
        };
        for authority in [CA, STORE_CA, NODE_CA] {
            if !pki.path(&format!("{authority}.crt")).exists() {
                Authority::create(&format!("corten-{authority}"))?.write(dir, authority)?;
            }
        }
        if !pki.path("service-account.key").exists() {
            let (private, public) = signing_key_pair()?;
            write_public(&pki.path("service-account.pub"), &public)?;
            write_private(&pki.path("service-account.key"), &private)?;
        }
        if !pki.path("encryption.key").exists() {
            let mut key = [0u8; 32];
            rand::rng().fill_bytes(&mut key);
            let text = base64::engine::general_purpose::STANDARD.encode(key);
            write_private(&pki.path("encryption.key"), &text)?;
        }
        Ok(pki)
    }

    /// The PKI of an installed host, whose certificates are renewed while they are in use. Creates nothing.
    pub fn of_host(dir: &Path, lifetime: Duration) -> Self {
        Self {
            dir: dir.to_owned(),
            lifetime,
            combined: true,
        }
    }

    /// The path of a file in this directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// The CA, certificate and key paths of `name`, under the cluster CA.
    pub fn tls(&self, name: &str) -> TlsFiles {
        self.files(CA, name)
    }

    /// The CA, certificate and key paths of `name`, under the store's CA.
    pub fn store_tls(&self, name: &str) -> TlsFiles {
        self.files(STORE_CA, name)
    }

    fn files(&self, authority: &str, name: &str) -> TlsFiles {
        let (cert, key) = if self.combined {
            ("pem", "pem")
        } else {
            ("crt", "key")
        };
        TlsFiles {
            ca: self.path(&format!("{authority}.crt")),
            cert: self.path(&format!("{name}.{cert}")),
            key: self.path(&format!("{name}.{key}")),
        }
    }

    /// Issues the API server's serving certificate, and its client certificates for the store, node agents and aggregated servers.
    pub fn apiserver(&self, names: &ServerNames, service_ip: IpAddr) -> Result<()> {
        let mut dns: Vec<String> = [
            "localhost",
            "kubernetes",
            "kubernetes.default",
            "kubernetes.default.svc",
        ]
        .map(str::to_owned)
        .to_vec();
        dns.push("kubernetes.default.svc.cluster.local".to_owned());
        dns.extend(names.dns.iter().cloned());
        dns.sort();
        dns.dedup();
        let mut ips = vec![IpAddr::V4(Ipv4Addr::LOCALHOST), service_ip];
        ips.extend(names.ips.iter().copied());
        self.issue(
            "apiserver",
            request("kube-apiserver", &[], Usage::Server, dns, ips),
        )?;
        let store_client = request(
            "corten-apiserver",
            &[],
            Usage::Client,
            Vec::new(),
            Vec::new(),
        );
        self.issue_by(STORE_CA, "apiserver-store-client", store_client)?;
        self.front_proxy()?;
        self.client(
            "apiserver-node-client",
            "kube-apiserver-kubelet-client",
            &["system:masters"],
        )
    }

    /// Issues the front-proxy client certificate, and creates its CA if that is missing.
    pub(crate) fn front_proxy(&self) -> Result<()> {
        // After an upgrade, the daemon and the starting API server both come here.
        let lock = std::fs::File::open(&self.dir)?;
        lock.lock()?;
        if !self.front_proxy_tls().ca.exists() {
            Authority::create(&format!("corten-{FRONT_PROXY_CA}"))?
                .write(&self.dir, FRONT_PROXY_CA)?;
        }
        let name = FrontProxy::CLIENT_NAME;
        self.issue_by(
            FRONT_PROXY_CA,
            name,
            request(name, &[], Usage::Client, Vec::new(), Vec::new()),
        )
    }

    pub(crate) fn front_proxy_tls(&self) -> TlsFiles {
        self.files(FRONT_PROXY_CA, FrontProxy::CLIENT_NAME)
    }

    /// A store member's certificate, for clients and peers.
    pub fn store(&self, member: &str, ips: &[IpAddr]) -> Result<()> {
        let mut all = vec![IpAddr::V4(Ipv4Addr::LOCALHOST)];
        all.extend_from_slice(ips);
        let name = format!("store-{member}");
        let dns = vec![
            "localhost".to_owned(),
            member.to_owned(),
            STORE_MEMBER.to_owned(),
        ];
        self.issue_by(STORE_CA, &name, request(&name, &[], Usage::Both, dns, all))
    }

    /// The identities of the control plane's clients: scheduler, controllers and the administrator.
    pub fn control_plane(&self) -> Result<()> {
        self.client("scheduler", "system:kube-scheduler", &[])?;
        self.client("controllers", "system:kube-controller-manager", &[])?;
        self.client("admin", "kubernetes-admin", &["system:masters"])
    }

    /// A node agent's certificate: its identity as a client, and its server certificate on port 10250.
    pub fn node(&self, node: &str, ips: &[IpAddr]) -> Result<()> {
        let user = format!("system:node:{node}");
        let mut all = vec![IpAddr::V4(Ipv4Addr::LOCALHOST)];
        all.extend_from_slice(ips);
        let dns = vec![node.to_owned(), "localhost".to_owned()];
        self.issue(
            &format!("node-{node}"),
            request(&user, &["system:nodes"], Usage::Both, dns, all),
        )
    }

    pub(crate) fn client(&self, file: &str, user: &str, groups: &[&str]) -> Result<()> {
        self.issue(
            file,
            request(user, groups, Usage::Client, Vec::new(), Vec::new()),
        )
    }

    fn issue(&self, file: &str, request: CertRequest) -> Result<()> {
        self.issue_by(CA, file, request)
    }

    /// Issues the certificate when it is missing, due for renewal, or has other names or another CA than wanted.
    pub(crate) fn issue_by(
        &self,
        authority: &str,
        file: &str,
        mut request: CertRequest,
    ) -> Result<()> {
        let files = self.files(authority, file);
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let current = read(&files.cert);
        let unpaired = check_pair(current.as_bytes(), read(&files.key).as_bytes()).is_err();
        let reason = renewal_reason(&current, &read(&files.ca), &request, Timestamp::now());
        let Some(reason) = reason.or(unpaired.then_some("its key is missing")) else {
            return Ok(());
        };
        request.valid_for = self.lifetime;
        let authority = Authority::load(&self.dir, authority)?;
        if self.combined {
            let issued = authority.issue(&request)?;
            write_private(&files.cert, &(issued.cert_pem + &issued.key_pem))?;
        } else {
            authority.issue_to_files(&request, &files.cert, &files.key)?;
        }
        tracing::info!(certificate = file, reason, "certificate issued");
        Ok(())
    }
}

fn request(
    user: &str,
    groups: &[&str],
    usage: Usage,
    dns_names: Vec<String>,
    ips: Vec<IpAddr>,
) -> CertRequest {
    CertRequest {
        common_name: user.to_owned(),
        organizations: groups.iter().map(|g| (*g).to_owned()).collect(),
        dns_names,
        ips,
        usage,
        ..CertRequest::default()
    }
}

/// A self-contained kubeconfig with embedded credentials.
pub fn kubeconfig(pki: &Pki, server: &str, cluster: &str, user: &str) -> Result<String> {
    let read = |path: &Path| {
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
    };
    let files = pki.tls(user);
    let mut cert = read(&files.cert)?;
    let key = match cert.rfind("-----BEGIN") {
        Some(last_block) if pki.combined => cert.split_off(last_block),
        _ => read(&files.key)?,
    };
    kubeconfig_of(server, cluster, user, [&read(&files.ca)?, &cert, &key])
}

/// The same from the PEM texts of CA certificate, client certificate and key.
pub(crate) fn kubeconfig_of(
    server: &str,
    cluster: &str,
    user: &str,
    [ca, cert, key]: [&str; 3],
) -> Result<String> {
    let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
    let config = serde_json::json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": cluster, "cluster": {
            "server": server,
            "certificate-authority-data": encode(ca),
        }}],
        "users": [{"name": user, "user": {
            "client-certificate-data": encode(cert),
            "client-key-data": encode(key),
        }}],
        "contexts": [{"name": cluster, "context": {"cluster": cluster, "user": user}}],
        "current-context": cluster,
    });
    Ok(serde_json::to_string_pretty(&config)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The CA that signed a certificate; the issuer is the first name in the encoding.
    fn issuer(files: &TlsFiles) -> &'static str {
        let text = std::fs::read_to_string(&files.cert).expect("a certificate");
        let pem: String = text.lines().filter(|line| !line.starts_with('-')).collect();
        let der = base64::engine::general_purpose::STANDARD
            .decode(pem)
            .expect("base64");
        let first = |name: &str| {
            der.windows(name.len())
                .position(|part| part == name.as_bytes())
        };
        let names = ["corten-ca", "corten-store-ca"];
        let found = names
            .into_iter()
            .filter_map(|name| first(name).map(|at| (at, name)));
        found.min().expect("an issuer").1
    }

    #[test]
    fn no_certificate_of_a_node_or_a_component_opens_the_store() {
        let dir = tempfile::tempdir().expect("a folder");
        let pki = Pki::ensure(dir.path()).expect("authorities");
        pki.apiserver(
            &ServerNames::default(),
            IpAddr::V4(Ipv4Addr::new(10, 96, 0, 1)),
        )
        .expect("issued");
        pki.control_plane().expect("issued");
        pki.store("m1", &[]).expect("issued");
        pki.node("n1", &[]).expect("issued");
        for name in ["store-m1", "apiserver-store-client"] {
            assert_eq!(issuer(&pki.store_tls(name)), "corten-store-ca", "{name}");
            assert_eq!(pki.store_tls(name).ca, dir.path().join("store-ca.crt"));
        }
        for name in ["node-n1", "scheduler", "controllers", "admin", "apiserver"] {
            assert_eq!(issuer(&pki.tls(name)), "corten-ca", "{name}");
        }
    }
}
