//! `xtask codegen`: writes `api/src/generated/schema.tsv`, the table of every field of the Kubernetes API.
//!
//! The command reads upstream's OpenAPI document (JSON names, types, required fields) and its Go sources
//! (protobuf tags, pointers, and the markers in comments: list types, map keys, merge keys, defaults). Only facts are
//! written, no descriptions. Invariant: the same sources give the same bytes.

mod go;
mod join;
mod openapi;
mod protobuf;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use serde_json::Value;

/// The Go module that has upstream's OpenAPI document, and the document's path in it.
const OPENAPI: (&str, &str) = ("k8s.io/kubernetes", "api/openapi-spec/swagger.json");

/// The Go module that pins the versions of all the others. It builds the kube-apiserver that Corten is compared with.
const PINNED_BY: &str = "e2e/tools/kube-apiserver";
const GO_MODULES: [&str; 4] = [
    "k8s.io/api",
    "k8s.io/apimachinery",
    "k8s.io/apiextensions-api",
    "k8s.io/kube-aggregator",
];

/// The path of the generated schema table, relative to the repository's root.
const TABLE: &str = "api/src/generated/schema.tsv";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only check that the committed schema table is up to date, and write nothing.
    #[arg(long)]
    check: bool,
}

/// Generates the API schema table and writes it. With `--check`, fails instead if the committed table differs.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let root = crate::root();
    let table = generate(&root)?;
    let path = root.join(TABLE);
    if args.check {
        if std::fs::read_to_string(&path)? != table {
            bail!("{TABLE} is stale: run `cargo run -p xtask -- codegen`");
        }
        return Ok(());
    }
    std::fs::create_dir_all(path.parent().context("the table lies in a folder")?)?;
    std::fs::write(&path, table)?;
    Ok(())
}

fn generate(root: &Path) -> anyhow::Result<String> {
    let types = openapi::read(&module_dir(root, OPENAPI.0)?.join(OPENAPI.1))?;
    let mut messages = BTreeMap::new();
    for module in GO_MODULES {
        messages.extend(protobuf::read(&module_dir(root, module)?)?);
    }
    join::table(&types, &messages)
}

/// Downloads the pinned version of the Go module `module`, and returns its directory.
fn module_dir(root: &Path, module: &str) -> anyhow::Result<PathBuf> {
    let found = json_of(
        "go",
        &["mod", "download", "-json", module],
        &root.join(PINNED_BY),
    )?;
    let dir = found["Dir"].as_str();
    Ok(dir.context("go names the module's directory")?.into())
}

fn json_of(program: &str, arguments: &[&str], dir: &Path) -> anyhow::Result<Value> {
    let output = Command::new(program)
        .args(arguments)
        .current_dir(dir)
        .output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        let printed = [output.stderr, output.stdout].concat();
        bail!(
            "{program} {}: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&printed)
        );
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Every file below `dir` whose name ends in `suffix`, in name order.
fn files(dir: &Path, suffix: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut folders = vec![dir.to_owned()];
    while let Some(dir) = folders.pop() {
        for entry in std::fs::read_dir(&dir).with_context(|| dir.display().to_string())? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.to_string_lossy().ends_with(suffix) {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the committed schema table matches the generator's output, so that nobody edits it by hand. The
    /// table's header names this test.
    #[test]
    fn the_committed_table_is_fresh() {
        run(&Args { check: true }).expect("the table is fresh");
    }
}
