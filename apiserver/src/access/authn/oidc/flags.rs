//! Turns kube-apiserver's `--oidc-*` flags into an `AuthenticationConfiguration` with one issuer, by upstream's rules
//! (`pkg/kubeapiserver/options/authentication.go`).
//!
//! Invariant: user names get the issuer's URL as a prefix, unless they are email addresses or a flag says otherwise.

use std::collections::BTreeMap;
use std::path::Path;

use corten_json::{Value, json};

use super::Configuration;
use super::keys::ALGORITHMS;
use crate::section::read_file;

/// The beginnings of errors about the generated `AuthenticationConfiguration`, each with the setting that is at fault.
const SETTINGS_OF_FIELDS: [(&str, &str); 3] = [
    ("jwt[0].issuer.url", "oidc_issuer_url"),
    ("jwt[0].issuer", "oidc_ca_file"),
    ("jwt[0].claimValidationRules", "oidc_required_claim"),
];

/// The values of the `--oidc-*` flags. A flag that is not given is `None` or an empty list.
#[derive(Default, PartialEq)]
pub(crate) struct Flags<'a> {
    pub(crate) issuer_url: Option<&'a str>,
    pub(crate) client_id: Option<&'a str>,
    pub(crate) ca_file: Option<&'a Path>,
    pub(crate) username_claim: Option<&'a str>,
    pub(crate) username_prefix: Option<&'a str>,
    pub(crate) groups_claim: Option<&'a str>,
    pub(crate) groups_prefix: Option<&'a str>,
    pub(crate) signing_algs: &'a [String],
    /// The required claims, each as `CLAIM=VALUE`.
    pub(crate) required_claims: &'a [String],
}

impl Flags<'_> {
    /// The authentication configuration that the flags describe. `own_issuer` is the issuer URL of the cluster's
    /// service account tokens. An error names the setting that is at fault.
    pub(crate) fn configuration(&self, own_issuer: &str) -> Result<Configuration, String> {
        let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
            "jwt": [self.authenticator()?]});
        let mut configuration =
            Configuration::parse(&file.to_string(), own_issuer).map_err(name_setting)?;
        let algorithms = self.algorithms()?;
        for issuer in &mut configuration.issuers {
            issuer.algorithms.clone_from(&algorithms);
        }
        Ok(configuration)
    }

    /// The item of an `AuthenticationConfiguration`'s `jwt`.
    fn authenticator(&self) -> Result<Value, String> {
        let url = self.issuer_url.unwrap_or_default();
        let client_id = self.client_id.unwrap_or_default();
        if url.is_empty() || client_id.is_empty() {
            return Err(
                "oidc_issuer_url and oidc_client_id must both be set if any oidc_* setting is"
                    .to_owned(),
            );
        }
        let claim = self.username_claim.unwrap_or("sub");
        if claim.is_empty() {
            return Err("oidc_username_claim: must not be empty".to_owned());
        }
        let prefix = match self.username_prefix.unwrap_or_default() {
            "" if claim != "email" => format!("{url}#"),
            "-" => String::new(),
            prefix => prefix.to_owned(),
        };
        let mut authenticator = json!({
            "issuer": {"url": url, "audiences": [client_id]},
            "claimMappings": {"username": {"claim": claim, "prefix": prefix}},
            "claimValidationRules": self.claim_rules()?,
        });
        if let Some(claim) = self.groups_claim.filter(|claim| !claim.is_empty()) {
            let prefix = self.groups_prefix.unwrap_or_default();
            authenticator["claimMappings"]["groups"] = json!({"claim": claim, "prefix": prefix});
        }
        if let Some(path) = self.ca_file {
            let pem = read_file(path, |text, _| Ok(text.to_owned()));
            let pem = pem.map_err(|error| format!("oidc_ca_file: {error}"))?;
            authenticator["issuer"]["certificateAuthority"] = pem.into();
        }
        Ok(authenticator)
    }

    /// The `claimValidationRules` for the required claims. If a claim is named twice, its last value counts.
    fn claim_rules(&self) -> Result<Vec<Value>, String> {
        let mut required = BTreeMap::new();
        for pair in self.required_claims {
            let (claim, value) = pair
                .split_once('=')
                .ok_or_else(|| format!("oidc_required_claim: {pair:?} is not CLAIM=VALUE"))?;
            required.insert(claim.trim(), value.trim());
        }
        let rules = required
            .into_iter()
            .map(|(claim, value)| json!({"claim": claim, "requiredValue": value}));
        Ok(rules.collect())
    }

    fn algorithms(&self) -> Result<Vec<&'static str>, String> {
        if self.signing_algs.is_empty() {
            return Ok(vec!["RS256"]);
        }
        let known = |name: &String| {
            let found = ALGORITHMS.into_iter().find(|algorithm| algorithm == name);
            found.ok_or_else(|| {
                let choices = ALGORITHMS.join(", ");
                format!("oidc_signing_algs: {name:?} is not one of {choices}")
            })
        };
        self.signing_algs.iter().map(known).collect()
    }
}

/// Replaces the field at the beginning of `error` with the setting that its value came from.
fn name_setting(error: String) -> String {
    let named = SETTINGS_OF_FIELDS.iter().find_map(|(field, setting)| {
        let reason = error.strip_prefix(field)?;
        Some(format!("{setting}{reason}"))
    });
    named.unwrap_or(error)
}
