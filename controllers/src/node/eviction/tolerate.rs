//! How long a pod tolerates the taints of its node. Pure.

use std::time::Duration;

use corten_api::rules::taint::tolerates;
use k8s_openapi::api::core::v1::{Pod, Taint, Toleration};

/// The time left until eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TolerationTime {
    Forever,
    Left(Duration),
}

/// The shortest remaining toleration over all taints. `age` is the pod's time on the node.
pub(super) fn remaining_time(
    pod: &Pod,
    age: Duration,
    taints: &[(Taint, Duration)],
) -> TolerationTime {
    let tolerations: Vec<&Toleration> = pod
        .spec
        .iter()
        .flat_map(|spec| spec.tolerations.iter().flatten())
        .collect();
    let mut shortest = TolerationTime::Forever;
    for (taint, taint_age) in taints {
        let bearing: Vec<&&Toleration> = tolerations
            .iter()
            .filter(|toleration| tolerates(toleration, taint))
            .collect();
        if bearing.is_empty() {
            return TolerationTime::Left(Duration::ZERO);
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
            TolerationTime::Left(before) => TolerationTime::Left(before.min(left)),
            TolerationTime::Forever => TolerationTime::Left(left),
        };
    }
    shortest
}
