//! CEL device selectors. They see one variable, `device`, with `driver`, `allowMultipleAllocations`,
//! `attributes[domain][name]` and `capacity[domain][name]`. An unknown domain is an empty map; an unknown name is an error.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use corten_cel::{Bindings, Budget, Decl, Env, PER_CALL_LIMIT, Program, Type, Value};
use k8s_openapi::api::resource::v1::{Device, DeviceAttribute};

use super::attributes::effective;
use crate::features::Feature;
use crate::level::ApiLevel;

/// The maximum length of a driver name or attribute domain in a ResourceSlice. It is one of the size limits that bound
/// the estimated cost of a CEL device selector.
const DOMAIN_BYTES_MAX: u64 = 63;
const NAME_BYTES_MAX: u64 = 32;
const VALUE_BYTES_MAX: u64 = 64;
const ENTRIES_MAX: u64 = 32;
/// The memory for the compiled CEL device selectors of one ResourceClaim, DeviceClass or pod together. It has room for
/// about 2,000 ordinary regular expressions.
///
/// Beyond this limit, the claim or class is rejected with 422, and a pod stays Pending.
///
/// That many regular expressions take a second to compile.
const COMPILED_BYTES_MAX: usize = 64 << 20;
/// A rough estimate of the memory that a CEL syntax tree takes for each byte of its source.
const BYTES_PER_SOURCE_BYTE: usize = 32;

static ENVS: LazyLock<[Env; ApiLevel::ALL.len()]> =
    LazyLock::new(|| ApiLevel::ALL.map(environment));

fn environment(level: ApiLevel) -> Env {
    let string = |max| Decl::string().with_max_size(max);
    let map = |key_max, value| Decl::keyed_map(string(key_max), value).with_max_size(ENTRIES_MAX);
    let by_domain = |value| map(DOMAIN_BYTES_MAX, map(NAME_BYTES_MAX, value));
    let mut fields = vec![
        ("driver", string(DOMAIN_BYTES_MAX)),
        (
            "attributes",
            by_domain(Decl::of(attribute_type(level)).with_max_size(VALUE_BYTES_MAX)),
        ),
        ("capacity", by_domain(Decl::quantity())),
    ];
    if Feature::DRAConsumableCapacity.is_on(level) {
        fields.push(("allowMultipleAllocations", Decl::bool()));
    }
    Env::new()
        .with_bind()
        .variable("device", Decl::object("kubernetes.DRADevice", fields))
}

/// The static type of a device attribute. A selector may have this type as its result type.
fn attribute_type(level: ApiLevel) -> Type {
    if Feature::DRAListTypeAttributes.is_on(level) {
        Type::Dyn
    } else {
        Type::Any
    }
}

/// A compiled CEL device selector.
#[derive(Clone, Debug)]
pub struct Selector(Program);

/// A device, converted to the CEL value that selectors see as `device`.
#[derive(Clone, Debug)]
pub struct Selectable(Value<'static>);

/// Compiles the CEL device selectors of one ResourceClaim, DeviceClass or pod. These selectors are kept in memory
/// together, so they share one memory limit.
#[derive(Debug)]
pub struct Compiler {
    level: ApiLevel,
    bytes_left: usize,
}

impl Compiler {
    /// Creates a compiler for CEL device selectors at the API level `level`. Selectors that are already stored should
    /// be compiled at the latest level.
    pub fn new(level: ApiLevel) -> Self {
        Self {
            level,
            bytes_left: COMPILED_BYTES_MAX,
        }
    }

    /// Compiles a CEL device selector, and counts its size against the shared memory limit. The error is the detail
    /// text for a validation error.
    pub fn compile(&mut self, expression: &str) -> Result<Selector, String> {
        let too_large = || "the selectors are too large together".to_owned();
        let left = self
            .bytes_left
            .checked_sub(expression.len() * BYTES_PER_SOURCE_BYTE);
        self.bytes_left = left.ok_or_else(too_large)?;
        let program = ENVS[self.level.index()].compile_within(expression, &mut self.bytes_left);
        let program = program.map_err(|error| match self.bytes_left {
            0 => too_large(),
            _ => format!("compilation failed: {error}"),
        })?;
        match program.result_type() {
            Type::Bool => Ok(Selector(program)),
            found if *found == attribute_type(self.level) => Ok(Selector(program)),
            other => Err(format!(
                "must evaluate to bool or the unknown type, not {other}"
            )),
        }
    }
}

impl Selector {
    /// Whether the estimated cost of evaluating this CEL selector exceeds the limit for a new selector.
    pub fn is_too_expensive(&self) -> bool {
        self.0.estimated_cost() > PER_CALL_LIMIT
    }

    /// Evaluates the CEL selector for a device, and charges the cost to `budget`. An error must abort the allocation:
    /// it does not mean "no match".
    pub fn matches(&self, device: &Selectable, budget: &mut Budget) -> Result<bool, String> {
        let bindings = Bindings::new().value("device", device.0.clone());
        let result = self
            .0
            .eval(&bindings, budget)
            // Truncate the error, because it may quote a value of any size and is written to the pod's status.
            .map_err(|error| format!("{:.512}", error.to_string()))?;
        result.as_bool().ok_or_else(|| {
            format!(
                "CEL result of type {} could not be converted to bool",
                result.type_name()
            )
        })
    }
}

impl Selectable {
    /// Converts a device from a valid ResourceSlice of `driver` into the CEL value that selectors see.
    pub fn new(driver: &str, device: &Device) -> Selectable {
        let attributes = by_domain(driver, &device.attributes, attribute_value);
        let capacity = by_domain(driver, &device.capacity, |capacity| {
            Value::quantity(&capacity.value.0).ok()
        });
        Selectable(Value::map(
            [
                ("driver", driver.into()),
                ("attributes", attributes),
                ("capacity", capacity),
                (
                    "allowMultipleAllocations",
                    Value::Bool(super::capacity::is_shared(device)),
                ),
            ],
            None,
        ))
    }
}

/// Converts a device attribute into a CEL value, which is a list for a list attribute. `None` if it has no valid value.
fn attribute_value(attribute: &DeviceAttribute) -> Option<Value<'static>> {
    fn convert<T>(
        one: &Option<T>,
        list: &Option<Vec<T>>,
        to_value: fn(&T) -> Option<Value<'static>>,
    ) -> Option<Value<'static>> {
        match one {
            Some(value) => to_value(value),
            None => list.as_ref()?.iter().map(to_value).collect(),
        }
    }
    let int = convert(&attribute.int, &attribute.ints, |int| {
        Some(Value::Int(*int))
    });
    let flag = convert(&attribute.bool, &attribute.bools, |flag| {
        Some(Value::Bool(*flag))
    });
    let string = convert(&attribute.string, &attribute.strings, |text| {
        Some(Value::from(text.as_str()))
    });
    let version = convert(&attribute.version, &attribute.versions, |text| {
        Value::semver(text).ok()
    });
    int.or(flag).or(string).or(version)
}

