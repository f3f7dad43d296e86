//! Reads k3s's kinds HelmChart and HelmChartConfig, as `pkg/apis/helm.cattle.io/v1/types.go` of its helm-controller
//! defines them, and turns them into Helm's flags. No I/O.
//!
//! Invariant: a field that would have no effect here, but has one in k3s, is refused by name.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use k8s_openapi::api::core::v1::LocalObjectReference;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::directory::Manifest;
use super::objects::PRUNE;

/// The time for each of Helm's operations if the HelmChart names none, as in Helm and k3s.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

/// A release as its manifests declare it.
#[derive(Debug)]
pub(super) struct Chart {
    pub(super) name: String,
    /// The namespace of the release.
    pub(super) namespace: String,
    /// The namespace of the HelmChart, which has the Secrets and ConfigMaps that it names.
    pub(super) own_namespace: String,
    /// The digest of the manifests.
    pub(super) digest: String,
    /// The texts of the files of values, of which a later one overrides an earlier one.
    pub(super) values: Vec<String>,
    pub(super) timeout: Duration,
    pub(super) spec: Spec,
}

/// The `spec` of a HelmChart.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Spec {
    pub(super) chart: String,
    pub(super) chart_content: String,
    pub(super) repo: String,
    #[serde(rename = "repoCA")]
    pub(super) repo_ca: String,
    #[serde(rename = "repoCAConfigMap")]
    pub(super) repo_ca_config_map: Option<LocalObjectReference>,
    pub(super) auth_secret: Option<LocalObjectReference>,
    pub(super) auth_pass_credentials: bool,
    pub(super) docker_registry_secret: Option<LocalObjectReference>,
    #[serde(rename = "insecureSkipTLSVerify")]
    pub(super) insecure_skip_tls_verify: bool,
    pub(super) failure_policy: Option<FailurePolicy>,
    #[serde(rename = "plainHTTP")]
    plain_http: bool,
    version: String,
    create_namespace: bool,
    take_ownership: bool,
    set: BTreeMap<String, Value>,
    values: Option<Value>,
    values_content: String,
    timeout: Option<String>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// The `spec` of a HelmChartConfig.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ConfigSpec {
    values: Option<Value>,
    values_content: String,
    failure_policy: Option<FailurePolicy>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// What happens to a release whose last revision has failed. Without a policy, the upgrade is tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum FailurePolicy {
    /// The release stays as it is until its manifest changes.
    Abort,
    /// The release is uninstalled, and installed again.
    Reinstall,
}

impl Chart {
    /// Reads a HelmChart with its HelmChartConfig. Fails if either has a field that is not supported.
    pub(super) fn parse(manifest: &Manifest) -> Result<Self> {
        let mut spec: Spec = spec_of(&manifest.object)?;
        let config = manifest.config.as_ref().map(spec_of::<ConfigSpec>);
        let config = config
            .transpose()
            .context("its HelmChartConfig")?
            .unwrap_or_default();
        spec.validate()?;
        if let Some(field) = config.others.keys().next() {
            bail!("spec.{field} of its HelmChartConfig is not supported; remove it");
        }
        spec.failure_policy = config.failure_policy.or(spec.failure_policy);
        let values = [
            Some(spec.values_content.clone()),
            spec.values.as_ref().map(Value::to_string),
            Some(config.values_content),
            config.values.as_ref().map(Value::to_string),
        ];
        let timeout = spec.timeout.as_deref().map(corten_syntax::duration::parse);
        let timeout = timeout
            .transpose()
            .map_err(|error| anyhow!("spec.timeout: {error}"))?;
        Ok(Self {
            name: manifest.id.name.clone(),
            namespace: release_namespace(manifest).to_owned(),
            own_namespace: manifest.id.namespace.clone(),
            digest: manifest.digest.clone(),
            values: values
                .into_iter()
                .flatten()
                .filter(|text| !text.is_empty())
                .collect(),
            timeout: timeout.map_or(TIMEOUT_DEFAULT, |timeout| timeout.unsigned_abs()),
            spec,
        })
    }

