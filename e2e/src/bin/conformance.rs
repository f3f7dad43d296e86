//! `make conformance`: runs upstream's conformance suite against a lab or a rootless cluster, and records the results.

use anyhow::Result;
use clap::Parser;
use corten_e2e::conformance::{Options, run};

fn main() -> Result<()> {
    run(&Options::parse())
}