fn by_domain<T>(
    driver: &str,
    entries: &Option<BTreeMap<String, T>>,
    convert: fn(&T) -> Option<Value<'static>>,
) -> Value<'static> {
    let mut domains: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (name, entry) in effective(driver, entries.as_ref()) {
        let (domain, name) = name.split_once('/').unwrap_or((driver, name));
        domains
            .entry(domain)
            .or_default()
            .extend(convert(entry).map(|value| (name, value)));
    }
    let domains = domains
        .into_iter()
        .map(|(domain, entries)| (domain, Value::map(entries, None)));
    Value::map(domains, Some(Value::map([], None)))
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::typed;

    #[test]
    fn selectors_that_are_compiled_together_share_a_limit() {
        let mut compiler = Compiler::new(ApiLevel::LATEST);
        compiler.bytes_left = 80 << 10;
        let results = [0; 4].map(|_| compiler.compile("device.driver.matches('a')").err());
        let refusal = Some("the selectors are too large together".to_owned());
        assert_eq!(results, [None, None, refusal.clone(), refusal]);
    }

    #[test]
    fn each_mention_of_a_large_type_is_charged() {
        let charge = |value: &str| {
            let mut compiler = Compiler::new(ApiLevel::LATEST);
            let source = format!("cel.bind(a, {value:41}, size([a, a, a, a, a, a, a, a]) > 0)");
            compiler.compile(&source).unwrap();
            COMPILED_BYTES_MAX - compiler.bytes_left
        };
        let nested = format!("{}1{}", "[".repeat(20), "]".repeat(20));
        assert!(charge(&nested) > 2 * charge("1"));
    }

    #[test]
    fn selectors_see_typed_attributes_by_domain() {
        let device = typed(
            &json!({"name": "a", "capacity": {"memory": {"value": "2Gi"}},
            "attributes": {"fast": {"bool": true}, "zones": {"ints": [1, 2]}, "apis": {"versions": ["2.0.0"]},
                "b.io/firmware": {"version": "1.2.3"}}}),
        );
        let device = Selectable::new("a.io", &device);
        let select = |source| {
            Compiler::new(ApiLevel::LATEST)
                .compile(source)?
                .matches(&device, &mut Budget::new(100))
        };
        for source in [
            "device.attributes[device.driver].fast",
            "!device.allowMultipleAllocations",
            "device.attributes['a.io'].zones.includes(2) && device.attributes['a.io'].fast.includes(true)",
            "device.attributes['a.io'].apis.exists(version, version.major() == 2)",
            "cel.bind(b, device.attributes['b.io'], b.firmware.isLessThan(semver('1.10.0')))",
            "device.capacity['a.io'].memory == quantity('2048Mi')",
            "!has(device.attributes['c.io'].fast) && !('c.io' in device.attributes)",
        ] {
            assert_eq!(select(source), Ok(true), "{source}");
        }
        assert_eq!(
            select("device.attributes['c.io'].fast").unwrap_err(),
            "no such key: fast"
        );
        assert!(select("device.driver").unwrap_err().ends_with("not string"));
    }
}
