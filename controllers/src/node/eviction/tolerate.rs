//! How long a pod bears the taints of its node. Pure.

use std::time::Duration;

use corten_api::rules::taint::tolerates;
use k8s_openapi::api::core::v1::{Pod, Taint, Toleration};

/// How much longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Patience {
    Endless,
    Left(Duration),
}

/// The shortest patience over all taints. `age` is how long the pod is on the node.
pub(super) fn patience(pod: &Pod, age: Duration, taints: &[(Taint, Duration)]) -> Patience {
    let tolerations: Vec<&Toleration> = pod
        .spec
        .iter()
        .flat_map(|spec| spec.tolerations.iter().flatten())
        .collect();
    let mut shortest = Patience::Endless;
    for (taint, taint_age) in taints {
        let bearing: Vec<&&Toleration> = tolerations
            .iter()
            .filter(|toleration| tolerates(toleration, taint))
            .collect();
        if bearing.is_empty() {
            return Patience::Left(Duration::ZERO);
        }
        // Of several tolerations the shortest counts; one without seconds sets no limit.
        let Some(seconds) = bearing
            .iter()
            .filter_map(|toleration| toleration.toleration_seconds)
            .min()
        else {
            continue;
        };
        let limit = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
        let left = limit.saturating_sub(age.min(*taint_age));
        shortest = match shortest {
            Patience::Left(before) => Patience::Left(before.min(left)),
            Patience::Endless => Patience::Left(left),
        };
    }
    shortest
}
