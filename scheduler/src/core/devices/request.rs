//! Converts the requests of an unallocated ResourceClaim into the form that the device search needs, and builds the
//! allocation from the search's result.

use corten_api::rules::devices::refers_to;
use corten_api::rules::devices::selector::{Compiler, Selector};
use corten_api::rules::node_affinity::NAME_FIELD;
use corten_api::rules::quantity::ResourceList;
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceClaim,
    DeviceClass, DeviceRequest, DeviceRequestAllocationResult, DeviceSelector, DeviceToleration,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::Devices;
use super::pick::Pick;

/// The alternatives of one device request, the preferred one first. A request with `exactly` has a single alternative.
pub(super) type Request<'d> = Vec<Alternative<'d>>;

/// One way to satisfy a device request: its `exactly`, or one subrequest of its `firstAvailable`.
pub(super) struct Alternative<'d> {
    /// The index of this request's claim among the pod's ResourceClaims.
    pub(super) claim: usize,
    /// The name of the device request, as `request` or `request/subrequest`.
    pub(super) name: String,
    class: &'d DeviceClass,
    /// The CEL selectors that a device must match: those of the DeviceClass, then those of the request.
    pub(super) selectors: Vec<Selector>,
    /// The number of devices requested. `None` asks for all matching devices.
    pub(super) count: Option<usize>,
    pub(super) admin_access: bool,
    pub(super) tolerations: &'d [DeviceToleration],
    pub(super) capacity: Option<&'d ResourceList>,
    /// The claim's constraints that apply to this request.
    pub(super) constraints: Vec<Constraint<'d>>,
}

/// An attribute in which the devices of some requests must all have a common value, or no two may have one.
#[derive(PartialEq)]
pub(super) struct Constraint<'d> {
    /// The index of the constraint in its claim.
    position: usize,
    pub(super) attribute: &'d str,
    pub(super) distinct: bool,
}

/// Converts one device request of a claim into its alternatives. Fails if a DeviceClass is missing, a CEL selector does
/// not compile, or the request has too many tolerations.
pub(super) fn compile<'d>(
    devices: &'d Devices,
    claim: usize,
    spec: &'d DeviceClaim,
    request: &'d DeviceRequest,
    compiler: &mut Compiler,
) -> Result<Request<'d>, String> {
    // This is the API's documented limit on tolerations. It is enforced here because validation lets more pass, and
    // each toleration is copied into every allocation result.
    const TOLERATIONS_MAX: usize = 16;
    // Builds an `Alternative` from a device request's `exactly` or from a subrequest. It is a macro because those are
    // two types with the same fields.
    macro_rules! alternative {
        ($name:expr, $source:expr, $admin_access:expr) => {{
            let name = $name;
            let source = $source;
            let (class, selectors) = selectors(
                devices,
                &source.device_class_name,
                &source.selectors,
                compiler,
            )
            .map_err(|error| format!("request {name}: {error}"))?;
            if source.tolerations.iter().flatten().count() > TOLERATIONS_MAX {
                return Err(format!(
                    "request {name}: more than {TOLERATIONS_MAX} tolerations"
                ));
            }
            // Validation leaves the count at 0 exactly when the mode is `All`.
            let count = source.count.filter(|count| *count > 0);
            Alternative {
                claim,
                class,
                selectors,
                count: count.and_then(|count| count.try_into().ok()),
                admin_access: $admin_access,
                tolerations: source.tolerations.as_deref().unwrap_or_default(),
                capacity: source.capacity.as_ref().and_then(|it| it.requests.as_ref()),
                constraints: constraints(spec, &name),
                name,
            }
        }};
    }
    let mut all = Vec::new();
    if let Some(exactly) = &request.exactly {
        let admin_access = exactly.admin_access == Some(true);
        all.push(alternative!(request.name.clone(), exactly, admin_access));
    }
    for listed in request.first_available.iter().flatten() {
        let name = format!("{}/{}", request.name, listed.name);
        all.push(alternative!(name, listed, false));
    }
    Ok(all)
}

