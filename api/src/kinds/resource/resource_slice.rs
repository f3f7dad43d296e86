//! ResourceSlice: a part of a driver's pool of devices, which are available on one node or on many.

mod counters;
mod device;
mod nodes;
mod request_policy;

use corten_json::Value;
use jiff::Timestamp;

use self::device::{is_large, validate_device};
use super::checks::{bounded, pool_name, skipped_operations, unique};
use super::taints::default_time;
use crate::field::{Errors, Path};
use crate::json::{Get, default_to, items_at, object_at};
use crate::kinds::storage::validate_driver_name;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, Fields, Generation, KindProperties, Request, ResourceDescriptor, Strategy, duration,
    immutable,
};

/// `resourceslices` of resource.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "resource.k8s.io",
    version: "v1",
    kind: "ResourceSlice",
    list_kind: "ResourceSliceList",
    resource: "resourceslices",
    singular: "resourceslice",
    short_names: &[],
    categories: &[],
    namespaced: false,
    storage_prefix: "resourceslices",
    subresources: &[],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text("Node", "The node that has the devices."),
        Column::text("Driver", "The driver they need."),
        Column::text("Pool", "The pool they belong to."),
        Column::AGE,
    ],
    strategy: &ResourceSlice,
};

const DEVICES_MAX: usize = 128;
/// The maximum number of devices in a ResourceSlice if any of its devices has taints, list attributes or counters,
/// which take much space.
const LARGE_DEVICES_MAX: usize = 64;

struct ResourceSlice;

static PROPERTIES: KindProperties = KindProperties {
    generation: Generation::Spec,
    ..KindProperties::CLUSTER
};

impl Strategy for ResourceSlice {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn default(&self, object: &mut Value) {
        if let Some(pool) = object_at(object, "spec").and_then(|spec| object_at(spec, "pool")) {
            default_to(pool, "generation", 0);
        }
    }

    fn record_request(&self, new: &mut Value, _old: Option<&Value>, request: &Request<'_>) {
        let devices = new
            .get_mut("spec")
            .into_iter()
            .flat_map(|spec| items_at(spec, "devices"));
        for taint in devices.flat_map(|device| items_at(device, "taints")) {
            default_time(taint, request.now);
        }
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate_spec(object.at("spec"), &Value::Null, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        let path = Path::new("spec");
        let new = new.at("spec");
        let old = old.at("spec");
        validate_spec(new, old, errors);
        let name = new.at("pool").at("name");
        let before = old.at("pool").at("name");
        immutable(name, before, &path.child("pool").child("name"), errors);
        for key in ["driver", "nodeName"] {
            immutable(new.at(key), old.at(key), &path.child(key), errors);
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let driver = object.at("spec").text("driver");
        if driver == driver.to_lowercase() {
            return Vec::new();
        }
        vec![format!(
            "spec.driver: driver names should be lowercase; {driver:?} contains uppercase characters"
        )]
    }

    fn add_fields<'a>(&self, object: &'a Value, fields: &mut Fields<'a>) {
        let spec = object.at("spec");
        fields.add("spec.nodeName", spec.text("nodeName"));
        fields.add("spec.driver", spec.text("driver"));
        fields.add("spec.pool.name", spec.at("pool").text("name"));
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        let spec = object.at("spec");
        vec![
            meta.text("name").into(),
            spec.text("nodeName").into(),
            spec.text("driver").into(),
            spec.at("pool").text("name").into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
        ]
    }
}

/// Validates the spec of a ResourceSlice. `old` is the stored spec, or null for a new slice. The lists of devices and of
/// counters are validated only if they differ from the stored ones, which may have passed more lenient rules.
fn validate_spec(spec: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("spec");
    let is_changed = |key: &str| spec.at(key) != old.at(key);
    validate_driver_name(spec.text("driver"), &path.child("driver"), errors);
    pool(spec.at("pool"), &path.child("pool"), errors);
    nodes::validate_for_slice(spec, &path, errors);
    if !spec.is_empty_at("sharedCounters") && !spec.is_empty_at("devices") {
        let detail = "only one of `sharedCounters` or `devices` is allowed";
        errors.invalid(&path, "", detail);
    }
    let at = path.child("devices");
    if is_changed("devices") {
        validate_devices(spec.list("devices"), &at, errors);
    }
    if is_changed("devices") || is_changed("perDeviceNodeSelection") {
        for (i, device) in spec.list("devices").iter().enumerate() {
            nodes::validate_for_device(spec, device, &at.index(i), errors);
        }
    }
    if is_changed("sharedCounters") {
        counters::SETS.validate(spec, &path, errors);
    }
    skipped_operations(spec, &path, errors);
}

fn validate_devices(devices: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let max = if devices.iter().any(is_large) {
        LARGE_DEVICES_MAX
    } else {
        DEVICES_MAX
    };
    let devices = bounded(devices, max, path, errors);
    for (i, device) in devices.iter().enumerate() {
        validate_device(device, &path.index(i), errors);
    }
    let names = devices.iter().map(|device| device.text("name"));
    unique(names, path, errors);
}

fn pool(pool: &Value, path: &Path<'_>, errors: &mut Errors) {
    pool_name(pool.text("name"), &path.child("name"), errors);
    let slices = pool.int("resourceSliceCount").unwrap_or(0);
    if slices <= 0 {
        let at = path.child("resourceSliceCount");
        errors.invalid(&at, slices, "must be greater than zero");
    }
    if let Some(generation) = pool.int("generation").filter(|number| *number < 0) {
        let detail = "must be greater than or equal to zero";
        errors.invalid(&path.child("generation"), generation, detail);
    }
}

#[cfg(test)]
mod tests {

