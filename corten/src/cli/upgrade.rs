//! `corten upgrade`: edits the upgrade's ConfigMap and prints its progress. The host daemons do the work, so interrupting
//! this command interrupts nothing.

use std::time::{Duration, Instant};

use super::output::{Output, table};
use crate::host::config::Installation;
use crate::host::layout::Layout;
use crate::host::release::Version;
use crate::host::seed::ROTATION_CONFIG_MAP;
use crate::upgrade::objects::{self, Record};
use crate::upgrade::plan;
use crate::upgrade::state::{Host, LeftOut, ORDER, Phase, Report, Status};
use anyhow::{Context, Result, bail, ensure};
use corten_client::Client;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long `corten upgrade` retries a request that is refused because of the state that the hosts report, before it
/// fails. The hosts' reports lag behind a `corten stage` or a restart by a second or two, and on a busy host by a whole
/// round of health probes.
const REPORT_LAG: Duration = Duration::from_secs(10);
/// How long `corten upgrade` keeps following the progress while the API server is unreachable. Long enough for a
/// cluster's only API server to fail its health check and be rolled back.
const OUTAGE_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, clap::Args)]
#[command(subcommand_negates_reqs = true)]
pub(super) struct Upgrade {
    #[command(flatten)]
    layout: Layout,
    #[command(subcommand)]
    subcommand: Option<Subcommands>,
    /// The release to upgrade to; it must be staged on a server, from where the other hosts fetch it.
    #[arg(required = true)]
    release: Option<Version>,
    /// What to do when a restarted role fails its health check: roll the upgrade back, or pause it [default: rollback].
    #[arg(long, value_parser = ["rollback", "pause"])]
    on_failure: Option<String>,
    /// How long a rollback stays possible after all hosts are upgraded. After this soak period, the upgrade is
    /// finalized [default: 24h].
    #[arg(long, value_name = "DURATION")]
    soak: Option<String>,
    /// How long each restarted role must stay healthy [default: 1s to 30s, by role].
    #[arg(long, value_name = "DURATION")]
    min_ready: Option<String>,
    /// How long a restarted role may take to become healthy [default: 45s].
    #[arg(long, value_name = "DURATION")]
    ready_timeout: Option<String>,
    /// The percentage of hosts whose node agent or proxy restarts at the same time [default: 10].
    #[arg(long, value_name = "PERCENT")]
    batch_percent: Option<String>,
    /// Return at once instead of printing the progress.
    #[arg(long, global = true)]
    no_wait: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::Subcommand)]
enum Subcommands {
    /// Show the upgrade's phase and the release of every role.
    Status(Output),
    /// Pause the upgrade.
    ///
    /// No further step starts, and the soak period, in which a rollback is possible, does not expire.
    Pause,
    /// Continue an upgrade that was paused or has halted.
    Resume,
    /// Go back to the previous release, keeping all data.
    ///
    /// After an automatic rollback, this acknowledges the failure.
    Rollback,
    /// End the soak period now and finalize the upgrade.
    ///
    /// This raises the store's cluster level and the API level. No rollback is possible afterwards.
    Finalize,
}

