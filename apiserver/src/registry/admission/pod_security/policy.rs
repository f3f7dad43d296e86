//! Which Pod Security level and version apply in a namespace: the cluster's defaults, overridden by the namespace's
//! labels as in upstream's `PolicyToEvaluate` (`k8s.io/pod-security-admission/api/helpers.go`).
//!
//! Invariant: an invalid `enforce` label counts as `restricted`, and an invalid version as `latest`.

use std::fmt;

use corten_api::field::{FieldError, Path};
use corten_api::json::Get;
use corten_json::Value;

/// The prefix of Pod Security's namespace labels and audit annotations.
pub(super) const PREFIX: &str = "pod-security.kubernetes.io/";

/// A Pod Security Standards level. A stricter level compares as greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    #[default]
    Privileged,
    Baseline,
    Restricted,
}

/// The version of the Pod Security Standards that a pod is checked against. A newer version compares as greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Version {
    /// The rules of Kubernetes `v1.MINOR`.
    Minor(u64),
    #[default]
    Latest,
}

/// A level in one version of its rules. It is written as in `baseline:v1.30`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Standard {
    pub(super) level: Level,
    pub(super) version: Version,
}

/// The standards of Pod Security's three modes. The default value restricts nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Policy {
    /// The standard whose violation makes the API server refuse a pod.
    pub(super) enforce: Standard,
    /// The standard whose violations are added to the audit log.
    pub(super) audit: Standard,
    /// The standard whose violations are returned to the client as warnings.
    pub(super) warn: Standard,
}

impl Level {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        match text {
            "privileged" => Ok(Self::Privileged),
            "baseline" => Ok(Self::Baseline),
            "restricted" => Ok(Self::Restricted),
            _ => Err("must be one of privileged, baseline, restricted"),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }
}

impl Version {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        if text == "latest" {
            return Ok(Self::Latest);
        }
        let minor = text
            .strip_prefix("v1.")
            .and_then(|minor| minor.parse().ok());
        // The version is printed again to refuse a sign and leading zeros.
        let version = minor.map(Self::Minor);
        let version = version.filter(|version| version.to_string() == text);
        version.ok_or("must be \"latest\" or \"v1.x\"")
    }

    /// Whether this version has the rules that Kubernetes `v1.MINOR` introduced.
    pub(super) fn includes(self, minor: u64) -> bool {
        self >= Self::Minor(minor)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Minor(minor) => write!(f, "v1.{minor}"),
            Self::Latest => f.write_str("latest"),
        }
    }
}

impl Standard {
    /// Whether every pod meets this standard, whatever its version.
    pub(super) fn is_privileged(self) -> bool {
        self.level == Level::Privileged
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.level.name(), self.version)
    }
}

impl Policy {
    /// The policy of a namespace that has `labels`, in a cluster whose defaults are `self`. Also returns an error for
    /// each invalid label.
    pub(super) fn with_labels(self, labels: &Value) -> (Self, Vec<FieldError>) {
        let mut policy = self;
        let mut errors = Vec::new();
        let mut report = |name: &str, text: &str, why: &str| {
            let key = format!("{PREFIX}{name}");
            let path = Path::new("metadata.labels");
            errors.push(FieldError::invalid(&path.key(&key), text, why));
        };
        for (mode, standard, if_invalid) in [
            ("enforce", &mut policy.enforce, Level::Restricted),
            ("audit", &mut policy.audit, Level::Privileged),
            ("warn", &mut policy.warn, Level::Privileged),
        ] {
            if let Some(text) = label(labels, mode) {
                let level = Level::parse(text).inspect_err(|why| report(mode, text, why));
                standard.level = level.unwrap_or(if_invalid);
            }
            let name = format!("{mode}-version");
            if let Some(text) = label(labels, &name) {
                let version = Version::parse(text).inspect_err(|why| report(&name, text, why));
                standard.version = version.unwrap_or(Version::Latest);
            }
        }
        // A namespace whose label enforces a level also warns of it, so that the authors of workloads learn at once
        // that their pods will be refused.
        let enforces = label(labels, "enforce").is_some_and(|text| Level::parse(text).is_ok());
        if enforces && label(labels, "warn").is_none() && policy.enforce.level > policy.warn.level {
            policy.warn.level = policy.enforce.level;
            if label(labels, "warn-version").is_none() {
                policy.warn.version = policy.enforce.version;
            }
        }
        (policy, errors)
    }

    /// The name of each mode, with its standard.
    pub(super) fn modes(self) -> [(&'static str, Standard); 3] {
        [
            ("enforce", self.enforce),
            ("audit", self.audit),
            ("warn", self.warn),
        ]
    }

    /// Whether every pod meets the standards of all modes.
    pub(super) fn is_privileged(self) -> bool {
        self.enforce.is_privileged() && self.audit.is_privileged() && self.warn.is_privileged()
    }
}

/// The value of the label `pod-security.kubernetes.io/NAME` among a namespace's `labels`.
pub(super) fn label<'a>(labels: &'a Value, name: &str) -> Option<&'a str> {
    labels.at(&format!("{PREFIX}{name}")).as_str()
}
