//! Checks the names in the managedFields that a client sends, as upstream's `ValidateManagedFields` does.
//!
//! Invariant: names that the stored object has are accepted, so that it can still be updated.

use std::collections::BTreeSet;

use corten_json::Value;

use super::Managers;
use crate::field::{FieldError, Path};
use crate::json::Get;

/// Maximum length of a field manager's name, in bytes.
pub const MANAGER_MAX: usize = 128;
/// Maximum length of an entry's subresource, in bytes.
const SUBRESOURCE_MAX: usize = 256;

/// What is wrong with the name of a field manager.
pub fn manager_error(path: &Path<'_>, name: &str) -> Option<FieldError> {
    if name.len() > MANAGER_MAX {
        return Some(FieldError::too_long(path, MANAGER_MAX));
    }
    name.contains(|c: char| c.is_control() || (c.is_whitespace() && c != ' '))
        .then(|| FieldError::invalid(path, name, "must have printable characters only"))
}

/// The errors of the list `given`, which an update of `live` has sent.
pub fn validate_given(given: &Value, live: &Value) -> Vec<FieldError> {
    let stored = live.at("metadata").list("managedFields");
    let stored = BTreeSet::from_iter(stored.iter().map(names));
    let (path, mut errors) = (Path::new("metadata.managedFields"), Vec::new());
    for (index, entry) in given.as_array().into_iter().flatten().enumerate() {
        let (at, (manager, subresource)) = (path.index(index), names(entry));
        if stored.contains(&(manager, subresource)) {
            continue;
        }
        errors.extend(manager_error(&at.child("manager"), manager));
        if subresource.len() > SUBRESOURCE_MAX {
            errors.push(FieldError::too_long(
                &at.child("subresource"),
                SUBRESOURCE_MAX,
            ));
        }
    }
    // A malformed list is ignored, and not refused.
    if !errors.is_empty() && Managers::read(given).is_none() {
        errors.clear();
    }
    errors
}

fn names(entry: &Value) -> (&str, &str) {
    (entry.text("manager"), entry.text("subresource"))
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;

    #[test]
    fn names_are_limited_unless_they_are_stored() {
        for (manager, subresource, errors) in [(128, 256, 0), (129, 0, 1), (1, 257, 1)] {
            let (manager, subresource) = ("m".repeat(manager), "s".repeat(subresource));
            let given = json!([{"manager": manager, "subresource": subresource, "operation": "Apply", "fieldsV1": {}}]);
            assert_eq!(validate_given(&given, &Value::Null).len(), errors);
            let live = json!({"metadata": {"managedFields": given.clone()}});
            assert!(validate_given(&given, &live).is_empty());
        }
    }
}
