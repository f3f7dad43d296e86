//! Decodes protobuf into JSON values, which then pass through `decode` like any other input.
//!
//! Go encodes non-pointer scalars even when they are zero, and omits nil pointers. So a zero is dropped unless the
//! field is a pointer in Go. Invariant: malformed input is an error, never a panic, and nesting has the same limit as
//! in JSON.

use base64::Engine;
use corten_json::{Map, Value, json};

use super::MAGIC;
use crate::decode::DEPTH_MAX;
use crate::meta::{self, GroupVersionKind};
use crate::schema::{self, Field, Shape, Type};
use crate::status::Status;

/// The payload of one protobuf field, by its wire type.
enum Wire<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Fixed32,
}

type Result<T> = std::result::Result<T, Malformed>;

/// A protobuf decoding error.
struct Malformed(&'static str);

/// Decodes a request body in the Kubernetes protobuf encoding into a JSON value. `expected` supplies the type if the
/// envelope names none.
///
/// If the body is of another kind than `expected`, only `apiVersion` and `kind` are read, so that the caller can reject
/// it. Some kinds take far more memory to decode than others. An `expected` with an empty kind accepts any kind.
pub fn parse(body: &[u8], expected: &GroupVersionKind) -> std::result::Result<Value, Status> {
    read(body, expected).map_err(|Malformed(why)| {
        Status::bad_request(format!("the body is not valid protobuf: {why}"))
    })
}

fn read(body: &[u8], expected: &GroupVersionKind) -> Result<Value> {
    let envelope = body
        .strip_prefix(MAGIC)
        .ok_or(Malformed("it does not begin with k8s"))?;
    let mut api_version = "";
    let mut kind = "";
    let mut raw = &[][..];
    let mut rest = envelope;
    while let Some((tag, wire)) = next(&mut rest)? {
        match (tag, wire) {
            (1, Wire::Bytes(mut meta)) => {
                while let Some((tag, wire)) = next(&mut meta)? {
                    match (tag, wire) {
                        (1, Wire::Bytes(bytes)) => api_version = text(bytes)?,
                        (2, Wire::Bytes(bytes)) => kind = text(bytes)?,
                        _ => {}
                    }
                }
            }
            (2, Wire::Bytes(bytes)) => raw = bytes,
            (3, Wire::Bytes(bytes)) if !bytes.is_empty() => {
                return Err(Malformed("it is compressed"));
            }
            _ => {}
        }
    }
    let named = if kind == "DeleteOptions" {
        schema::by_name(&format!("{}.DeleteOptions", schema::META_V1))
    } else {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        schema::lookup(&GroupVersionKind::new(
            group.to_owned(),
            version.to_owned(),
            kind.to_owned(),
        ))
    };
    let ty = named
        .or_else(|| schema::lookup(expected))
        .ok_or(Malformed("its kind is not known"))?;
    let mut object = Map::with_capacity(ty.fields().len());
    if !kind.is_empty() {
        object.insert("apiVersion", api_version.into());
        object.insert("kind", kind.into());
    }
    if expected.kind.is_empty() || ["", "DeleteOptions", &expected.kind].contains(&kind) {
        message(raw, ty, &mut Vec::new(), &mut object, 0)?;
    }
    Ok(Value::Object(object))
}

/// Decodes a protobuf message of the schema type `ty` into the JSON object `into`. `inside` holds the field numbers of
/// the embedded Go structs that enclose this message, whose fields go into the same JSON object.
fn message(
    mut bytes: &[u8],
    ty: &'static Type,
    inside: &mut Vec<u32>,
    into: &mut Map,
    depth: usize,
) -> Result<()> {
    if depth > DEPTH_MAX {
        return Err(Malformed("it is nested too deeply"));
    }
    while let Some((tag, wire)) = next(&mut bytes)? {
        let path = inside.len();
        let here = |field: &&Field| {
            field.inlined.len() >= path
                && field
                    .inlined
                    .iter()
                    .zip(inside.iter())
                    .all(|((tag, _), inside)| tag == inside)
        };
        let mut fields = ty.fields().iter().filter(here);
        let own = fields
            .clone()
            .find(|field| field.inlined.len() == path && field.tag == tag);
        if let Some(field) = own {
            set(field, &wire, into, depth)?;
            continue;
        }
        let embedded = fields.any(|field| {
            field
                .inlined
                .get(path)
                .is_some_and(|(inlined, _)| *inlined == tag)
        });
        if let (true, Wire::Bytes(bytes)) = (embedded, &wire) {
            inside.push(tag);
            message(bytes, ty, inside, into, depth + 1)?;
            inside.pop();
        }
    }
    Ok(())
}

fn set(field: &'static Field, wire: &Wire<'_>, into: &mut Map, depth: usize) -> Result<()> {
    match &field.shape {
        Shape::List(item) => {
            let list = into.get_or_insert(field.name, json!([]));
            let list = list
                .as_array_mut()
                .ok_or(Malformed("a repeated field conflicts with another field"))?;
            let numbers = matches!(**item, Shape::Int32 | Shape::Int64 | Shape::Bool);
            if let (true, Wire::Bytes(bytes)) = (numbers, wire) {
                let mut packed = *bytes;
                while !packed.is_empty() {
                    list.push(value(item, &Wire::Varint(varint(&mut packed)?), depth)?);
                }
            } else {
                list.push(value(item, wire, depth)?);
            }
        }
        Shape::Map(item) => {
            let Wire::Bytes(mut entry) = *wire else {
                return Err(Malformed("a map entry is not length-delimited"));
            };
            let mut key = "";
            let mut payload = Value::Null;
            while let Some((tag, wire)) = next(&mut entry)? {
                match (tag, &wire) {
                    (1, Wire::Bytes(bytes)) => key = text(bytes)?,
                    (2, wire) => payload = map_value(item, wire, depth)?,
                    _ => {}
                }
            }
            if payload.is_null() {
                payload = zero_of(item);
            }
            let map = into.get_or_insert(field.name, json!({}));
            map.as_object_mut()
                .ok_or(Malformed("a map field conflicts with another field"))?
                .insert(key, payload);
        }
        shape => {
            let value = value(shape, wire, depth)?;
            let zero = match &value {
                Value::Null => true,
                // `false` counts as Go's zero value only in a plain boolean field. A `JSONSchemaPropsOrBool` is a
                // protobuf message, so a `false` in it was set explicitly.
                Value::Bool(flag) => !flag && *shape == Shape::Bool,
                Value::Number(number) => {
                    number.as_f64() == Some(0.0) && !matches!(shape, Shape::IntOrString)
                }
                Value::String(text) => text.is_empty(),
                _ => false,
            };
            let means = field.always_written || field.pointer;
            if !zero || (means && !value.is_null()) {
                into.insert(field.name, value);
            }
        }
    }
    Ok(())
}

/// Decodes the value of one entry of a protobuf map. If the map's values are lists, each list is wrapped in a message
/// of its own.
fn map_value(shape: &Shape, wire: &Wire<'_>, depth: usize) -> Result<Value> {
    let Shape::List(item) = shape else {
        return value(shape, wire, depth);
    };
    let Wire::Bytes(mut bytes) = *wire else {
        return Err(Malformed("a list in a map is not length-delimited"));
    };
    let mut list = Vec::new();
    while let Some((tag, wire)) = next(&mut bytes)? {
        if tag == 1 {
            list.push(value(item, &wire, depth)?);
        }
    }
    Ok(list.into())
}

fn zero_of(shape: &Shape) -> Value {
    match shape {
        Shape::String | Shape::Bytes => "".into(),
        Shape::Object(_) | Shape::Map(_) => json!({}),
        Shape::List(_) => json!([]),
        _ => Value::Null,
    }
}

fn value(shape: &Shape, wire: &Wire<'_>, depth: usize) -> Result<Value> {
    Ok(match (shape, wire) {
        (Shape::Bool, Wire::Varint(number)) => (*number != 0).into(),
        (Shape::Int32 | Shape::Int64, Wire::Varint(number)) => number.cast_signed().into(),
        (Shape::Double, Wire::Fixed64(bits)) => json!(f64::from_bits(*bits)),
        (Shape::String, Wire::Bytes(bytes)) => text(bytes)?.into(),
        (Shape::Bytes, Wire::Bytes(bytes)) => base64::engine::general_purpose::STANDARD
            .encode(bytes)
            .into(),
        (Shape::Quantity, Wire::Bytes(bytes)) => first_text(bytes)?.into(),
        (Shape::IntOrString, Wire::Bytes(bytes)) => int_or_string(bytes)?,
        (Shape::Time | Shape::MicroTime, Wire::Bytes(bytes)) => {
            time(bytes, *shape == Shape::MicroTime)?
        }
        (Shape::Raw | Shape::FieldsV1 | Shape::Json, Wire::Bytes(bytes)) => {
            let text = first_text(bytes)?;
            if text.is_empty() {
                return Ok(Value::Null);
            }
            serde_json::from_str(text).map_err(|_| Malformed("embedded JSON cannot be read"))?
        }
        (
            Shape::SchemaOrArray | Shape::SchemaOrBool | Shape::SchemaOrStrings,
            Wire::Bytes(bytes),
        ) => schema_or(shape, bytes, depth)?,
        (Shape::Object(id), Wire::Bytes(bytes)) => {
            let mut object = Map::with_capacity(id.get().fields().len().min(bytes.len() / 8));
            message(bytes, id.get(), &mut Vec::new(), &mut object, depth + 1)?;
            object.into()
        }
        _ => return Err(Malformed("a field has a wrong wire type")),
    })
}

/// Decodes one of the union types in a CRD's schema from protobuf: either a schema, or else a list of schemas, a
/// boolean or a list of strings, depending on `shape`.
fn schema_or(shape: &Shape, mut bytes: &[u8], depth: usize) -> Result<Value> {
    let props = schema::by_name(super::SCHEMA_PROPS).ok_or(Malformed("schemas are not known"))?;
    let read = |bytes: &[u8]| {
        let mut object = Map::new();
        message(bytes, props, &mut Vec::new(), &mut object, depth + 1)?;
        Ok(Value::Object(object))
    };
    let mut one = None;
    let mut many = Vec::new();
    let mut allows = false;
    while let Some((tag, wire)) = next(&mut bytes)? {
        match (shape, tag, wire) {
            (Shape::SchemaOrBool, 1, Wire::Varint(flag)) => allows = flag != 0,
            (Shape::SchemaOrBool, 2, Wire::Bytes(bytes)) | (_, 1, Wire::Bytes(bytes)) => {
                one = Some(read(bytes)?);
            }
            (Shape::SchemaOrArray, 2, Wire::Bytes(bytes)) => many.push(read(bytes)?),
            (Shape::SchemaOrStrings, 2, Wire::Bytes(bytes)) => many.push(text(bytes)?.into()),
            _ => {}
        }
    }
    Ok(match (shape, one) {
        (_, Some(schema)) => schema,
        (Shape::SchemaOrBool, None) => allows.into(),
        (_, None) => many.into(),
    })
}

fn first_text(mut bytes: &[u8]) -> Result<&str> {
    while let Some((tag, wire)) = next(&mut bytes)? {
        if let (1, Wire::Bytes(bytes)) = (tag, wire) {
            return text(bytes);
        }
    }
    Ok("")
}

fn int_or_string(mut bytes: &[u8]) -> Result<Value> {
    let mut is_text = false;
    let mut number = 0;
    let mut words = "";
    while let Some((tag, wire)) = next(&mut bytes)? {
        match (tag, wire) {
            (1, Wire::Varint(kind)) => is_text = kind == 1,
            (2, Wire::Varint(value)) => number = value.cast_signed(),
            (3, Wire::Bytes(bytes)) => words = text(bytes)?,
            _ => {}
        }
    }
    Ok(if is_text { words.into() } else { number.into() })
}

/// Decodes a protobuf `Time` or `MicroTime` into its RFC 3339 string. An empty message is Go's zero time, which is null
/// in JSON.
fn time(mut bytes: &[u8], micro: bool) -> Result<Value> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let mut seconds = 0;
    let mut nanos = 0;
    while let Some((tag, wire)) = next(&mut bytes)? {
        match (tag, wire) {
            (1, Wire::Varint(value)) => seconds = value.cast_signed(),
            (2, Wire::Varint(value)) => nanos = i32::try_from(value).unwrap_or(0),
            _ => {}
        }
    }
    let time = meta::from_epoch(seconds, nanos).ok_or(Malformed("a time is out of range"))?;
    Ok(if micro {
        meta::write_micro_time(time).into()
    } else {
        meta::write_time(time).into()
    })
}