    /// The flags of `helm upgrade` for the switches, the version and `spec.set`. `save` writes a text into a private file and
    /// returns its path, because all users of a host can see a command's arguments.
    pub(super) fn flags(
        &self,
        mut save: impl FnMut(&str) -> Result<String>,
    ) -> Result<Vec<String>> {
        let spec = &self.spec;
        let switches = [
            (spec.create_namespace, "--create-namespace"),
            (spec.take_ownership, "--take-ownership"),
            (spec.insecure_skip_tls_verify, "--insecure-skip-tls-verify"),
            (spec.plain_http, "--plain-http"),
        ];
        let switches = switches.into_iter().filter(|(is_on, _)| *is_on);
        let mut flags: Vec<String> = switches.map(|(_, flag)| flag.to_owned()).collect();
        if !spec.version.is_empty() && spec.chart_content.is_empty() {
            flags.push(format!("--version={}", spec.version));
        }
        for (key, value) in &spec.set {
            flags.push(match plain_text(value) {
                Some(text) => format!("--set-file={key}={}", save(&text)?),
                None => set_flag(key, value),
            });
        }
        Ok(flags)
    }
}

impl Spec {
    fn validate(&self) -> Result<()> {
        for (field, value) in &self.others {
            match (field.as_str(), value.as_str()) {
                // Helm runs on the server and needs no pod, so every chart can be installed at bootstrap.
                ("bootstrap", _)
                | ("targetNamespace", Some(_))
                | ("helmVersion", Some("v3"))
                | ("driver", Some("secret")) => {}
                ("jobImage" | "backOffLimit" | "podSecurityContext" | "securityContext", _) => {
                    bail!(
                        "spec.{field} is not supported, because Helm runs on the server and not in a Job; remove it"
                    )
                }
                _ => bail!("spec.{field} is not supported; remove it"),
            }
        }
        ensure!(
            !self.chart.is_empty() || !self.chart_content.is_empty(),
            "spec.chart or spec.chartContent is needed"
        );
        ensure!(
            !self.chart.contains("%{KUBERNETES_API}%"),
            "spec.chart names a file that k3s's API server serves; use spec.chartContent, or the file's path"
        );
        ensure!(
            self.auth_secret.is_none() || self.repo.starts_with("http"),
            "spec.authSecret needs an HTTP repository in spec.repo; an OCI registry takes spec.dockerRegistrySecret"
        );
        for (key, value) in &self.set {
            ensure!(
                value.is_string() || value.is_i64() || value.is_boolean(),
                "spec.set.{key} must be a string or an integer; use spec.valuesContent for other values"
            );
        }
        Ok(())
    }
}

/// The namespace of the release that the HelmChart in `manifest` declares.
pub(super) fn release_namespace(manifest: &Manifest) -> &str {
    let target = manifest.object["spec"]["targetNamespace"].as_str();
    target
        .filter(|target| !target.is_empty())
        .unwrap_or(&manifest.id.namespace)
}

/// Whether the release of this HelmChart stays when the manifest is removed.
pub(super) fn is_kept(chart: &Value) -> bool {
    let annotation = &chart["metadata"]["annotations"][PRUNE];
    !annotation.is_null() && *annotation != "true" && *annotation != true
}

/// Reads the `spec` of `object`. As in the API, a field that is null counts as absent.
fn spec_of<T: DeserializeOwned>(object: &Value) -> Result<T> {
    let mut fields = object["spec"].as_object().cloned().unwrap_or_default();
    fields.retain(|_, value| !value.is_null());
    serde_json::from_value(Value::Object(fields)).context("spec is invalid")
}

/// Whether k3s lets Helm give the string `text` another type.
fn is_typed(text: &str) -> bool {
    ["true", "false", "null"].contains(&text.to_lowercase().as_str())
}

/// The string that Helm would get from the [`set_flag`] for `value`, in which a backslash escapes the next character. `None`
/// if it would get another type, or a list in braces.
fn plain_text(value: &Value) -> Option<String> {
    let text = value
        .as_str()
        .filter(|it| !is_typed(it) && !it.starts_with('{'))?;
    let mut plain = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => plain.extend(characters.next()),
            other => plain.push(other),
        }
    }
    Some(plain)
}

