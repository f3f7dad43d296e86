//! The software bill of materials, in CycloneDX 1.6: crates, the C libraries inside them, the Go programs with their modules,
//! and the Debian packages in the image. Compilers, build scripts, macros and tests are not shipped, and not listed.
//!
//! Invariant: the document has no time, serial number or path, so the same inputs give the same bytes.

mod cargo;
mod go;
mod graph;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;

use crate::elf::Architecture;
use crate::host::output;
use crate::release::Release;
use graph::Graph;

/// The Debian packages from which the OCI image contains files.
const IMAGE_PACKAGES: [&str; 3] = ["ca-certificates", "libc6", "libgcc-s1"];

/// Builds the CycloneDX bill of materials for a release that consists of the Cargo packages `roots` and the
/// `go_programs`.
pub(crate) fn build(
    release: &Release,
    roots: &[&str],
    go_programs: &[PathBuf],
    architecture: Architecture,
) -> Result<Vec<u8>> {
    let mut graph = Graph::default();
    let mut direct = cargo::add(&mut graph, &release.source, roots, architecture.cpu)?;
    for program in go_programs {
        direct.push(go::add(&mut graph, program)?);
    }
    let rustc = output(
        Command::new("rustc")
            .arg("--version")
            .current_dir(&release.source),
    )?;
    let rust = rustc.split(' ').nth(1).context("rustc has no version")?;
    let licence = graph::licensed("MIT OR Apache-2.0");
    direct.push(graph.add("generic", "rust-std", rust, licence));
    // libstdc++ is listed with GCC's version, because the store statically links the libstdc++ of the GCC that links
    // the binaries.
    let linker = format!("{}-linux-gnu-gcc", architecture.cpu);
    let gcc = output(Command::new(linker).arg("-dumpfullversion"))?;
    let licence = graph::licensed("GPL-3.0-or-later WITH GCC-exception-3.1");
    direct.push(graph.add("generic", "libstdcxx", gcc.trim(), licence));
    for name in IMAGE_PACKAGES {
        let format = "--showformat=${Architecture} ${Version}\n";
        let installed = output(Command::new("dpkg-query").args(["--show", format, name]))?;
        let mut installed = installed.lines().filter_map(|line| line.split_once(' '));
        let (_, version) = installed
            .find(|(arch, _)| ["all", architecture.name].contains(arch))
            .with_context(|| format!("install {name}:{}", architecture.name))?;
        let more = json!({"description": "Only in the OCI image."});
        direct.push(graph.add("deb/debian", name, version, more));
    }
    let root = "release";
    for reference in direct {
        graph.depend(root, reference);
    }
    let (components, dependencies) = graph.into_lists();
    let document = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"component": {
            "bom-ref": root, "type": "application", "name": "corten", "version": release.version,
            "licenses": [{"expression": "Apache-2.0"}],
        }},
        "components": components,
        "dependencies": dependencies,
    });
    Ok(format!("{document:#}\n").into())
}
