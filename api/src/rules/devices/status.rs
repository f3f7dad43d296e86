//! What an update changes in the `status` of a ResourceClaim. The scheduler's part and each driver's need their own rights.

use std::collections::BTreeSet;

use corten_json::Value;

use crate::json::{Get, same};
use crate::rules::node_affinity::NAME_FIELD;

/// Whether the allocation or the consumers differ. An empty allocation is one too.
pub fn changes_binding(new: &Value, old: &Value) -> bool {
    new.has("allocation") != old.has("allocation")
        || ["allocation", "reservedFor"]
            .iter()
            .any(|key| !same(new.at(key), old.at(key)))
}

/// The drivers with an entry in `devices` that is added, changed or removed. The entries go with the allocation.
pub fn changed_drivers<'a>(new: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    if !new.has("allocation") {
        return BTreeSet::new();
    }
    let only_in = |one: &'a Value, other: &'a Value| {
        let is_kept = move |entry: &Value| other.list("devices").iter().any(|it| same(it, entry));
        one.list("devices")
            .iter()
            .filter(move |entry| !is_kept(entry))
    };
    only_in(new, old)
        .chain(only_in(old, new))
        .map(|it| it.text("driver"))
        .collect()
}

/// The node to which the allocation is tied by name.
pub fn allocated_node(status: &Value) -> Option<&str> {
    fn only(list: &[Value]) -> Option<&Value> {
        list.first().filter(|_| list.len() == 1)
    }
    let term = only(
        status
            .at("allocation")
            .at("nodeSelector")
            .list("nodeSelectorTerms"),
    )?;
    let field = only(term.list("matchFields"))?;
    let by_name = term.is_empty_at("matchExpressions")
        && field.text("key") == NAME_FIELD
        && field.text("operator") == "In";
    only(field.list("values"))?.as_str().filter(|_| by_name)
}
