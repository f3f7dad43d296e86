//! Collects the errors and warnings from the validation of an API object.
//!
//! Invariant: once the memory budget for errors is spent, further errors are only counted. Such an error makes the
//! object invalid, even if all recorded errors are dropped later.

use corten_json::Value;

use crate::field::{ErrorKind, FieldError, Path};
use crate::level::ApiLevel;

/// The maximum memory that the errors of one object's validation may take.
///
/// The limit is on size and not on the number of errors, because an update may have many errors that are tolerated
/// since the stored object has them too. For example, an Endpoints object may have more than 1,000 addresses in a
/// legacy form.
const BUDGET_BYTES: usize = 16 << 20;

/// The errors that the validation of one object has found so far, in order, and the warnings, which do not make the
/// object invalid.
#[derive(Debug, Default)]
pub struct Errors {
    errors: Vec<FieldError>,
    /// The errors recorded through [`Self::declarative`], which are reported after those in `errors`.
    declarative: Vec<FieldError>,
    warnings: Vec<String>,
    /// Errors that count only if the stored object does not have the same value in the same field. They are kept apart
    /// until [`Self::settle`] decides on them, so that they never make a validation stop early.
    unless_stored: Vec<FieldError>,
    /// The total size in bytes of the validation errors recorded so far.
    bytes: usize,
    /// The number of validation errors that were only counted, because the memory budget for errors was spent.
    omitted: usize,
    level: ApiLevel,
}

impl Errors {
    /// Creates an empty error list for a validation by the rules of the latest API level.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty error list for a validation by the rules of the API level `level`.
    pub fn at(level: ApiLevel) -> Self {
        Self {
            level,
            ..Self::default()
        }
    }

    /// The API level whose validation rules apply.
    pub fn level(&self) -> ApiLevel {
        self.level
    }

    /// Returns the validation errors found. If some were left out because the memory budget was spent, a last error of
    /// the kind [`ErrorKind::Internal`] gives their number.
    pub fn finish(mut self) -> Vec<FieldError> {
        self.append_declarative();
        if self.omitted > 0 {
            let detail = format!("{} more errors are left out", self.omitted);
            self.errors.push(FieldError::internal(&Path::ROOT, detail));
        }
        self.errors
    }

    /// Ends the validation, and returns its warnings if it found no error.
    ///
    /// # Errors
    /// Fails with all validation errors, if there are any.
    pub fn into_result(self) -> Result<Vec<String>, Vec<FieldError>> {
        if self.is_empty() {
            Ok(self.warnings)
        } else {
            Err(self.finish())
        }
    }

    /// Runs `check`, and reports its errors after all others. Upstream does this for the rules that it generates from
    /// `+k8s:` comment tags, which it calls declarative validation.
    pub(crate) fn declarative(&mut self, check: impl FnOnce(&mut Self)) {
        let others = std::mem::take(&mut self.errors);
        check(self);
        let found = std::mem::replace(&mut self.errors, others);
        self.declarative.extend(found);
    }

    /// Reports the errors that [`Self::declarative`] has recorded so far at this point, instead of after all others.
    pub(crate) fn append_declarative(&mut self) {
        self.errors.append(&mut self.declarative);
    }

    /// The validation errors recorded so far, without those that [`Self::declarative`] holds back.
    pub(crate) fn as_slice(&self) -> &[FieldError] {
        &self.errors
    }

