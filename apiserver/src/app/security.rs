//! Builds identity providers, the authorizer, the audit log and encryption from the API server's settings and files.
//!
//! Invariant: a reloaded file replaces the previous configuration as a whole, or not at all.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use corten_base::admin::AdminServer;
use corten_base::config::ConfigError;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use tokio::task::JoinHandle;

use super::files::Reloadable;
use super::{BuildError, read};
use crate::access::audit;
use crate::access::authn::{External, oidc};
use crate::access::authz::chain::Chain;
use crate::access::authz::live::ClusterAuthorizer;
use crate::access::webhook::ReviewWebhook;
use crate::config::Config;
use crate::embedding::Embedding;
use crate::outbound::Client;
use crate::storage::Store;
use crate::storage::crypt::{Crypt, Kms, Resources, RootKeys};

/// How often the KMS plugin is asked for its current key ID. Upstream uses the same interval
/// (`k8s.io/apiserver/pkg/server/options/encryptionconfig/config.go`). After a failure, the shorter `KMS_RETRY`
/// applies.
const KMS_INTERVAL: Duration = Duration::from_secs(60);
const KMS_RETRY: Duration = Duration::from_secs(2);

/// Builds the identity providers, and follows the authentication file if there is one.
pub(super) fn identity_providers(
    config: &Config,
    configuration: Reloadable<oidc::Configuration>,
    webhook: Option<Client>,
    shutdown: &Shutdown,
) -> External {
    let external = External {
        configuration: Arc::new(ArcSwap::from_pointee(configuration.initial)),
        webhook: webhook.map(ReviewWebhook::new),
        ..External::default()
    };
    if let Some(source) = configuration.source {
        let current = Arc::clone(&external.configuration);
        let own_issuer = config.issuer().to_owned();
        source.follow("authentication-config", shutdown, move |text| {
            current.store(Arc::new(oidc::Configuration::parse(text, &own_issuer)?));
            Ok(())
        });
    }
    external
}

/// Builds the authorizer, and follows the authorization file if there is one.
pub(super) fn authorizer(
    chain: Reloadable<Chain>,
    embedding: &Embedding,
    shutdown: &Shutdown,
) -> Arc<ClusterAuthorizer> {
    if embedding.has_additions() && !chain.initial.authorizes_components() {
        tracing::warn!(
            "authorization_config lacks Node or RBAC; the cluster's own components will be refused unless a webhook \
             allows them"
        );
    }
    let check = chain.initial.reload_check();
    let authorizer = ClusterAuthorizer::new();
    authorizer.set_chain(chain.initial);
    if let Some(source) = chain.source {
        let authorizer = Arc::clone(&authorizer);
        source.follow("authorization-config", shutdown, move |text| {
            let reloaded = Chain::parse(text)?;
            check(&reloaded)?;
            authorizer.set_chain(reloaded);
            Ok(())
        });
    }
    authorizer
}

/// Builds the audit log, and returns it with the handles of the tasks that write to its backends.
pub(super) fn audit_log(
    config: &Config,
    embedding: &Embedding,
    policy: Option<audit::Policy>,
    webhook: Option<Client>,
    shutdown: &Shutdown,
) -> (audit::Log, Vec<JoinHandle<()>>) {
    let security = &config.security;
    let mut log = audit::Log::new(policy);
    let mut backends = Vec::new();
    if let Some(path) = &config.audit_log_path {
        let mut settings = audit::Settings::at(path.clone());
        settings.is_blocking = embedding.blocking_audit_log;
        if let Some(mebibytes) = security.audit_log_maxsize {
            settings.bytes_max = u64::from(mebibytes.get()) << 20;
        }
        if let Some(files) = security.audit_log_maxbackup {
            settings.files_max = files.get().into();
        }
        if let Some(days) = security.audit_log_maxage {
            settings.age_max = Duration::from_secs(u64::from(days.get()) * 24 * 3600);
        }
        backends.push(log.add_file(settings, shutdown));
    }
    if let Some(client) = webhook {
        backends.push(log.add_webhook(client, shutdown));
    }
    (log, backends)
}

pub(super) fn encryption(config: &Config) -> Result<Crypt, BuildError> {
    let root_keys = config.encryption_key_file.as_deref().map(root_keys);
    let root_keys = root_keys.transpose()?;
    let kms = config
        .security
        .encryption_kms_endpoint
        .as_deref()
        .map(Kms::new)
        .transpose();
    let kms = kms.map_err(|reason| {
        ConfigError::Invalid(vec![format!("encryption_kms_endpoint: {reason}")])
    })?;
    let names = &config.security.encryption_resources;
    let resources = if names.is_empty() || root_keys.is_some() || kms.is_some() {
        Resources::parse(names)
    } else {
        Err(vec![
            "it needs encryption_key_file or encryption_kms_endpoint".to_owned(),
        ])
    };
    let resources = resources.map_err(|faults| {
        let named = faults
            .iter()
            .map(|it| format!("encryption_resources: {it}"));
        ConfigError::Invalid(named.collect())
    })?;
    Ok(Crypt::new(root_keys, kms, resources))
}

/// Starts the task that polls the KMS plugin for its key ID. The task needs a running API server.
pub(super) fn start(server: &super::Server) {
    let task = follow_kms(
        server.registry.store.clone(),
        server.admin.clone(),
        server.inner.clone(),
    );
    spawn("kms", TaskKind::Background, task);
}

/// Polls the KMS plugin for its key ID until shutdown, and sets the readiness check `kms-providers`.
///
/// Once the API server has its first encryption seed from the KMS, the check keeps passing. An outage of the KMS must
/// not take all API servers out of their load balancer.
async fn follow_kms(store: Store, admin: AdminServer, shutdown: Shutdown) {
    let Some(kms) = &store.crypt().kms else {
        return;
    };
    let report = |outcome| admin.readiness().set("kms-providers", outcome);
    report(Err("the KMS plugin has not answered yet".to_owned()));
    loop {
        let outcome = kms.refresh().await.map_err(|error| error.to_string());
        let interval = if outcome.is_ok() {
            KMS_INTERVAL
        } else {
            KMS_RETRY
        };
        if let Err(error) = &outcome {
            tracing::error!(error, "cannot check the KMS key");
        }
        report(if kms.is_ready() { Ok(()) } else { outcome });
        if tokio::time::timeout(interval, shutdown.wait())
            .await
            .is_ok()
        {
            return;
        }
    }
}

fn root_keys(path: &Path) -> Result<RootKeys, BuildError> {
    RootKeys::parse(&read(path)?, Some(path.to_owned()))
        .map_err(|error| ConfigError::Invalid(vec![format!("{}: {error}", path.display())]).into())
}
