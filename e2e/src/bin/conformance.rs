//! `make conformance`: runs upstream's conformance suite against a lab and records the results.

use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;
use corten_e2e::conformance::{Content, Options, run};

/// Runs upstream's Kubernetes e2e suite, unmodified, against a lab of real processes, and keeps the results.
#[derive(Parser)]
struct Args {
    /// Where e2e.test, ginkgo, kubectl and the programs of the test images are.
    #[arg(long)]
    programs: PathBuf,
    /// The repository root, where the results are recorded.
    #[arg(long)]
    project: PathBuf,
    /// Only tests whose names match this regular expression.
    #[arg(long, default_value = "")]
    focus: String,
    /// Skip tests whose names match this regular expression.
    #[arg(long, default_value = "")]
    skip: String,
    /// The content type of the suite's clients.
    #[arg(long, value_enum, default_value_t = Content::Protobuf)]
    content: Content,
    /// Number of tests to run in parallel.
    #[arg(long, default_value_t = 4)]
    procs: u8,
    /// Store members, each with an API server.
    #[arg(long, default_value_t = 1)]
    members: u8,
    /// Nodes.
    #[arg(long, default_value_t = 2)]
    nodes: u8,
    /// Do not record the results.
    #[arg(long)]
    look: bool,
}

fn main() -> Result<()> {
    let args = Args::parse();
    run(&Options {
        programs: args.programs,
        project: args.project,
        focus: args.focus,
        skip: args.skip,
        content: args.content,
        procs: args.procs,
        members: args.members,
        nodes: args.nodes,
        keep: !args.look,
    })
}
