//! The Go programs' part of the software bill of materials. Invariant: it lists what the Go linker has recorded in the
//! executable itself.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::json;

use super::graph::{Graph, licensed};
use crate::elf;
use crate::host::{read, sha256};

/// The size in bytes of the header of a Go executable's `.go.buildinfo` section. After the header come the length of
/// the toolchain's version in one byte, that version, and the modules as lines of text.
const HEADER_BYTES: usize = 32;

/// Adds the Go program at `path` (helm, kubectl or runc) and its modules to `graph`. Returns its package URL.
pub(super) fn add(graph: &mut Graph, path: &Path) -> Result<String> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let info = elf::section(path, ".go.buildinfo")?;
    let toolchain = info
        .get(HEADER_BYTES..)
        .and_then(<[u8]>::split_first)
        .and_then(|(length, rest)| rest.get(..usize::from(*length)))
        .and_then(|name| str::from_utf8(name).ok()?.strip_prefix("go"))
        .with_context(|| format!("{name} does not name its Go toolchain"))?;
    let text = String::from_utf8_lossy(&info);
    let mut modules = Vec::new();
    for line in text.lines() {
        match line.split('\t').collect::<Vec<_>>()[..] {
            // Corten's own wrapper module around kubectl has no release, so it is not listed.
            ["mod", name, ..] if name.starts_with("corten.dev/") => {}
            ["mod" | "dep", name, version, ..] => modules.push((name, version)),
            // A `=>` line names the replacement for the module on the previous line.
            ["=>", name, version, ..] => {
                modules.pop();
                modules.push((name, version));
            }
            _ => {}
        }
    }
    // The program's version follows from its module's version: the module k8s.io/kubectl v0.37.2 is kubectl 1.37.2.
    // From v2 on, a module's path ends with its major version, as in helm.sh/helm/v4.
    let is_own = |module: &str, version: &str| {
        let major = format!("/{}", version.split('.').next().unwrap_or_default());
        module.trim_end_matches(&major).rsplit('/').next() == Some(&name)
    };
    let version = modules
        .iter()
        .find(|(module, version)| is_own(module, version))
        .and_then(|(_, version)| version.strip_prefix('v'))
        .with_context(|| {
            format!("{name} is not built from its module: use xtask/setup/tools.sh")
        })?;
    let mut more = licensed("Apache-2.0");
    more["type"] = json!("application");
    more["hashes"] = json!([{"alg": "SHA-256", "content": sha256(&read(path)?)}]);
    let version = version
        .strip_prefix("0.")
        .map_or_else(|| version.to_owned(), |minor| format!("1.{minor}"));
    let program = graph.add("generic", &name, &version, more);
    for (name, version) in modules.into_iter().chain([("stdlib", toolchain)]) {
        let module = graph.add("golang", name, version, json!({}));
        graph.depend(&program, module);
    }
    Ok(program)
}
