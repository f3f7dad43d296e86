//! Runs a test case on the kubelet and on Corten's node agent in lockstep. Each step goes to both pods, and the next
//! step waits until both pods have settled.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::api::Api;
use super::case::{Case, Step};
use super::compare::{self, Differences, is_known};
use super::pod::{Pod, SIDES};
use super::view::{Fields, Snapshot, text};

/// How many test cases run concurrently. Cases mostly wait, but two cores cannot start the containers of many more in
/// time.
const CASES_AT_ONCE: usize = 24;
/// The response time of a read beyond which the API server counts as overloaded, so that no new test case starts.
const RESPONSE_TIME_MAX: Duration = Duration::from_millis(50);
const POLL: Duration = Duration::from_millis(250);
/// How long two pods with equal states must stay unchanged to count as settled. It exceeds the grace periods in the
/// test cases.
const QUIET: Duration = Duration::from_secs(3);
/// The time within which any probe in the test cases reaches its threshold.
const PROBE_DELAY: Duration = Duration::from_secs(4);
/// How long two pods with different states must stay unchanged to count as settled. Both nodes retry a failed container
/// start sooner than this.
const STUCK: Duration = Duration::from_secs(18);
/// The longest time to wait for the two pods to settle, if they never stop changing.
const SETTLE_MAX: Duration = Duration::from_secs(75);
/// The seconds around the end of a crash back-off in which no test step is taken, because the step would race with the
/// container's restart.
const RESTART_WINDOW: std::ops::Range<i64> = -2..10;
/// How often the test changes an annotation of the pod to make the kubelet sync it. The kubelet reports some results
/// only at its next sync, which could be up to 90 s later.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Runner<'a> {
    api: &'a Api,
    /// The directory that holds the control directories of all test pods.
    control: PathBuf,
    /// The directory that gets a log file for each run, with everything that both nodes reported.
    logs: PathBuf,
    slots: Semaphore,
    /// A single permit, held by the test case that starts next, so that cases start one at a time.
    starting: Semaphore,
    runs: Cell<u32>,
}

/// The state of one test case while it runs. The first of its two pods is the kubelet's.
struct Run<'a> {
    pods: [Pod<'a>; 2],
    /// For each pod, the index of the recorded version at which the comparison of intermediate states continues.
    compared: [usize; 2],
    differences: Differences,
    log: Vec<(Instant, String)>,
}

impl<'a> Runner<'a> {
    #[expect(clippy::disallowed_methods, reason = "a test has no tenants")]
    pub(super) fn new(api: &'a Api, control: PathBuf, logs: PathBuf) -> Self {
        Self {
            api,
            control,
            logs,
            slots: Semaphore::new(CASES_AT_ONCE),
            starting: Semaphore::new(1),
            runs: Cell::new(0),
        }
    }

    /// Waits until another test case may start. It spaces the starts out, and delays them while the API server is slow.
    /// Without this, the kubelet, which writes one pod status at a time, would fall behind and never catch up.
    async fn await_capacity(&self) -> Result<()> {
        let _turn = self.starting.acquire().await?;
        let mut quick_responses = 0;
        while quick_responses < 3 {
            sleep(POLL).await;
            let began = Instant::now();
            self.api.read("default").await?;
            quick_responses = if began.elapsed() < RESPONSE_TIME_MAX {
                quick_responses + 1
            } else {
                0
            };
        }
        Ok(())
    }

    /// Runs a test case on both nodes. Returns the differences that `known.tsv` does not accept, or `None` if the API
    /// refuses the pod as invalid.
    pub(super) async fn run(&self, case: &Case) -> Result<Option<Differences>> {
        let _slot = self.slots.acquire().await?;
        self.runs.set(self.runs.get() + 1);
        let name = format!("seed-{}-run-{}", case.seed, self.runs.get());
        self.await_capacity().await?;
        let [theirs, ours] = SIDES.map(|side| Pod::new(self.api, side, &name, &self.control));
        let mut run = Run {
            pods: [theirs?, ours?],
            compared: [0, 0],
            differences: Differences::new(),
            log: vec![(Instant::now(), case.to_string())],
        };
        match try_join(run.pods[0].create(case), run.pods[1].create(case)).await {
            Err(kube::Error::Api(status)) if status.code == 422 => return Ok(None),
            created => created?,
        };
        Box::pin(run.follow(case)).await?;
        std::fs::write(self.logs.join(format!("{name}.log")), run.text())?;
        Ok(Some(run.differences))
    }
}