    use corten_json::json;

    use super::*;
    use crate::field::errors::testing::{create, update, with};

    fn slice() -> Value {
        let device = json!({"name": "gpu-0", "attributes": {"model": {"string": "a"}, "rev": {"version": "1.0.0-rc.1"}},
                            "capacity": {"memory": {"value": "8Gi"}}});
        json!({"metadata": {"name": "s"}, "spec": {"driver": "gpu.example.com", "nodeName": "n",
               "pool": {"name": "n", "generation": 1, "resourceSliceCount": 1}, "devices": [device]}})
    }

    #[test]
    fn invalid_fields_are_reported() {
        let none: Vec<String> = vec![];
        assert_eq!(create(&ResourceSlice, slice()), none);
        let one = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
        let cases = [
            (
                "/spec/nodeName",
                Value::Null,
                format!("spec: Required value: {one}"),
            ),
            (
                "/spec/allNodes",
                json!(true),
                format!(
                    "spec: Invalid value: \"{{`nodeName`, `allNodes`}}\": {one}, but multiple fields are set"
                ),
            ),
            (
                "/spec/pool/resourceSliceCount",
                json!(0),
                "spec.pool.resourceSliceCount: Invalid value: 0: must be greater than zero".to_owned(),
            ),
            (
                "/spec/devices/0/attributes",
                json!({"a": {"bool": true, "int": 1}}),
                "spec.devices[0].attributes[a]: Invalid value: \"{int, bool}\": must specify exactly one of: `int`, \
                 `bool`, `string`, `version`, `ints`, `bools`, `strings`, `versions`"
                    .to_owned(),
            ),
            (
                "/spec/devices/0/attributes",
                json!({"a": {"version": "1.0"}}),
                "spec.devices[0].attributes[a].version: Invalid value: \"1.0\": must be a string compatible with \
                 semver.org spec 2.0.0, with at most 18 digits in numbers"
                    .to_owned(),
            ),
        ];
        for (pointer, value, expected) in cases {
            let found = create(&ResourceSlice, with(slice(), pointer, value));
            assert_eq!(found, [expected], "{pointer}");
        }
        let mut twice = slice();
        let device = twice["spec"]["devices"][0].clone();
        twice["spec"]["devices"] = json!([device, device]);
        assert_eq!(
            create(&ResourceSlice, twice),
            ["spec.devices[1]: Duplicate value: \"gpu-0\""]
        );
    }

    #[test]
    fn identifying_fields_are_immutable() {
        let new = with(slice(), "/spec/pool/name", json!("m"));
        let new = with(new, "/spec/driver", json!("other"));
        assert_eq!(
            update(&ResourceSlice, new, slice()),
            [
                "spec.pool.name: Invalid value: \"m\": field is immutable",
                "spec.driver: Invalid value: \"other\": field is immutable",
            ]
        );
    }

    #[test]
    fn rows_and_fields() {
        let object = slice();
        let row = ResourceSlice.row(&object, Timestamp::UNIX_EPOCH);
        let cells = json!(["s", "n", "gpu.example.com", "n", "<unknown>"]);
        assert_eq!(Value::Array(row), cells);
        let fields = Fields::of(&ResourceSlice, &object);
        assert_eq!(fields.get("spec.nodeName"), Some("n"));
        assert_eq!(fields.get("spec.driver"), Some("gpu.example.com"));
        assert_eq!(fields.get("spec.pool.name"), Some("n"));
        let upper = with(slice(), "/spec/driver", json!("GPU"));
        assert_eq!(ResourceSlice.warnings(&upper).len(), 1);
    }
}
