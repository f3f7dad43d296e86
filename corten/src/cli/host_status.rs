//! `corten host status`: the units of this host, and the problems that explain their state.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use corten_syntax::duration::parse_period;
use corten_why::host::HostProblem;
use corten_why::printable;
use serde::Serialize;
use tokio::time::Instant;

use super::output::{Output, table};
use crate::host::config::{self, Installation};
use crate::host::health::node::{self, NodeFault};
use crate::host::health::units::{self, State, UnitStatus};
use crate::host::health::{self, Survey};
use crate::host::layout::Layout;

/// The time between two rounds of readiness checks with `--wait`.
const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub(super) struct Options {
    /// Wait until the host is ready, for at most this long, as in `--wait=5m`. Without a value, wait for 2 minutes.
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
    /// That the host reaches no server, or that its Node is not Ready.
    #[serde(rename = "nodeProblem", skip_serializing_if = "Option::is_none")]
    node_problem: Option<String>,
    /// Sentences on what does not stop the host, such as settings that cannot be read or are not all in force.
    pub(super) warnings: Vec<String>,
}

impl Options {
    /// Prints the status. Fails if a unit is not ready, or if the host has a problem.
    pub(super) async fn run(self, layout: &Layout) -> Result<()> {
        let begin = Instant::now();
        loop {
            let is_last = self.wait.is_none_or(|limit| begin.elapsed() >= limit);
            // Read the installation in each round, because the host's address and its settings may change meanwhile.
            let (installation, settings_error) = health::installation(layout)?;
            if is_last || are_ready(&units::all(&installation).await) {
                let status = Box::pin(HostStatus::probe(&installation, settings_error)).await;
                let verdict = status.require_ready();
                if is_last || verdict.is_ok() {
                    self.output.print(&status, HostStatus::text)?;
                    return verdict;
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

impl HostStatus {
    /// Probes the host, and asks the API about its Node unless the host's own state already explains a failure.
    async fn probe(installation: &Installation, settings_error: Option<String>) -> Self {
        let survey = Box::pin(health::survey(installation)).await;
        let mut status = Self::new(installation, &survey, settings_error);
        // The units of a worker may be unready only because it reaches no server.
        if status.cause().is_none() && (are_ready(&status.units) || !installation.is_server()) {
            match Box::pin(node::fault(installation)).await {
                Some(NodeFault::Problem(text)) => status.node_problem = Some(text),
                Some(NodeFault::Warning(text)) => status.warnings.push(text),
                None => {}
            }
        }
        status
    }

    pub(super) fn new(
        installation: &Installation,
        survey: &Survey,
        settings_error: Option<String>,
    ) -> Self {
        Self {
            units: survey.units.clone(),
            problems: survey.causes().cloned().collect(),
            node_problem: None,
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
                self.last_error(unit).to_owned(),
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
        if let Some(problem) = &self.node_problem {
            text.push_str(&format!("problem {problem}\n"));
        }
        for warning in &self.warnings {
            let lines = Vec::from_iter(warning.lines().map(printable));
            text.push_str(&format!("warning {}\n", lines.join("\n")));
        }
        text
    }

    /// A unit's cell in the column LAST ERROR. One problem of the host may stop all units, and is then printed only once.
    fn last_error<'a>(&self, unit: &'a UnitStatus) -> &'a str {
        let Some(error) = &unit.error else { return "" };
        // A long error was cut short.
        let start = error.trim_end_matches("...");
        if self.problems.iter().any(|it| it.message.starts_with(start)) {
            "see the problem below"
        } else {
            error
        }
    }

    /// The problem that most likely causes the host's other symptoms.
    pub(super) fn cause(&self) -> Option<&HostProblem> {
        let mut problems = self.problems.iter();
        problems.find(|problem| !problem.kind.is_warning())
    }

    /// Fails unless all units are ready, and [`Self::text`] has no line that begins with "problem".
    pub(super) fn require_ready(&self) -> Result<()> {
        let cause = self.cause().map(|cause| &cause.message);
        if let Some(cause) = cause.or(self.node_problem.as_ref()) {
            bail!("this host is not ready: {cause}");
        }
        ensure!(
            are_ready(&self.units),
            "not all units are ready; see `corten host logs UNIT`"
        );
        Ok(())
    }
}

fn are_ready(units: &[UnitStatus]) -> bool {
    units.iter().all(|unit| unit.state == State::Ready)
}

#[cfg(test)]
mod tests {
    use corten_why::host::ProblemKind;

    use super::*;

    #[test]
    fn a_problem_that_stops_the_units_is_printed_once() {
        let message = "this disk is a copy (docs/runbooks/cloned-host.md)";
        let unit = |unit, error: &str| UnitStatus {
            unit,
            release: None,
            pid: None,
            state: State::Failing,
            error: Some(error.to_owned()),
        };
        let status = HostStatus {
            units: vec![
                unit("store", message),
                unit("apiserver", "this disk is a copy (docs..."),
                unit("proxy", "port 80 is in use"),
            ],
            problems: vec![HostProblem::new(ProblemKind::IdentityCopied, message)],
            node_problem: None,
            warnings: Vec::new(),
        };
        let text = status.text();
        for part in ["is a copy", "cloned-host.md", "port 80"] {
            assert_eq!(text.matches(part).count(), 1, "{text}");
        }
    }

    #[test]
    fn the_command_fails_exactly_if_it_prints_a_problem() {
        let of_host = ProblemKind::ALL.map(|kind| (vec![HostProblem::new(kind, "text")], None));
        let of_node = [(Vec::new(), Some("text".to_owned())), (Vec::new(), None)];
        for (problems, node_problem) in of_host.into_iter().chain(of_node) {
            let status = HostStatus {
                units: Vec::new(),
                problems,
                node_problem,
                warnings: vec!["text".to_owned()],
            };
            let has_line = status.text().contains("\nproblem ");
            assert_eq!(status.require_ready().is_err(), has_line, "{status:?}");
        }
    }
}
