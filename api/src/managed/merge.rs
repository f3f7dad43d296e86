//! A manager's wishes laid over the live object: structs and maps merge by key, lists as the schema says.
//!
//! Order of lists: what is wished for stands in the wishes' order; the rest keeps its order, and comes before what it stood
//! before, and before what is new. Invariant:
//! nothing of the live object is lost that the wishes do not speak of.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use super::compare::is_bare;
use super::set::Element;
use super::walk::{View, is_leaf};

/// The live value with the wishes over it.
pub(super) fn merge(view: View, live: Value, config: &Value) -> Value {
    // Of what merges, a null takes nothing away.
    if config.is_null() && !is_leaf(view, &live) && !is_bare(Some(&live)) {
        return live;
    }
    if is_leaf(view, &live) || is_leaf(view, config) {
        return config.clone();
    }
    match (live, config) {
        (Value::Object(live), Value::Object(config)) => Value::Object(maps(view, live, config)),
        (Value::Array(live), Value::Array(config)) => Value::Array(lists(view, live, config)),
        (_, config) => config.clone(),
    }
}

fn maps(
    view: View,
    mut live: Map<String, Value>,
    config: &Map<String, Value>,
) -> Map<String, Value> {
    for (name, desired) in config {
        let merged = match live.get_mut(name).map(Value::take) {
            Some(present) => merge(view.child(name), present, desired),
            None => desired.clone(),
        };
        live.insert(name.clone(), merged);
    }
    live
}

/// Where an item of the wishes stands in the live list.
#[derive(Clone, Copy)]
struct LivePosition {
    at: usize,
    /// Whether no other item there is told apart by the same.
    alone: bool,
}

fn lists(view: View, live: Vec<Value>, config: &[Value]) -> Vec<Value> {
    let elements: Vec<_> = live.iter().map(|item| view.element(item)).collect();
    let mut live_positions: HashMap<&Element, LivePosition> = HashMap::new();
    for (at, element) in elements.iter().enumerate() {
        if let Some(element) = element {
            let known = live_positions.entry(element);
            known
                .and_modify(|place| place.alone = false)
                .or_insert(LivePosition { at, alone: true });
        }
    }
    let applied_keys: Vec<_> = config.iter().map(|item| view.element(item)).collect();
    let places = applied_keys
        .iter()
        .map(|element| live_positions.get(element.as_ref()?));
    let places: Vec<Option<LivePosition>> = places.map(Option::<&LivePosition>::copied).collect();
    let applied_keys: HashSet<&Element> = applied_keys.iter().flatten().collect();
    let is_free = |at: usize| {
        elements[at]
            .as_ref()
            .is_none_or(|it| !applied_keys.contains(it))
    };
    // For each wish the place of the first one from there on that has one.
    let mut next: Vec<Option<usize>> = places.iter().map(|place| place.map(|it| it.at)).collect();
    for at in (1..next.len()).rev() {
        next[at - 1] = next[at - 1].or(next[at]);
    }
    let mut live: Vec<Option<Value>> = live.into_iter().map(Some).collect();
    let mut out = Vec::with_capacity(live.len() + config.len());
    // Live items up to here have found their place.
    let mut done = 0;
    for ((desired, place), next) in config.iter().zip(&places).zip(next) {
        let stop = next.filter(|next| *next >= done).unwrap_or(live.len());
        for free in (done..stop).filter(|at| is_free(*at)) {
            out.extend(live[free].take());
        }
        done = stop;
        // Several that are the same give way to the wish together: nobody could say which of them it means.
        let present = place.filter(|place| place.alone);
        out.push(match present.and_then(|place| live[place.at].take()) {
            Some(present) => merge(view.item(), present, desired),
            None => desired.clone(),
        });
    }
    for free in (done..live.len()).filter(|at| is_free(*at)) {
        out.extend(live[free].take());
    }
    out
}
