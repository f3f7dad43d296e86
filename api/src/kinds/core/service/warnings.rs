//! Warnings about ignored or deprecated Service fields.

use corten_json::Value;

use crate::field::Path;
use crate::json::Get;
use crate::rules::keys::{TOPOLOGY_HINTS, TOPOLOGY_MODE};
use crate::validation::addresses::{ip_list_warnings, ip_warnings, range_warnings};

/// All warnings about a Service.
pub(super) fn of(service: &Value) -> Vec<String> {
    let spec = service.at("spec");
    let kind = spec.text("type");
    let mut warnings = Vec::new();
    if service.at("metadata").at("annotations").has(TOPOLOGY_HINTS) {
        warnings.push(format!(
            "annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead"
        ));
    }
    if kind != "ExternalName" && !matches!(spec.text("clusterIP"), "" | "None") {
        let at = Path::new("spec.clusterIPs");
        warnings.extend(ip_list_warnings(spec.list("clusterIPs"), &at));
    }
    let is_headless = kind == "ClusterIP" && spec.text("clusterIP") == "None";
    if is_headless {
        let ignored = [
            ("loadBalancerIP", !spec.is_empty_at("loadBalancerIP")),
            ("externalIPs", !spec.is_empty_at("externalIPs")),
            ("SessionAffinity", spec.text("sessionAffinity") != "None"),
        ];
        let ignored = ignored.iter().filter(|(_, set)| *set);
        warnings
            .extend(ignored.map(|(key, _)| format!("spec.{key} is ignored for headless services")));
    }
    let at = Path::new("spec.externalIPs");
    warnings.extend(ip_list_warnings(spec.list("externalIPs"), &at));
    if !spec.is_empty_at("externalIPs") && !is_headless && kind != "ExternalName" {
        let text =
            "spec.externalIPs is deprecated and may no longer be implemented in some clusters";
        warnings.push(text.to_owned());
    }
    let at = Path::new("spec.loadBalancerIP");
    warnings.extend(ip_warnings(spec.text("loadBalancerIP"), &at));
    let at = Path::new("spec.loadBalancerSourceRanges");
    for (i, range) in spec.list("loadBalancerSourceRanges").iter().enumerate() {
        warnings.extend(range_warnings(range.as_str().unwrap_or(""), &at.index(i)));
    }
    if kind == "ExternalName" && !spec.is_empty_at("externalIPs") {
        warnings.push("spec.externalIPs is ignored when spec.type is \"ExternalName\"".to_owned());
    }
    if kind != "ExternalName" && !spec.is_empty_at("externalName") {
        warnings
            .push("spec.externalName is ignored when spec.type is not \"ExternalName\"".to_owned());
    }
    if spec.text("trafficDistribution") == "PreferClose" {
        let text =
            "spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"";
        warnings.push(text.to_owned());
    }
    warnings
}
