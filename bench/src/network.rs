//! The network suite. Each part makes its own lab, starts its peers in it, and reports a table.
//!
//! Invariant: all traffic stays in the lab's network namespaces.

mod dns;
mod failover;
mod ingress;
pub mod lab;
mod pods;
mod policy;

use std::path::PathBuf;

use anyhow::Result;

use crate::harness::Plan;

#[derive(clap::Args)]
pub struct Args {
    /// Directory with `corten`. The proxy runs as `corten-proxy` if that is beside it.
    #[arg(long)]
    ours: PathBuf,
    /// Directory with the peers' binaries.
    #[arg(long)]
    theirs: PathBuf,
    /// Run only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Write the results to this directory, as TSV files and SVG plots.
    #[arg(long)]
    out: Option<PathBuf>,
    #[command(flatten)]
    plan: Plan,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Routing,
    Ingress,
    Dns,
    Policy,
    Failover,
}

impl Args {
    /// `full`, scaled by `--percent`; at least 1.
    fn scaled(&self, full: usize) -> usize {
        (full * usize::from(self.plan.percent) / 100).max(1)
    }
}

pub async fn run(args: &Args) -> Result<()> {
    for part in <Part as clap::ValueEnum>::value_variants() {
        if args.parts.is_empty() || args.parts.contains(part) {
            match part {
                Part::Routing => Box::pin(ingress::routing::run(args)).await?,
                Part::Ingress => Box::pin(ingress::run(args)).await?,
                Part::Dns => Box::pin(dns::run(args)).await?,
                Part::Policy => Box::pin(policy::run(args)).await?,
                Part::Failover => Box::pin(failover::run(args)).await?,
            }
        }
    }
    Ok(())
}
