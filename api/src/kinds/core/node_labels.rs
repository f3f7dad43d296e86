//! Deprecated node labels, and the warnings for selectors that use them.

use corten_json::Value;

use crate::field::Path;
use crate::json::Get;
use crate::rules::keys::{
    LABEL_ARCH, LABEL_ARCH_BETA, LABEL_INSTANCE_TYPE, LABEL_INSTANCE_TYPE_BETA, LABEL_OS,
    LABEL_OS_BETA, LABEL_REGION, LABEL_REGION_BETA, LABEL_ZONE, LABEL_ZONE_BETA,
};

const DEPRECATED: &[(&str, &str)] = &[
    (
        LABEL_ARCH_BETA,
        "deprecated since v1.14; use \"kubernetes.io/arch\" instead",
    ),
    (
        LABEL_OS_BETA,
        "deprecated since v1.14; use \"kubernetes.io/os\" instead",
    ),
    (
        LABEL_REGION_BETA,
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    (
        LABEL_ZONE_BETA,
        "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead",
    ),
    (
        LABEL_INSTANCE_TYPE_BETA,
        "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead",
    ),
    ("app.kubernetes.io/created-by", "deprecated since v1.9"),
    (
        "scheduler.alpha.kubernetes.io/preferAvoidPods",
        "deprecated since v1.22; use Taints and Tolerations instead",
    ),
    (
        "node-role.kubernetes.io/master",
        "deprecated since v1.20; use \"node-role.kubernetes.io/control-plane\" instead",
    ),
];

/// Pairs of a deprecated beta node label and the stable label that replaced it.
const SUCCESSORS: &[(&str, &str)] = &[
    (LABEL_ZONE_BETA, LABEL_ZONE),
    (LABEL_REGION_BETA, LABEL_REGION),
    (LABEL_OS_BETA, LABEL_OS),
    (LABEL_ARCH_BETA, LABEL_ARCH),
    (LABEL_INSTANCE_TYPE_BETA, LABEL_INSTANCE_TYPE),
];

/// The deprecation notice for a node label. `None` if the label is not deprecated.
pub(crate) fn deprecation(key: &str) -> Option<&'static str> {
    let found = DEPRECATED.iter().find(|(label, _)| *label == key);
    found.map(|(_, notice)| *notice)
}

/// The stable node label that replaced the beta label `key`. `None` if `key` is not such a beta label.
pub(crate) fn successor(key: &str) -> Option<&'static str> {
    let found = SUCCESSORS.iter().find(|(label, _)| *label == key);
    found.map(|(_, newer)| *newer)
}

/// Returns a warning for each entry in the `matchExpressions` of `holder` whose key is a deprecated node label.
pub(crate) fn expression_warnings(holder: &Value, path: &Path<'_>) -> Vec<String> {
    let at = path.child("matchExpressions");
    let expressions = holder.list("matchExpressions").iter().enumerate();
    let warning = |(i, expression): (usize, &Value)| {
        let key = expression.text("key");
        let notice = deprecation(key)?;
        let at = at.index(i);
        let at = at.child("key");
        Some(format!("{at}: {key} is {notice}"))
    };
    expressions.filter_map(warning).collect()
}
