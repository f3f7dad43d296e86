//! Encodes objects as protobuf, from a `Value` or streaming from JSON text.
//!
//! Invariant: unknown and mistyped fields are skipped. Stored objects have passed `decode`, and one field must not fail
//! a response.

use std::fmt;

use corten_json::Value;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, Visitor};

use super::value::Item;
use super::wire::bytes_field;
use crate::schema::{Field, Type};

/// The bytes of an object of a type, without an envelope.
pub fn message(object: &Value, ty: &'static Type) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    fields_of(object, ty, &mut out);
    out
}

/// The same for an object in JSON.
pub fn message_of_json(json: &[u8], ty: &'static Type) -> Result<Vec<u8>, serde_json::Error> {
    // Protobuf is almost always smaller than the JSON.
    let mut out = Vec::with_capacity(json.len());
    // One check for UTF-8 is quicker than one for each string.
    let json = str::from_utf8(json).map_err(serde::de::Error::custom)?;
    let mut reader = serde_json::Deserializer::from_str(json);
    reader.deserialize_any(Fields { ty, out: &mut out })?;
    Ok(out)
}

/// Adds the fields of an object.
pub(super) fn fields_of(object: &Value, ty: &'static Type, out: &mut Vec<u8>) {
    let read = object.deserialize_any(Fields { ty, out });
    read.expect("whatever a tree holds is written or left out");
}

/// The fields of an object, without anything around them.
pub(super) struct Fields<'a> {
    pub(super) ty: &'static Type,
    pub(super) out: &'a mut Vec<u8>,
}

impl<'de> Visitor<'de> for Fields<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut embedded = Embedded::default();
        while let Some(field) = map.next_key_seed(Name(self.ty))? {
            // apiVersion and kind travel in the envelope.
            let Some(field) = field.filter(|field| field.tag != 0) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            map.next_value_seed(Item {
                tag: field.tag,
                shape: &field.shape,
                in_list: false,
                out: embedded.place(&field.inlined, self.out),
            })?;
        }
        embedded.write(self.out);
        Ok(())
    }
}

/// Looks a field up by its name in JSON.
struct Name(&'static Type);

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Option<&'static Field>;

    fn deserialize<D: Deserializer<'de>>(self, name: D) -> Result<Self::Value, D::Error> {
        name.deserialize_str(self)
    }
}

impl Visitor<'_> for Name {
    type Value = Option<&'static Field>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("the name of a field")
    }

    fn visit_str<E>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.field(name))
    }
}

/// Messages of embedded structs, outermost first: in JSON their fields lie between those of the object.
#[derive(Default)]
struct Embedded(Vec<(u32, Vec<u8>, Embedded)>);

impl Embedded {
    /// Where a field below these structs is written; `direct` is for those that are below none.
    fn place<'a>(&'a mut self, way: &[(u32, &str)], direct: &'a mut Vec<u8>) -> &'a mut Vec<u8> {
        let Some(((tag, _), rest)) = way.split_first() else {
            return direct;
        };
        let known = self.0.iter().position(|(known, ..)| known == tag);
        let at = known.unwrap_or_else(|| {
            self.0.push((*tag, Vec::new(), Self::default()));
            self.0.len() - 1
        });
        let (_, bytes, inner) = &mut self.0[at];
        inner.place(rest, bytes)
    }

    fn write(self, out: &mut Vec<u8>) {
        for (tag, mut bytes, inner) in self.0 {
            inner.write(&mut bytes);
            // Null fields are omitted.
            if !bytes.is_empty() {
                bytes_field(out, tag, &bytes);
            }
        }
    }
}
