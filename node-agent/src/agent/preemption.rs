//! Selects the pods to preempt for a critical pod on a full node. Pure.

use corten_api::rules::node_admission::Shortfall;
use corten_api::rules::pod::is_critical;
use corten_api::rules::qos::QosClass;
use corten_api::rules::resources::pod_request;
use k8s_openapi::api::core::v1::Pod;

fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|s| s.priority).unwrap_or(0)
}

/// Chooses the pods to preempt so that the critical `pod` fits, and returns their indexes in `others`. `None` if all
/// eligible pods together would not suffice. A higher QoS class is used only if the lower ones are not enough, and as
/// few pods of a class as possible.
pub(super) fn victims(pod: &Pod, others: &[&Pod], shortfalls: &[Shortfall]) -> Option<Vec<usize>> {
    let of_class = |class: QosClass| {
        let humbler = |at: &usize| {
            let other = others[*at];
            priority(other) < priority(pod) && !is_critical(other) && QosClass::of(other) == class
        };
        (0..others.len()).filter(humbler).collect::<Vec<usize>>()
    };
    let mut classes = [
        of_class(QosClass::Guaranteed),
        of_class(QosClass::Burstable),
        of_class(QosClass::BestEffort),
    ];
    // `missing` gives the shortfall that remains after preempting the pods in `ended`, in thousandths of each
    // resource's shortfall.
    let missing = |ended: &[usize]| -> i64 {
        let rest = |shortfall: &Shortfall| {
            let given = ended.iter().map(|at| given_by(shortfall, others[*at]));
            let rest = shortfall.missing() - given.fold(0, i64::saturating_add);
            rest.max(0).saturating_mul(1000) / shortfall.missing().max(1) + i64::from(rest > 0)
        };
        shortfalls.iter().map(rest).sum()
    };
    let size = |at: usize| -> i64 {
        shortfalls
            .iter()
            .map(|shortfall| given_by(shortfall, others[at]))
            .sum()
    };
    let mut chosen: Vec<usize> = Vec::new();
    for class in 0..classes.len() {
        let worse: Vec<usize> = classes[class + 1..].iter().flatten().copied().collect();
        loop {
            let with = |more: Option<usize>| -> Vec<usize> {
                let chosen = chosen.iter().copied();
                chosen.chain(worse.iter().copied()).chain(more).collect()
            };
            if missing(&with(None)) == 0 {
                break;
            }
            let best = classes[class]
                .iter()
                .copied()
                .min_by_key(|at| (missing(&with(Some(*at))), size(*at)))?;
            classes[class].retain(|at| *at != best);
            chosen.push(best);
        }
    }
    chosen.sort_unstable();
    Some(chosen)
}

/// How much of the resource that is short the node gets back when it preempts `pod`.
fn given_by(shortfall: &Shortfall, pod: &Pod) -> i64 {
    match shortfall.name.as_str() {
        "pods" => 1,
        name => pod_request(pod, name),
    }
}

#[cfg(test)]
mod tests {
    use corten_api::rules::pod::CRITICAL_PRIORITY;
    use serde_json::json;

    use super::*;

    fn pod(cpu: &str, limited: bool, priority: i32) -> Pod {
        let amounts = json!({"cpu": cpu, "memory": "1Mi"});
        let resources = match (cpu, limited) {
            ("0", _) => json!({}),
            (_, true) => json!({"limits": amounts, "requests": amounts}),
            (_, false) => json!({"requests": amounts}),
        };
        let container = json!({"name": "c", "resources": resources});
        serde_json::from_value(json!({"spec": {"priority": priority, "containers": [container]}}))
            .expect("a pod")
    }

    #[test]
    fn preemption_picks_the_fewest_pods_of_the_lowest_qos_class() {
        let critical = pod("500m", true, CRITICAL_PRIORITY);
        let cpu = |missing: i64| Shortfall {
            name: "cpu".to_owned(),
            requested: missing,
            used: 1000,
            capacity: 1000,
        };
        let others = [
            pod("400m", true, 0),
            pod("300m", false, 0),
            pod("100m", false, 0),
            pod("0", false, 0),
            pod("900m", false, CRITICAL_PRIORITY),
        ];
        let others: Vec<&Pod> = others.iter().collect();
        let of = |shortfalls: &[Shortfall]| victims(&critical, &others, shortfalls);
        assert_eq!(of(&[]), Some(vec![]));
        assert_eq!(of(&[cpu(50)]), Some(vec![2]));
        assert_eq!(of(&[cpu(300)]), Some(vec![1]));
        assert_eq!(of(&[cpu(350)]), Some(vec![1, 2]));
        assert_eq!(of(&[cpu(500)]), Some(vec![0, 2]));
        assert_eq!(of(&[cpu(801)]), None, "other critical pods stay");
        let one = Shortfall {
            name: "pods".to_owned(),
            requested: 1,
            used: 5,
            capacity: 5,
        };
        assert_eq!(of(&[one]), Some(vec![3]));
    }
}
