//! Extracts type and field descriptions for `kubectl explain` from the k8s-openapi sources in the cargo registry. The
//! text is upstream's and is never committed. Invariant: the build succeeds without the sources, only without
//! descriptions.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// The Kubernetes version whose API descriptions are extracted: the newest that k8s-openapi has. Newer fields have none.
const VERSION: &str = "v1_37";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=Cargo.toml");
    let out =
        PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join("descriptions.txt");
    let text = sources().map(|dir| collect(&dir)).unwrap_or_default();
    fs::write(out, text).expect("OUT_DIR is writable");
}

/// The source directory of the k8s-openapi version in the lock file.
fn sources() -> Option<PathBuf> {
    let manifest = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR")?);
    let lock = manifest
        .ancestors()
        .find_map(|dir| fs::read_to_string(dir.join("Cargo.lock")).ok())?;
    let (_, rest) = lock.split_once("name = \"k8s-openapi\"\nversion = \"")?;
    let version = rest.split('"').next()?;
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let home =
        home.or_else(|| env::var_os("HOME").map(|home| PathBuf::from(home).join(".cargo")))?;
    let registries = fs::read_dir(home.join("registry/src")).ok()?;
    let dirs = registries.flatten().map(|entry| {
        entry
            .path()
            .join(format!("k8s-openapi-{version}/src/{VERSION}"))
    });
    let mut dirs = dirs.filter(|dir| dir.is_dir());
    dirs.next()
}

/// Extracts the descriptions from the k8s-openapi sources in `dir` into one text.
///
/// The text has one line `=DEFINITION<tab>INDEX` for each type and one line `FIELD<tab>INDEX` for each described field.
/// After an empty line follow the descriptions that the indexes refer to, one per line. Many fields have the same
/// description, so each is listed once.
fn collect(dir: &Path) -> String {
    let mut index = HashMap::new();
    let mut texts = Vec::new();
    let mut out = String::new();
    let mut files = Vec::new();
    list(dir, &mut files);
    files.sort();
    for file in files {
        let Ok(source) = fs::read_to_string(&file) else {
            continue;
        };
        let Some(rest) = source.strip_prefix("// Generated from definition ") else {
            continue;
        };
        let name = rest.lines().next().unwrap_or_default().trim();
        let mut intern = |text: String| {
            *index.entry(text.clone()).or_insert_with(|| {
                texts.push(text);
                texts.len() - 1
            })
        };
        let mut comment = String::new();
        let mut fields = String::new();
        let mut own = None;
        for line in source.lines().take_while(|line| !line.starts_with("impl")) {
            let line = line.trim();
            if let Some(text) = line.strip_prefix("///") {
                if !comment.is_empty() {
                    comment.push_str("\\n");
                }
                comment.push_str(text.strip_prefix(' ').unwrap_or(text));
            } else if line.starts_with("pub struct ") || line.starts_with("pub enum ") {
                own = Some(intern(std::mem::take(&mut comment)));
            } else if let Some((field, _)) = line
                .strip_prefix("pub ")
                .and_then(|rest| rest.split_once(": "))
            {
                let flat: String = field
                    .trim_start_matches("r#")
                    .chars()
                    .filter(|c| *c != '_')
                    .collect();
                let text = intern(std::mem::take(&mut comment));
                writeln!(fields, "{}\t{text}", flat.to_ascii_lowercase())
                    .expect("writing to a String cannot fail");
            } else if !line.starts_with("#[") {
                comment.clear();
            }
        }
        if let Some(own) = own {
            write!(out, "={name}\t{own}\n{fields}").expect("writing to a String cannot fail");
        }
    }
    out.push('\n');
    out.push_str(&texts.join("\n"));
    out
}

fn list(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            list(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}
