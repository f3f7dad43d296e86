//! `xtask tidy`: the checks that clippy and rustfmt do not make, on file sizes, headers, layers, dependencies between
//! crates, shared versions and links in docs. It runs as `cargo run -p xtask -- tidy` and as an ordinary test. It reads
//! the source tree and writes nothing.

mod bindings;
mod clock;
mod keys;
mod layers;
mod manual;
mod removal;
mod words;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::edges::TABLE;

/// The maximum number of lines of a Rust file. The aim is under 300 (style rule 6 in CONTRIBUTING.md).
const LINES_MAX: usize = 800;
/// The maximum number of lines of an inline test module. Longer tests must move to a file of their own (style rule 6 in
/// CONTRIBUTING.md).
const INLINE_TEST_LINES_MAX: usize = 200;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

pub(crate) fn run(_args: &Args) -> Result<()> {
    let root = crate::root();
    let errors = check(&root)?;
    if errors.is_empty() {
        return Ok(());
    }
    bail!(
        "tidy found {} error(s); the style rules are in CONTRIBUTING.md:\n{}",
        errors.len(),
        errors.join("\n")
    )
}

fn check(root: &Path) -> Result<Vec<String>> {
    let mut errors = Vec::new();
    let schema = fs::read_to_string(root.join(keys::SCHEMA)).context(keys::SCHEMA)?;
    let known_keys = keys::known(&schema);
    let summary = fs::read_to_string(root.join(manual::SUMMARY)).context(manual::SUMMARY)?;
    for file in tracked(root)? {
        let path = root.join(&file);
        let Ok(text) = fs::read_to_string(&path) else {
            continue;
        }; // removed, or not text
        words::check(&file, &text, &mut errors);
        if file.ends_with(".rs") && !file.contains("/generated/") {
            rust_file(&file, &text, &mut errors);
            bindings::check(&file, &text, &mut errors);
            clock::check(&file, &text, &mut errors);
            removal::check(&file, &text, &mut errors);
            keys::check(&file, &text, &known_keys, &mut errors);
        }
        if file.ends_with("Cargo.toml") && file != "Cargo.toml" {
            manifest(&file, &text, &mut errors)?;
        }
        if let Some(src) = file.strip_suffix("/lib.rs") {
            let read = |file: &str| fs::read_to_string(root.join(file)).ok();
            layers::check(src, &read, &mut errors)?;
        }
        if file.ends_with(".md") {
            links(root, &file, &text, &mut errors);
            manual::check(&file, &text, &summary, &mut errors);
        }
    }
    Ok(errors)
}

fn tracked(root: &Path) -> Result<Vec<String>> {
    let out = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()
        .context("git ls-files")?;
    Ok(String::from_utf8_lossy(&out.stdout)
        .lines()
        .map(str::to_owned)
        .collect())
}

fn rust_file(file: &str, text: &str, errors: &mut Vec<String>) {
    if !text.starts_with("//!") {
        errors.push(format!("{file}: opens without a `//!` header (style 7)"));
    }
    if file.ends_with("/mod.rs") {
        errors.push(format!("{file}: use x.rs beside x/, not mod.rs (style 5)"));
    }
    let lines: Vec<&str> = text.lines().collect();
    if lines.len() > LINES_MAX {
        errors.push(format!(
            "{file}: {} lines, the wall is {LINES_MAX} (style 6)",
            lines.len()
        ));
    }
    if let Some(start) = lines
        .windows(2)
        .position(|w| w[0] == "#[cfg(test)]" && w[1].starts_with("mod ") && w[1].ends_with('{'))
    {
        let length = lines.len() - start;
        if length > INLINE_TEST_LINES_MAX {
            errors.push(format!(
                "{file}: {length} lines of inline tests; move them to a tests.rs (style 6)"
            ));
        }
    }
}

fn manifest(file: &str, text: &str, errors: &mut Vec<String>) -> Result<()> {
    let manifest: toml::Table = text.parse().with_context(|| file.to_owned())?;
    let name = manifest
        .get("package")
        .and_then(|p| p.get("name"))
        .and_then(toml::Value::as_str)
        .unwrap_or_default();
    if manifest
        .get("lints")
        .and_then(|l| l.get("workspace"))
        .and_then(toml::Value::as_bool)
        != Some(true)
    {
        errors.push(format!(
            "{file}: does not take the workspace's lints (style 4)"
        ));
    }
    let Some(edges) = TABLE.iter().find(|e| e.name == name) else {
        errors.push(format!("{file}: {name} is not in xtask/src/edges.rs"));
        return Ok(());
    };
    for (section, dev) in [
        ("dependencies", false),
        ("build-dependencies", false),
        ("dev-dependencies", true),
    ] {
        let Some(table) = manifest.get(section).and_then(toml::Value::as_table) else {
            continue;
        };
        for (dependency, value) in table {
            if value.get("workspace").and_then(toml::Value::as_bool) != Some(true) {
                errors.push(format!("{file}: {dependency} names its version here; the workspace table is the only place (style 3)"));
            }
            let allowed = edges.normal.contains(&dependency.as_str())
                || (dev && edges.dev.contains(&dependency.as_str()));
            if dependency.starts_with("corten") && !allowed && dependency != name {
                errors.push(format!(
                    "{file}: {name} -> {dependency} is not an edge of the table (style 1)"
                ));
            }
        }
    }
    Ok(())
}

/// Adds an error for each relative link in the Markdown `file` whose target does not exist.
fn links(root: &Path, file: &str, text: &str, errors: &mut Vec<String>) {
    let folder = Path::new(file).parent().unwrap_or(Path::new(""));
    for part in text.split("](").skip(1) {
        let Some(target) = part.split(')').next() else {
            continue;
        };
        let target = target.split('#').next().unwrap_or_default();
        if target.is_empty() || target.contains("://") || target.contains(' ') {
            continue;
        }
        if !root.join(folder).join(target).exists() {
            errors.push(format!("{file}: link to {target} leads nowhere"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_is_tidy() {
        let errors = check(&crate::root()).expect("readable tree");
        assert!(errors.is_empty(), "\n{}", errors.join("\n"));
    }

    #[test]
    fn a_forbidden_edge_is_seen() {
        let mut errors = Vec::new();
        let text = "[package]\nname = \"corten-store\"\n[lints]\nworkspace = true\n[dependencies]\ncorten-api.workspace = true\n";
        manifest("store/Cargo.toml", text, &mut errors).expect("valid");
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].contains("corten-store -> corten-api"));
    }

    #[test]
    fn a_long_or_headless_file_is_seen() {
        let mut errors = Vec::new();
        rust_file("a/src/b.rs", &"// x\n".repeat(LINES_MAX + 1), &mut errors);
        assert_eq!(errors.len(), 2, "{errors:?}");
    }
}
