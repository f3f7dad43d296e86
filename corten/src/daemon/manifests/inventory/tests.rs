//! Tests which server applies which manifest, and when an object is pruned.

use super::*;
use crate::daemon::manifests::directory::Files;

const OLD: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {v: old}}";
const NEW: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {v: new}}";
const OTHER: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: b}}";
const CHART: &str = "{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: web}}";
const CONFIG: &str =
    "{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: web}}";
const BROKEN: &str = "{apiVersion: v1";

fn directory(files: &[(&str, &str)]) -> Directory {
    let text = |(name, text): &(&str, &str)| ((*name).to_owned(), Ok((*text).to_owned()));
    Directory::parse(&Files {
        texts: files.iter().map(text).collect(),
        has_marker: true,
    })
}

fn server(name: &str) -> Server {
    Server {
        name: name.to_owned(),
        id: "first".to_owned(),
    }
}

/// Declares settled `files` for a daemon that has been running. Returns how many manifests it applies.
fn sync(inventory: &mut Inventory, name: &str, files: &[(&str, &str)]) -> usize {
    let directory = directory(files);
    inventory.declare(&server(name), &directory, true);
    let due = inventory.due(name, &directory, false);
    for manifest in &due {
        inventory
            .entries
            .get_mut(&manifest.id.key())
            .unwrap()
            .is_applied = true;
    }
    due.len()
}

/// An inventory in which each of `servers` has applied `OLD` from `a.yaml`.
fn shared_by(servers: &[&str]) -> Inventory {
    let mut inventory = Inventory::default();
    for name in servers {
        sync(&mut inventory, name, &[("a.yaml", OLD)]);
    }
    inventory
}

#[test]
fn the_last_change_wins_even_when_a_server_with_the_old_file_restarts() {
    let mut inventory = shared_by(&["h1", "h2"]);
    assert_eq!(sync(&mut inventory, "h1", &[("a.yaml", NEW)]), 1);
    assert_eq!(sync(&mut inventory, "h2", &[("a.yaml", OLD)]), 0);
    assert!(
        inventory
            .due("h2", &directory(&[("a.yaml", OLD)]), true)
            .is_empty()
    );
    assert_eq!(
        inventory
            .due("h1", &directory(&[("a.yaml", NEW)]), true)
            .len(),
        1
    );
    // A change that is taken back is a change too.
    assert_eq!(sync(&mut inventory, "h1", &[("a.yaml", OLD)]), 1);
}

#[test]
fn the_remaining_manifest_is_applied_when_the_one_in_force_is_removed() {
    let mut inventory = shared_by(&["h1", "h2"]);
    sync(&mut inventory, "h1", &[("a.yaml", NEW)]);
    sync(&mut inventory, "h1", &[]);
    assert_eq!(sync(&mut inventory, "h2", &[("a.yaml", OLD)]), 1);
}

#[test]
fn an_object_is_pruned_when_the_last_server_has_removed_it() {
    let mut inventory = shared_by(&["h1", "h2"]);
    sync(&mut inventory, "h1", &[]);
    assert_eq!(inventory.removed(), []);
    sync(&mut inventory, "h2", &[("a.yaml", OTHER)]);
    assert_eq!(inventory.removed()[0].id.name, "a");
}

#[test]
fn an_object_that_moves_or_is_spelled_otherwise_is_not_pruned() {
    let mut inventory = shared_by(&["h1"]);
    let spelled = OLD.replace("name: a", "name: a, namespace: default");
    let listed = format!("{{apiVersion: v1, kind: List, items: [{OLD}]}}");
    for text in [OLD, &spelled, &listed] {
        sync(&mut inventory, "h1", &[("b.yaml", text)]);
        assert_eq!(inventory.removed(), [], "{text}");
    }
}

#[test]
fn nothing_is_pruned_while_its_absence_is_uncertain() {
    let dir = tempfile::tempdir().unwrap();
    let read = |path: &std::path::Path| Directory::parse(&Files::read(path));
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let dangling = dir.path().join("dangling");
    std::fs::create_dir(&dangling).unwrap();
    std::os::unix::fs::symlink("gone", dangling.join("a.yaml")).unwrap();
    for (directory, problem) in [
        (directory(&[("a.yaml", "")]), "a.yaml is empty"),
        (
            directory(&[("a.yaml", "# all gone\n---\n")]),
            "a.yaml is empty",
        ),
        (directory(&[("a.yaml", BROKEN)]), "a.yaml: document 1"),
        (
            directory(&[("a.yaml", "apiVersion: v1\nkind: Conf")]),
            "lacks",
        ),
        (directory(&[("b.yaml", BROKEN)]), "b.yaml: document 1"),
        (read(dir.path()), "missing or empty"),
        (read(&dir.path().join("absent")), "missing or empty"),
        (read(&file), "Not a directory"),
        (read(&dangling), "a.yaml: No such file"),
    ] {
        let mut inventory = shared_by(&["h1"]);
        let problems = inventory.declare(&server("h1"), &directory, true).concat();
        assert!(problems.contains(problem), "{problem}: {problems}");
        assert_eq!(inventory.removed(), [], "{problem}");
    }
    let mut inventory = shared_by(&["h1"]);
    inventory.declare(&server("h1"), &directory(&[]), false);
    assert_eq!(inventory.removed(), []);
}

#[test]
fn removing_the_last_file_of_a_directory_prunes() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.yaml");
    let mut inventory = Inventory::default();
    std::fs::write(&file, OLD).unwrap();
    inventory.declare(
        &server("h1"),
        &Directory::parse(&Files::read(dir.path())),
        true,
    );
    std::fs::remove_file(&file).unwrap();
    inventory.declare(
        &server("h1"),
        &Directory::parse(&Files::read(dir.path())),
        true,
    );
    assert_eq!(inventory.removed().len(), 1);
}

#[test]
fn a_server_that_leaves_or_is_replaced_prunes_nothing() {
    let mut inventory = shared_by(&["h1"]);
    let members = BTreeSet::from(["h2".to_owned()]);
    inventory.retain_servers(&members);
    assert_eq!(inventory.removed(), []);
    assert_eq!(inventory.undeclared(&members).unwrap(), "h2");

    let mut inventory = shared_by(&["h1"]);
    let replacement = Server {
        id: "second".to_owned(),
        ..server("h1")
    };
    inventory.declare(&replacement, &directory(&[("b.yaml", OTHER)]), true);
    assert_eq!(inventory.removed(), []);
}

#[test]
fn a_chart_loses_its_config_only_when_that_was_removed() {
    let mut inventory = Inventory::default();
    sync(
        &mut inventory,
        "h1",
        &[("a.yaml", CHART), ("b.yaml", CONFIG)],
    );
    for text in ["", BROKEN] {
        assert_eq!(
            sync(&mut inventory, "h1", &[("a.yaml", CHART), ("b.yaml", text)]),
            0
        );
    }
    assert_eq!(sync(&mut inventory, "h1", &[("a.yaml", CHART)]), 1);
}