impl Run<'_> {
    async fn follow(&mut self, case: &Case) -> Result<()> {
        let mut has_settled = false;
        for step in case.steps().chain([&Step::Delete { grace_seconds: 2 }]) {
            if let Step::DeleteAfter { milliseconds } = step {
                sleep(Duration::from_millis(*milliseconds)).await;
                self.apply(step).await?;
                return self.settle(after_a_race).await;
            }
            if !has_settled {
                self.compare().await?;
            }
            has_settled = !self.can_take(step);
            if !has_settled {
                self.apply(step).await?;
            }
        }
        if !has_settled {
            self.compare().await?;
        }
        self.note(compare::events(
            &self.pods[0].events(),
            &self.pods[1].events(),
            &compare::circumstances(&self.pods[0].snapshots_from(0)),
        ));
        Ok(())
    }

    fn can_take(&self, step: &Step) -> bool {
        let latest = self.pods.each_ref().map(Pod::latest);
        match step {
            Step::Run(container, _) | Step::FailProbe(container, _) => {
                latest.iter().all(|pod| pod.is_running(container))
            }
            Step::Patch { patch, .. } if changes_starting_sidecar(patch, &latest[0]) => false,
            // Skip patches until the pod has a sandbox. While the kubelet waits for a volume, it ignores changes of the
            // pod for up to two minutes.
            Step::Patch { .. } if !latest[0].has_sandbox() => false,
            Step::Delete { .. } => !latest.iter().all(|pod| pod.is_gone),
            _ => !latest.iter().all(Snapshot::has_terminal_phase),
        }
    }

    async fn apply(&mut self, step: &Step) -> Result<()> {
        self.log.push((Instant::now(), format!("STEP {step}")));
        let (theirs, ours) = try_join(self.pods[0].apply(step), self.pods[1].apply(step)).await?;
        if theirs != ours {
            self.note(
                [format!(
                    "refusal of a step: kubelet {theirs:?}, Corten {ours:?}"
                )]
                .into(),
            );
        }
        if matches!(step, Step::FailProbe(..)) {
            sleep(PROBE_DELAY).await;
        }
        Ok(())
    }

    /// Waits until both pods have settled, and compares their states and the intermediate states that led there.
    async fn compare(&mut self) -> Result<()> {
        self.settle(whole_state).await?;
        if self.pods[0].latest().is_terminating {
            return Ok(());
        }
        let [theirs, ours] = [0, 1].map(|side| self.pods[side].snapshots_from(self.compared[side]));
        self.note(compare::on_the_way(&theirs, &ours));
        self.compared = self
            .pods
            .each_ref()
            .map(|pod| pod.versions().saturating_sub(1));
        match &theirs[..] {
            [before, .., after] if !after.is_gone => self.compare_logs(before, after).await,
            _ => Ok(()),
        }
    }

    /// Compares the logs of the containers whose state has changed between two versions of the kubelet's pod.
    async fn compare_logs(&mut self, before: &Snapshot, after: &Snapshot) -> Result<()> {
        for (name, count) in &after.transitions {
            if before.transitions.get(name) != Some(count)
                || before.aspects.get(name) != after.aspects.get(name)
            {
                let (theirs, ours) = try_join(
                    self.pods[0].container_logs(name),
                    self.pods[1].container_logs(name),
                )
                .await?;
                self.note(compare::settled(&theirs, &ours, &self.circumstances()));
            }
        }
        Ok(())
    }

    /// Waits until the function `state` returns equal fields for the kubelet's pod and Corten's pod, or until the
    /// fields have stopped changing. Records the remaining differences.
    async fn settle(&mut self, state: fn(&Pod<'_>) -> Fields) -> Result<()> {
        let began = Instant::now();
        let mut changed_at = began;
        let mut synced_at = began;
        let mut progress = None;
        let mut differences = Differences::new();
        while began.elapsed() < SETTLE_MAX {
            sleep(POLL).await;
            let current = Some(
                self.pods
                    .each_ref()
                    .map(|pod| (pod.versions(), pod.journal())),
            );
            if current != progress {
                progress = current;
                changed_at = Instant::now();
                differences = compare::settled(
                    &state(&self.pods[0]),
                    &state(&self.pods[1]),
                    &self.circumstances(),
                );
                differences.retain(|line| !self.differences.contains(line) && !is_known(line));
            }
            let quiet = if differences.is_empty() { QUIET } else { STUCK };
            if changed_at.elapsed() >= quiet
                && !self.pods.iter().any(|pod| restarts_soon(&pod.latest()))
            {
                break;
            }
            if !differences.is_empty()
                && synced_at.elapsed() >= SYNC_INTERVAL.max(changed_at.elapsed() / 2)
            {
                synced_at = Instant::now();
                let patch =
                    json!({"metadata": {"annotations": {"sync": Timestamp::now().to_string()}}});
                self.pods[0]
                    .apply(&Step::Patch {
                        subresource: "",
                        patch,
                    })
                    .await?;
            }
        }
        self.note(differences);
        Ok(())
    }

    fn circumstances(&self) -> String {
        compare::circumstances(&[self.pods[0].latest()])
    }

    fn note(&mut self, differences: Differences) {
        for line in differences.into_iter().filter(|line| !is_known(line)) {
            self.log
                .push((Instant::now(), format!("DIFFERENCE {line}")));
            self.differences.insert(line);
        }
    }

    /// The text of the run's log file: the test case, followed by its steps, the pods' changes and the differences.
    /// Each line has the seconds since the pods' creation.
    fn text(&self) -> String {
        let mut entries = [self.log.clone(), self.pods[0].log(), self.pods[1].log()].concat();
        entries.sort_by_key(|(at, _)| *at);
        let began = entries[0].0;
        let lines = entries
            .iter()
            .map(|(at, line)| format!("{:5.1} {line}\n", (*at - began).as_secs_f64()));
        lines.collect()
    }
}

