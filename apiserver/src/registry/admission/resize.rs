//! Rejects an in-place pod resize that the pod's node can never carry out, like upstream's admission plugins
//! NodeDeclaredFeatures and PodResizeValidator. The node itself decides whether the resized pod fits beside its other
//! pods.

use corten_api::features::Feature;
use corten_api::json::Get;
use corten_api::meta;
use corten_api::quantity::Quantity;
use corten_api::rules::json::spec_for_resize;
use corten_api::rules::keys::LABEL_OS;
use corten_api::rules::node_features;
use corten_api::rules::quantity::base_units;
use corten_api::rules::resources::{Field, Totals, desired, requests_differ};
use corten_api::status::Status;
use corten_json::Value;

use super::Review;
use crate::embedding::Plugin;
use crate::registry::Registry;

pub(super) fn validate(
    registry: &Registry,
    review: &Review<'_>,
    new: Option<&Value>,
    old: Option<&Value>,
) -> Result<(), Status> {
    let Some((new, old)) = new.zip(old).filter(|_| review.is_resize()) else {
        return Ok(());
    };
    let checks_features = registry.has_plugin(Plugin::NodeDeclaredFeatureValidator);
    let checks_capacity = registry.has_plugin(Plugin::PodResizeValidator);
    let name = new.at("spec").text("nodeName");
    if name.is_empty()
        || !(checks_features || checks_capacity)
        || meta::generation(new) == meta::generation(old)
        || !Feature::PodResizeValidator.is_on(registry.caches().level())
    {
        return Ok(());
    }
    let refuse = |why: String| review.target.forbidden(&why);
    let nodes = registry.caches().builtin("", "nodes").snapshot();
    let node = nodes
        .get("", name)
        .ok_or_else(|| refuse(format!("node {name:?} not found")))?;
    let node = node.value();
    let spec = spec_for_resize(new.at("spec"));
    let before = spec_for_resize(old.at("spec"));
    let declared = node.at("status").list("declaredFeatures");
    let mut missing = node_features::to_resize(&spec, &before);
    missing.retain(|feature| declared.iter().all(|it| it.as_str() != Some(*feature)));
    if checks_features && !missing.is_empty() {
        let missing = missing.join(", ");
        return Err(refuse(format!(
            "pod update requires features {missing} which are not available on node {name:?}"
        )));
    }
    if !checks_capacity {
        return Ok(());
    }
    let system = node.at("metadata").at("labels").opt_text(LABEL_OS);
    if let Some(system) = system.filter(|it| *it != "linux") {
        let why =
            format!("pod resize is only supported on linux nodes, node {name:?} is {system:?}");
        return Err(refuse(why).cause("UnsupportedPlatform", "", ""));
    }
    if !requests_differ(&spec, &before) {
        return Ok(());
    }
    let short = shortages(
        &desired(&spec, Field::Requests),
        node.at("status").at("allocatable"),
    );
    if short.is_empty() {
        return Ok(());
    }
    let why = format!(
        "node didn't have enough allocatable resources: {}",
        short.join("; ")
    );
    Err(refuse(why).cause("NodeCapacity", "", ""))
}

fn shortages(requests: &Totals<'_>, allocatable: &Value) -> Vec<String> {
    let shortage = |name: &str| {
        let wanted = base_units(name, *requests.get(name)?);
        let has = Quantity::from_json(allocatable.at(name)).map_or(0, |it| base_units(name, it));
        (wanted > has).then(|| format!("{name}, requested: {wanted}, allocatable: {has}"))
    };
    ["cpu", "memory"].into_iter().filter_map(shortage).collect()
}