/// The flag for one entry of `spec.set`. As in k3s, Helm gives a type to integers, booleans and `null`, and all other
/// values are strings in which a comma separates nothing.
fn set_flag(key: &str, value: &Value) -> String {
    let Some(text) = value.as_str() else {
        return format!("--set={key}={value}");
    };
    if is_typed(text) {
        return format!("--set={key}={text}");
    }
    let mut flag = format!("--set-string={key}=");
    let mut is_escaped = false;
    for character in text.chars() {
        if character == ',' && !is_escaped {
            flag.push('\\');
        }
        is_escaped = character == '\\' && !is_escaped;
        flag.push(character);
    }
    flag
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::manifests::directory::{Directory, Files};

    fn parse(spec: &str, config: &str) -> Result<Chart> {
        let head = "apiVersion: helm.cattle.io/v1, metadata: {name: web, namespace: kube-system}";
        let text = format!(
            "{{{head}, kind: HelmChart, spec: {{{spec}}}}}\n---\n{{{head}, kind: HelmChartConfig, spec: {{{config}}}}}"
        );
        let directory = Directory::parse(&Files {
            texts: [("web.yaml".to_owned(), Ok(text))].into(),
            has_marker: true,
            ..Files::default()
        });
        Chart::parse(&directory.manifests[0])
    }

    /// The expected flags follow `args`, `typedVal` and `escapeComma` in the helm-controller's `chart.go`.
    #[test]
    fn set_values_get_the_types_that_k3s_gives_them() {
        let set = r"chart: web, set: {a: 3, b: '3', c: 'False', d: 'x,y', e: 'x\,y', f: 'x\\,y', g: '{x,y}'}";
        let expected = [
            "--set=a=3",
            "--set-file=b=<3>",
            "--set=c=False",
            "--set-file=d=<x,y>",
            "--set-file=e=<x,y>",
            r"--set-file=f=<x\,y>",
            r"--set-string=g={x\,y}",
        ];
        let flags = parse(set, "")
            .unwrap()
            .flags(|text| Ok(format!("<{text}>")));
        assert_eq!(flags.unwrap(), expected);
    }

    #[test]
    fn a_config_overrides_its_chart() {
        let spec = "chart: web, bootstrap: true, valuesContent: 'a: 1', values: {a: 2}, failurePolicy: reinstall";
        let chart = parse(spec, "valuesContent: 'a: 3', failurePolicy: abort").unwrap();
        assert_eq!(chart.values, ["a: 1", r#"{"a":2}"#, "a: 3"]);
        assert_eq!(chart.spec.failure_policy, Some(FailurePolicy::Abort));
        assert_eq!(chart.namespace, "kube-system");
    }

    #[test]
    fn what_is_not_supported_is_refused_by_name() {
        for (spec, config, named) in [
            ("chart: web, jobImage: own", "", "spec.jobImage"),
            ("chart: web, valuesSecrets: []", "", "spec.valuesSecrets"),
            ("chart: web, driver: configmap", "", "spec.driver"),
            ("chart: web, verison: '1'", "", "spec.verison"),
            ("chart: web, timeout: soon", "", "spec.timeout"),
            ("chart: web, set: {a: [1]}", "", "spec.set.a"),
            (
                "chart: 'oci://r/web', authSecret: {name: s}",
                "",
                "spec.authSecret",
            ),
            (
                "chart: 'https://%{KUBERNETES_API}%/static/a.tgz'",
                "",
                "spec.chartContent",
            ),
            ("repo: 'https://example.org'", "", "spec.chart"),
            (
                "chart: web",
                "valuesSecrets: []",
                "spec.valuesSecrets of its HelmChartConfig",
            ),
        ] {
            let error = format!("{:#}", parse(spec, config).unwrap_err());
            assert!(error.contains(named), "{spec}: {error}");
        }
    }
}
