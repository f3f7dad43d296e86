//! The certificates of an installed host, and the daemon's task that renews them. A server signs its own with the CA keys;
//! a worker sends CertificateSigningRequests.
//!
//! Invariant: renewing a certificate replaces one file and restarts nothing, because the roles reload their certificate
//! files.

pub(crate) mod request;
mod serving;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use corten_base::pki::write_private;
use corten_base::tls::check_pair;
use corten_client::Client;
use corten_client::cache::Cache;
use corten_why::host::{HostProblem, ProblemKind};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use self::request::Api;
use super::config::Installation;
use super::context::Context;
use crate::cluster::certificates::{Period, renewal_reason, renewal_reason_without_ca};
use crate::cluster::identities::{self, Identity, SUPER_ADMIN};
use crate::cluster::{pki, ports, url};

/// The longest time between two checks of the host's certificates, and between attempts after a failed renewal. The
/// interval is shorter when certificates are short-lived.
const INTERVAL_MAX: Duration = Duration::from_secs(30);

pub(crate) async fn run(context: Context) {
    let gauges = Family::<[(&str, String); 1], Gauge>::default();
    context.admin.with_registry(|registry| {
        let help = "When each certificate of this host expires, in Unix time";
        registry.register(
            "corten_host_certificate_expiration_timestamp_seconds",
            help,
            gauges.clone(),
        );
    });
    let mut installation = Installation::clone(&context.installation);
    loop {
        // Reload the settings, so that a new name of the API gets into the certificates. Settings that cannot be read
        // must not stop renewals.
        match Installation::load(&installation.layout) {
            Ok(current) => installation = current,
            Err(error) => tracing::error!("keeping the previous settings: {error:#}"),
        }
        let name = &installation.host.name;
        let node = context.own_node.get("", name);
        let outcome = if installation.is_server() {
            issue_for(&installation, node.as_deref())
        } else {
            renew_for(&installation, &context.client, None, node.as_deref()).await
        };
        let outcome = outcome.map_err(|error| format!("{error:#}"));
        if let Err(error) = &outcome {
            tracing::error!("cannot renew certificates: {error}");
        }
        context.admin.readiness().set("certificates", outcome);
        for (name, expires) in expiries(&installation) {
            gauges
                .get_or_create(&[("name", name)])
                .set(expires.as_second());
        }
        let interval = INTERVAL_MAX.min(installation.cluster.certificate_lifetime() / 60);
        let addresses = |node: Option<&Node>| node?.status.as_ref()?.addresses.clone();
        let before = addresses(node.as_deref());
        let has_changed = |cache: &Cache<Node>| addresses(cache.get("", name).as_deref()) != before;
        tokio::select! {
            biased;
            () = context.shutdown.wait() => return,
            _ = context.own_node.wait_until(interval, has_changed) => {}
        }
    }
}

/// The period in which one of a host's certificates is valid.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Validity {
    /// The name of the certificate's file, without its extension.
    pub name: String,
    /// When the certificate becomes valid.
    pub not_before: Timestamp,
    /// When the certificate expires.
    pub not_after: Timestamp,
}

/// Every certificate in the host's PKI directory, CAs included, with its expiry; sorted by name.
pub fn expiries(installation: &Installation) -> Vec<(String, Timestamp)> {
    let all = validities(installation).into_iter();
    all.map(|validity| (validity.name, validity.not_after))
        .collect()
}

/// The validity of every certificate in the host's PKI directory, CAs included; sorted by name.
pub fn validities(installation: &Installation) -> Vec<Validity> {
    let entries = std::fs::read_dir(installation.layout.pki_dir())
        .into_iter()
        .flatten()
        .flatten();
    let read = |entry: std::fs::DirEntry| {
        let file = entry.file_name().into_string().ok()?;
        let name = file.strip_suffix(".pem").or(file.strip_suffix(".crt"))?;
        let period = Period::of(&std::fs::read_to_string(entry.path()).ok()?)?;
        Some(Validity {
            name: name.to_owned(),
            not_before: period.not_before,
            not_after: period.not_after,
        })
    };
    let mut found: Vec<_> = entries.filter_map(read).collect();
    found.sort();
    found
}