fn selectors<'d>(
    devices: &'d Devices,
    class: &str,
    own: &Option<Vec<DeviceSelector>>,
    compiler: &mut Compiler,
) -> Result<(&'d DeviceClass, Vec<Selector>), String> {
    let class = devices
        .classes
        .get(class)
        .ok_or_else(|| format!("device class {class} does not exist"))?;
    let lists = class.spec.iter().flat_map(|it| &it.selectors).chain(own);
    let sources = lists.flatten().filter_map(|selector| selector.cel.as_ref());
    let compiled = sources.map(|cel| compiler.compile(&cel.expression));
    Ok((class, compiled.collect::<Result<_, _>>()?))
}

fn constraints<'d>(spec: &'d DeviceClaim, request: &str) -> Vec<Constraint<'d>> {
    let all = spec.constraints.iter().flatten().enumerate();
    let covering = all.filter(|(_, it)| covers(&it.requests, request));
    let compiled = covering.filter_map(|(position, constraint)| {
        Some(Constraint {
            position,
            attribute: constraint
                .match_attribute
                .as_deref()
                .or(constraint.distinct_attribute.as_deref())?,
            distinct: constraint.match_attribute.is_none(),
        })
    });
    compiled.collect()
}

/// Builds a claim's `status.allocation` from the devices picked for it. The timestamp and the share IDs are left empty,
/// and the scheduler's I/O layer (`shell`) fills them in.
pub(super) fn allocation_of(
    spec: Option<&DeviceClaim>,
    picks: &[Pick<'_>],
    node: &str,
) -> AllocationResult {
    let devices = DeviceAllocationResult {
        results: non_empty(picks.iter().map(result_of).collect()),
        config: non_empty(configuration(spec, picks)),
    };
    AllocationResult {
        devices: Some(devices),
        node_selector: node_selector(picks, node),
        ..Default::default()
    }
}

fn result_of(pick: &Pick<'_>) -> DeviceRequestAllocationResult {
    let alternative = pick.alternative;
    let device = pick.candidate.device;
    let skipped = pick.candidate.slice.skip_node_operations.clone();
    let share = pick.share.iter().flat_map(|share| share.iter());
    let consumed = ResourceList::from_iter(
        share.map(|(name, it)| ((*name).to_owned(), Quantity(it.to_string()))),
    );
    DeviceRequestAllocationResult {
        request: alternative.name.clone(),
        driver: pick.candidate.slice.driver.clone(),
        pool: pick.candidate.slice.pool.name.clone(),
        device: device.name.clone(),
        admin_access: alternative.admin_access.then_some(true),
        tolerations: non_empty(alternative.tolerations.to_vec()),
        binding_conditions: device.binding_conditions.clone().and_then(non_empty),
        binding_failure_conditions: device
            .binding_failure_conditions
            .clone()
            .and_then(non_empty),
        share_id: pick.share.as_ref().map(|_| String::new()),
        consumed_capacity: Some(consumed).filter(|it| !it.is_empty()),
        skip_node_operations: skipped.and_then(non_empty),
    }
}

/// Collects the device configuration for an allocation. The configuration of the DeviceClasses comes first, so that the
/// claim's own can override it.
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
        let configs = class.spec.iter().flat_map(|it| &it.config).flatten();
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

/// The node selector for an allocation, which matches the nodes that reach all picked devices. `None` means all nodes.
/// Only selectors with a single term can be combined, so any other selector ties the claim to `node`, as a node-local
/// device does.
fn node_selector(picks: &[Pick<'_>], node: &str) -> Option<NodeSelector> {
    let mut labels = Vec::new();
    let mut fields = Vec::new();
    let candidates = || picks.iter().map(|pick| pick.candidate);
    let selectors = candidates().filter_map(|candidate| {
        candidate
            .slice
            .node_selector
            .as_ref()
            .or(candidate.device.node_selector.as_ref())
    });
    let mut selectors = Vec::from_iter(selectors);
    selectors.dedup();
    let is_local = candidates().any(|candidate| {
        candidate.slice.node_name.is_some()
            || candidate.device.node_name.is_some()
            || candidate.device.binds_to_node == Some(true)
    });
    if is_local || selectors.iter().any(|it| it.node_selector_terms.len() != 1) {
        fields.push(NodeSelectorRequirement {
            key: NAME_FIELD.to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![node.to_owned()]),
        });
    } else {
        for term in selectors.iter().flat_map(|it| &it.node_selector_terms) {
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

/// Whether the request names in `references`, from a constraint or a configuration, include `request`. An empty list
/// covers all requests.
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
