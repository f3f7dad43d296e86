//! The counters that partitions of one device share. They are in another slice than their users, so the scheduler matches them.

use corten_json::Value;

use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::resource::checks::bounded;
use crate::validation::declarative::{short_name, unique_by};

/// What a slice offers.
pub(super) const SETS: CounterList = CounterList {
    key: "sharedCounters",
    name_key: "name",
    max: 8,
};
/// What a device takes.
pub(super) const CONSUMPTIONS: CounterList = CounterList {
    key: "consumesCounters",
    name_key: "counterSet",
    max: 2,
};
const COUNTERS_MAX: usize = 32;

/// A field that lists counters by the name of their set.
pub(super) struct CounterList {
    key: &'static str,
    name_key: &'static str,
    max: usize,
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
            for (name, _) in set.entries("counters") {
                errors.invalid_each(&at, name, short_name(name));
            }
        }
    }
}
