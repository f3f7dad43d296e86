//! The host daemon's side of an upgrade. It hands the host's upgrade steps to the executor process, and publishes the
//! host's report on its Node whenever the report changes.
//!
//! Invariant: a report that carries a step's outcome shows releases and health as they were after that step.

use std::time::Duration;

use anyhow::Result;
use corten_client::cache::Cache;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::time::Instant;

use super::objects::{self, NAME, NAMESPACE, Record};
use super::state::{Outcome, Report, Step};
use super::{executor, fetcher};
use crate::cluster::roles::Role;
use crate::host::context::Context;
use crate::host::release::installed;
use crate::host::units::Unit;
use crate::host::{certificates, probe};
use crate::rollout::{gates, log_new_failure};

/// The time between two checks of the local upgrade state while this host has an upgrade step. `IDLE_INTERVAL` applies
/// at other times.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two rounds of readiness probes of the host's roles, while all of them are ready.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The time after which a host publishes its unchanged upgrade report again, in case its Node was deleted and
/// registered anew.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(60);
/// The timeout for publishing the host's upgrade report. It is short, so that an upgrade step is resumed promptly even
/// while the API is down.
const API_TIMEOUT: Duration = Duration::from_secs(5);
const LEASES: [(Role, &str); 2] = [
    (Role::Controllers, "kube-controller-manager"),
    (Role::Scheduler, "kube-scheduler"),
];

struct Reporter<'a> {
    context: &'a Context,
    upgrades: &'a Cache<ConfigMap>,
    report: Report,
    probe_at: Instant,
    figures_at: Instant,
    published: Option<(Report, Instant)>,
    /// The failed outcome of an upgrade step that could not even be written to the journal file, as on a full disk.
    rejected: Option<Outcome>,
}

pub(super) async fn run(
    context: &Context,
    upgrades: &Cache<ConfigMap>,
    fetch_failure: &fetcher::Failure,
) {
    let mut reporter = Reporter {
        context,
        upgrades,
        report: Report {
            fetches: true,
            ..Report::default()
        },
        probe_at: Instant::now(),
        figures_at: Instant::now(),
        published: None,
        rejected: None,
    };
    let mut last_failure = String::new();
    loop {
        let current = upgrades.get(NAMESPACE, NAME);
        let record = Record(current.as_deref().cloned().unwrap_or_default());
        let step = record
            .status()
            .ok()
            .flatten()
            .and_then(|status| status.step);
        let step = step.filter(|step| step.hosts.contains(&context.installation.host.name));
        reporter
            .report
            .fetch_failure
            .clone_from(&fetch_failure.borrow());
        let result = reporter.update(step.as_ref()).await;
        log_new_failure(
            &mut last_failure,
            result,
            "cannot publish the host's report",
        );
        let interval = if step.is_some() {
            BUSY_INTERVAL
        } else {
            IDLE_INTERVAL
        };
        upgrades
            .wait_until(interval, |cache| cache.get(NAMESPACE, NAME) != current)
            .await;
    }
}

