//! Reads the flags of kube-apiserver for authentication and authorization.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_apiserver::embedding::{
    Anonymous, AuthorizationMode, AuthorizationWebhook, StaticToken,
};
use corten_apiserver::{Config, Embedding};

use super::flags::{Flags, csv_fields};

/// The only flag for a header of a front proxy that may be absent. The header is then ignored.
const UID_HEADERS: &str = "requestheader-uid-headers";
/// The flags that name the headers of a front proxy, with the only header that Corten reads for each.
const PROXY_HEADERS: [(&str, &str); 4] = [
    ("requestheader-username-headers", "X-Remote-User"),
    ("requestheader-group-headers", "X-Remote-Group"),
    ("requestheader-extra-headers-prefix", "X-Remote-Extra-"),
    (UID_HEADERS, "X-Remote-Uid"),
];

/// Reads the flags into `config` and `embedding`. `config` must name the serving certificate already.
pub(super) fn read(
    flags: &mut Flags,
    config: &mut Config,
    embedding: &mut Embedding,
) -> Result<()> {
    read_certificates(flags, config, embedding)?;
    read_service_accounts(flags, config, embedding)?;
    read_identity_providers(flags, config)?;
    read_authorization(flags, config, embedding)?;
    if let Some(path) = flags.path("token-auth-file") {
        let context = || format!("--token-auth-file={}", path.display());
        embedding.static_tokens = static_tokens(&path).with_context(context)?;
    }
    embedding.bootstrap_tokens = flags
        .parsed("enable-bootstrap-token-auth")?
        .unwrap_or(false);
    // Upstream switches anonymous requests off if it would allow them everything
    // (`pkg/kubeapiserver/options/authentication.go`).
    let modes = embedding.authorization.as_deref().unwrap_or_default();
    if flags.parsed("anonymous-auth")? == Some(false)
        || modes.contains(&AuthorizationMode::AlwaysAllow)
    {
        embedding.anonymous = Anonymous::Never;
    }
    Ok(())
}

fn read_certificates(
    flags: &mut Flags,
    config: &mut Config,
    embedding: &mut Embedding,
) -> Result<()> {
    let client_ca = flags.path("client-ca-file");
    embedding.client_certificates = client_ca.is_some();
    // The configuration needs a client CA even if the server asks no client for a certificate.
    config.client_ca_file = client_ca.or_else(|| config.tls_cert_file.clone());
    let proxy = &mut config.front_proxy;
    proxy.proxy_client_cert_file = flags.path("proxy-client-cert-file");
    proxy.proxy_client_key_file = flags.path("proxy-client-key-file");
    proxy.requestheader_allowed_names = flags.list("requestheader-allowed-names");
    proxy.requestheader_client_ca_file = flags.path("requestheader-client-ca-file");
    let has_proxy = proxy.requestheader_client_ca_file.is_some();
    ensure!(
        embedding.client_certificates || !has_proxy,
        "--requestheader-client-ca-file: a test cluster supports this flag only with --client-ca-file"
    );
    for (name, header) in PROXY_HEADERS {
        let given = flags.list(name);
        if name == UID_HEADERS {
            embedding.front_proxy_uid = !given.is_empty();
        }
        let is_accepted = match &given[..] {
            _ if !has_proxy => true,
            [] => name == UID_HEADERS,
            [only] => only.eq_ignore_ascii_case(header),
            _ => false,
        };
        ensure!(
            is_accepted,
            "--requestheader-client-ca-file: a test cluster needs --{name}={header} with this flag"
        );
    }
    Ok(())
}

fn read_service_accounts(
    flags: &mut Flags,
    config: &mut Config,
    embedding: &mut Embedding,
) -> Result<()> {
    let issuers = flags.repeated("service-account-issuer");
    let (first, others) = issuers
        .split_first()
        .context("--service-account-issuer is required")?;
    config.service_account_issuer = Some(first.clone());
    embedding.other_issuers = others.to_vec();
    config.api_audiences = flags.list("api-audiences");
    if config.api_audiences.is_empty() {
        config.api_audiences = issuers;
    }
    if let Some(extends) = flags.parsed("service-account-extend-token-expiration")? {
        embedding.extends_token_expiration = extends;
    }
    config.service_account_jwks_uri = flags.text("service-account-jwks-uri");
    let signing_key = flags.path("service-account-signing-key-file");
    config.service_account_signing_key_file =
        Some(signing_key.context("--service-account-signing-key-file is required")?);
    let keys = flags.repeated("service-account-key-file");
    ensure!(!keys.is_empty(), "--service-account-key-file is required");
    config.service_account_key_file = keys.into_iter().map(Into::into).collect();
    Ok(())
}

