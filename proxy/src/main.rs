//! corten-proxy: the data plane of one node. Only flags and supervision; the work is in the library.

use std::process::ExitCode;

use clap::Parser;
use corten_base::process::Common;
use corten_proxy::{Config, Proxy};

/// The node's data plane: Services, cluster DNS, NetworkPolicies, load balancer addresses and the ingress.
#[derive(Debug, Parser)]
#[command(name = "corten-proxy", version = corten_base::version::long())]
struct Args {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    flags: Config,
}

fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1).peekable();
    if args.peek().is_some_and(|word| word == "ingress") {
        return corten_proxy::ingress::main(args);
    }
    proxy()
}

#[tokio::main]
async fn proxy() -> ExitCode {
    let Args { common, flags } = Args::parse();
    let role = common.run("corten-proxy", &flags, async |config: Config, shutdown| {
        Proxy::build(config, None)?.run(shutdown).await?;
        Ok(())
    });
    role.await
}