    /// Drops the errors that `keep` rejects.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&FieldError) -> bool) {
        self.errors.retain(&mut keep);
        self.declarative.retain(keep);
    }

    /// Records an `Invalid value` error that will be dropped if the stored object has the same value in the same field.
    pub(crate) fn invalid_unless_stored(&mut self, path: &Path<'_>, value: &str, detail: &str) {
        let error = self.charge(|| FieldError::invalid(path, value, detail));
        self.unless_stored.extend(error);
    }

    /// Resolves the errors from [`Self::invalid_unless_stored`]. An error is dropped if `is_stored` says that the
    /// stored object has the same value, and otherwise becomes an ordinary error.
    pub(crate) fn settle(&mut self, mut is_stored: impl FnMut(&FieldError) -> bool) {
        self.errors.extend(
            self.unless_stored
                .drain(..)
                .filter(|error| !is_stored(error)),
        );
    }

    /// Records a validation warning, which the client receives in a `Warning` header.
    pub(crate) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// The number of validation errors found, including those that were only counted.
    pub fn len(&self) -> usize {
        self.errors.len() + self.declarative.len() + self.omitted
    }

    /// Whether the validation has found no error. Warnings do not count.
    pub fn is_empty(&self) -> bool {
        self.errors.is_empty() && self.declarative.is_empty() && self.omitted == 0
    }

    /// Records a validation error that was built elsewhere.
    pub fn push(&mut self, error: FieldError) {
        self.add(|| error);
    }

    /// Records a `Required value` error: the field at `path` is missing.
    pub fn required(&mut self, path: &Path<'_>, detail: &str) {
        self.add(|| FieldError::required(path, detail));
    }

    /// Records an `Invalid value` error: the value at `path` is malformed.
    pub fn invalid(&mut self, path: &Path<'_>, value: impl IntoValue, detail: impl Into<String>) {
        self.add(|| FieldError::invalid(path, value.into_value(), detail));
    }

    /// Records an `Invalid value` error that omits the value, for cases in which showing the value would not help.
    pub fn invalid_without_value(&mut self, path: &Path<'_>, detail: &str) {
        self.add(|| FieldError {
            kind: ErrorKind::Invalid,
            path: path.to_string(),
            value: None,
            detail: detail.to_owned(),
        });
    }

    /// Records one `Invalid value` error about the string `value` for each message in `details`.
    pub fn invalid_each(&mut self, path: &Path<'_>, value: &str, details: Vec<String>) {
        for detail in details {
            self.invalid(path, value, detail);
        }
    }

    /// Records one `Invalid value` error about the number `value` for each message in `details`.
    pub fn invalid_each_of(&mut self, path: &Path<'_>, value: i64, details: Vec<String>) {
        for detail in details {
            self.invalid(path, value, detail);
        }
    }

    /// Records an `Unsupported value` error: `value` is not among `supported`.
    pub fn not_supported(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        self.add(|| FieldError::not_supported(path, value, supported));
    }

    /// Records a `Duplicate value` error: `value` is already used and must be unique.
    pub fn duplicate(&mut self, path: &Path<'_>, value: impl IntoValue) {
        self.add(|| FieldError::duplicate(path, value.into_value()));
    }

    /// Records a `Forbidden` error: the value at `path` is not allowed there.
    pub fn forbidden(&mut self, path: &Path<'_>, detail: impl Into<String>) {
        self.add(|| FieldError::forbidden(path, detail));
    }

    /// Records a `Not found` error: what `value` refers to does not exist.
    pub fn not_found(&mut self, path: &Path<'_>, value: impl IntoValue) {
        self.add(|| FieldError::not_found(path, value.into_value()));
    }

    /// Records a `Too long` error: the value at `path` has more than `max_bytes` bytes.
    pub fn too_long(&mut self, path: &Path<'_>, max_bytes: usize) {
        self.add(|| FieldError::too_long(path, max_bytes));
    }

    /// Records a `Too many` error: the list at `path` has `actual` items, more than `max_items`.
    pub fn too_many(&mut self, path: &Path<'_>, actual: usize, max_items: usize) {
        self.add(|| FieldError::too_many(path, actual, max_items));
    }

    /// Checks that `value` is among `supported`. An empty string gives a `Required value` error, and any other unlisted
    /// string an `Unsupported value` error.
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

    /// Builds a validation error with `make` and counts its size against the memory budget. If the budget is spent, the
    /// error is only counted and the result is `None`. `make` is not called then, because it copies the path and the
    /// value.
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

/// A type that can be shown as the offending value in a validation error.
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
    //! Helpers that run a kind's defaulting and validation in tests.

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

    /// Defaults and validates an update from `old` to `new`, and returns one string per error.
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

    /// Returns `object` with the JSON at `pointer` replaced by `value`, or removed if `value` is null.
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
