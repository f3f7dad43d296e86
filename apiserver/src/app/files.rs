//! Reads the files for authentication, authorization, admission and audit, and reloads those that may change.
//!
//! Invariant: an invalid file keeps the API server from starting, and [`Config::check_files`] finds the same errors. If
//! a file becomes invalid later, the error is logged and the last valid content stays in force.

use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_base::config::ConfigError;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};

use crate::access::authn::oidc;
use crate::access::authz::chain::Chain;
use crate::access::{audit, webhook};
use crate::config::Config;
use crate::embedding::{AuthorizationMode, Embedding};
use crate::outbound::Client;
use crate::registry::admission::Admission;
use crate::section::read_file;

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The contents of the files that an API server's settings name.
pub(super) struct Files {
    pub(super) authentication: Reloadable<oidc::Configuration>,
    pub(super) token_webhook: Option<Client>,
    pub(super) authorization: Reloadable<Chain>,
    pub(super) admission: Admission,
    pub(super) audit_policy: Option<audit::Policy>,
    pub(super) audit_webhook: Option<Client>,
}

/// A configuration that is reloaded when its file changes.
#[derive(Default)]
pub(super) struct Reloadable<T> {
    pub(super) initial: T,
    /// The file that `initial` was read from. `None` if the configuration comes from flags or defaults.
    pub(super) source: Option<Source>,
}

/// A file that is followed, with the text that is in force.
pub(super) struct Source {
    path: PathBuf,
    text: String,
}

impl Config {
    /// Reads and validates the files that these settings name for authentication, authorization, admission and audit,
    /// together with the files that those name in turn, and the `oidc_*` settings. Starts nothing, and contacts no
    /// server. The other settings may be incomplete.
    ///
    /// # Errors
    /// Returns [`ConfigError::Invalid`] with one message for each bad file. The message names the file and the field.
    pub fn check_files(&self) -> Result<(), ConfigError> {
        Files::read(self, &Embedding::default()).map(drop)
    }
}

impl Files {
    /// Reads all files, and reports the errors of all of them together.
    pub(super) fn read(config: &Config, embedding: &Embedding) -> Result<Self, ConfigError> {
        let security = &config.security;
        let mut errors = Vec::new();
        let token_webhook = &security.authentication_token_webhook_config_file;
        let admission = optional(&security.admission_control_config_file, Admission::parse);
        let audit_policy = optional(&security.audit_policy_file, |text, _| {
            audit::Policy::parse(text)
        });
        let audit_webhook = optional(&security.audit_webhook_config_file, webhook::client);
        let mut files = Self {
            authentication: or_report(authentication(config), &mut errors),
            token_webhook: or_report(optional(token_webhook, webhook::client), &mut errors),
            authorization: or_report(
                authorization(config, embedding.authorization.as_deref()),
                &mut errors,
            ),
            admission: or_report(admission, &mut errors).unwrap_or_default(),
            audit_policy: or_report(audit_policy, &mut errors),
            audit_webhook: or_report(audit_webhook, &mut errors),
        };
        if security.hardened == Some(true) {
            files.admission = files.admission.hardened();
        }
        let restricts_pod_ips = security.restrict_pod_ips.or(security.hardened) == Some(true);
        files.admission =
            (files.admission).with_pod_network(security.pod_network, restricts_pod_ips);
        if errors.is_empty() {
            Ok(files)
        } else {
            Err(ConfigError::Invalid(errors))
        }
    }
}

impl<T> Reloadable<T> {
    fn read(path: &Path, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<Self, String> {
        read_file(path, |text, _| {
            Ok(Self {
                initial: parse(text)?,
                source: Some(Source {
                    path: path.to_owned(),
                    text: text.to_owned(),
                }),
            })
        })
    }

    fn fixed(initial: T) -> Self {
        Self {
            initial,
            source: None,
        }
    }
}

impl Source {
    /// Starts the task `name`, which calls `apply` with the file's text whenever it differs from the text in force. A
    /// text that `apply` refuses is tried again, because a file that it names may arrive later.
    pub(super) fn follow(
        mut self,
        name: &'static str,
        shutdown: &Shutdown,
        apply: impl Fn(&str) -> Result<(), String> + Send + 'static,
    ) {
        let shutdown = shutdown.clone();
        spawn(name, TaskKind::Background, async move {
            let mut logged = None;
            while tokio::time::timeout(RELOAD_INTERVAL, shutdown.wait())
                .await
                .is_err()
            {
                let failure = self.reload(&apply).err();
                if let Some(error) = failure.as_deref().filter(|_| failure != logged) {
                    tracing::error!(error, "keeping the previous content of a changed file");
                }
                logged = failure;
            }
        });
    }

    fn reload(&mut self, apply: &impl Fn(&str) -> Result<(), String>) -> Result<(), String> {
        read_file(&self.path, |text, _| {
            if text != self.text {
                apply(text)?;
                text.clone_into(&mut self.text);
                tracing::info!(path = %self.path.display(), "reloaded a changed file");
            }
            Ok(())
        })
    }
}

fn authentication(config: &Config) -> Result<Reloadable<oidc::Configuration>, String> {
    let own_issuer = config.issuer();
    match (
        &config.security.authentication_config,
        config.security.oidc_flags(),
    ) {
        (None, None) => Ok(Reloadable::default()),
        (None, Some(flags)) => flags.configuration(own_issuer).map(Reloadable::fixed),
        (Some(path), None) => {
            Reloadable::read(path, |text| oidc::Configuration::parse(text, own_issuer))
        }
        (Some(_), Some(_)) => Err(
            "authentication_config and the oidc_* settings exclude each other; move the issuer into the file"
                .to_owned(),
        ),
    }
}

fn authorization(
    config: &Config,
    modes: Option<&[AuthorizationMode]>,
) -> Result<Reloadable<Chain>, String> {
    if let (Some(modes), None) = (modes, &config.security.authorization_config) {
        let client = optional(
            &config.security.authorization_webhook_config_file,
            webhook::client,
        )?;
        return Chain::of_modes(modes, client).map(Reloadable::fixed);
    }
    match (
        &config.security.authorization_config,
        &config.security.authorization_webhook_config_file,
    ) {
        (None, None) => Ok(Reloadable::default()),
        (None, Some(kubeconfig)) => {
            let client = read_file(kubeconfig, webhook::client)?;
            Ok(Reloadable::fixed(Chain::ending_in_webhook(client)))
        }
        (Some(path), None) => Reloadable::read(path, Chain::parse),
        (Some(_), Some(_)) => Err(
            "authorization_config and authorization_webhook_config_file exclude each other; move the webhook into the \
             file"
                .to_owned(),
        ),
    }
}

/// Reads the file at `path`, if there is one, and calls `parse` with its text and its directory.
fn optional<T>(
    path: &Option<PathBuf>,
    parse: impl FnOnce(&str, &Path) -> Result<T, String>,
) -> Result<Option<T>, String> {
    path.as_deref()
        .map(|path| read_file(path, parse))
        .transpose()
}

/// Returns the value of `outcome`. If that is an error, adds it to `errors` and returns a default value.
fn or_report<T: Default>(outcome: Result<T, String>, errors: &mut Vec<String>) -> T {
    outcome.unwrap_or_else(|error| {
        errors.push(error);
        T::default()
    })
}
