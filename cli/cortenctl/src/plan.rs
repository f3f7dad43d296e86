//! `corten plan`: flags, printing and exit codes. The copy and the rules are the crate `corten-plan`.

mod change;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use corten_base::shutdown::Shutdown;
use corten_base::telemetry::TelemetryConfig;
use corten_console::{Forecast, Forecasted};
use corten_plan::{Change, Command, Planner, Report, Scope};
use corten_remote::{Operation, Remote};
use corten_why::{program, quote};
use tokio::signal::unix::{SignalKind, signal};

use self::change::{Short, Wanted};
use crate::remote::{self, Cluster, ExitCodes};

/// The exit codes of `plan`, which are those of `terraform plan -detailed-exitcode`.
pub(crate) const EXIT_CODES: ExitCodes = ExitCodes {
    findings: 2,
    error: 1,
};
/// The memory that the copies of `corten plan` may take together, unless `--memory-limit` says otherwise.
///
/// Beyond this limit, only the namespace of `-n` is copied. Without that flag the plan fails.
const MEMORY_BYTES_DEFAULT: u64 = 4 << 30;

const AFTER_HELP: &str = "Examples:
  corten plan apply -f shop.yaml              what a manifest will do
  corten plan drain node-1                    whether a drain finishes, and what it interrupts
  corten plan lose --each zone                the zones that the cluster cannot do without
  corten plan -- helm upgrade shop ./chart    any command

The command after `--` really runs. Only its KUBECONFIG is replaced, so whatever else it does still happens.

Exit code: 0 without a problem, 2 with one, 1 if the plan could not be made.";

/// The arguments of `plan`.
#[derive(Debug, clap::Args)]
#[command(after_help = AFTER_HELP, mut_args = for_subcommands_too)]
pub struct Plan {
    #[command(subcommand)]
    short: Option<Short>,
    /// A command that changes the cluster in $KUBECONFIG. It is run against the copy.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// The output format.
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// After the report, serve the changed copy for kubectl, `why` and the console, until Ctrl-C.
    #[arg(long)]
    keep: bool,
    /// The most memory for the copies, such as 8Gi. The default is 4Gi.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    memory_limit: Option<u64>,
    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Output {
    Text,
    Json,
    Markdown,
}

/// Lets a flag of `plan` also stand after `apply`, `drain` and the other short forms.
fn for_subcommands_too(argument: clap::Arg) -> clap::Arg {
    let is_flag = argument.get_long().is_some();
    argument.global(is_flag)
}

fn bytes(text: &str) -> Result<u64, String> {
    let bytes = corten_api::rules::quantity::whole(text).and_then(|it| u64::try_from(it).ok());
    bytes
        .filter(|it| *it > 0)
        .ok_or_else(|| "it must be a size such as 512Mi or 8Gi".to_owned())
}

impl Plan {
    /// Runs `corten plan` and prints its report. `fallback` gives the kubeconfig for a user who has none.
    pub fn run(self, fallback: impl FnOnce() -> Result<Option<PathBuf>>) -> ExitCode {
        remote::run_with(EXIT_CODES, async {
            // The copy's roles log only on request, because their warnings are about the simulation.
            let logs = std::env::var("CORTEN_LOG")
                .ok()
                .map(|level| TelemetryConfig {
                    log_level: Some(level),
                    ..TelemetryConfig::default()
                });
            let _logs = logs
                .map(|it| corten_base::process::init(&it, "corten-plan"))
                .transpose()?;
            // A signal drops the plan, which kills the command and removes the copy's files.
            let interrupted = Shutdown::new();
            interrupted.on_signals().context("cannot handle signals")?;
            let mut hangups = signal(SignalKind::hangup())?;
            let mut quits = signal(SignalKind::quit())?;
            let mut is_good = None;
            tokio::select! {
                biased;
                () = interrupted.wait() => {}
                _ = hangups.recv() => {}
                _ = quits.recv() => {}
                ended = Box::pin(self.plan(fallback()?, &mut is_good)) => ended?,
            }
            is_good.context("interrupted")
        })
    }

