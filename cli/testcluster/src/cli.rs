//! The command line of `corten test`: defines the subcommands and dispatches them.
//!
//! Invariant: a command that makes something prints only its path to standard output, so that a shell can capture it.

mod list;
mod run;
mod signals;
mod watcher;

use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_api::level::ApiLevel;

use crate::additions::With;
use crate::assets;
use crate::cluster::control::{self, Request};
use crate::cluster::{Destination, Directory, Launch, version};

/// The path that `start` and `fork` print if they fail. `export KUBECONFIG=$(...)` hides the exit code, and with an empty
/// variable kubectl would use the user's real cluster.
const NO_KUBECONFIG: &str = "/dev/null/no-test-cluster\n";

/// The exit code after an error. clap uses the same code for usage errors.
const ERROR: u8 = 2;

/// The arguments of `test`.
#[derive(Debug, clap::Args)]
pub struct Test {
    #[command(subcommand)]
    command: Subcommands,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommands {
    /// Print a directory for `KUBEBUILDER_ASSETS`, with which envtest runs on Corten.
    Assets(assets::Options),
    /// Run a command with a new cluster in `KUBECONFIG`, and remove the cluster afterwards.
    ///
    /// Exits with the command's exit code, or with 128 plus the number of the signal that ended it. Exits with 2 if the
    /// cluster fails, 126 if the command cannot be run, and 127 if it is not found.
    Run(run::Run),
    /// Start a cluster in the background, and print the path of its kubeconfig once it is ready.
    Start(NewCluster),
    /// Stop a cluster, and remove its files.
    Stop {
        #[command(flatten)]
        cluster: RunningCluster,
        /// Stop all your clusters in the temporary directory, also those that other tests are using.
        #[arg(long, conflicts_with = "kubeconfig")]
        all: bool,
    },
    /// List your clusters in the temporary directory.
    List(list::List),
    /// Write a cluster's state to a file, from which `run --from` and `start --from` start.
    Save {
        #[command(flatten)]
        cluster: RunningCluster,
        /// The file to write. It holds the cluster's private keys and Secrets.
        file: PathBuf,
    },
    /// Start a second cluster with the present state of a cluster, and print the path of its kubeconfig.
    Fork(RunningCluster),
    /// Move a cluster's clock forward, and print its new time.
    Skip {
        #[command(flatten)]
        cluster: RunningCluster,
        /// How far the clock moves, as in 90s, 10m, 1h30m or 7d.
        #[arg(value_parser = corten_syntax::duration::parse_period)]
        duration: Duration,
    },
    /// Be the process of a cluster. `run`, `start` and `fork` start this command.
    #[command(hide = true)]
    Serve(Launch),
    /// Clean up after a `run` that is killed. `run` starts this command.
    #[command(hide = true)]
    Watch(watcher::Watch),
}

/// The flags that describe a new cluster.
#[derive(Debug, clap::Args)]
struct NewCluster {
    /// What runs beside the API server: `gc`, `controllers` or names of controllers, and `nodes=COUNT`, separated by
    /// commas. Defaults to $CORTEN_TEST_WITH, then to what the saved state has, then to nothing.
    #[arg(long, value_name = "LIST")]
    with: Option<With>,
    /// The version of the Kubernetes API: 1.35, 1.37 or 1.38. Defaults to $CORTEN_TEST_VERSION, then to that of the
    /// saved state, then to 1.38.
    #[arg(long, value_name = "VERSION", value_parser = version::parse)]
    kubernetes_version: Option<ApiLevel>,
    /// Start with the state in this file, which `run --save` or `save` has written.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
}

/// The flag that selects a running cluster.
#[derive(Debug, clap::Args)]
struct RunningCluster {
    /// The cluster's kubeconfig, as `start` or `fork` has printed it. Defaults to the first file in $KUBECONFIG.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

impl Test {
    /// Runs the subcommand, and prints its error if it fails. The calling process must not have started a thread.
    pub fn run(self) -> ExitCode {
        let prints_kubeconfig =
            matches!(self.command, Subcommands::Start(_) | Subcommands::Fork(_));
        self.command.run().unwrap_or_else(|error| {
            if prints_kubeconfig && !std::io::stdout().is_terminal() {
                drop(print(NO_KUBECONFIG));
            }
            eprintln!("corten test: {error:#}");
            ExitCode::from(ERROR)
        })
    }
}

impl Subcommands {
    fn run(self) -> Result<ExitCode> {
        match self {
            Self::Run(run) => return run.run(),
            Self::Serve(launch) => return launch.serve(),
            Self::Watch(watch) => watch.run()?,
            Self::Assets(options) => options.run()?,
            Self::Start(cluster) => start(&cluster.launch()?)?,
            Self::Fork(cluster) => start(&Launch::fork(cluster.directory()?))?,
            Self::Stop { all: true, .. } => Directory::stop_all(&Directory::all()?)?,
            Self::Stop { cluster, .. } => cluster.directory()?.stop()?,
            Self::List(list) => print(&list.text()?)?,
            Self::Save { cluster, file } => save(&cluster.directory()?, &Destination::new(&file)?)?,
            Self::Skip { cluster, duration } => {
                let now = control::send(&cluster.directory()?, &Request::Skip(duration))?;
                print(&format!("{}\n", String::from_utf8_lossy(&now)))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl NewCluster {
    fn launch(self) -> Result<Launch> {
        let with = match self.with {
            None => With::from_environment()?,
            given => given,
        };
        let level = match self.kubernetes_version {
            None => version::from_environment()?,
            given => given,
        };
        Ok(Launch {
            directory: Directory::for_new_cluster()?,
            fork_of: None,
            from: self.from,
            with,
            level,
        })
    }
}

impl RunningCluster {
    fn directory(self) -> Result<Directory> {
        let files = std::env::var_os("KUBECONFIG").unwrap_or_default();
        let first = || std::env::split_paths(&files).find(|path| !path.as_os_str().is_empty());
        let kubeconfig = self.kubeconfig.or_else(first);
        let kubeconfig = kubeconfig.context("name a cluster with --kubeconfig or $KUBECONFIG")?;
        Directory::of_kubeconfig(&kubeconfig)
    }
}

/// Starts a cluster that outlives this process, and prints the path of its kubeconfig.
fn start(launch: &Launch) -> Result<()> {
    drop(launch.start()?);
    // If the path cannot be printed, nobody would ever stop the cluster.
    print(&format!("{}\n", launch.directory.kubeconfig().display()))
        .inspect_err(|_| drop(launch.directory.stop()))
}

fn save(cluster: &Directory, destination: &Destination) -> Result<()> {
    destination.write(&control::send(cluster, &Request::State)?)
}

fn print(text: &str) -> Result<()> {
    let mut stdout = std::io::stdout();
    let written = stdout.write_all(text.as_bytes());
    written
        .and_then(|()| stdout.flush())
        .context("cannot write to standard output")
}
