//! Tests that Corten's JSON tree behaves like `serde_json::Value`, which it replaced.

use proptest::prelude::*;
use serde::Deserialize;

use crate::{Document, Map, Value, json, raw};

/// Generates random JSON texts, with duplicate keys and with keys that a JSON Pointer must escape.
fn documents() -> impl Strategy<Value = String> {
    let scalar = prop_oneof![
        "null|true|false|-?[0-9]|1\\.0|1e20|18446744073709551615",
        ".{0,30}".prop_map(|text| serde_json::Value::from(text).to_string()),
    ];
    scalar.prop_recursive(4, 40, 5, |inner| {
        let field = ("[ab0~/]?", inner.clone()).prop_map(|(key, it)| format!("{key:?}:{it}"));
        prop_oneof![
            prop::collection::vec(inner, 0..4).prop_map(|it| format!("[{}]", it.join(","))),
            prop::collection::vec(field, 0..6).prop_map(|it| format!("{{{}}}", it.join(","))),
        ]
    })
}

proptest! {
    #[test]
    fn a_float_keeps_its_value_when_it_is_printed_and_read(number in 0.0..1.0_f64) {
        let read: Value = serde_json::from_str(&format!("{number:?}")).unwrap();
        prop_assert_eq!(read.as_f64().map(f64::to_bits), Some(number.to_bits()));
    }

    #[test]
    fn documents_read_and_print_as_with_serde_json(text in documents(), pointer in "a?(/(a|b|0|1|00|\\+1|~0|~1)?){0,2}") {
        let mut ours = Value::parse(text.as_bytes())?;
        let theirs: serde_json::Value = serde_json::from_str(&text)?;
        prop_assert_eq!(ours.to_vec(), serde_json::to_vec(&theirs)?);
        prop_assert_eq!(format!("{ours:#}"), format!("{theirs:#}"));
        prop_assert_eq!(&serde_json::Value::deserialize(&ours)?, &theirs);
        let printed = ours.to_string();
        let mut of_tree = Vec::new();
        let mut of_text = Vec::new();
        raw::transcode(&ours, &mut of_tree)?;
        raw::transcode(&mut serde_json::Deserializer::from_str(&printed), &mut of_text)?;
        prop_assert_eq!(of_tree, ours.to_vec());
        prop_assert_eq!(of_text, ours.to_vec());
        let part = theirs.pointer(&pointer).map(Value::from);
        prop_assert_eq!(ours.pointer(&pointer), part.as_ref());
        prop_assert_eq!(ours.pointer_mut(&pointer).cloned(), part);
    }

    /// Checks that a lazily parsed JSON tree behaves like a fully parsed one. In each round the tree is nested in a new
    /// value, partly changed and serialized again, so that each document mixes objects that were read, changed and left
    /// untouched.
    #[test]
    fn a_tree_from_a_document_behaves_as_a_parsed_one(text in documents(), pointers in prop::collection::vec("(/[ab01]){1,3}", 4)) {
        let mut parsed = Value::parse(text.as_bytes())?;
        let mut deferred = parsed.clone();
        for pointer in pointers {
            for tree in [&mut parsed, &mut deferred] {
                *tree = json!({"a": tree.clone(), "b": [tree.pointer(&pointer), "\"\\\n".repeat(9)]});
                tree.pointer_mut(&pointer).map(Value::take);
            }
            let document = Document::of(&deferred);
            prop_assert_eq!(document.as_ref(), serde_json::to_vec(&parsed)?);
            prop_assert_eq!(serde_json::to_vec(&document.value())?, document.as_ref());
            prop_assert_eq!(&document.value(), &parsed);
            deferred = document.value();
            prop_assert!((0..14).all(|it| deferred.is_deeper_than(it) == parsed.is_deeper_than(it)));
        }
    }

    /// Applies the same random changes to a `Map` and to serde_json's. The maps grow and shrink across the size at
    /// which a `Map` gets a hash index.
    #[test]
    fn a_map_changes_as_serde_jsons_does_and_its_clones_do_not(steps in prop::collection::vec((0..12_i32, 0..60_i32), 0..200)) {
        let mut ours = Map::new();
        let mut theirs = serde_json::Map::new();
        for (step, number) in steps {
            let key = number.to_string();
            let before = (ours.clone(), theirs.clone());
            match step {
                0..3 => drop((ours.remove(&key), theirs.shift_remove(&key))),
                3 => {
                    ours.retain(|name, _| *name != key);
                    theirs.retain(|name, _| *name != key);
                }
                4 => {
                    ours.sort_keys();
                    theirs.sort_keys();
                }
                5 => {
                    *ours.get_or_insert(&key, Value::Null) = number.into();
                    theirs.insert(key, number.into());
                }
                _ => drop((ours.insert(&key, step.into()), theirs.insert(key, step.into()))),
            }
            prop_assert_eq!(serde_json::to_string(&(&ours, &before.0))?, serde_json::to_string(&(&theirs, &before.1))?);
            prop_assert_eq!(ours == before.0, theirs == before.1);
        }
    }
}

