//! `corten debug`: diagnostics of an installed host.

use std::path::PathBuf;
use std::time::Duration;

use crate::host::health;
use crate::host::layout::Layout;
use crate::install::bundle;
use anyhow::Result;
use corten_syntax::duration::parse_period;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Subcommands {
    /// Collect this host's logs, metrics and state for a bug report, without keys, Secrets or container output.
    Bundle {
        #[command(flatten)]
        layout: Layout,
        /// How far back logs go, as in 30m, 2h or 7d.
        #[arg(long, default_value = "2h", value_parser = parse_period)]
        since: Duration,
        /// The archive to create [default: corten-HOST-TIME.tar.zst]
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
}

impl Subcommands {
    pub(super) async fn run(self) -> Result<()> {
        let Self::Bundle {
            layout,
            since,
            output,
        } = self;
        crate::host::require_root()?;
        let (installation, _) = health::installation(&layout)?;
        let output = output.unwrap_or_else(|| {
            let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
            format!("corten-{}-{time}.tar.zst", installation.host.name).into()
        });
        let index = Box::pin(bundle::create(&installation, since, &output)).await?;
        println!("{index}\nwrote {}", output.display());
        println!(
            "It contains names, addresses and Corten's own logs: review it before you share it."
        );
        Ok(())
    }
}
