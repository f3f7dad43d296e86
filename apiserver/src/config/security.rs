//! The `[security]` table of the API server's configuration: authentication, authorization, admission, audit and
//! encryption. Where kube-apiserver has an equivalent flag, the flag has the same name.

use std::num::NonZeroU16;
use std::path::PathBuf;

use clap::Args;
use corten_api::rules::ip::PerFamily;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::access::authn::oidc::flags::Flags;

/// Optional settings for authentication, authorization, admission, audit and encryption.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Security {
    /// File with an AuthenticationConfiguration, which lists OIDC issuers and the paths that are open to anonymous
    /// requests. Changes to the file apply without a restart.
    #[arg(long)]
    pub authentication_config: Option<PathBuf>,
    /// The `https` URL of an OpenID Connect issuer whose tokens are accepted. The `oidc_*` settings are a short form of
    /// `authentication_config` for one issuer, and cannot be combined with it.
    #[arg(long)]
    pub oidc_issuer_url: Option<String>,
    /// The audience that a token of the OpenID Connect issuer must have. Required with `oidc_issuer_url`.
    #[arg(long)]
    pub oidc_client_id: Option<String>,
    /// File with the CA certificates that verify the OpenID Connect issuer's server. Default: the host's root
    /// certificates.
    #[arg(long)]
    pub oidc_ca_file: Option<PathBuf>,
    /// The claim of an OpenID Connect token that has the user's name. Default: `sub`.
    #[arg(long)]
    pub oidc_username_claim: Option<String>,
    /// Prefix for the names of OpenID Connect users, or `-` for none. Default: the issuer's URL followed by `#`, or
    /// none if the claim is `email`.
    #[arg(long)]
    pub oidc_username_prefix: Option<String>,
    /// The claim of an OpenID Connect token that has the user's groups, as a string or a list of strings. If unset, the
    /// token gives no groups.
    #[arg(long)]
    pub oidc_groups_claim: Option<String>,
    /// Prefix for the groups of OpenID Connect users. If unset, the issuer can name any group, even `system:masters`.
    #[arg(long)]
    pub oidc_groups_prefix: Option<String>,
    /// Algorithms with which OpenID Connect tokens may be signed: RS256, RS384, RS512, PS256, PS384, PS512, ES256,
    /// ES384 or ES512. If empty, only RS256.
    #[arg(long, value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub oidc_signing_algs: Vec<String>,
    /// Claims that an OpenID Connect token must have, each as `CLAIM=VALUE`. Repeat the flag for several claims.
    #[arg(long)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub oidc_required_claim: Vec<String>,
    /// Kubeconfig file of an authentication webhook that answers TokenReviews (v1). If unset, no webhook is asked.
    #[arg(long)]
    pub authentication_token_webhook_config_file: Option<PathBuf>,
    /// File with an AuthorizationConfiguration, which lists the authorizers that are asked about a request, in order.
    /// Changes of its webhooks apply without a restart. If unset, the node authorizer and RBAC are asked.
    #[arg(long)]
    pub authorization_config: Option<PathBuf>,
    /// Kubeconfig file of an authorization webhook that answers SubjectAccessReviews (v1). The webhook is asked about
    /// requests that neither the node authorizer nor RBAC allows. Cannot be combined with `authorization_config`.
    #[arg(long)]
    pub authorization_webhook_config_file: Option<PathBuf>,
    /// File with an AdmissionConfiguration, which has the defaults and exemptions of Pod Security, and the credentials
    /// for admission webhooks. It is read at startup. If unset, Pod Security restricts only namespaces with its labels.
    #[arg(long)]
    pub admission_control_config_file: Option<PathBuf>,
    /// Whether privileged pods, the system's priority classes, `externalIPs` and hand-written endpoints inside the cluster
    /// are refused outside `kube-system` and the namespaces whose Pod Security level is `privileged`, and whether a
    /// worker must keep the addresses that it has registered with. Default: false.
    #[arg(long)]
    pub hardened: Option<bool>,
    /// The cluster's pod network, as one CIDR for each IP family, separated by a comma. If unset, admission cannot tell
    /// that the address of a Node or of an endpoint lies in it.
    #[arg(long)]
    pub pod_network: Option<PerFamily<IpNet>>,
    /// Whether a node may report only pod addresses from its own pod CIDRs. Turn it off for a CNI provider that ignores
    /// those CIDRs. Default: true with the built-in pod network, and otherwise the value of `hardened`.
    #[arg(long)]
    pub restrict_pod_ips: Option<bool>,
    /// File with the audit Policy. If unset, requests are logged at the level Metadata, except for API discovery and
    /// the reads and heartbeats of cluster components.
    #[arg(long)]
    pub audit_policy_file: Option<PathBuf>,
    /// Kubeconfig file of a webhook that receives audit events. If unset, they are sent to no webhook.
    #[arg(long)]
    pub audit_webhook_config_file: Option<PathBuf>,
    /// Size in MiB at which the audit log file is rotated. Default: `100`.
    #[arg(long)]
    pub audit_log_maxsize: Option<NonZeroU16>,
    /// Number of rotated audit log files to keep. Default: `10`.
    #[arg(long)]
    pub audit_log_maxbackup: Option<NonZeroU16>,
    /// Days for which rotated audit logs are kept. Default: `366`.
    #[arg(long)]
    pub audit_log_maxage: Option<NonZeroU16>,
    /// Unix socket of a KMS v2 plugin for encryption at rest, such as `unix:///run/kms.sock`. If set, the encryption
    /// key file is used only to decrypt Secrets that were written earlier.
    #[arg(long)]
    pub encryption_kms_endpoint: Option<String>,
    /// Resources to encrypt in the store in addition to Secrets, such as `configmaps`, `widgets.example.com`,
    /// `*.example.com` or `*.*`.
    #[arg(long, value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub encryption_resources: Vec<String>,
}

impl Security {
    /// The `oidc_*` settings. `None` if none of them is set.
    pub(crate) fn oidc_flags(&self) -> Option<Flags<'_>> {
        let flags = Flags {
            issuer_url: self.oidc_issuer_url.as_deref(),
            client_id: self.oidc_client_id.as_deref(),
            ca_file: self.oidc_ca_file.as_deref(),
            username_claim: self.oidc_username_claim.as_deref(),
            username_prefix: self.oidc_username_prefix.as_deref(),
            groups_claim: self.oidc_groups_claim.as_deref(),
            groups_prefix: self.oidc_groups_prefix.as_deref(),
            signing_algs: &self.oidc_signing_algs,
            required_claims: &self.oidc_required_claim,
        };
        (flags != Flags::default()).then_some(flags)
    }
}
