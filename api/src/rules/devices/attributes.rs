//! The names of a device's attributes and capacities, and the attribute values that a claim's constraints compare. A
//! driver may leave its own domain out of a name, so `model` and `gpu.example.com/model` can mean the same.

use std::collections::BTreeMap;

use k8s_openapi::api::resource::v1::{Device, DeviceAttribute};

/// The attributes of one device by their fully qualified names, in the form that the constraints `matchAttribute` and
/// `distinctAttribute` compare.
#[derive(Clone, Debug)]
pub struct Attributes(BTreeMap<String, Vec<Scalar>>);

/// One value of a device attribute. Values of different types are never equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scalar {
    /// The attribute's `int`, or an item of its `ints`.
    Int(i64),
    /// The attribute's `bool`, or an item of its `bools`.
    Bool(bool),
    /// The attribute's `string`, or an item of its `strings`.
    String(String),
    /// A semantic version without its build metadata, which does not count when versions are compared.
    Version(String),
}

impl Attributes {
    /// Collects the attributes of a device from a valid ResourceSlice of `driver`.
    pub fn new(driver: &str, device: &Device) -> Self {
        let mut by_name = BTreeMap::new();
        for (name, attribute) in effective(driver, device.attributes.as_ref()) {
            let (domain, name) = name.split_once('/').unwrap_or((driver, name));
            by_name.insert(format!("{domain}/{name}"), scalars(attribute));
        }
        Self(by_name)
    }

    /// The values of the attribute with the fully qualified `name`, sorted. An attribute that is not a list has one
    /// value, and an attribute that the device does not have has none.
    pub fn values(&self, name: &str) -> &[Scalar] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }
}

/// The name of an attribute or capacity without its domain, if that domain is `driver`. Any other name is unchanged.
pub fn short_name<'n>(driver: &str, name: &'n str) -> &'n str {
    match name.split_once('/') {
        Some((domain, short)) if domain == driver => short,
        _ => name,
    }
}

/// The entries that count among the attributes or capacities of a device of `driver`. If the device has a name both with
/// and without the driver's domain, only the entry with the domain counts.
pub(super) fn effective<'d, T>(
    driver: &str,
    entries: Option<&'d BTreeMap<String, T>>,
) -> Vec<(&'d str, &'d T)> {
    let Some(entries) = entries else {
        return Vec::new();
    };
    let counts = |name: &str| !entries.contains_key(&format!("{driver}/{name}"));
    let named = entries.iter().map(|(name, entry)| (name.as_str(), entry));
    named.filter(|(name, _)| counts(name)).collect()
}

fn scalars(attribute: &DeviceAttribute) -> Vec<Scalar> {
    fn both<'a, T: Clone>(one: &'a Option<T>, list: &'a Option<Vec<T>>) -> impl Iterator<Item = T> {
        one.iter().chain(list.iter().flatten()).cloned()
    }
    let version = |mut text: String| {
        text.truncate(text.find('+').unwrap_or(text.len()));
        Scalar::Version(text)
    };
    let mut values = Vec::new();
    values.extend(both(&attribute.int, &attribute.ints).map(Scalar::Int));
    values.extend(both(&attribute.bool, &attribute.bools).map(Scalar::Bool));
    values.extend(both(&attribute.string, &attribute.strings).map(Scalar::String));
    values.extend(both(&attribute.version, &attribute.versions).map(version));
    values.sort();
    values
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::typed;

    #[test]
    fn the_qualified_name_wins_and_versions_lose_their_build_metadata() {
        let device = typed(&json!({"name": "a", "attributes": {
            "zone": {"int": 9}, "d.io/zone": {"ints": [2, 1]}, "firmware": {"version": "1.0.0+abc"}}}));
        let attributes = Attributes::new("d.io", &device);
        let zones = [Scalar::Int(1), Scalar::Int(2)];
        assert_eq!(attributes.values("d.io/zone"), zones);
        let firmware = [Scalar::Version("1.0.0".to_owned())];
        assert_eq!(attributes.values("d.io/firmware"), firmware);
        assert!(attributes.values("e.io/zone").is_empty());
    }
}