fn read_identity_providers(flags: &mut Flags, config: &mut Config) -> Result<()> {
    let security = &mut config.security;
    security.authentication_config = flags.path("authentication-config");
    security.oidc_ca_file = flags.path("oidc-ca-file");
    security.oidc_client_id = flags.text("oidc-client-id");
    security.oidc_groups_claim = flags.text("oidc-groups-claim");
    security.oidc_groups_prefix = flags.text("oidc-groups-prefix");
    security.oidc_issuer_url = flags.text("oidc-issuer-url");
    security.oidc_required_claim = flags.repeated("oidc-required-claim");
    security.oidc_signing_algs = flags.list("oidc-signing-algs");
    security.oidc_username_claim = flags.text("oidc-username-claim");
    security.oidc_username_prefix = flags.text("oidc-username-prefix");
    let webhook = flags.path("authentication-token-webhook-config-file");
    let version = flags.text("authentication-token-webhook-version");
    ensure!(
        webhook.is_none() || version.as_deref() == Some("v1"),
        "--authentication-token-webhook-config-file: a test cluster needs --authentication-token-webhook-version=v1 with this flag"
    );
    security.authentication_token_webhook_config_file = webhook;
    Ok(())
}

fn read_authorization(
    flags: &mut Flags,
    config: &mut Config,
    embedding: &mut Embedding,
) -> Result<()> {
    let security = &mut config.security;
    security.authorization_config = flags.path("authorization-config");
    if security.authorization_config.is_some() {
        if let Some(name) = flags.first_with("authorization-") {
            bail!("--authorization-config can not be specified when --{name} is defined");
        }
        embedding.authorization = None;
        return Ok(());
    }
    security.authorization_webhook_config_file = flags.path("authorization-webhook-config-file");
    let webhook = AuthorizationWebhook {
        uses_v1beta1: match flags.text("authorization-webhook-version").as_deref() {
            None | Some("v1beta1") => true,
            Some("v1") => false,
            Some(other) => bail!("--authorization-webhook-version={other}: must be v1 or v1beta1"),
        },
        allowed_ttl: duration(flags, "authorization-webhook-cache-authorized-ttl", "5m")?,
        denied_ttl: duration(flags, "authorization-webhook-cache-unauthorized-ttl", "30s")?,
    };
    let mut modes = Vec::new();
    for name in flags.list("authorization-mode") {
        let mode = match name.as_str() {
            "AlwaysAllow" => AuthorizationMode::AlwaysAllow,
            "AlwaysDeny" => AuthorizationMode::AlwaysDeny,
            "Node" => AuthorizationMode::Node,
            "RBAC" => AuthorizationMode::Rbac,
            "Webhook" => AuthorizationMode::Webhook(webhook),
            "ABAC" => bail!("--authorization-mode: a test cluster does not support ABAC"),
            _ => bail!("--authorization-mode: {name:?} is not a valid mode"),
        };
        ensure!(
            !modes.contains(&mode),
            "--authorization-mode: {name} is specified more than once"
        );
        modes.push(mode);
    }
    if modes.is_empty() {
        modes.push(AuthorizationMode::AlwaysAllow);
    }
    embedding.authorization = Some(modes);
    Ok(())
}

fn duration(flags: &mut Flags, name: &str, default: &str) -> Result<Duration> {
    let text = flags.text(name);
    let parsed = corten_syntax::duration::parse(text.as_deref().unwrap_or(default));
    let parsed = parsed
        .map_err(anyhow::Error::msg)
        .and_then(|signed| Ok(signed.try_into()?));
    parsed.with_context(|| format!("--{name}"))
}

/// Reads a CSV file whose lines have a token, a user name, a UID and optionally a list of groups.
fn static_tokens(path: &Path) -> Result<Vec<StaticToken>> {
    let mut tokens = Vec::new();
    for line in std::fs::read_to_string(path)?.lines() {
        match &csv_fields(line)[..] {
            [] => {}
            [token, _, _, ..] if token.is_empty() => {}
            [token, user, uid, rest @ ..] => tokens.push(StaticToken {
                token: token.clone(),
                user: user.clone(),
                uid: uid.clone(),
                groups: rest
                    .first()
                    .map(|groups| csv_fields(groups))
                    .unwrap_or_default(),
            }),
            _ => bail!("each line must have at least 3 columns (token, user name, user uid)"),
        }
    }
    Ok(tokens)
}
