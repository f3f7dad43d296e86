//! Collects the errors and warnings of a validation.
//!
//! Invariant: an error beyond the budget is only counted, and refuses the object whatever is dropped later.

use corten_json::Value;

use crate::field::{ErrorKind, FieldError, Path};
use crate::level::ApiLevel;

/// What the errors of one validation may take. A limit of 1,000 errors would refuse stored objects that have more
/// tolerated ones, such as Endpoints with addresses in a legacy form.
const BUDGET_BYTES: usize = 16 << 20;

/// The errors found so far, in order, and warnings that do not refuse the object.
#[derive(Debug, Default)]
pub struct Errors {
    errors: Vec<FieldError>,
    warnings: Vec<String>,
    /// Kept apart until [`Self::settle`], so that they never make a validation stop early.
    unless_stored: Vec<FieldError>,
    /// The size of all errors that were stored.
    bytes: usize,
    /// The number of errors that came after the budget was spent.
    omitted: usize,
    level: ApiLevel,
}

impl Errors {
    /// No errors yet, at the latest API level.
    pub fn new() -> Self {
        Self::default()
    }

    /// No errors yet, for a validation by the rules of `level`.
    pub fn at(level: ApiLevel) -> Self {
        Self {
            level,
            ..Self::default()
        }
    }

    /// The level whose rules apply.
    pub fn level(&self) -> ApiLevel {
        self.level
    }

    /// The errors found. One of the kind [`ErrorKind::Internal`] stands for those beyond the budget.
    pub fn finish(mut self) -> Vec<FieldError> {
        if self.omitted > 0 {
            let detail = format!("{} more errors are left out", self.omitted);
            self.errors.push(FieldError::internal(&Path::ROOT, detail));
        }
        self.errors
    }

    /// The warnings if there is no error.
    ///
    /// # Errors
    /// All errors found.
    pub fn into_result(self) -> Result<Vec<String>, Vec<FieldError>> {
        if self.is_empty() {
            Ok(self.warnings)
        } else {
            Err(self.finish())
        }
    }

    /// The errors stored so far.
    pub(crate) fn as_slice(&self) -> &[FieldError] {
        &self.errors
    }

    /// Drops the errors that `keep` rejects.
    pub(crate) fn retain(&mut self, keep: impl FnMut(&FieldError) -> bool) {
        self.errors.retain(keep);
    }

    /// A value is invalid, unless the stored object has it in the same field.
    pub(crate) fn invalid_unless_stored(&mut self, path: &Path<'_>, value: &str, detail: &str) {
        let error = self.charge(|| FieldError::invalid(path, value, detail));
        self.unless_stored.extend(error);
    }

    /// Decides on the errors of [`Self::invalid_unless_stored`].
    pub(crate) fn settle(&mut self, mut is_stored: impl FnMut(&FieldError) -> bool) {
        self.errors.extend(
            self.unless_stored
                .drain(..)
                .filter(|error| !is_stored(error)),
        );
    }

    /// Adds the text of a `Warning` header.
    pub(crate) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// How many were found.
    pub fn len(&self) -> usize {
        self.errors.len() + self.omitted
    }

    /// Whether none was found.
    pub fn is_empty(&self) -> bool {
        self.errors.is_empty() && self.omitted == 0
    }

    /// Adds one found elsewhere.
    pub fn push(&mut self, error: FieldError) {
        self.add(|| error);
    }

    /// A value is missing.
    pub fn required(&mut self, path: &Path<'_>, detail: &str) {
        self.add(|| FieldError::required(path, detail));
    }

    /// A value is malformed.
    pub fn invalid(&mut self, path: &Path<'_>, value: impl IntoValue, detail: impl Into<String>) {
        self.add(|| FieldError::invalid(path, value.into_value(), detail));
    }

    /// A value is invalid; the error omits it because it would not help.
    pub fn invalid_without_value(&mut self, path: &Path<'_>, detail: &str) {
        self.add(|| FieldError {
            kind: ErrorKind::Invalid,
            path: path.to_string(),
            value: None,
            detail: detail.to_owned(),
        });
    }

    /// One error for each thing that is wrong with a value.
    pub fn invalid_each(&mut self, path: &Path<'_>, value: &str, details: Vec<String>) {
        for detail in details {
            self.invalid(path, value, detail);
        }
    }

    /// The same for numbers.
    pub fn invalid_each_of(&mut self, path: &Path<'_>, value: i64, details: Vec<String>) {
        for detail in details {
            self.invalid(path, value, detail);
        }
    }

    /// A value is not one of those listed.
    pub fn not_supported(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        self.add(|| FieldError::not_supported(path, value, supported));
    }

    /// A value is duplicated.
    pub fn duplicate(&mut self, path: &Path<'_>, value: impl IntoValue) {
        self.add(|| FieldError::duplicate(path, value.into_value()));
    }

