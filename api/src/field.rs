//! Field paths and validation errors, formatted as upstream's clients expect. Invariant: an error prints as `path:
//! kind: value: detail`, omitting absent parts.

pub(crate) mod errors;
mod path;

use std::fmt;

use corten_json::Value;

use crate::quote::{quote, quote_list};

pub use errors::Errors;
pub use path::Path;

/// The maximum length of the value, and of the detail, in a validation error's message. Each is cut separately, because
/// clients match on the text that follows the value.
const SHOWN_BYTES_MAX: usize = 16 << 10;

/// The type of a validation error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// Something the field refers to does not exist.
    NotFound,
    /// The field must have a value.
    Required,
    /// The value is already used and must be unique.
    Duplicate,
    /// The value is malformed.
    Invalid,
    /// The value is not one of a known set.
    NotSupported,
    /// The value is well formed, but not allowed here.
    Forbidden,
    /// The value is too long.
    TooLong,
    /// There are too many items.
    TooMany,
    /// The value is too short.
    TooShort,
    /// There are too few items.
    TooFew,
    /// An internal error occurred during validation.
    Internal,
    /// The value has a wrong type.
    TypeInvalid,
}

impl ErrorKind {
    /// The text that stands for this type of validation error in messages, such as `Required value`.
    pub fn text(self) -> &'static str {
        match self {
            ErrorKind::NotFound => "Not found",
            ErrorKind::Required => "Required value",
            ErrorKind::Duplicate => "Duplicate value",
            ErrorKind::Invalid | ErrorKind::TypeInvalid => "Invalid value",
            ErrorKind::NotSupported => "Unsupported value",
            ErrorKind::Forbidden => "Forbidden",
            ErrorKind::TooLong => "Too long",
            ErrorKind::TooMany => "Too many",
            ErrorKind::TooShort => "Too short",
            ErrorKind::TooFew => "Too few",
            ErrorKind::Internal => "Internal error",
        }
    }

    /// The machine-readable name of this type of validation error, for the causes in a Status response.
    pub fn cause(self) -> &'static str {
        match self {
            ErrorKind::NotFound => "FieldValueNotFound",
            ErrorKind::Required => "FieldValueRequired",
            ErrorKind::Duplicate => "FieldValueDuplicate",
            ErrorKind::Invalid => "FieldValueInvalid",
            ErrorKind::NotSupported => "FieldValueNotSupported",
            ErrorKind::Forbidden => "FieldValueForbidden",
            ErrorKind::TooLong => "FieldValueTooLong",
            ErrorKind::TooMany => "FieldValueTooMany",
            ErrorKind::TooShort => "FieldValueTooShort",
            ErrorKind::TooFew => "FieldValueTooFew",
            ErrorKind::Internal => "InternalError",
            ErrorKind::TypeInvalid => "FieldValueTypeInvalid",
        }
    }
}

/// A validation error for one field.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct FieldError {
    /// The type of error.
    pub kind: ErrorKind,
    /// The field's path, as [`Path`] prints it.
    pub path: String,
    /// The offending value, where showing it helps.
    pub value: Option<Value>,
    /// A human-readable explanation.
    pub detail: String,
}

impl FieldError {
    fn build(
        kind: ErrorKind,
        path: &Path<'_>,
        value: Option<Value>,
        detail: impl Into<String>,
    ) -> Self {
        FieldError {
            kind,
            path: path.to_string(),
            value,
            detail: detail.into(),
        }
    }

    /// Creates a `Required value` error: the field must have a value.
    pub fn required(path: &Path<'_>, detail: impl Into<String>) -> Self {
        Self::build(ErrorKind::Required, path, None, detail)
    }

    /// Creates an `Invalid value` error: the field's value is malformed.
    pub fn invalid(path: &Path<'_>, value: impl Into<Value>, detail: impl Into<String>) -> Self {
        Self::build(ErrorKind::Invalid, path, Some(value.into()), detail)
    }

    /// Creates an `Invalid value` error for a field whose value has the wrong type.
    pub fn type_invalid(
        path: &Path<'_>,
        value: impl Into<Value>,
        detail: impl Into<String>,
    ) -> Self {
        Self::build(ErrorKind::TypeInvalid, path, Some(value.into()), detail)
    }

