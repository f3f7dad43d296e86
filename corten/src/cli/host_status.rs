//! `corten host status`: the units of this host, and the problems that explain their state.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_syntax::duration::parse_period;
use corten_why::host::HostProblem;
use corten_why::printable;
use serde::Serialize;
use tokio::time::Instant;

use super::output::{Output, table};
use crate::host::config::{self, Installation};
use crate::host::health::units::{self, State, UnitStatus};
use crate::host::health::{self, Survey};

/// The time between two rounds of readiness checks with `--wait`.
const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub(super) struct Options {
    /// Wait until all units are ready, for at most this long, as in `--wait=5m`. Without a value, wait for 2 minutes.
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    #[arg(num_args = 0..=1, default_missing_value = "2m")]
    wait: Option<Duration>,
    #[command(flatten)]
    output: Output,
}

/// What a host knows about itself.
#[derive(Debug, Serialize)]
pub(super) struct HostStatus {
    units: Vec<UnitStatus>,
    /// What is wrong besides the units, causes before their symptoms.
    pub(super) problems: Vec<HostProblem>,
    /// Sentences on the host's settings: that they cannot be read, or are not all in force.
    pub(super) warnings: Vec<String>,
}

impl Options {
    /// Prints the status. `settings_error` says why the cluster's settings cannot be read, if they cannot.
    pub(super) async fn run(
        self,
        installation: &Installation,
        settings_error: Option<String>,
    ) -> Result<()> {
        let begin = Instant::now();
        while self.wait.is_some_and(|limit| begin.elapsed() < limit)
            && !are_ready(&units::all(installation).await)
        {
            tokio::time::sleep(POLL).await;
        }
        let survey = Box::pin(health::survey(installation)).await;
        let status = HostStatus::new(installation, &survey, settings_error);
        self.output.print(&status, HostStatus::text)?;
        status.require_ready()
    }
}

impl HostStatus {
    pub(super) fn new(
        installation: &Installation,
        survey: &Survey,
        settings_error: Option<String>,
    ) -> Self {
        Self {
            units: survey.units.clone(),
            problems: survey.causes().cloned().collect(),
            warnings: settings_error
                .map_or_else(|| config::differences(installation), |error| vec![error]),
        }
    }

    /// The table of the units, followed by one line for each problem and warning.
    pub(super) fn text(&self) -> String {
        let rows = self.units.iter().map(|unit| {
            [
                unit.unit.to_owned(),
                unit.release.clone().unwrap_or_default(),
                unit.pid.map(|pid| pid.to_string()).unwrap_or_default(),
                unit.state.to_string(),
                unit.error.clone().unwrap_or_default(),
            ]
        });
        let mut text = table(["UNIT", "RELEASE", "PID", "STATE", "LAST ERROR"], rows);
        for problem in &self.problems {
            let level = if problem.kind.is_warning() {
                "warning"
            } else {
                "problem"
            };
            text.push_str(&format!("{level} {problem}\n"));
        }
        for warning in &self.warnings {
            let lines = Vec::from_iter(warning.lines().map(printable));
            text.push_str(&format!("warning {}\n", lines.join("\n")));
        }
        text
    }

    /// The problem that most likely causes the host's other symptoms.
    pub(super) fn cause(&self) -> Option<&HostProblem> {
        let mut problems = self.problems.iter();
        problems.find(|problem| !problem.kind.is_warning())
    }

    /// Fails unless all units are ready.
    pub(super) fn require_ready(&self) -> Result<()> {
        let cause = self.cause().map(|cause| format!(": {}", cause.message));
        let cause = cause.unwrap_or_else(|| "; see `corten host logs UNIT`".to_owned());
        ensure!(are_ready(&self.units), "not all units are ready{cause}");
        Ok(())
    }
}

fn are_ready(units: &[UnitStatus]) -> bool {
    units.iter().all(|unit| unit.state == State::Ready)
}