/// The names of the files in the host's PKI directory without which the host cannot make the others again.
pub(crate) fn essential_files(installation: &Installation) -> &'static [&'static str] {
    if installation.is_server() {
        &pki::SHARED_FILES
    } else {
        &["ca.crt", "node-client.pem"]
    }
}

/// Fails if `text`, such as a role's settings, has the path of an essential file that cannot be used. The
/// error names that file and the runbook.
pub(crate) fn ensure_intact(installation: &Installation, text: &str) -> Result<()> {
    let pki = installation.pki();
    let mut files = essential_files(installation).to_vec();
    files.retain(|name| text.contains(&*pki.path(name).to_string_lossy()));
    match files.iter().find_map(|name| pki.damage(name)) {
        Some(damage) => anyhow::bail!("{}", HostProblem::new(ProblemKind::KeyMissing, damage)),
        None => Ok(()),
    }
}

/// Puts the first essential file that cannot be used, and the runbook, before `error`, of which it is the likely cause.
pub(crate) fn explain(installation: &Installation, error: anyhow::Error) -> anyhow::Error {
    let pki = installation.pki();
    let mut files = essential_files(installation).iter();
    match files.find_map(|name| pki.damage(name)) {
        Some(damage) => error.context(HostProblem::new(ProblemKind::KeyMissing, damage)),
        None => error,
    }
}

/// Issues each certificate of a server host that is missing, due for renewal or different from what is wanted. Also
/// rewrites the administrators' kubeconfigs if their content changes.
pub(crate) fn issue(installation: &Installation) -> Result<()> {
    issue_for(installation, None)
}

/// Like [`issue`], and makes the node agent's certificate follow the addresses of the host's `node`, if that is known.
fn issue_for(installation: &Installation, node: Option<&Node>) -> Result<()> {
    super::identity::check_unedited(installation)?;
    let issued = issue_all(installation, node);
    issued.map_err(|error| explain(installation, error))
}

fn issue_all(installation: &Installation, node: Option<&Node>) -> Result<()> {
    let Installation {
        layout,
        cluster,
        host,
    } = installation;
    let pki = installation.pki();
    pki.repair();
    let addresses = [
        host.name.clone(),
        host.ip.to_string(),
        Ipv4Addr::LOCALHOST.to_string(),
    ];
    // The name under the default cluster domain is always included, for clients that assume that domain.
    let mut names = vec!["kubernetes.default.svc.cluster.local".to_owned()];
    names.extend(addresses.iter().cloned().chain(cluster.shared_names()));
    names.extend(cluster.api_names.iter().cloned());
    names.extend(host.external_ips.iter().map(ToString::to_string));
    pki.issue(identities::apiserver(&cluster.networks, names))?;
    let member = format!("store-{}", host.name);
    pki.issue([
        identities::store(&member, &member, addresses.into()),
        identities::scheduler(),
        identities::controllers(),
        identities::host(&host.name),
        identities::monitoring(),
        identities::admin(),
        identities::super_admin(),
        identities::node_client(&host.name),
        serving::identity(installation, node),
    ])?;
    // Issuing may have created a CA or corrected its dates, and its spare copy must follow.
    pki.repair();
    for (path, server, user) in [
        (layout.kubeconfig(), installation.public_url(), "admin"),
        (
            layout.break_glass_kubeconfig(),
            url(host.ip, ports::API),
            SUPER_ADMIN,
        ),
    ] {
        let text = pki::kubeconfig(&pki, &server, "corten", user)?;
        if !std::fs::read_to_string(&path).is_ok_and(|saved| saved == text) {
            write_private(&path, &text)?;
        }
    }
    Ok(())
}

/// Renews a worker's client and serving certificates through CertificateSigningRequests, if they are missing, due or
/// different from what is wanted. If `signers` has a PEM bundle of CAs, also renews a certificate that none of those
/// CAs has signed.
pub(crate) async fn renew_node(
    installation: &Installation,
    client: &Client,
    signers: Option<&str>,
) -> Result<()> {
    renew_for(installation, client, signers, None).await
}