    /// Creates an `Unsupported value` error: the value is not among `supported`. The message lists the supported values
    /// in the order given.
    pub fn not_supported<S: AsRef<str>>(
        path: &Path<'_>,
        value: impl Into<Value>,
        supported: impl IntoIterator<Item = S>,
    ) -> Self {
        let listed = quote_list(supported);
        let detail = if listed.is_empty() {
            listed
        } else {
            format!("supported values: {listed}")
        };
        Self::build(ErrorKind::NotSupported, path, Some(value.into()), detail)
    }

    /// Creates a `Forbidden` error: the field's value is not allowed here.
    pub fn forbidden(path: &Path<'_>, detail: impl Into<String>) -> Self {
        Self::build(ErrorKind::Forbidden, path, None, detail)
    }

    /// Creates a `Duplicate value` error: the value is already used and must be unique.
    pub fn duplicate(path: &Path<'_>, value: impl Into<Value>) -> Self {
        Self::build(ErrorKind::Duplicate, path, Some(value.into()), "")
    }

    /// Creates a `Not found` error: what the value refers to does not exist.
    pub fn not_found(path: &Path<'_>, value: impl Into<Value>) -> Self {
        Self::build(ErrorKind::NotFound, path, Some(value.into()), "")
    }

    /// Creates a `Too long` error: the value has more than `max_bytes` bytes.
    pub fn too_long(path: &Path<'_>, max_bytes: usize) -> Self {
        let unit = if max_bytes == 1 { "byte" } else { "bytes" };
        Self::build(
            ErrorKind::TooLong,
            path,
            None,
            format!("may not be more than {max_bytes} {unit}"),
        )
    }

    /// Creates a `Too many` error: the list or map has `actual` items, more than `max_items`.
    pub fn too_many(path: &Path<'_>, actual: usize, max_items: usize) -> Self {
        let unit = if max_items == 1 { "item" } else { "items" };
        let detail = format!("must have at most {max_items} {unit}");
        Self::build(ErrorKind::TooMany, path, Some(Value::from(actual)), detail)
    }

    /// Creates a `Too short` error: the value has fewer than `min_chars` characters.
    pub fn too_short(path: &Path<'_>, min_chars: usize) -> Self {
        let plural = if min_chars == 1 { "" } else { "s" };
        let detail = format!("must be at least {min_chars} character{plural}");
        Self::build(ErrorKind::TooShort, path, None, detail)
    }

    /// Creates a `Too few` error: the list or map has `actual` items, fewer than `min_items`.
    pub fn too_few(path: &Path<'_>, actual: usize, min_items: usize) -> Self {
        let unit = if min_items == 1 { "item" } else { "items" };
        let detail = format!("must have at least {min_items} {unit}");
        Self::build(ErrorKind::TooFew, path, Some(Value::from(actual)), detail)
    }

    /// Creates an `Internal error`: the validation of the field failed for a reason other than its value.
    pub fn internal(path: &Path<'_>, detail: impl Into<String>) -> Self {
        Self::build(ErrorKind::Internal, path, None, detail)
    }

    /// The text of this validation error without its field path. It is used as the `message` of a cause in a Status
    /// response.
    pub fn body(&self) -> String {
        let mut text = self.kind.text().to_owned();
        if let Some(value) = &self.value {
            text.push_str(": ");
            match value {
                Value::String(value) => push_shortened(&mut text, &quote(value)),
                other => push_shortened(&mut text, &other.to_string()),
            }
        }
        if !self.detail.is_empty() {
            text.push_str(": ");
            push_shortened(&mut text, &self.detail);
        }
        text
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.body())
    }
}

impl std::error::Error for FieldError {}

/// Joins errors into one message, without duplicates. Several errors are enclosed in brackets.
pub fn aggregate(errors: &[FieldError]) -> String {
    let mut seen = std::collections::HashSet::new();
    let mut messages = Vec::from_iter(errors.iter().map(FieldError::to_string));
    messages.retain(|message| seen.insert(message.clone()));
    match messages.len() {
        1 => messages.remove(0),
        _ => format!("[{}]", messages.join(", ")),
    }
}

