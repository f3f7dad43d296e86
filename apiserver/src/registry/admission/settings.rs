//! The `AdmissionConfiguration` file, which has the settings of admission plugins, inline or in files of their own.
//!
//! Invariant: a setting that Corten would not apply is refused by name. Upstream instead ignores the entry of a plugin
//! that is unknown or turned off, which would leave the operator without a protection that the file describes.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::{Admission, pod_security};
use crate::access::webhook;
use crate::outbound::Credentials;
use crate::section::{Section, read_file};

const V1: &str = "apiserver.config.k8s.io/v1";

/// The admission plugins that can be configured.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
enum Plugin {
    PodSecurity,
    ValidatingAdmissionWebhook,
    MutatingAdmissionWebhook,
    ResourceQuota,
}

impl Admission {
    /// Parses an `AdmissionConfiguration` from YAML or JSON, and reads the files that it names. A relative `path` of a
    /// plugin is resolved against `dir`. An error begins with the path of the invalid field.
    pub fn parse(text: &str, dir: &Path) -> Result<Self, String> {
        let file = Section::parse(text)?;
        let api_versions = [V1, "apiserver.k8s.io/v1alpha1"];
        file.expect_kind("AdmissionConfiguration", &api_versions, &["plugins"])?;
        let mut admission = Self::default();
        let mut configured = Vec::new();
        for entry in file.sections("plugins", &["name", "path", "configuration"])? {
            let name: String = entry.required("name")?;
            let plugin: Plugin = entry
                .required("name")
                .map_err(|_| entry.error("name", unsupported(&name)))?;
            // As in upstream (`k8s.io/apiserver/pkg/admission/config.go`), only a plugin's first entry counts, and its
            // `configuration` takes precedence over its `path`.
            if configured.contains(&plugin) {
                tracing::warn!(name, "ignoring a second entry for an admission plugin");
                continue;
            }
            configured.push(plugin);
            let path: String = entry.get("path")?;
            if entry.has("configuration") {
                admission.configure(plugin, &entry.embedded("configuration")?)?;
            } else if !path.is_empty() {
                let outcome = read_file(&dir.join(path), |text, _| match (plugin, text) {
                    (Plugin::PodSecurity, "") => Ok(()),
                    _ => admission.configure(plugin, &Section::parse(text)?),
                });
                outcome.map_err(|why| entry.error("path", why))?;
            }
        }
        Ok(admission)
    }

    fn configure(&mut self, plugin: Plugin, settings: &Section) -> Result<(), String> {
        match plugin {
            Plugin::PodSecurity => self.pod_security = pod_security::Settings::parse(settings)?,
            Plugin::ValidatingAdmissionWebhook => {
                self.validating_credentials = credentials(settings)?;
            }
            Plugin::MutatingAdmissionWebhook => self.mutating_credentials = credentials(settings)?,
            Plugin::ResourceQuota => refuse_limited_resources(settings)?,
        }
        Ok(())
    }
}

/// Says that the plugin `name` cannot be configured, and what to use instead.
fn unsupported(name: &str) -> String {
    let advice = match name {
        "EventRateLimit" => "a FlowSchema can limit the clients that write Events",
        "ImagePolicyWebhook" => "use a validating webhook or admission policy",
        "PodNodeSelector" | "PodTolerationRestriction" => "use an admission policy",
        _ => {
            "it takes those of PodSecurity, ValidatingAdmissionWebhook and MutatingAdmissionWebhook"
        }
    };
    format!("Corten takes no settings for the plugin {name}, so remove its entry; {advice}")
}

/// Reads the credentials for admission webhooks that a `WebhookAdmissionConfiguration` names.
fn credentials(settings: &Section) -> Result<Credentials, String> {
    let fields = ["kubeConfigFile", "staticManifestsDir", "staticOrder"];
    settings.expect_kind("WebhookAdmissionConfiguration", &[V1], &fields)?;
    for field in ["staticManifestsDir", "staticOrder"] {
        if !settings.get::<String>(field)?.is_empty() {
            let reason = "Corten does not load webhooks from files; create them through the API";
            return Err(settings.error(field, reason));
        }
    }
    let path: PathBuf = settings.get("kubeConfigFile")?;
    if path.as_os_str().is_empty() {
        return Ok(Credentials::default());
    }
    if !path.is_absolute() {
        return Err(settings.error("kubeConfigFile", "must be an absolute path"));
    }
    read_file(&path, webhook::credentials).map_err(|why| settings.error("kubeConfigFile", why))
}

/// Accepts a `ResourceQuotaConfiguration` only if it limits nothing.
fn refuse_limited_resources(settings: &Section) -> Result<(), String> {
    const FIELD: &str = "limitedResources";
    settings.expect_kind("ResourceQuotaConfiguration", &[V1], &[FIELD])?;
    if settings
        .get::<Vec<serde::de::IgnoredAny>>(FIELD)?
        .is_empty()
    {
        return Ok(());
    }
    let reason =
        "Corten cannot require a ResourceQuota for a resource; use a validating admission policy";
    Err(settings.error(FIELD, reason))
}