    /// A value is not allowed here.
    pub fn forbidden(&mut self, path: &Path<'_>, detail: impl Into<String>) {
        self.add(|| FieldError::forbidden(path, detail));
    }

    /// What a value refers to does not exist.
    pub fn not_found(&mut self, path: &Path<'_>, value: impl IntoValue) {
        self.add(|| FieldError::not_found(path, value.into_value()));
    }

    /// A value has more bytes than allowed.
    pub fn too_long(&mut self, path: &Path<'_>, max_bytes: usize) {
        self.add(|| FieldError::too_long(path, max_bytes));
    }

    /// A list has more items than allowed.
    pub fn too_many(&mut self, path: &Path<'_>, actual: usize, max_items: usize) {
        self.add(|| FieldError::too_many(path, actual, max_items));
    }

    /// Rejects a string that is not one of those listed; an empty one is missing.
    pub fn one_of(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        if value.is_empty() {
            self.required(path, "");
        } else if !supported.contains(&value) {
            self.not_supported(path, value, supported);
        }
    }

    /// Rejects negative numbers.
    pub fn non_negative(&mut self, path: &Path<'_>, value: Option<i64>) {
        if let Some(value) = value.filter(|value| *value < 0) {
            self.invalid(path, value, NOT_NEGATIVE);
        }
    }

    fn add(&mut self, make: impl FnOnce() -> FieldError) {
        let error = self.charge(make);
        self.errors.extend(error);
    }

    /// Makes the error unless the budget is spent, as making one copies its path and value.
    fn charge(&mut self, make: impl FnOnce() -> FieldError) -> Option<FieldError> {
        if self.bytes > BUDGET_BYTES {
            self.omitted += 1;
            return None;
        }
        let error = make();
        let value = error.value.as_ref().map_or(0, |it| it.to_vec().len());
        self.bytes += size_of::<FieldError>() + error.path.len() + value + error.detail.len();
        Some(error)
    }
}

/// Upstream's message for a number that must not be negative.
pub(crate) const NOT_NEGATIVE: &str = "must be greater than or equal to 0";

/// What can be shown as the offending value of an error.
pub trait IntoValue {
    /// The value as JSON.
    fn into_value(self) -> Value;
}

impl IntoValue for &Value {
    fn into_value(self) -> Value {
        self.clone()
    }
}

impl IntoValue for &str {
    fn into_value(self) -> Value {
        Value::from(self)
    }
}

impl IntoValue for String {
    fn into_value(self) -> Value {
        Value::from(self)
    }
}

impl IntoValue for i64 {
    fn into_value(self) -> Value {
        Value::from(self)
    }
}

impl IntoValue for bool {
    fn into_value(self) -> Value {
        Value::from(self)
    }
}

#[cfg(test)]
pub(crate) mod testing {
    //! What tests of kinds share.

    use corten_json::Value;

    use crate::level::ApiLevel;
    use crate::strategy::{Operation, Strategy};

    /// Defaults and validates a new object; returns one string per error.
    pub(crate) fn create(strategy: &dyn Strategy, object: Value) -> Vec<String> {
        create_at(ApiLevel::LATEST, strategy, object)
    }

    pub(crate) fn create_at(
        level: ApiLevel,
        strategy: &dyn Strategy,
        mut object: Value,
    ) -> Vec<String> {
        strategy.default(&mut object);
        Operation::Create.prepare_at(level, strategy, &mut object);
        Operation::Create
            .validate_at(level, strategy, &object)
            .finish()
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    /// What updating `old` to `new` reports.
    pub(crate) fn update(strategy: &dyn Strategy, new: Value, old: Value) -> Vec<String> {
        update_at(ApiLevel::LATEST, strategy, new, old)
    }

    pub(crate) fn update_at(
        level: ApiLevel,
        strategy: &dyn Strategy,
        mut new: Value,
        mut old: Value,
    ) -> Vec<String> {
        strategy.default(&mut old);
        strategy.default(&mut new);
        Operation::Update(&old).prepare_at(level, strategy, &mut new);
        Operation::Update(&old)
            .validate_at(level, strategy, &new)
            .finish()
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    /// The object with a change: the JSON at `pointer` replaced, or removed when `value` is null.
    pub(crate) fn with(mut object: Value, pointer: &str, value: Value) -> Value {
        let (parent, last) = pointer
            .rsplit_once('/')
            .expect("pointers begin with a slash");
        let parent = object.pointer_mut(parent).expect("the parent exists");
        match (parent, value) {
            (Value::Object(map), Value::Null) => {
                map.remove(last);
            }
            (Value::Object(map), value) => {
                map.insert(last.to_owned(), value);
            }
            (Value::Array(items), value) => match last.parse::<usize>() {
                Ok(index) if index < items.len() => items[index] = value,
                _ => items.push(value),
            },
            _ => panic!("{pointer} has no place"),
        }
        object
    }
}