fn text(bytes: &[u8]) -> Result<&str> {
    str::from_utf8(bytes).map_err(|_| Malformed("a string is not valid UTF-8"))
}

/// Reads the next protobuf field from `bytes` and advances past it. Returns the field's number and payload, or `None`
/// at the end of the input.
fn next<'a>(bytes: &mut &'a [u8]) -> Result<Option<(u32, Wire<'a>)>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let key = varint(bytes)?;
    let tag = u32::try_from(key >> 3).map_err(|_| Malformed("a tag is too large"))?;
    let wire = match key & 7 {
        0 => Wire::Varint(varint(bytes)?),
        1 => {
            let (fixed, rest) = bytes.split_first_chunk::<8>().ok_or(Malformed(CUT))?;
            *bytes = rest;
            Wire::Fixed64(u64::from_le_bytes(*fixed))
        }
        2 => {
            let length = usize::try_from(varint(bytes)?).map_err(|_| Malformed(CUT))?;
            let (payload, rest) = bytes.split_at_checked(length).ok_or(Malformed(CUT))?;
            *bytes = rest;
            Wire::Bytes(payload)
        }
        5 => {
            let (_, rest) = bytes.split_first_chunk::<4>().ok_or(Malformed(CUT))?;
            *bytes = rest;
            Wire::Fixed32
        }
        _ => return Err(Malformed("a wire type is not known")),
    };
    Ok(Some((tag, wire)))
}

const CUT: &str = "it ends too early";

fn varint(bytes: &mut &[u8]) -> Result<u64> {
    let mut number = 0_u64;
    for shift in (0..70).step_by(7) {
        let (first, rest) = bytes.split_first().ok_or(Malformed(CUT))?;
        *bytes = rest;
        if shift < 64 {
            number |= u64::from(first & 0x7f) << shift;
        }
        if first & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(Malformed("a varint is longer than 10 bytes"))
}
