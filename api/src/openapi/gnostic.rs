//! The documents in protobuf, as the messages of gnostic's packages openapi.v2 and openapi.v3 have them. Written field by field,
//! because only what our documents hold is needed. Invariant: keys that the writers do not know are vendor extensions or are left out.

pub(super) mod v2;
pub(super) mod v3;

use corten_json::{Map, Value};

/// Protobuf's wire format: what is needed of it.
#[derive(Default)]
struct Writer {
    bytes: Vec<u8>,
}

impl Writer {
    fn varint(&mut self, mut number: u64) {
        loop {
            let byte = (number & 0x7f) as u8;
            number >>= 7;
            if number == 0 {
                self.bytes.push(byte);
                return;
            }
            self.bytes.push(byte | 0x80);
        }
    }

    fn raw(&mut self, tag: u32, bytes: &[u8]) {
        self.varint(u64::from(tag) << 3 | 2);
        self.varint(bytes.len() as u64);
        self.bytes.extend_from_slice(bytes);
    }

    /// An empty string is the default and is not written.
    fn text(&mut self, tag: u32, value: Option<&Value>) {
        if let Some(text) = value
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
        {
            self.raw(tag, text.as_bytes());
        }
    }

    fn texts(&mut self, tag: u32, value: Option<&Value>) {
        for text in value
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            self.raw(tag, text.as_bytes());
        }
    }

    fn flag(&mut self, tag: u32, value: Option<&Value>) {
        if value.and_then(Value::as_bool) == Some(true) {
            self.number(tag, 1);
        }
    }

    fn number(&mut self, tag: u32, number: u64) {
        self.varint(u64::from(tag) << 3);
        self.varint(number);
    }

    fn double(&mut self, tag: u32, number: f64) {
        self.varint(u64::from(tag) << 3 | 1);
        self.bytes.extend_from_slice(&number.to_le_bytes());
    }

    fn message(&mut self, tag: u32, write: impl FnOnce(&mut Writer)) {
        let mut inner = Writer::default();
        write(&mut inner);
        self.raw(tag, &inner.bytes);
    }

    /// Arbitrary values are encoded as YAML, a superset of JSON.
    fn any(&mut self, tag: u32, value: &Value) {
        self.message(tag, |any| any.raw(2, format!("{value}\n").as_bytes()));
    }

    /// The value validations of a schema. Both versions number them in the same order, from the tag `first` on.
    fn validations(&mut self, first: u32, schema: &Map) {
        const KEYWORDS: [&str; 13] = [
            "multipleOf",
            "maximum",
            "exclusiveMaximum",
            "minimum",
            "exclusiveMinimum",
            "maxLength",
            "minLength",
            "pattern",
            "maxItems",
            "minItems",
            "uniqueItems",
            "maxProperties",
            "minProperties",
        ];
        for (tag, keyword) in (first..).zip(KEYWORDS) {
            match (keyword, schema.get(keyword)) {
                ("multipleOf" | "maximum" | "minimum", Some(number)) => {
                    self.double(tag, number.as_f64().unwrap_or_default())
                }
                (_, Some(Value::Number(size))) => {
                    self.number(tag, size.as_u64().unwrap_or_default())
                }
                ("pattern", text) => self.text(tag, text),
                (_, flag) => self.flag(tag, flag),
            }
        }
    }

    /// Each of a list on its own.
    fn each_any(&mut self, tag: u32, list: Option<&Value>) {
        for value in list.and_then(Value::as_array).into_iter().flatten() {
            self.any(tag, value);
        }
    }

    fn extensions(&mut self, tag: u32, object: &Map) {
        for (name, value) in object.iter().filter(|(name, _)| name.starts_with("x-")) {
            self.named(tag, name, |named| named.any(2, value));
        }
    }

    /// A pair of name and value.
    fn named(&mut self, tag: u32, name: &str, write: impl FnOnce(&mut Writer)) {
        self.message(tag, |named| {
            named.raw(1, name.as_bytes());
            write(named);
        });
    }
}

fn entries(value: Option<&Value>) -> impl Iterator<Item = (&corten_json::Text, &Map)> {
    let object = value.and_then(Value::as_object);
    object
        .into_iter()
        .flatten()
        .filter_map(|(key, value)| Some((key, value.as_object()?)))
}