impl Upgrade {
    pub(super) async fn run(self) -> Result<()> {
        let installation = Installation::load(&self.layout)?;
        ensure!(
            installation.is_server(),
            "run `corten upgrade` on a control-plane host"
        );
        let client = installation.client()?;
        if let Some(Subcommands::Status(output)) = self.subcommand {
            return print_status(&client, output).await;
        }
        let rotation = client.get_opt::<ConfigMap>(objects::NAMESPACE, ROTATION_CONFIG_MAP);
        // An upgrade must not start during a CA rotation, because each of the two restarts the servers' roles one at a
        // time.
        ensure!(
            self.release.is_none() || rotation.await?.is_none(),
            "the CAs are being replaced; finish that with `corten certificates rotate`"
        );
        if self.release.is_some() {
            crate::configuration::change::ensure_none(&client).await?;
        }
        let began = Instant::now();
        loop {
            let mut record = Record::load(&client).await?;
            match self.edit(&mut record, &objects::hosts(&client).await?) {
                Ok(()) if record.clone().save(&client).await? => break,
                Err(refusal) if began.elapsed() >= REPORT_LAG => return Err(refusal),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        if self.no_wait {
            println!("accepted; `corten upgrade status` shows the progress");
            return Ok(());
        }
        follow(&client).await
    }

    fn edit(&self, record: &mut Record, hosts: &[Host]) -> Result<()> {
        let current = record.status()?;
        let status = match (self.release, self.subcommand, &current) {
            (Some(version), None, _) => {
                // Repeating the command for an upgrade in progress keeps the settings that it does not name.
                let fresh = current.as_ref().is_none_or(Status::is_finished);
                record.set("version", Some(version.to_string()));
                for (key, value) in [
                    ("onFailure", &self.on_failure),
                    ("soak", &self.soak),
                    ("minReady", &self.min_ready),
                    ("readyTimeout", &self.ready_timeout),
                    ("batchPercent", &self.batch_percent),
                ] {
                    if fresh || value.is_some() {
                        record.set(key, value.clone());
                    }
                }
                plan::start(current.as_ref(), version, hosts)?
            }
            (Some(_), Some(_), _) => bail!("give either a release or a subcommand"),
            (_, _, None) => bail!("no upgrade has been started"),
            (_, Some(Subcommands::Resume), Some(status)) => plan::resume(status, hosts),
            (_, Some(Subcommands::Rollback), Some(status)) => plan::rollback(status)?,
            (_, Some(Subcommands::Finalize), Some(status)) => plan::finalize(status, hosts)?,
            (_, _, Some(status)) => status.clone(),
        };
        record.set(
            "paused",
            (self.subcommand == Some(Subcommands::Pause)).then(|| true.to_string()),
        );
        record.set_status(&status);
        record.request().map(drop)
    }
}

/// Prints each step of the upgrade until it is finished, paused, halted or in its soak period. Returns an error if a
/// step has failed.
async fn follow(client: &Client) -> Result<()> {
    let began = Instant::now();
    let mut reached = began;
    let mut printed = String::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let record = match Record::load(client).await {
            Ok(record) => record,
            Err(_) if reached.elapsed() < OUTAGE_MAX => continue,
            Err(error) => {
                return Err(error)
                    .context("the API is down; `corten release use` works without it");
            }
        };
        reached = Instant::now();
        let status = record
            .status()?
            .context("the upgrade's ConfigMap was deleted")?;
        if let Some(line) = activity(&record, &status).filter(|line| *line != printed) {
            println!("{:>4} s  {line}", began.elapsed().as_secs());
            printed = line;
        }
        let moving = matches!(
            status.phase,
            Phase::Upgrading | Phase::RollingBack | Phase::Finalizing
        );
        if status.step.is_some() || moving && !record.request()?.paused {
            continue;
        }
        println!(
            "{:>4} s  {}",
            began.elapsed().as_secs(),
            summary(&record, &status)?
        );
        print_left_out(&status);
        return match status.failure {
            Some(failure) => bail!("{failure}"),
            None => Ok(()),
        };
    }
}

fn print_left_out(status: &Status) {
    let Some(LeftOut { host, reason }) = &status.left_out else {
        return;
    };
    let command = match status.phase {
        Phase::RollingBack | Phase::RolledBack => "rollback".to_owned(),
        Phase::Finalizing | Phase::Complete => status.to.to_string(),
        _ => "resume".to_owned(),
    };
    println!("WARNING  {host} is left out: {reason}");
    println!("next     repair {host}, then: corten upgrade {command}");
}

fn activity(record: &Record, status: &Status) -> Option<String> {
    let Some(step) = &status.step else {
        return Some(format!("waiting: {}", record.get("blocked")?));
    };
    Some(format!(
        "{:<11}  to {} on {}",
        step.unit,
        step.version,
        step.hosts.join(" ")
    ))
}

fn summary(record: &Record, status: &Status) -> Result<String> {
    let request = record.request()?;
    let next = match (status.phase, status.soak_started) {
        _ if request.paused => "; paused until `corten upgrade resume`".to_owned(),
        (_, Some(started)) => format!(
            " until {:.0}; before that: `corten upgrade rollback` or `corten upgrade finalize`",
            started.checked_add(request.soak)?
        ),
        (Phase::Halted, _) => {
            "; next: `corten upgrade resume` or `corten upgrade rollback`".to_owned()
        }
        (Phase::RollbackHalted, _) => "; repair the host, then: `corten upgrade resume`".to_owned(),
        (Phase::RolledBack, _) if status.failure.is_some() => {
            "; `corten upgrade rollback` acknowledges the failure".to_owned()
        }
        _ => String::new(),
    };
    Ok(format!(
        "{} -> {}: {:?}{next}",
        status.from, status.to, status.phase
    ))
}

async fn print_status(client: &Client, output: Output) -> Result<()> {
    let record = Record::load(client).await?;
    let hosts = objects::hosts(client).await?;
    if output.is_json() {
        return output.print(&status_json(&record, &hosts)?, |_| String::new());
    }
    if let Some(status) = record.status()? {
        println!("upgrade  {}", summary(&record, &status)?);
        if let Some(line) = activity(&record, &status) {
            println!("now      {line}");
        }
        print_left_out(&status);
        if let Some(failure) = status.failure {
            println!("failure  {failure}");
        }
    } else {
        println!("upgrade  {}", record.get("blocked").unwrap_or("none"));
    }
    if let Some(level) = hosts
        .iter()
        .filter_map(|host| host.report.store_level)
        .max()
    {
        println!("store    level {level}");
    }
    for problem in hosts.iter().filter_map(Host::problem) {
        println!("problem  {problem}");
    }
    print!("\n{}", releases_table(&hosts));
    Ok(())
}

/// A table with one row for each host: its name, the release of each unit, and its staged releases.
fn releases_table(hosts: &[Host]) -> String {
    const COLUMNS: usize = ORDER.len() + 2;
    let row = |first: String, units: [String; ORDER.len()], last: String| -> [String; COLUMNS] {
        let mut cells = std::iter::once(first).chain(units).chain([last]);
        std::array::from_fn(|_| cells.next().unwrap_or_default())
    };
    let units = ORDER.map(|unit| unit.name().to_uppercase());
    let header = row("NAME".to_owned(), units, "STAGED".to_owned());
    let rows = hosts.iter().map(|host| {
        let units = ORDER.map(|unit| host.version_of(unit).map(String::from).unwrap_or_default());
        let staged: Vec<String> = host.report.staged.iter().map(Version::to_string).collect();
        row(host.name.clone(), units, staged.join(" "))
    });
    table(header.each_ref().map(String::as_str), rows)
}

fn status_json(record: &Record, hosts: &[Host]) -> Result<Value> {
    let rows = hosts.iter().map(|host| {
        let Report { units, staged, .. } = &host.report;
        json!({"name": host.name, "units": units, "staged": staged, "problem": host.problem()})
    });
    Ok(json!({
        "upgrade": record.status()?,
        "isPaused": record.request().is_ok_and(|request| request.paused),
        "blocked": record.get("blocked"),
        "storeLevel": hosts.iter().filter_map(|host| host.report.store_level).max(),
        "hosts": Vec::from_iter(rows),
    }))
}
