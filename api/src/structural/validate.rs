//! Validates a value against a structural schema, with upstream's messages.
//!
//! Invariant (ratcheting): a part that an update leaves unchanged has no errors, so a stricter schema does not freeze
//! existing objects. Parts are matched by field name and by the keys of map lists, but not inside `allOf` and the like.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};

use corten_cel::Pattern;
use corten_json::{Number, Value};

use super::{Check, Merge, Schema, Type};
use crate::field::{ErrorKind, Errors, FieldError, Path};
use crate::json::Get;
use crate::meta::GroupVersion;
use crate::quote::quote;
use crate::strategy::{KindProperties, MetadataRule, NameRule, object_meta};
use crate::validation::names;

/// The number of errors after which the validation of one custom object against its schema stops.
///
/// Beyond this limit, the response leaves out further errors.
const ERRORS_MAX: usize = 256;

/// Validates `value` against `schema` and adds what is wrong to `errors`. `old` is the value at the same place before
/// an update. A value that equals `old` is not validated.
pub(crate) fn validate(
    schema: &Schema,
    value: &Value,
    old: Option<&Value>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    if errors.len() >= ERRORS_MAX || old == Some(value) {
        return;
    }
    let mut node = Node {
        schema,
        value,
        path,
        errors,
    };
    node.check_type();
    for check in &schema.checks {
        // An enum applies to null even if the field is nullable.
        if !value.is_null() || matches!(check, Check::Enum(_)) {
            node.check(check);
        }
    }
    match value {
        Value::Object(fields) => {
            if schema.resource && !path.is_root() {
                embedded_resource(value, path, errors);
            }
            for (name, value) in fields {
                if let Some(schema) = schema.field(name) {
                    validate(
                        schema,
                        value,
                        old.and_then(|old| old.get(name)),
                        &path.child(name),
                        errors,
                    );
                }
            }
        }
        Value::Array(items) => list(
            schema,
            items,
            old.and_then(Value::as_array).map_or(&[], Vec::as_slice),
            path,
            errors,
        ),
        _ => {}
    }
}

fn list(schema: &Schema, items: &[Value], old: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let key_of = |item: &Value| match schema.merge {
        Merge::Set => Some(item.clone()),
        _ => schema.key_of(item),
    };
    let before: HashMap<Value, &Value> = old
        .iter()
        .filter_map(|item| Some((key_of(item)?, item)))
        .collect();
    let had_duplicates = before.len() < old.len();
    let mut seen = HashSet::new();
    for (index, item) in items.iter().enumerate() {
        let key = key_of(item);
        let path = path.index(index);
        if let Some(item_schema) = &schema.items {
            let key = key
                .as_ref()
                .filter(|_| matches!(schema.merge, Merge::Keyed(_)));
            validate(
                item_schema,
                item,
                key.and_then(|key| before.get(key).copied()),
                &path,
                errors,
            );
        }
        if let Some(key) = key.and_then(|key| seen.replace(key))
            && !had_duplicates
            && errors.len() < ERRORS_MAX
        {
            errors.duplicate(&path, &key);
        }
    }
}

/// One value of a custom object that is being validated, together with its schema.
struct Node<'a> {
    schema: &'a Schema,
    value: &'a Value,
    path: &'a Path<'a>,
    errors: &'a mut Errors,
}

