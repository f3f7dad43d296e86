//! Runs Helm to install, upgrade and uninstall the release of a HelmChart.
//!
//! Invariant: Helm ends when its caller does, however that ends. So the server that holds the Lease of the manifests
//! may take a pending revision for one that was killed.

use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_api::rules::MetaExt;
use corten_base::command::{in_path, packaged};
use corten_client::options::ListOptions;
use corten_client::{Client, Target};
use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use super::chart::{Chart, FailurePolicy};
use crate::cluster::{pki, ports, url};
use crate::host::context::Context;
use crate::host::remove_path;
use crate::host::seed::apply_policy;
use crate::host::steps::delete;

/// A label that a server sets on the Secrets of a Helm release that it has installed from a HelmChart. It holds the
/// digest of the manifest, so that a release is upgraded only when its manifest has changed.
const DIGEST: &str = "corten.dev/manifest-digest";
/// The time for each of Helm's operations when it uninstalls a release, which is Helm's default.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Runs its arguments as a command, and kills the whole process group when standard input closes. The kernel closes
/// that pipe when the daemon is killed, and also when it executes another release.
const WATCHDOG: &str =
    r#"exec 3<&0; (read -r _ <&3; kill -s KILL 0) >/dev/null 2>&1 & exec "$@" </dev/null 3<&-"#;
/// The name under which Helm knows the repository of the chart that it installs.
const REPOSITORY: &str = "declared";

/// Helm, with a private home directory that is removed when this is dropped.
pub(super) struct Helm {
    program: PathBuf,
    home: PathBuf,
    /// The variables that Helm inherits: the HTTP proxy, the system's CAs, and `PATH`.
    environment: Vec<(String, String)>,
    client: Client,
}

/// The newest revision of a release.
struct Revision {
    /// The name of the Secret in which Helm keeps the revision.
    secret: String,
    status: Status,
    /// The digest of the manifest that the revision was made from. `None` if it was made by hand.
    digest: Option<String>,
}

/// The state of a revision, from `pkg/release/common/status.go` of Helm.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Deployed,
    Failed,
    /// An installation, upgrade or rollback has begun. Helm refuses every other one until it has ended.
    Pending,
    Uninstalling,
    Other,
}