/// Whether `patch` changes a sidecar whose startup probe has not yet succeeded. The test skips such patches to avoid a
/// known difference. The kubelet changes a sidecar's image or size only once its startup probe has succeeded. Corten
/// does it at once, since the change may be what the probe needs.
fn changes_starting_sidecar(patch: &Value, pod: &Snapshot) -> bool {
    let name = text(&patch["spec"]["initContainers"][0]["name"]);
    pod.is_running(name) && pod.aspects[&format!("{name} started")] == "false"
}

fn restarts_soon(pod: &Snapshot) -> bool {
    let now = Timestamp::now();
    let is_near =
        |restart: &Timestamp| RESTART_WINDOW.contains(&now.duration_since(*restart).as_secs());
    !pod.is_gone && pod.restarts_at.iter().any(is_near)
}

/// The fields to compare for a pod: the counts of its containers' starts, hooks and signals, and its status. The status
/// is left out while the pod is terminating, because the kubelet does not update container states while it stops the
/// containers.
fn whole_state(pod: &Pod<'_>) -> Fields {
    let latest = pod.latest();
    let mut fields = pod.journal();
    if !latest.is_terminating {
        fields.extend(latest.fields);
    }
    fields
}

/// The fields to compare after a deletion that raced with the previous step. They hold only facts that do not depend on
/// which containers had started by then.
fn after_a_race(pod: &Pod<'_>) -> Fields {
    let latest = pod.latest();
    let ready = latest.aspects.get("condition Ready");
    let facts = [
        ("gone", latest.is_gone),
        ("terminal phase", latest.has_terminal_phase()),
        ("ready", ready.is_some_and(|status| status == "True")),
        (
            "a container runs",
            latest
                .transitions
                .keys()
                .any(|name| latest.is_running(name)),
        ),
    ];
    facts
        .map(|(fact, holds)| {
            (
                format!("after a sudden deletion, {fact}"),
                holds.to_string(),
            )
        })
        .into()
}