impl Node<'_> {
    fn check_type(&mut self) {
        let value = self.value;
        let (expected, fits) = match self.schema.ty {
            Type::Any => return,
            _ if value.is_null() && self.schema.nullable => return,
            Type::Array => ("array", value.is_array()),
            Type::Boolean => ("boolean", value.is_boolean()),
            Type::Integer => ("integer", value.is_i64()),
            Type::IntOrString => ("integer,string", value.is_i64() || value.is_string()),
            Type::Number => ("number", value.is_number()),
            Type::Object => ("object", value.is_object()),
            Type::String => ("string", value.is_string()),
        };
        let found = match value {
            _ if fits => return,
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_i64() => "integer",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        self.wrong_type(expected, found);
    }

    fn check(&mut self, check: &Check) {
        match (check, self.value) {
            (Check::Enum(allowed), value) if !allowed.contains(value) => {
                let text = |value: &Value| {
                    value
                        .as_str()
                        .map_or_else(|| value.to_string(), str::to_owned)
                };
                self.errors.push(FieldError::not_supported(
                    self.path,
                    value.clone(),
                    allowed.iter().map(text),
                ));
            }
            (Check::Required(names), Value::Object(fields)) => {
                for name in names.iter().filter(|name| !fields.contains_key(name)) {
                    self.errors.required(&self.path.child(name), "");
                }
            }
            (Check::NoAdditional, Value::Object(fields)) => {
                for name in fields.keys().take(ERRORS_MAX) {
                    let detail =
                        format!("{} in body is a forbidden property", self.path.child(name));
                    self.errors.invalid(self.path, name.as_str(), detail);
                }
            }
            (Check::MinSize(..) | Check::MaxSize(..), _) => self.check_size(check),
            (Check::Pattern(source, compiled), Value::String(text)) => {
                let pattern = compiled.get_or_init(|| Pattern::new(source).ok());
                if !pattern
                    .as_ref()
                    .is_some_and(|pattern| pattern.is_match(text))
                {
                    self.invalid(self.value, &format!("should match '{source}'"));
                }
            }
            (Check::Format(name, accepts), Value::String(text)) if !accepts(text) => {
                self.wrong_type(name, text)
            }
            (Check::AllOf(_) | Check::AnyOf(_) | Check::OneOf(_) | Check::Not(_), _) => {
                self.check_junctor(check)
            }
            (_, Value::Number(number)) => {
                if let Some(detail) = number_error(check, number) {
                    self.invalid(self.value, &detail);
                }
            }
            _ => {}
        }
    }

    fn check_size(&mut self, check: &Check) {
        let (ty, size) = match self.value {
            Value::String(text) => (Type::String, text.chars().count()),
            Value::Array(items) => (Type::Array, items.len()),
            Value::Object(fields) => (Type::Object, fields.len()),
            _ => return,
        };
        match *check {
            Check::MaxSize(of, max) if of == ty && size > max => match ty {
                Type::String => self.errors.too_long(self.path, max),
                _ => self.errors.too_many(self.path, size, max),
            },
            Check::MinSize(of, min) if of == ty && size < min => match ty {
                Type::String => self.errors.push(FieldError::too_short(self.path, min)),
                _ => self.errors.push(FieldError::too_few(self.path, size, min)),
            },
            _ => {}
        }
    }

    fn check_junctor(&mut self, check: &Check) {
        let schemas = match check {
            Check::AllOf(schemas) | Check::AnyOf(schemas) | Check::OneOf(schemas) => schemas,
            Check::Not(schema) => std::slice::from_ref(&**schema),
            _ => return,
        };
        let errors_of = |schema| {
            let mut errors = Errors::new();
            validate(schema, self.value, None, self.path, &mut errors);
            errors.finish()
        };
        let results: Vec<Vec<FieldError>> = schemas.iter().map(errors_of).collect();
        let valid = results.iter().filter(|errors| errors.is_empty()).count();
        let one = "must validate one and only one schema (oneOf)";
        let detail = match (check, valid) {
            (Check::AllOf(_), 0) => {
                "must validate all the schemas (allOf). None validated".to_owned()
            }
            (Check::AllOf(_), _) if valid < schemas.len() => {
                "must validate all the schemas (allOf)".to_owned()
            }
            (Check::AnyOf(_), 0) => "must validate at least one schema (anyOf)".to_owned(),
            (Check::OneOf(_), 0) => format!("{one}. Found none valid"),
            (Check::OneOf(_), 2..) => format!("{one}. Found {valid} valid alternatives"),
            (Check::Not(_), 1) => "must not validate the schema (not)".to_owned(),
            _ => return,
        };
        let name = quote(&self.path.text());
        self.errors
            .invalid(&Path::ROOT, "", format!("{name} {detail}"));
        let causes = match check {
            Check::AllOf(_) => results.concat(),
            _ => results.into_iter().min_by_key(Vec::len).unwrap_or_default(),
        };
        causes
            .into_iter()
            .take(ERRORS_MAX)
            .for_each(|cause| self.errors.push(cause));
    }

    fn wrong_type(&mut self, expected: &str, found: &str) {
        let detail = format!(
            "{} in body must be of type {expected}: {}",
            self.path.text(),
            quote(found)
        );
        self.errors
            .push(FieldError::type_invalid(self.path, found, detail));
    }

    fn invalid(&mut self, shown: &Value, detail: &str) {
        let detail = format!("{} in body {detail}", self.path.text());
        self.errors.invalid(self.path, shown, detail);
    }
}