impl Helm {
    /// Finds Helm, and gives it a kubeconfig with the daemon's identity for this server's API server.
    pub(super) fn new(context: &Context) -> Result<Self> {
        let installation = &context.installation;
        let program = packaged("helm").or_else(|| in_path("helm"));
        let configured = crate::host::render::environment(&installation.layout);
        let inherited = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let is_passed = |name: &str| {
            name == "PATH"
                || name.starts_with("SSL_CERT_")
                || name.to_uppercase().ends_with("_PROXY")
        };
        let helm = Self {
            program: program
                .context("this build has no helm: install the package, or Helm itself")?,
            home: installation.layout.run_dir().join("helm"),
            environment: inherited
                .chain(configured)
                .filter(|(name, _)| is_passed(name))
                .collect(),
            client: context.client.clone(),
        };
        remove_path(&helm.home)?;
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&helm.home)?;
        // Go sends no request for the loopback address through an HTTP proxy.
        let server = url(std::net::Ipv4Addr::LOCALHOST, ports::API);
        let kubeconfig = pki::kubeconfig(
            &installation.pki(),
            &server,
            "corten",
            installation.identity(),
        )?;
        helm.write("kubeconfig", kubeconfig)?;
        Ok(helm)
    }

    pub(super) async fn has_release(&self, namespace: &str, name: &str) -> Result<bool> {
        Ok(self.newest(namespace, name).await?.is_some())
    }

    /// Installs or upgrades the release. Returns false if it was already deployed from this manifest.
    pub(super) async fn install(&self, chart: &Chart) -> Result<bool> {
        let policy = policy_name(&chart.namespace, &chart.name);
        apply_policy(&self.client, &policy, records_policy(chart)).await?;
        let newest = self.newest(&chart.namespace, &chart.name).await?;
        let is_current = |revision: &Revision| revision.digest.as_ref() == Some(&chart.digest);
        if let Some(revision) = &newest
            && is_current(revision)
        {
            if revision.status == Status::Deployed {
                return Ok(false);
            }
            ensure!(
                revision.status != Status::Failed
                    || chart.spec.failure_policy != Some(FailurePolicy::Abort),
                "the release has failed, and its failurePolicy is abort; see `helm history -n {} {}`, and change the manifest",
                chart.namespace,
                chart.name
            );
        }
        let mut arguments = vec![
            "upgrade".to_owned(),
            "--install".to_owned(),
            // Without this flag, an upgrade without any values would keep the old ones.
            "--reset-values".to_owned(),
            format!("--namespace={}", chart.namespace),
            format!("--labels={DIGEST}={}", chart.digest),
            format!("--timeout={}s", chart.timeout.as_secs()),
        ];
        let mut files = 0;
        arguments.extend(chart.flags(|text| {
            files += 1;
            self.write(&format!("set-{files}"), text)
        })?);
        for (position, text) in chart.values.iter().enumerate() {
            let file = self.write(&format!("values-{position}.yaml"), text)?;
            arguments.push(format!("--values={file}"));
        }
        let ca_file = self.write_credentials(chart).await?;
        arguments.extend(ca_file.iter().map(|file| format!("--ca-file={file}")));
        let source = self.source(chart, ca_file).await?;
        arguments.extend(["--".to_owned(), chart.name.clone(), source]);
        if let Some(revision) = newest {
            self.recover(chart, &revision).await?;
        }
        self.run(&arguments, chart.timeout).await?;
        Ok(true)
    }

    /// Uninstalls the release, unless it is gone already.
    pub(super) async fn uninstall(&self, namespace: &str, name: &str) -> Result<()> {
        let namespace = format!("--namespace={namespace}");
        let arguments = ["uninstall", "--ignore-not-found", &namespace, "--", name];
        self.run(&arguments.map(str::to_owned), TIMEOUT).await
    }

    /// Clears away what a run that failed or was killed has left, so that Helm accepts an upgrade.
    async fn recover(&self, chart: &Chart, newest: &Revision) -> Result<()> {
        let reinstalls = chart.spec.failure_policy == Some(FailurePolicy::Reinstall);
        match newest.status {
            Status::Pending if newest.digest.is_none() => bail!(
                "another run of Helm is changing the release; if it was killed, delete the Secret {}/{}",
                chart.namespace,
                newest.secret
            ),
            // The objects that the revision has made carry Helm's annotations, so the next revision takes them over.
            Status::Pending => {
                delete::<Secret>(&self.client, &chart.namespace, &newest.secret).await
            }
            Status::Uninstalling => self.uninstall(&chart.namespace, &chart.name).await,
            Status::Failed if reinstalls => self.uninstall(&chart.namespace, &chart.name).await,
            Status::Deployed | Status::Failed | Status::Other => Ok(()),
        }
    }

    /// Reads the newest revision from the labels of Helm's Secrets (`pkg/storage/driver/secrets.go`).
    async fn newest(&self, namespace: &str, name: &str) -> Result<Option<Revision>> {
        #[derive(serde::Deserialize)]
        struct Labelled {
            metadata: ObjectMeta,
        }

        let target = Target::of::<Secret>().in_namespace(namespace);
        let options = ListOptions::namespace(namespace).labels(&format!("owner=helm,name={name}"));
        let mut revisions = Vec::new();
        for item in self.client.list_raw(&target, &options).await?.items {
            revisions.push(serde_json::from_slice::<Labelled>(&item)?.metadata);
        }
        let number = |meta: &ObjectMeta| meta.label("version")?.parse::<u64>().ok();
        Ok(revisions
            .into_iter()
            .max_by_key(number)
            .map(|meta| Revision {
                status: match meta.label("status").unwrap_or_default() {
                    "deployed" => Status::Deployed,
                    "failed" => Status::Failed,
                    "uninstalling" => Status::Uninstalling,
                    status if status.starts_with("pending-") => Status::Pending,
                    _ => Status::Other,
                },
                digest: meta.label(DIGEST).map(str::to_owned),
                secret: meta.name.unwrap_or_default(),
            }))
    }

    /// Writes the chart's login for OCI registries and its CA certificates. Returns the path of the latter.
    async fn write_credentials(&self, chart: &Chart) -> Result<Option<String>> {
        let spec = &chart.spec;
        if let Some(secret) = &spec.docker_registry_secret {
            let config = self
                .secret_value(chart, &secret.name, ".dockerconfigjson")
                .await?;
            self.write("registries.json", config)?;
        }
        let mut certificates = vec![spec.repo_ca.clone()];
        if let Some(reference) = &spec.repo_ca_config_map {
            let found: ConfigMap = self
                .client
                .get(&chart.own_namespace, &reference.name)
                .await?;
            certificates.extend(found.data.unwrap_or_default().into_values());
        }
        let bundle = certificates.join("\n");
        (!bundle.trim().is_empty())
            .then(|| self.write("ca.pem", &bundle))
            .transpose()
    }

    /// Makes the chart available, and returns the argument by which Helm finds it.
    async fn source(&self, chart: &Chart, ca_file: Option<String>) -> Result<String> {
        let spec = &chart.spec;
        if !spec.chart_content.is_empty() {
            let text: String = spec.chart_content.split_whitespace().collect();
            let archive = BASE64_STANDARD
                .decode(text)
                .context("spec.chartContent is not base64")?;
            return self.write("chart.tgz", archive);
        }
        if spec.repo.is_empty() || spec.chart.contains("://") {
            return Ok(spec.chart.clone());
        }
        if spec.repo.starts_with("oci://") {
            return Ok(format!(
                "{}/{}",
                spec.repo.trim_end_matches('/'),
                spec.chart
            ));
        }
        // The repository goes into a file and not into flags, because all users of a host can see a command's
        // arguments.
        let mut repository = json!({
            "name": REPOSITORY,
            "url": spec.repo,
            "caFile": ca_file.unwrap_or_default(),
            "insecure_skip_tls_verify": spec.insecure_skip_tls_verify,
            "pass_credentials_all": spec.auth_pass_credentials,
        });
        if let Some(secret) = &spec.auth_secret {
            for key in ["username", "password"] {
                repository[key] = self.secret_value(chart, &secret.name, key).await?.into();
            }
        }
        self.write(
            "repositories.yaml",
            json!({"repositories": [repository]}).to_string(),
        )?;
        self.run(&["repo", "update"].map(str::to_owned), Duration::ZERO)
            .await?;
        Ok(format!("{REPOSITORY}/{}", spec.chart))
    }

    async fn secret_value(&self, chart: &Chart, name: &str, key: &str) -> Result<String> {
        let secret: Secret = self.client.get(&chart.own_namespace, name).await?;
        let value = secret.data.and_then(|mut data| data.remove(key));
        let value = value.with_context(|| format!("the Secret {name} has no key {key}"))?;
        Ok(String::from_utf8(value.0)?)
    }

    /// Writes a file into Helm's home directory, and returns its path.
    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<String> {
        let path = self.home.join(name);
        std::fs::write(&path, content)
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path.display().to_string())
    }

    /// Runs Helm, which gives `timeout` to each of its operations. It is killed if it takes longer than a download and
    /// the hooks before and after the change may.
    async fn run(&self, arguments: &[String], timeout: Duration) -> Result<()> {
        /// The time for a download. Helm's own limit for one request is as long.
        const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(120);

        let mut child = tokio::process::Command::new("/bin/sh")
            .args(["-c", WATCHDOG, "helm"])
            .arg(&self.program)
            .args(arguments)
            .env_clear()
            .envs(self.environment.iter().cloned())
            .env("HOME", &self.home)
            .env("KUBECONFIG", self.home.join("kubeconfig"))
            .env(
                "HELM_REPOSITORY_CONFIG",
                self.home.join("repositories.yaml"),
            )
            .env("HELM_REGISTRY_CONFIG", self.home.join("registries.json"))
            .current_dir(&self.home)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot run helm")?;
        let _watchdog_pipe = child.stdin.take();
        let limit = DOWNLOAD_TIMEOUT + 2 * timeout;
        let output = tokio::time::timeout(limit, child.wait_with_output()).await;
        let output =
            output.with_context(|| format!("helm did not end within {} s", limit.as_secs()))??;
        // `helm repo update` prints the cause of a failure on standard output.
        let said = [output.stderr, output.stdout].concat();
        let said: String = String::from_utf8_lossy(&said).chars().take(2_000).collect();
        ensure!(output.status.success(), "helm failed: {}", said.trim());
        Ok(())
    }
}