fn push_shortened(text: &mut String, part: &str) {
    text.push_str(&part[..part.floor_char_boundary(SHOWN_BYTES_MAX)]);
    if part.len() > SHOWN_BYTES_MAX {
        text.push_str("...");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corten_json::json;

    #[test]
    fn a_status_lists_a_limited_number_of_errors() {
        let errors = vec![FieldError::invalid(&Path::new("a"), "b", "c"); 1_010];
        let kind = crate::meta::GroupKind {
            group: "".into(),
            kind: "Pod".into(),
        };
        let status = crate::status::Status::invalid(&kind, "p", &errors);
        assert!(
            status.message.ends_with(": c and 10 more"),
            "{}",
            status.message
        );
    }

    #[test]
    fn errors_read_as_upstreams_do() {
        let path = Path::new("spec.ports[1].port");
        let cases = [
            (
                FieldError::required(&path, ""),
                "spec.ports[1].port: Required value",
            ),
            (
                FieldError::invalid(&path, 0, "too small"),
                "spec.ports[1].port: Invalid value: 0: too small",
            ),
            (
                FieldError::invalid(&path, "x", ""),
                "spec.ports[1].port: Invalid value: \"x\"",
            ),
            (
                FieldError::invalid(&path, json!({"a": [1]}), "bad"),
                "spec.ports[1].port: Invalid value: {\"a\":[1]}: bad",
            ),
            (
                FieldError::not_supported(&path, "x", ["A", "B"]),
                "spec.ports[1].port: Unsupported value: \"x\": supported values: \"A\", \"B\"",
            ),
            (
                FieldError::forbidden(&path, "no"),
                "spec.ports[1].port: Forbidden: no",
            ),
            (
                FieldError::duplicate(&path, 80),
                "spec.ports[1].port: Duplicate value: 80",
            ),
            (
                FieldError::not_found(&path, "x"),
                "spec.ports[1].port: Not found: \"x\"",
            ),
            (
                FieldError::too_long(&path, 63),
                "spec.ports[1].port: Too long: may not be more than 63 bytes",
            ),
            (
                FieldError::too_many(&path, 3, 1),
                "spec.ports[1].port: Too many: 3: must have at most 1 item",
            ),
        ];
        for (error, want) in cases {
            assert_eq!(error.to_string(), want);
        }
    }

    #[test]
    fn paths_and_aggregates() {
        assert_eq!(
            Path::ROOT
                .child("a")
                .key("k/x")
                .index(1)
                .child("b")
                .to_string(),
            "a[k/x][1].b"
        );
        assert_eq!(Path::ROOT.to_string(), "<nil>");
        let error = FieldError::required(&Path::new("a"), "");
        let other = FieldError::required(&Path::new("b"), "");
        assert_eq!(
            aggregate(&[error.clone(), error.clone()]),
            "a: Required value"
        );
        assert_eq!(
            aggregate(&[error, other]),
            "[a: Required value, b: Required value]"
        );
    }

    #[test]
    fn errors_beyond_the_budget_are_not_stored_but_refuse_the_object() {
        let mut errors = Errors::new();
        let long = "a".repeat(1 << 20);
        for _ in 0..20 {
            errors.invalid(&Path::new("a"), long.as_str(), "is long");
        }
        assert_eq!((errors.len(), errors.as_slice().len()), (20, 16));
        let text = errors.as_slice()[0].to_string();
        assert!(text.len() < 2 * SHOWN_BYTES_MAX && text.ends_with("a...: is long"));
        errors.retain(|_| false);
        errors.settle(|_| true);
        assert_eq!(
            aggregate(&errors.into_result().unwrap_err()),
            "<nil>: Internal error: 4 more errors are left out"
        );
    }

    #[test]
    fn declarative_errors_count_at_once_and_are_reported_last() {
        let mut errors = Errors::new();
        errors.declarative(|errors| errors.required(&Path::new("a"), ""));
        assert!(!errors.is_empty());
        errors.required(&Path::new("b"), "");
        assert_eq!(
            aggregate(&errors.finish()),
            "[b: Required value, a: Required value]"
        );
    }
}