fn number_error(check: &Check, number: &Number) -> Option<String> {
    let (limit, exclusive, side, word) = match check {
        Check::Minimum { limit, exclusive } => (limit, *exclusive, Ordering::Greater, "greater"),
        Check::Maximum { limit, exclusive } => (limit, *exclusive, Ordering::Less, "less"),
        Check::MultipleOf(factor) if !is_multiple(number, factor)? => {
            return Some(format!("should be a multiple of {factor}"));
        }
        _ => return None,
    };
    // Two integers are compared as integers, because conversion to `f64` can make different large integers equal.
    let order = match (number.as_i64(), limit.as_i64()) {
        (Some(number), Some(limit)) => number.cmp(&limit),
        _ => number.as_f64().partial_cmp(&limit.as_f64())?,
    };
    let fits = order == side || (order.is_eq() && !exclusive);
    let or_equal = if exclusive { "" } else { " or equal to" };
    (!fits).then(|| format!("should be {word} than{or_equal} {limit}"))
}

fn is_multiple(number: &Number, factor: &Number) -> Option<bool> {
    /// The relative error that the `multipleOf` check allows, because decimal fractions such as 0.1 are inexact in
    /// binary floating point.
    const TOLERANCE: f64 = 1e-9;
    if let (Some(number), Some(factor)) = (number.as_i64(), factor.as_i64()) {
        return Some(factor > 0 && number % factor == 0);
    }
    let quotient = number.as_f64()? / factor.as_f64()?;
    Some((quotient - quotient.round()).abs() <= TOLERANCE * quotient.abs())
}

fn embedded_resource(object: &Value, path: &Path<'_>, errors: &mut Errors) {
    for key in ["apiVersion", "kind"] {
        let Some(value) = object.get(key) else {
            errors.required(&path.child(key), "");
            continue;
        };
        let message = match value.as_str() {
            None => Some("must be a string".to_owned()),
            Some("") => Some("must not be empty".to_owned()),
            Some(kind) if key == "kind" => names::kind(kind),
            Some(text) => GroupVersion::parse(text)
                .is_none()
                .then(|| format!("unexpected GroupVersion string: {text}")),
        };
        if let Some(message) = message {
            errors.invalid(&path.child(key), value, message);
        }
    }
    let metadata = object.at("metadata");
    let rules = KindProperties {
        namespaced: !metadata.is_empty_at("namespace"),
        name: NameRule::PathSegment,
        metadata: MetadataRule::Extension,
        ..KindProperties::CLUSTER
    };
    let mut of_metadata = Errors::new();
    object_meta::validate_write(object, None, &rules, &mut of_metadata);
    for mut error in of_metadata.finish() {
        // Upstream checks embedded metadata without declarative validation, so this error has a detail here.
        if error.kind == ErrorKind::Required && error.path.starts_with("metadata.ownerReferences") {
            "must not be empty".clone_into(&mut error.detail);
        }
        // An embedded resource, such as a template, needs no name, so the error for a missing `metadata.name` is
        // dropped.
        if error.path != "metadata.name" || !metadata.is_empty_at("name") {
            error.path = path.child(&error.path).text();
            errors.push(error);
        }
    }
}