impl Reporter<'_> {
    async fn update(&mut self, step: Option<&Step>) -> Result<()> {
        let installation = &self.context.installation;
        let outcome = self.drive(step).await;
        if outcome != self.report.outcome || Instant::now() >= self.probe_at {
            self.probe().await;
        }
        self.report.outcome = outcome;
        self.report.staged = crate::host::release::staged(&installation.layout);
        for unit in installation.all_units() {
            let version = installed::active(&installation.layout, unit)?.parse()?;
            self.report.units.insert(unit.name().to_owned(), version);
        }
        let is_current = |(report, at): &(Report, Instant)| {
            *report == self.report && at.elapsed() < REPUBLISH_INTERVAL
        };
        if !self.published.as_ref().is_some_and(is_current) {
            // Forget which report was published last, because a request that fails may still have been applied.
            self.published = None;
            let client = self.context.client.clone().with_timeout(API_TIMEOUT);
            objects::publish(&client, &installation.host.name, &self.report).await?;
            self.published = Some((self.report.clone(), Instant::now()));
        }
        Ok(())
    }

    /// Starts or restarts the executor process for the upgrade step if needed. Returns the outcome of the latest
    /// finished step.
    async fn drive(&mut self, step: Option<&Step>) -> Option<Outcome> {
        self.rejected
            .take_if(|outcome| step.is_none_or(|step| step.id != outcome.step));
        if self.rejected.is_none() {
            let layout = self.context.installation.layout.clone();
            let wanted = step.cloned();
            match super::blocking(move || executor::drive(&layout, wanted.as_ref())).await {
                Ok(outcome) => return outcome.or_else(|| self.report.outcome.clone()),
                Err(error) => {
                    self.rejected = step.map(|step| Outcome {
                        step: step.id.clone(),
                        error: Some(format!("{error:#}")),
                    })
                }
            }
        }
        self.rejected.clone()
    }

    async fn probe(&mut self) {
        let installation = &self.context.installation;
        self.report.unready.clear();
        // Report the host daemon as unready while it cannot read the upgrade's ConfigMap. Otherwise its first step
        // would just time out.
        if !self
            .upgrades
            .wait_until(IDLE_INTERVAL, Cache::is_synced)
            .await
        {
            self.report.unready.insert(Unit::Host.name().to_owned());
        }
        for role in installation.roles() {
            if probe::get(installation, (*role).into(), "/readyz")
                .await
                .is_err()
            {
                self.report.unready.insert(role.name().to_owned());
            }
        }
        let is_due = Instant::now() >= self.figures_at;
        if installation.is_server() {
            self.probe_leaders(is_due).await;
        }
        if is_due {
            self.read_figures().await;
        }
        let healthy = self.report.unready.is_empty();
        self.probe_at = Instant::now()
            + if healthy {
                PROBE_INTERVAL
            } else {
                IDLE_INTERVAL
            };
    }

    /// Adds the certificate expiry and the time of the last backup to the host's report. `corten status` and `corten
    /// console` show these, and cannot reach the hosts to ask them.
    async fn read_figures(&mut self) {
        let installation = &self.context.installation;
        self.report.certificates_expire = certificates::expiries(installation)
            .into_iter()
            .map(|(_, time)| time)
            .min();
        if let Ok(metrics) = probe::get(installation, Unit::Host, "/metrics").await {
            self.report.last_backup = gates::last_backup(&metrics);
        }
        if self.report.unready.is_empty() {
            self.figures_at = Instant::now() + REPUBLISH_INTERVAL;
        }
    }

    async fn probe_leaders(&mut self, is_due: bool) {
        self.report.leading.clear();
        if let Ok(store) = gates::store_facts(&self.context.installation).await {
            self.report.store_level = Some(store.level);
            self.report.store_bytes = store
                .bytes
                .filter(|_| is_due)
                .map(rounded_up)
                .or(self.report.store_bytes);
            if store.is_leader {
                self.report.leading.insert(Role::Store.name().to_owned());
            }
        }
        // Lease holders are named `<hostname>_<random>`.
        let prefix = format!("{}_", rustix::system::uname().nodename().to_string_lossy());
        let client = self.context.client.clone().with_timeout(IDLE_INTERVAL);
        for (role, name) in LEASES {
            let lease = client.get::<Lease>(NAMESPACE, name).await.ok();
            let holder = lease.and_then(|lease| lease.spec?.holder_identity);
            if holder.is_some_and(|holder| holder.starts_with(&prefix)) {
                self.report.leading.insert(role.name().to_owned());
            }
        }
    }
}

/// Rounds a size up to whole MiB. A large size is rounded more coarsely, by at most an eighth, so that the result
/// rarely changes.
fn rounded_up(bytes: u64) -> u64 {
    bytes.next_multiple_of((bytes.next_power_of_two() / 16).max(1 << 20))
}
