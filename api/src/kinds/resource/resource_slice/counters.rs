//! Validation of the counters that the partitions of one device share. The counters are in another ResourceSlice than
//! the devices that consume them, so the scheduler, and not validation, matches the two.

use corten_json::Value;

use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::resource::checks::{bounded, non_negative};
use crate::validation::declarative::{short_name, union, unique_by};

/// The rules for `sharedCounters`, in which a ResourceSlice offers sets of counters.
pub(super) const SETS: CounterList = CounterList {
    key: "sharedCounters",
    name_key: "name",
    max: 8,
    needs_value: false,
};
/// The rules for `consumesCounters`, in which a device says how much it takes from sets of shared counters.
pub(super) const CONSUMPTIONS: CounterList = CounterList {
    key: "consumesCounters",
    name_key: "counterSet",
    max: 2,
    needs_value: true,
};
const COUNTERS_MAX: usize = 32;

/// Describes a ResourceSlice field that lists sets of device counters: the field's name, the key that names each set,
/// and the maximum number of sets.
pub(super) struct CounterList {
    key: &'static str,
    name_key: &'static str,
    max: usize,
    /// Whether each counter must have a `value`. Otherwise a counter without one has the value zero.
    needs_value: bool,
}

impl CounterList {
    pub(super) fn validate(&self, holder: &Value, path: &Path<'_>, errors: &mut Errors) {
        let path = path.child(self.key);
        let sets = bounded(holder.list(self.key), self.max, &path, errors);
        unique_by(sets, &[self.name_key], &path, errors);
        for (i, set) in sets.iter().enumerate() {
            let at = path.index(i);
            match set.text(self.name_key) {
                "" => errors.required(&at.child(self.name_key), ""),
                name => errors.invalid_each(&at.child(self.name_key), name, short_name(name)),
            }
            let at = at.child("counters");
            match set.entries("counters").count() {
                0 => errors.required(&at, ""),
                1..=COUNTERS_MAX => {}
                count => errors.too_many(&at, count, COUNTERS_MAX),
            }
            for (name, counter) in set.entries("counters") {
                errors.invalid_each(&at, name, short_name(name));
                self.validate_counter(counter, &at.key(name), errors);
            }
        }
    }

    fn validate_counter(&self, counter: &Value, path: &Path<'_>, errors: &mut Errors) {
        if !Feature::DRAStrictValidation.is_on(errors.level()) {
            return;
        }
        if self.needs_value {
            union(counter, &["value", "valueFrom"], path, errors);
        }
        non_negative(counter.at("value"), &path.child("value"), errors);
    }
}
