//! `/version`: the Kubernetes release whose API is served, in upstream's format.
//!
//! Clients use the major and minor version to decide which features they may use.
//!
//! Invariant: `/version` names the Kubernetes release from which the API schemas were generated.

use corten_api::level::ApiLevel;
use corten_base::version;
use corten_json::{Value, json};

pub(crate) fn document(level: ApiLevel) -> Value {
    let (major, minor) = numbers(version::kubernetes());
    // A server stays compatible with the version before the one that it emulates, but with none that is more than three
    // versions older than its own (`k8s.io/apiserver/pkg/util/compatibility/version.go`).
    let compatible = (u32::from(level) - 1).max(u32::from(ApiLevel::LATEST) - 3);
    json!({
        "major": major,
        "minor": minor,
        "emulationMajor": major,
        "emulationMinor": level.to_string(),
        "minCompatibilityMajor": major,
        "minCompatibilityMinor": compatible.to_string(),
        "gitVersion": version::kubernetes(),
        "gitCommit": version::GIT_COMMIT,
        "gitTreeState": "clean",
        // Builds are reproducible, so there is no date of a build.
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "rustc",
        "platform": platform(),
    })
}

fn numbers(version: &str) -> (&str, &str) {
    let mut parts = version.trim_start_matches('v').split('.');
    (
        parts.next().unwrap_or_default(),
        parts.next().unwrap_or_default(),
    )
}

/// The platform as `GOOS/GOARCH`.
fn platform() -> String {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!("{}/{arch}", std::env::consts::OS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_compatible_version_is_at_most_three_versions_back() {
        for (level, minor) in [(ApiLevel::V35, "35"), (ApiLevel::V38, "37")] {
            assert_eq!(document(level)["minCompatibilityMinor"], minor);
        }
    }
}