/// Removes the admission policy that protects the records of a release, which no manifest declares any more.
pub(super) async fn release_records(client: &Client, namespace: &str, name: &str) -> Result<()> {
    let policy = policy_name(namespace, name);
    delete::<ValidatingAdmissionPolicyBinding>(client, "", &policy).await?;
    delete::<ValidatingAdmissionPolicy>(client, "", &policy).await
}

fn policy_name(namespace: &str, release: &str) -> String {
    format!("corten-release.{namespace}.{release}")
}

/// The `spec` of an admission policy by which only administrators write the Secrets that record the release of `chart`.
///
/// Helm runs the hooks and deletes the objects that a record lists, with the daemon's rights. So whoever may write Secrets in
/// the release's namespace could otherwise act as an administrator.
fn records_policy(chart: &Chart) -> serde_json::Value {
    let is_unchanged = "oldObject != null && object.?data == oldObject.?data \
                        && object.metadata.?labels == oldObject.metadata.?labels";
    let is_administrator = "authorizer.group('*').resource('*').check('*').allowed()";
    json!({
        "matchConstraints": {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": chart.namespace}},
            "objectSelector": {"matchLabels": {"owner": "helm", "name": chart.name}},
            "resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"], "operations": ["CREATE", "UPDATE"]}],
        },
        "validations": [{
            "expression": format!("({is_unchanged}) || {is_administrator}"),
            "message": "a server's manifest declares this release, so only an administrator may change it",
        }],
    })
}

impl Drop for Helm {
    fn drop(&mut self) {
        // What remains after an error is removed before the next run.
        let _ = remove_path(&self.home);
    }
}