#[test]
fn each_character_is_escaped_as_by_serde_json_wherever_it_stands_in_a_string() {
    for character in ('\0'..='\u{ff}').chain(['\u{2028}', '\u{1f600}']) {
        for before in 0..40 {
            let padding = "x".repeat(before);
            let text = format!("{padding}{character}{padding}{character}{character}");
            let expected = serde_json::to_string(&text).unwrap();
            assert_eq!(Value::from(text).to_string(), expected);
        }
    }
}

#[test]
fn parts_are_found_as_text_only_at_their_path() {
    let json = br#" { "x": {"a": "\"}"}, "n": 1, "a" : { "\u0062": [ 1 , {"c": [2]},"]"], "c": [ ] }, "cut": [1,"#;
    let field = |path: &[&str]| raw::field(json, path).map(|it| str::from_utf8(it).unwrap());
    assert_eq!(field(&["n"]), Some("1"));
    assert_eq!(field(&["a", "c"]), Some("[ ]"));
    for absent in [&["c"][..], &["a", "n"], &["n", "a"], &["cut"]] {
        assert_eq!(field(absent), None, "{absent:?}");
    }
    let expected = ["1", r#"{"c": [2]}"#, r#""]""#].map(str::as_bytes);
    assert_eq!(raw::items(json, &["a", "b"]), Some(expected.to_vec()));
    assert_eq!(raw::items(json, &["a", "c"]), Some(Vec::new()));
    assert_eq!(raw::items(json, &["a"]), None);
    assert_eq!(raw::items(json, &["cut"]), None);
}

#[test]
fn a_change_copies_only_the_objects_on_its_path() {
    let old = json!({"spec": {"a": 1}, "status": {"b": 1}});
    let mut new = old.clone();
    new["status"]["b"] = 2.into();
    let is_shared = |key| Some(new[key].as_object()?.ptr_eq(old[key].as_object()?));
    assert_eq!(["spec", "status"].map(is_shared), [Some(true), Some(false)]);
    assert_eq!(old["status"]["b"], 1);
}

#[test]
fn literals_mean_what_serde_jsons_do() {
    macro_rules! check {
        ($($json:tt)*) => {
            assert_eq!(json!($($json)*).to_string(), serde_json::json!($($json)*).to_string())
        };
    }
    let name = "a";
    let none = None::<i32>;
    check!([
        null,
        [],
        {},
        -1,
        1 + 1,
        0.5,
        f64::NAN,
        none,
        vec![name],
        [[true],],
    ]);
    check!({name: 1, name.repeat(2): {"b": [name.len()]}, "a": name.is_empty(),});
}

#[test]
fn what_is_not_too_deep_can_be_parsed() {
    let mut value = Value::Null;
    for _ in 0..=Value::DEPTH_MAX {
        value = json!([value]);
        assert_eq!(
            Value::parse(&value.to_vec()).is_err(),
            value.is_deeper_than(Value::DEPTH_MAX)
        );
    }
}
