//! Parses the generated table of the built-in API types and their fields.
//!
//! A type's line is `=NAME GROUP/VERSION/KIND FLAGS`. A line `NAME SHAPE TAGS FLAGS` follows for each of its fields.
//! The columns are separated by tabs. TAGS is the protobuf field number, preceded by `TAG:GoName/` for each embedded
//! message.
//!
//! Invariant: a table that does not have this form fails the tests, so the parser may assume the form.

use std::collections::HashMap;
use std::sync::OnceLock;

use super::{Field, ListKind, Shape, Strategy, Type, TypeId};
use crate::meta::GroupVersionKind;

const FORM: &str = "the generated table is well formed";

/// Reads the types of the table `text`, but not yet their fields.
pub(super) fn read(text: &'static str) -> Vec<Type> {
    // A search for one character is several times faster than a search for the line break together with it.
    let signs = text.match_indices('=').map(|(at, _)| at);
    let starts = Vec::from_iter(signs.filter(|at| text[..*at].ends_with('\n')));
    let ends = starts.iter().copied().skip(1).chain([text.len()]);
    let sections = starts.iter().zip(ends);
    sections
        .enumerate()
        .map(|(index, (start, end))| read_type(&text[start + 1..end], index))
        .collect()
}

/// Reads the lines of one type's fields. `ids` has all types by name.
pub(super) fn read_fields(lines: &'static str, ids: &HashMap<&str, TypeId>) -> Vec<Field> {
    lines.lines().map(|line| read_field(line, ids)).collect()
}

/// Reads a type from its `section` of the table, which begins after the `=` and includes the lines of its fields.
fn read_type(section: &'static str, index: usize) -> Type {
    let line = section.lines().next().expect(FORM);
    let mut parts = line.split('\t');
    let name = parts.next().expect(FORM);
    let gvk = parts.next().filter(|gvk| !gvk.is_empty()).map(|gvk| {
        let mut parts = gvk.split('/');
        let mut part = || parts.next().expect(FORM);
        GroupVersionKind::from_static(part(), part(), part())
    });
    Type {
        name,
        gvk,
        index,
        atomic: parts.next() == Some("atomic"),
        field_lines: section[line.len()..].trim_start(),
        fields: OnceLock::new(),
    }
}

fn read_field(line: &'static str, ids: &HashMap<&str, TypeId>) -> Field {
    let mut parts = line.split('\t');
    let mut part = || parts.next().expect(FORM);
    let name = part();
    let shape = read_shape(part(), ids);
    let mut tags: Vec<&str> = part().split('/').collect();
    let tag = tags.pop().expect(FORM).parse().expect(FORM);
    let inlined = tags.into_iter().map(|tag| {
        let (tag, name) = tag.split_once(':').expect(FORM);
        (tag.parse().expect(FORM), name)
    });
    let mut field = Field {
        name,
        shape,
        tag,
        inlined: inlined.collect(),
        required: false,
        always_written: false,
        pointer: false,
        list: ListKind::Unset,
        atomic: false,
        granular: false,
        strategy: Strategy::default(),
        merge_key: None,
        default: None,
    };
    part()
        .split(' ')
        .for_each(|flag| read_flag(flag, &mut field));
    field
}

fn read_flag(flag: &'static str, field: &mut Field) {
    let is_list = matches!(field.shape, Shape::List(_));
    match flag.split_once('=') {
        Some(("key", key)) => match &mut field.list {
            ListKind::Map(keys) => keys.push(key),
            _ => field.list = ListKind::Map(vec![key]),
        },
        Some(("merge-key", key)) => field.merge_key = Some(key),
        Some(("patch", "merge")) => field.strategy.merge = true,
        Some(("patch", "replace")) => field.strategy.replace = true,
        Some(("patch", "retainKeys")) => field.strategy.retain_keys = true,
        Some(("default", default)) => field.default = Some(default),
        None if flag == "required" => field.required = true,
        None if flag == "atomic" && (is_list || field.shape == Shape::Bytes) => {
            field.list = ListKind::Atomic
        }
        None if flag == "atomic" => field.atomic = true,
        None if flag == "always" => field.always_written = true,
        None if flag == "pointer" => field.pointer = true,
        None if flag == "granular" => field.granular = true,
        None if flag == "set" => field.list = ListKind::Set,
        None if flag == "map" && field.list == ListKind::Unset => {
            field.list = ListKind::Map(Vec::new())
        }
        None if matches!(flag, "" | "map") => {}
        _ => unreachable!("{FORM}: {flag}"),
    }
}

fn read_shape(text: &str, ids: &HashMap<&str, TypeId>) -> Shape {
    if let Some(item) = text.strip_prefix("[]") {
        return Shape::List(Box::new(read_shape(item, ids)));
    }
    if let Some(item) = text.strip_prefix("{}") {
        return Shape::Map(Box::new(read_shape(item, ids)));
    }
    match text {
        "bool" => Shape::Bool,
        "int32" => Shape::Int32,
        "int64" => Shape::Int64,
        "double" => Shape::Double,
        "string" => Shape::String,
        "bytes" => Shape::Bytes,
        "quantity" => Shape::Quantity,
        "intstr" => Shape::IntOrString,
        "time" => Shape::Time,
        "microtime" => Shape::MicroTime,
        "raw" => Shape::Raw,
        "fields" => Shape::FieldsV1,
        "json" => Shape::Json,
        "schema-or-array" => Shape::SchemaOrArray,
        "schema-or-bool" => Shape::SchemaOrBool,
        "schema-or-strings" => Shape::SchemaOrStrings,
        name => Shape::Object(*ids.get(name).expect(FORM)),
    }
}
