//! Placing endpoints into slices with few writes. Pure. Invariant: after the writes each endpoint stands in exactly one
//! slice, and no slice holds more than `MAX_ENDPOINTS`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};

use super::endpoint::Group;

/// Endpoints of one slice: upstream's limit, which keeps an update of a large Service small.
pub(super) const MAX_ENDPOINTS: usize = 100;

/// Writes, in terms of slices. Slices to create have no name yet.
#[derive(Debug, Default)]
pub(super) struct Placed {
    /// All slices that stay, changed or not.
    pub(super) updates: Vec<EndpointSlice>,
    pub(super) creates: Vec<EndpointSlice>,
    pub(super) deletes: Vec<EndpointSlice>,
}

/// A port's name, number, protocol and application protocol, with the API's defaults.
type Port = (String, Option<i32>, String, Option<String>);
/// What a group and its slices have in common: the address family and the ports.
type Shape = (String, Vec<Port>);

/// Places the groups into the slices that exist.
pub(super) fn place(groups: Vec<Group>, existing: Vec<EndpointSlice>) -> Placed {
    let mut by_shape: BTreeMap<Shape, Vec<EndpointSlice>> = BTreeMap::new();
    for slice in existing {
        let ports = slice.ports.as_deref().unwrap_or_default();
        let key = shape(&slice.address_type, ports);
        by_shape.entry(key).or_default().push(slice);
    }
    let mut placed = Placed::default();
    for group in groups {
        let mine = by_shape.remove(&shape(&group.family, &group.ports));
        place_group(group, mine.unwrap_or_default(), &mut placed);
    }
    placed.deletes.extend(by_shape.into_values().flatten());
    reuse(&mut placed);
    placed
}

fn shape(family: &str, ports: &[EndpointPort]) -> Shape {
    let ports = ports.iter().cloned().map(|it| {
        let protocol = it.protocol.unwrap_or_else(|| "TCP".to_owned());
        (
            it.name.unwrap_or_default(),
            it.port,
            protocol,
            it.app_protocol,
        )
    });
    (family.to_owned(), ports.collect())
}

fn place_group(group: Group, slices: Vec<EndpointSlice>, placed: &mut Placed) {
    let is_empty = group.endpoints.is_empty();
    let mut changed = Vec::new();
    let mut same = Vec::new();
    let positions = positions(&group.endpoints, &slices);
    let mut wanted: Vec<_> = group.endpoints.into_iter().map(Some).collect();
    for (mut slice, positions) in slices.into_iter().zip(positions) {
        let endpoints = positions.into_iter().filter_map(|at| wanted[at].take());
        let endpoints: Vec<_> = endpoints.collect();
        // `null` and `[]` are the same, and no reason to write.
        if held(&slice) == endpoints {
            same.push(slice)
        } else {
            slice.endpoints = Some(endpoints);
            changed.push(slice)
        }
    }
    let mut missing: VecDeque<_> = wanted.into_iter().flatten().collect();
    // Slices that are written anyway take the new ones first; then the fullest that has room for all that is left.
    for slice in &mut changed {
        fill(slice, &mut missing);
    }
    if !missing.is_empty() && missing.len() < MAX_ENDPOINTS {
        let room = |slice: &EndpointSlice| MAX_ENDPOINTS.saturating_sub(held(slice).len());
        let fitting = same.iter_mut().filter(|slice| room(slice) >= missing.len());
        if let Some(slice) = fitting.min_by_key(|slice| MAX_ENDPOINTS - held(slice).len()) {
            fill(slice, &mut missing);
        }
    }
    let mut kept: Vec<EndpointSlice> = Vec::new();
    for slice in same.into_iter().chain(changed) {
        // One empty slice stays when the whole group is empty.
        if held(&slice).is_empty() && !(is_empty && kept.is_empty()) {
            placed.deletes.push(slice);
        } else {
            kept.push(slice);
        }
    }
    if is_empty && kept.is_empty() {
        placed
            .creates
            .push(new_slice(&group.family, &group.ports, Vec::new()));
    }
    placed.updates.append(&mut kept);
    while !missing.is_empty() {
        let some = missing.drain(..missing.len().min(MAX_ENDPOINTS)).collect();
        placed
            .creates
            .push(new_slice(&group.family, &group.ports, some));
    }
}

/// For each slice, where its endpoints are in `wanted`. No position is given twice, so duplicates are dropped.
fn positions<'a>(wanted: &'a [Endpoint], slices: &'a [EndpointSlice]) -> Vec<Vec<usize>> {
    let identity = |endpoint: &'a Endpoint| (&endpoint.addresses, uid(endpoint));
    let mut unplaced: BTreeSet<_> = wanted.iter().map(identity).zip(0..).collect();
    let mut take = |held: &'a Endpoint| {
        let held = identity(held);
        let found = *unplaced.range((held, 0)..(held, usize::MAX)).next()?;
        unplaced.remove(&found);
        Some(found.1)
    };
    slices
        .iter()
        .map(|slice| {
            slice
                .endpoints
                .iter()
                .flatten()
                .filter_map(&mut take)
                .collect()
        })
        .collect()
}

fn held(slice: &EndpointSlice) -> &[Endpoint] {
    slice.endpoints.as_deref().unwrap_or_default()
}

fn uid(endpoint: &Endpoint) -> Option<&str> {
    endpoint.target_ref.as_ref()?.uid.as_deref()
}

fn fill(slice: &mut EndpointSlice, missing: &mut VecDeque<Endpoint>) {
    let room = MAX_ENDPOINTS.saturating_sub(held(slice).len());
    slice
        .endpoints
        .get_or_insert_default()
        .extend(missing.drain(..missing.len().min(room)));
}

fn new_slice(family: &str, ports: &[EndpointPort], endpoints: Vec<Endpoint>) -> EndpointSlice {
    EndpointSlice {
        address_type: family.to_owned(),
        endpoints: Some(endpoints),
        ports: Some(ports.to_vec()),
        ..EndpointSlice::default()
    }
}

/// Turns a delete and a create into one update.
fn reuse(placed: &mut Placed) {
    let mut spare: BTreeMap<String, VecDeque<EndpointSlice>> = BTreeMap::new();
    for old in std::mem::take(&mut placed.deletes) {
        let family = old.address_type.clone();
        spare.entry(family).or_default().push_back(old);
    }
    for slice in std::mem::take(&mut placed.creates) {
        let of_family = spare.get_mut(&slice.address_type);
        match of_family.and_then(VecDeque::pop_front) {
            Some(mut old) => {
                (old.endpoints, old.ports) = (slice.endpoints, slice.ports);
                placed.updates.push(old);
            }
            None => placed.creates.push(slice),
        }
    }
    placed.deletes.extend(spare.into_values().flatten());
}
