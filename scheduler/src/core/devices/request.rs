//! The requests of an unallocated claim in the form that the search needs, and the allocation that answers them.

use corten_api::rules::devices::refers_to;
use corten_api::rules::devices::selector::Selector;
use corten_api::rules::node_affinity::NAME_FIELD;
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceClaim,
    DeviceClass, DeviceRequest, DeviceRequestAllocationResult, DeviceSelector,
};

use super::Devices;
use super::search::Pick;

/// The alternatives of one request, the preferred one first. `exactly` is a single alternative.
pub(super) type Request<'d> = Vec<Alternative<'d>>;

/// One way to satisfy a request.
pub(super) struct Alternative<'d> {
    /// The position of its claim among the pod's.
    pub(super) claim: usize,
    /// `request` or `request/subrequest`.
    pub(super) name: String,
    class: &'d DeviceClass,
    /// The class's, then its own.
    pub(super) selectors: Vec<Selector>,
    /// `None` asks for all matching devices.
    pub(super) count: Option<usize>,
    pub(super) admin_access: bool,
    /// The `matchAttribute` constraints that cover it, with their positions in the claim.
    pub(super) constraints: Vec<(usize, &'d str)>,
}

/// Fails if a class is missing or a stored selector does not compile.
pub(super) fn compile<'d>(
    devices: &'d Devices,
    claim: usize,
    spec: &'d DeviceClaim,
    request: &DeviceRequest,
) -> Result<Request<'d>, String> {
    let alternative =
        |name: String, class: &str, own: &Option<Vec<DeviceSelector>>, count: Option<i64>| {
            let class = devices
                .classes
                .get(class)
                .ok_or_else(|| format!("request {name}: device class {class} does not exist"))?;
            let sources = class
                .spec
                .selectors
                .iter()
                .chain(own)
                .flatten()
                .filter_map(|selector| selector.cel.as_ref());
            let selectors: Result<_, String> = sources
                .map(|cel| Selector::compile(&cel.expression))
                .collect();
            let constraints = spec
                .constraints
                .iter()
                .flatten()
                .enumerate()
                .filter(|(_, it)| covers(&it.requests, &name));
            Ok(Alternative {
                claim,
                class,
                selectors: selectors.map_err(|error| format!("request {name}: {error}"))?,
                // Validation leaves the count at 0 exactly when the mode is `All`.
                count: count
                    .and_then(|count| count.try_into().ok())
                    .filter(|count| *count > 0),
                admin_access: request
                    .exactly
                    .as_ref()
                    .is_some_and(|exactly| exactly.admin_access == Some(true)),
                constraints: constraints
                    .filter_map(|(position, it)| Some((position, it.match_attribute.as_deref()?)))
                    .collect(),
                name,
            })
        };
    let exactly = request.exactly.iter().map(|it| {
        alternative(
            request.name.clone(),
            &it.device_class_name,
            &it.selectors,
            it.count,
        )
    });
    let listed = request.first_available.iter().flatten().map(|it| {
        alternative(
            format!("{}/{}", request.name, it.name),
            &it.device_class_name,
            &it.selectors,
            it.count,
        )
    });
    exactly.chain(listed).collect()
}

/// The `status.allocation` for the picks of one claim.
pub(super) fn allocation_of(spec: Option<&DeviceClaim>, picks: &[Pick<'_>]) -> AllocationResult {
    let results = picks.iter().map(
        |Pick {
             alternative,
             candidate,
         }| DeviceRequestAllocationResult {
            request: alternative.name.clone(),
            driver: candidate.slice.driver.clone(),
            pool: candidate.slice.pool.name.clone(),
            device: candidate.device.name.clone(),
            admin_access: alternative.admin_access.then_some(true),
            ..Default::default()
        },
    );
    let devices = DeviceAllocationResult {
        results: non_empty(results.collect()),
        config: non_empty(configuration(spec, picks)),
    };
    AllocationResult {
        devices: Some(devices),
        node_selector: node_selector(picks),
        ..Default::default()
    }
}

/// The classes' configuration comes first, so that the claim's can override it.
fn configuration(
    spec: Option<&DeviceClaim>,
    picks: &[Pick<'_>],
) -> Vec<DeviceAllocationConfiguration> {
    let mut classes: Vec<(&DeviceClass, Vec<String>)> = Vec::new();
    for Pick { alternative, .. } in picks {
        match classes
            .iter_mut()
            .find(|(class, _)| std::ptr::eq(*class, alternative.class))
        {
            Some((_, requests)) if requests.contains(&alternative.name) => {}
            Some((_, requests)) => requests.push(alternative.name.clone()),
            None => classes.push((alternative.class, vec![alternative.name.clone()])),
        }
    }
    let entry = |source: &str, requests, opaque| DeviceAllocationConfiguration {
        source: source.to_owned(),
        requests,
        opaque,
    };
    let mut all = Vec::new();
    for (class, requests) in classes {
        let configs = class.spec.config.iter().flatten();
        all.extend(
            configs.map(|config| entry("FromClass", Some(requests.clone()), config.opaque.clone())),
        );
    }
    for config in spec.iter().flat_map(|spec| spec.config.iter().flatten()) {
        if picks
            .iter()
            .any(|pick| covers(&config.requests, &pick.alternative.name))
        {
            all.push(entry(
                "FromClaim",
                config.requests.clone(),
                config.opaque.clone(),
            ));
        }
    }
    all
}

/// The nodes that reach all picked devices. A slice's selector has one term, so the terms can be joined.
fn node_selector(picks: &[Pick<'_>]) -> Option<NodeSelector> {
    let (mut labels, mut fields) = (Vec::new(), Vec::new());
    let mut slices: Vec<_> = picks.iter().map(|pick| pick.candidate.slice).collect();
    slices.dedup_by(|a, b| std::ptr::eq(*a, *b));
    if let Some(node) = slices.iter().find_map(|slice| slice.node_name.clone()) {
        fields.push(NodeSelectorRequirement {
            key: NAME_FIELD.to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![node]),
        });
    } else {
        for term in slices
            .iter()
            .flat_map(|slice| &slice.node_selector)
            .flat_map(|it| &it.node_selector_terms)
        {
            labels.extend(term.match_expressions.iter().flatten().cloned());
            fields.extend(term.match_fields.iter().flatten().cloned());
        }
    }
    let term = NodeSelectorTerm {
        match_expressions: non_empty(labels),
        match_fields: non_empty(fields),
    };
    (term != NodeSelectorTerm::default()).then(|| NodeSelector {
        node_selector_terms: vec![term],
    })
}

/// A constraint or configuration that names no request covers all.
fn covers(references: &Option<Vec<String>>, request: &str) -> bool {
    let references = references.as_deref().unwrap_or_default();
    references.is_empty()
        || references
            .iter()
            .any(|reference| refers_to(reference, request))
}

fn non_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    Some(items).filter(|items| !items.is_empty())
}
