//! The `[security]` table of the configuration. The flags have upstream's names where it has such a flag.

use std::num::NonZeroU16;
use std::path::PathBuf;

use clap::Args;
use serde::{Deserialize, Serialize};

/// Optional settings for authentication, authorization, audit and encryption.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Security {
    /// AuthenticationConfiguration with OIDC issuers and anonymous paths. Changes apply without a restart.
    #[arg(long)]
    pub authentication_config: Option<PathBuf>,
    /// Kubeconfig of a webhook that answers TokenReviews (v1).
    #[arg(long)]
    pub authentication_token_webhook_config_file: Option<PathBuf>,
    /// Kubeconfig of a webhook that answers SubjectAccessReviews (v1), after the node authorizer and RBAC.
    #[arg(long)]
    pub authorization_webhook_config_file: Option<PathBuf>,
    /// Audit Policy. Default: metadata of all requests but discovery, and the reads and heartbeats of components.
    #[arg(long)]
    pub audit_policy_file: Option<PathBuf>,
    /// Kubeconfig of a webhook that receives audit events.
    #[arg(long)]
    pub audit_webhook_config_file: Option<PathBuf>,
    /// MiB at which the audit log is rotated. Default 100.
    #[arg(long)]
    pub audit_log_maxsize: Option<NonZeroU16>,
    /// Rotated audit logs that are kept. Default 10.
    #[arg(long)]
    pub audit_log_maxbackup: Option<NonZeroU16>,
    /// Days for which rotated audit logs are kept. Default 366.
    #[arg(long)]
    pub audit_log_maxage: Option<NonZeroU16>,
    /// Socket of a KMS v2 plugin, as in unix:///run/kms.sock. The key file then only decrypts older Secrets.
    #[arg(long)]
    pub encryption_kms_endpoint: Option<String>,
    /// Resources to encrypt beside Secrets, as in configmaps, widgets.example.com, *.example.com or *.*.
    #[arg(long, value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub encryption_resources: Vec<String>,
}
