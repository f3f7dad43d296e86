//! Reads the flags of kube-apiserver that say which APIs it serves and what it admits: the emulated version, feature
//! gates, `--runtime-config` and admission plugins.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use corten_api::kinds;
use corten_api::level::ApiLevel;
use corten_apiserver::{AdmissionPlugins, Config, Embedding};

use super::flags::{Flags, boolean};
use super::gates::{self, State};

/// The beta API versions that Corten has, each with the feature gate without which upstream serves nothing in it.
const BETA_VERSIONS: [(&str, &str); 2] = [
    (
        "admissionregistration.k8s.io/v1beta1",
        "MutatingAdmissionPolicy",
    ),
    ("scheduling.k8s.io/v1beta1", "GenericWorkload"),
];

/// The API groups whose stable versions can be switched off. The API server itself reads or writes objects of the other
/// groups, and would go on doing so.
const OPTIONAL_GROUPS: [&str; 7] = [
    "apps",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "coordination.k8s.io",
    "events.k8s.io",
    "storagemigration.k8s.io",
];

/// Reads the flags into `config` and `embedding`. `level` is the Kubernetes version if no flag names one.
pub(super) fn read(
    flags: &mut Flags,
    level: Option<ApiLevel>,
    config: &mut Config,
    embedding: &mut Embedding,
) -> Result<()> {
    let level = emulated_version(flags)?
        .or(level)
        .unwrap_or(ApiLevel::LATEST);
    config.api_level = Some(level);
    let switched_on = feature_gates(flags, level).context("--feature-gates")?;
    let is_on =
        |gate: &str| switched_on.contains(gate) || gates::state(gate, level) == Some(State::On);
    embedding.gang_scheduling = is_on("GenericWorkload");
    let withheld = &mut embedding.withheld_versions;
    runtime_config(flags, level, withheld).context("--runtime-config")?;
    for (version, gate) in BETA_VERSIONS {
        if !is_on(gate) {
            withheld.insert(version.to_owned());
        }
    }
    embedding.admission = admission_plugins(flags)?;
    config.security.admission_control_config_file = flags.path("admission-control-config-file");
    embedding.allow_privileged = flags.parsed("allow-privileged")?.unwrap_or(false);
    if let Some(seconds) = flags.parsed("default-not-ready-toleration-seconds")? {
        embedding.not_ready_toleration_seconds = seconds;
    }
    if let Some(seconds) = flags.parsed("default-unreachable-toleration-seconds")? {
        embedding.unreachable_toleration_seconds = seconds;
    }
    Ok(())
}

fn emulated_version(flags: &mut Flags) -> Result<Option<ApiLevel>> {
    match &flags.list("emulated-version")[..] {
        [] => Ok(None),
        [text] => {
            let minor = text.trim_start_matches("kube=").strip_prefix("1.");
            let level = minor.and_then(|minor| minor.parse().ok());
            let served = ApiLevel::list(|level| format!("1.{level}"));
            let refusal =
                || format!("--emulated-version={text}: a test cluster supports only {served}");
            level.map(Some).with_context(refusal)
        }
        _ => bail!("--emulated-version must name one version"),
    }
}

/// The items `key=value` of a flag, by key. A later item replaces an earlier one, and an item without `=` has an empty
/// value.
fn pairs(flags: &mut Flags, name: &str) -> BTreeMap<String, String> {
    let items = flags.list(name);
    let items = items.iter().filter(|item| !item.is_empty());
    let split = items.map(|item| item.split_once('=').unwrap_or((item, "")));
    split
        .map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()))
        .collect()
}

/// Checks that each gate gets a value that a test cluster supports. Returns the optional gates that are switched on.
fn feature_gates(flags: &mut Flags, level: ApiLevel) -> Result<BTreeSet<String>> {
    let mut switched_on = BTreeSet::new();
    for (name, value) in pairs(flags, "feature-gates") {
        let name = name.trim_start_matches("kube:");
        let value = boolean(&value).with_context(|| name.to_owned())?;
        match (gates::state(name, level), value) {
            (Some(State::On), true) | (Some(State::Off | State::Optional), false) => {}
            (Some(State::Optional), true) => drop(switched_on.insert(name.to_owned())),
            (Some(State::Absent), _) => {
                bail!("Kubernetes 1.{level} does not have the gate {name} yet")
            }
            (None, _) if name != "AllBeta" => {
                bail!("unrecognized feature gate: {name}")
            }
            _ => bail!("a test cluster of Kubernetes 1.{level} does not support {name}={value}"),
        }
    }
    Ok(switched_on)
}

/// Adds the API versions that `--runtime-config` switches off to `withheld`, and removes those that it switches on.
fn runtime_config(
    flags: &mut Flags,
    level: ApiLevel,
    withheld: &mut BTreeSet<String>,
) -> Result<()> {
    let kinds = kinds::served_at(level);
    // The keys are sorted, so a version is settled before its resources.
    for (key, value) in pairs(flags, "runtime-config") {
        let is_on = value.is_empty() || boolean(&value).with_context(|| key.clone())?;
        let is_supported = match key.split('/').collect::<Vec<_>>()[..] {
            ["api", "alpha" | "beta"] => !is_on,
            ["api", "ga" | "v1"] | ["v1"] => is_on,
            ["api", ..] => false,
            [group, version] if kinds.in_version(group, version).is_empty() => {
                !is_on && (version.contains("alpha") || version.contains("beta"))
            }
            [_, _] if is_on => {
                withheld.remove(&key);
                true
            }
            [group, version] => {
                withheld.insert(key.clone());
                version.contains("beta") || OPTIONAL_GROUPS.contains(&group)
            }
            [group, version, resource] => {
                let is_built = kinds.resource(group, version, resource).is_some();
                is_on == (is_built && !withheld.contains(&format!("{group}/{version}")))
            }
            _ => false,
        };
        ensure!(
            is_supported,
            "a test cluster of Kubernetes 1.{level} does not support {key}={is_on}"
        );
    }
    Ok(())
}

fn admission_plugins(flags: &mut Flags) -> Result<AdmissionPlugins> {
    const ENABLE: &str = "enable-admission-plugins";
    const DISABLE: &str = "disable-admission-plugins";
    const ONLY: &str = "admission-control";
    let (mut plugins, enabling) = if flags.has(ONLY) {
        ensure!(
            !flags.has(ENABLE) && !flags.has(DISABLE),
            "--{ONLY} excludes --{ENABLE} and --{DISABLE}"
        );
        (AdmissionPlugins::NONE, ONLY)
    } else {
        (AdmissionPlugins::upstream(), ENABLE)
    };
    let disabled = flags.list(DISABLE);
    for name in &disabled {
        plugins
            .disable(name)
            .with_context(|| format!("--{DISABLE}"))?;
    }
    for name in flags.list(enabling) {
        ensure!(
            !disabled.contains(&name),
            "{name} is in both --{ENABLE} and --{DISABLE}"
        );
        plugins
            .enable(&name)
            .with_context(|| format!("--{enabling}"))?;
    }
    Ok(plugins)
}