/// Like [`renew_node`], and makes the serving certificate follow the addresses of the host's `node`, if that is known.
async fn renew_for(
    installation: &Installation,
    client: &Client,
    signers: Option<&str>,
    node: Option<&Node>,
) -> Result<()> {
    super::identity::check_unedited(installation)?;
    installation.pki().repair();
    let name = &installation.host.name;
    let as_client = identities::node_client(name);
    renew(installation, client, &as_client, signers).await?;
    let mut wanted = serving::identity(installation, node);
    if reason_to_renew(installation, &wanted, signers).is_some() {
        // The request is approved only for the addresses that the Node has now.
        let node: Option<Node> = client.get_opt("", name).await?;
        wanted = serving::identity(installation, node.as_ref());
    }
    renew(installation, client, &wanted, signers).await
}

/// Why a worker's certificate must be replaced to be what is `wanted`, or `None` if it need not be.
fn reason_to_renew(
    installation: &Installation,
    wanted: &Identity,
    signers: Option<&str>,
) -> Option<&'static str> {
    let path = installation.pki().tls(&wanted.file).cert;
    let current = std::fs::read_to_string(path).unwrap_or_default();
    let reason = match signers {
        Some(signers) => renewal_reason(&current, signers, &wanted.request, Timestamp::now()),
        None => renewal_reason_without_ca(&current, &wanted.request, Timestamp::now()),
    };
    let is_unpaired = check_pair(current.as_bytes(), current.as_bytes()).is_err();
    reason.or(is_unpaired.then_some("its key is missing"))
}

/// Replaces one certificate of a worker, if there is a reason to.
async fn renew(
    installation: &Installation,
    client: &Client,
    wanted: &Identity,
    signers: Option<&str>,
) -> Result<()> {
    let Some(reason) = reason_to_renew(installation, wanted, signers) else {
        return Ok(());
    };
    let name = wanted.file.as_str();
    let path = installation.pki().tls(name).cert;
    let pem = Box::pin(request::obtain(Api::Node(client), &wanted.request))
        .await
        .with_context(|| {
            failed_renewal(name, &std::fs::read_to_string(&path).unwrap_or_default())
        })?;
    write_private(&path, &pem)?;
    tracing::info!(certificate = name, reason, "certificate issued");
    Ok(())
}

/// Names the certificate of a worker whose renewal has failed. If the certificate `cert_pem` is not valid now, the API
/// server may refuse the worker itself, so the text also gives the next step.
fn failed_renewal(name: &str, cert_pem: &str) -> String {
    match Period::of(cert_pem).and_then(|period| period.problem(Timestamp::now())) {
        Some(problem) => format!(
            "{name} {problem}; if this host's clock is right, run `corten join` with a token from \
             `corten token create node --name NAME`"
        ),
        None => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(dir: &tempfile::TempDir) -> Installation {
        let installation = Installation::example(dir.path());
        pki::Pki::ensure(&installation.layout.pki_dir()).unwrap();
        issue(&installation).unwrap();
        installation
    }

    fn read(installation: &Installation, file: &str) -> String {
        std::fs::read_to_string(installation.layout.config_dir().join(file)).unwrap()
    }

    #[test]
    fn a_new_address_changes_only_the_api_certificate_and_the_kubeconfig() {
        let dir = tempfile::tempdir().unwrap();
        let mut installation = server(&dir);
        let files = [
            "pki/apiserver.pem",
            "admin.kubeconfig",
            "pki/admin.pem",
            "pki/store-h1.pem",
        ];
        let before = files.map(|file| (file, read(&installation, file)));
        installation.cluster.address = Some("api.example.org".to_owned());
        issue(&installation).unwrap();
        let changed = before.map(|(file, text)| read(&installation, file) != text);
        assert_eq!(changed, [true, true, false, false]);
        assert!(read(&installation, "admin.kubeconfig").contains("https://api.example.org:6443"));
    }

    #[test]
    fn api_clients_do_not_trust_what_a_node_serves_with() {
        let dir = tempfile::tempdir().unwrap();
        let installation = server(&dir);
        let pem = read(&installation, "pki/node-serving.pem");
        let wanted = serving::identity(&installation, None).request;
        let signed_by = |ca| {
            renewal_reason(&pem, &read(&installation, ca), &wanted, Timestamp::now()).is_none()
        };
        assert_eq!(
            ["pki/node-ca.crt", "pki/ca.crt"].map(signed_by),
            [true, false]
        );
    }
}