    /// Makes and prints the plan. Sets `is_good` as soon as the report is printed.
    async fn plan(&self, fallback: Option<PathBuf>, is_good: &mut Option<bool>) -> Result<()> {
        let wanted = self.wanted()?;
        let (cluster, namespace) = self.cluster.connect(fallback.as_deref()).await?;
        let scope = Scope {
            namespace,
            may_narrow: self.cluster.has_namespace(),
            memory_limit: self.memory_limit.unwrap_or(MEMORY_BYTES_DEFAULT),
        };
        let planner = Planner::read(&cluster, &scope).await?;
        let mut print = |report: &Report| {
            *is_good = Some(!report.has_problems());
            self.print(report, Report::text, Report::markdown)
        };
        match wanted {
            Wanted::Change(change) if self.keep => {
                let announce = |report: &Report, kubeconfig: &Path| {
                    print(report)?;
                    eprintln!("\nThe copy is served until you press Ctrl-C. In another shell:");
                    eprintln!(
                        "  export KUBECONFIG={}",
                        quote(&kubeconfig.to_string_lossy())
                    );
                    Ok(())
                };
                planner.plan_and_serve(&change, announce).await
            }
            Wanted::Change(change) => print(&planner.plan(&change).await?),
            Wanted::Survey(each) => {
                let survey = planner.survey(each, show_progress).await?;
                *is_good = Some(!survey.has_problems());
                self.print(
                    &survey,
                    corten_plan::Survey::text,
                    corten_plan::Survey::markdown,
                )
            }
        }
    }

    fn wanted(&self) -> Result<Wanted> {
        let wanted = match &self.short {
            Some(short) => short.wanted()?,
            None if self.command.is_empty() && self.keep => Wanted::Change(Change::None),
            None if self.command.is_empty() => bail!(
                "name a change, as in `{0} plan drain NODE` or `{0} plan -- COMMAND`",
                program()
            ),
            None => {
                let command = Command {
                    words: self.command.clone(),
                    shows_output: true,
                };
                command.check()?;
                Wanted::Change(Change::Command(command))
            }
        };
        ensure!(
            !self.keep || matches!(wanted, Wanted::Change(_)),
            "--keep serves one copy, so it does not go with --each"
        );
        Ok(wanted)
    }

    fn print<T: serde::Serialize>(
        &self,
        report: &T,
        text: fn(&T) -> String,
        markdown: fn(&T) -> String,
    ) -> Result<()> {
        remote::print(&match self.output {
            Output::Text => text(report),
            Output::Json => remote::json(report)?,
            Output::Markdown => markdown(report),
        })
    }
}

/// Plans an action of the console.
pub(crate) async fn forecast(
    cluster: &Remote,
    namespace: &str,
    operation: Operation,
) -> Result<Forecast> {
    let scope = Scope {
        namespace: namespace.to_owned(),
        may_narrow: true,
        memory_limit: MEMORY_BYTES_DEFAULT,
    };
    let planner = Planner::read(cluster, &scope).await?;
    let report = planner.plan(&Change::Operation(operation)).await?;
    let findings = report.entries().into_iter().map(|entry| Forecasted {
        label: entry.label,
        is_problem: entry.is_problem,
        lines: entry.lines,
    });
    Ok(Forecast {
        findings: findings.collect(),
        remarks: report.remarks(),
        verdict: report.verdict,
    })
}

/// Shows on a terminal how many losses are planned, and clears that line at the end.
fn show_progress(done: usize, total: usize) {
    if std::io::stderr().is_terminal() {
        let line = if done < total {
            format!("{done} of {total} planned")
        } else {
            String::new()
        };
        eprint!("\r\x1b[K{line}");
    }
}
