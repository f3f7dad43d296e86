//! Compressed objects read as they did before, and match the same selectors.

use std::path::Path;

use corten_api::kinds;
use corten_api::selector::FieldSelector;
use corten_api::strategy::Fields;
use corten_json::{Value, json};

use super::*;
use crate::storage::Revision;

fn kind(resource: &str) -> Descriptor {
    let kind = kinds::registry().preferred("", resource);
    kind.expect("a kind").into()
}

fn item(resource: &str, key: &str, object: &Value) -> Arc<Item> {
    let item = Item::from_value(&kind(resource), key, object.clone(), Revision::ZERO);
    item.expect("an object").on(&Arc::default())
}

/// Text that cannot be compressed.
fn noise(bytes: usize) -> String {
    let digit = |_| char::from(rand::random_range(b'#'..=b'Z'));
    (0..bytes).map(digit).collect()
}

#[test]
fn every_form_gives_the_object_back_and_a_change_of_the_tree_stays_private() {
    let compression = Compression::default();
    let spill = SpillFile::create(Path::new("/var/tmp")).expect("a spill file");
    let spill = compression.spill.get_or_init(|| spill);
    for (resource, data, is_plain, is_spilled) in [
        ("pods", "\"\u{0}\u{e9}".repeat(10_000), false, false),
        ("events", "a".repeat(1000), false, false),
        ("namespaces", "a".repeat(1000), true, false),
        ("secrets", noise(5000), true, false),
        ("secrets", noise(100_000), false, true),
    ] {
        let metadata = json!({"name": "a", "annotations": {"a": data}});
        let object = json!({"metadata": metadata, "count": i64::MAX});
        let siblings = Siblings::of(&kind(resource));
        // The later items are compressed against the earlier ones.
        let items = Vec::from_iter((0..4).map(|_| item(resource, "a", &object)));
        for item in &items {
            compression.now(item, &siblings);
            assert_eq!(item.is_plain(), is_plain, "{resource}");
            // The later reads get the text that is kept for an object in use.
            for _ in 0..4 {
                item.value()["metadata"]["annotations"]["a"] = "changed".into();
                assert_eq!(item.json(), object.to_vec(), "{resource}");
                assert_eq!(item.value(), object, "{resource}");
                assert_eq!(item.document().value(), object, "{resource}");
            }
        }
        assert_eq!(spill.bytes() > 0, is_spilled, "{resource}");
    }
}

#[test]
fn events_share_blocks_of_the_spill_file_which_are_freed_with_their_last_event() {
    let compression = Compression::default();
    let spill = SpillFile::create(Path::new("/var/tmp")).expect("a spill file");
    let spill = compression.spill.get_or_init(|| spill);
    for (resource, count, blocks) in [
        ("pods", 100, 0..1),
        ("events", 5, 0..1),
        ("events", 100, 7..12),
    ] {
        let object =
            |_| json!({"metadata": {"name": "a"}, "message": noise(300) + &"a".repeat(1000)});
        let objects = Vec::from_iter((0..count).map(object));
        let mut items = Vec::from_iter(objects.iter().map(|it| item(resource, "a", it)));
        let siblings = Siblings::of(&kind(resource));
        for item in &items {
            compression.now(item, &siblings);
        }
        compression.spill_together(items.iter().map(|item| &**item), &siblings);
        assert!(
            blocks.contains(&(spill.bytes() / 4096)),
            "{resource}: {}",
            spill.bytes()
        );
        for (item, object) in items.iter().zip(&objects) {
            assert_eq!(item.value(), *object);
        }
        items.truncate(1);
        assert_eq!(spill.bytes(), 4096 * blocks.start.min(1), "{resource}");
        assert_eq!(items[0].json(), objects[0].to_vec());
    }
}

#[test]
fn name_namespace_and_labels_are_those_of_the_object_whatever_its_key() {
    let labels = json!({"c": "3", "a": "", "b/\u{e9}": "2"});
    let pod = json!({"metadata": {"namespace": "n", "name": "a", "uid": "u", "labels": labels}});
    for key in ["n/a", "a", "", "m/a", "n/b", "n/n/a"] {
        let item = item("pods", key, &pod);
        assert_eq!([item.namespace(), item.name(), item.uid()], ["n", "a", "u"]);
        let sorted = [("a", ""), ("b/\u{e9}", "2"), ("c", "3")];
        assert_eq!(Vec::from_iter(item.labels()), sorted);
        for (key, value) in sorted {
            assert_eq!(item.label(key), Some(value));
        }
        assert_eq!(
            [item.label(""), item.label("b"), item.label("d")],
            [None; 3]
        );
    }
}

#[test]
fn each_selectable_field_of_a_compressed_event_selects_it() {
    let involved = json!({"kind": "Pod", "namespace": "n", "name": "web", "uid": "u"});
    let event = json!({
        "metadata": {"namespace": "n", "name": "web.1"}, "involvedObject": involved,
        "reason": "Pulled", "type": "Normal", "source": {"component": "kubelet"}, "message": "a".repeat(500),
    });
    let events = kind("events");
    let item = item("events", "n/web.1", &event);
    Compression::default().now(&item, &Siblings::of(&events));
    assert!(!item.is_plain());
    let selects = |text: String| item.has_fields(&FieldSelector::parse(&text).expect("a selector"));
    for (name, value) in Fields::of(events.strategy(), &event).iter() {
        assert!(selects(format!("{name}={value}")), "{name}");
        assert!(selects(format!("{name}!=other,type=Normal")), "{name}");
        assert!(!selects(format!("{name}=other")), "{name}");
        assert!(!selects(format!("{name}={value},type=Warning")), "{name}");
        assert!(!selects(format!("{name}={value},type!=Normal")), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_is_compressed_when_it_has_rested_or_when_too_many_rest() {
    let compression = Arc::<Compression>::default();
    let siblings = Siblings::of(&kind("configmaps"));
    let add = |bytes: usize| {
        let object = json!({"metadata": {"name": "a"}, "data": {"a": "a".repeat(bytes)}});
        let item = item("configmaps", "a", &object);
        compression.later(&item, &siblings);
        item
    };
    let check = async {
        let first = add(1000);
        tokio::time::sleep(REST / 2).await;
        assert!(first.is_plain());
        tokio::time::sleep(2 * REST).await;
        assert!(!first.is_plain());

        let burst = Vec::from_iter((0..10).map(|_| add(1 << 20)));
        tokio::time::sleep(REST / 100).await;
        assert!(!burst[0].is_plain() && burst[9].is_plain());
    };
    tokio::select! {
        () = Arc::clone(&compression).run(Arc::default()) => {}
        () = check => {}
    }
}
