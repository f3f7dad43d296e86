//! One trial of a change: a copy on a thread of its own, which first settles without the change, and then with it.
//!
//! Invariant: dropping a [`Trial`] stops its copy, and kills the program that it has started.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use corten_base::shutdown::Shutdown;
use tokio::sync::{mpsc, oneshot};

use crate::change::{Children, Repetition};
use crate::contents::Contents;
use crate::copy::{ClusterCopy, DryRunCall, Files, Refusals, Write, pass_at_host_pace};
use crate::live::Live;
use crate::report::Report;
use crate::rules::{self, Outcome};
use crate::state::State;

/// What a trial has found.
pub(crate) struct Tried {
    pub(crate) report: Report,
    pub(crate) writes: Vec<Write>,
    /// Whether the new pods have so little room that another order of placing them may end differently.
    pub(crate) is_tight: bool,
    /// The kubeconfig of the copy, if it is kept.
    pub(crate) kubeconfig: Option<PathBuf>,
}

/// The handle of a trial's thread.
pub(crate) struct Trial {
    result: oneshot::Receiver<Result<Tried>>,
    dry_runs: mpsc::Receiver<DryRunCall>,
    children: Children,
    stop: Shutdown,
}

impl Trial {
    /// Starts a trial. If `keeps`, its copy is served afterwards, at the host's pace.
    pub(crate) fn start(
        contents: &Arc<Contents>,
        files: &Arc<Files>,
        change: Repetition,
        keeps: bool,
    ) -> Result<Self> {
        let (report, result) = oneshot::channel();
        let (relay, dry_runs) = mpsc::channel(1);
        let trial = Self {
            result,
            dry_runs,
            children: Children::default(),
            stop: Shutdown::new(),
        };
        let children = trial.children.clone();
        let stop = trial.stop.clone();
        let contents = Arc::clone(contents);
        let files = Arc::clone(files);
        let work = async move |roles: &Shutdown| {
            let copy = match Box::pin(ClusterCopy::start(contents, files, relay, roles)).await {
                Ok(copy) => copy,
                Err(error) => {
                    return drop(report.send(Err(error.context("cannot start the copy"))));
                }
            };
            drop(report.send(Box::pin(try_change(&copy, &change, &children, keeps)).await));
            if keeps {
                loop {
                    pass_at_host_pace().await;
                }
            }
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()?;
        let thread = std::thread::Builder::new()
            .name("copy".to_owned())
            .stack_size(corten_api::decode::STACK_BYTES);
        thread.spawn(move || {
            let roles = Shutdown::new();
            // Both futures are dropped for good when the other has finished.
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = stop.wait() => {}
                    () = Box::pin(work(&roles)) => {}
                }
            });
        })?;
        Ok(trial)
    }

    /// Sends the copy's dry runs to the live cluster, until the trial has its result.
    pub(crate) async fn finish(&mut self, live: Live<'_>) -> Result<Tried> {
        // A dry run that is in flight when the result comes is of no more use.
        tokio::select! {
            biased;
            result = &mut self.result => result.context("the copy has failed")?,
            () = relay(&mut self.dry_runs, live) => (&mut self.result).await.context("the copy has failed")?,
        }
    }

    /// Sends the dry runs of a copy that is kept to the live cluster, for as long as the copy runs.
    pub(crate) async fn serve(&mut self, live: Live<'_>) {
        relay(&mut self.dry_runs, live).await;
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        self.children.kill();
        self.stop.trigger();
    }
}

async fn relay(dry_runs: &mut mpsc::Receiver<DryRunCall>, live: Live<'_>) {
    while let Some((write, reply)) = dry_runs.recv().await {
        drop(reply.send(Box::pin(live.dry_run(write)).await));
    }
}

async fn try_change(
    copy: &ClusterCopy,
    change: &Repetition,
    children: &Children,
    keeps: bool,
) -> Result<Tried> {
    let began = Instant::now();
    let reached = |step: &str| tracing::info!(after = ?began.elapsed(), simulated = ?copy.recorder.elapsed(), "{step}");
    copy.settle().await;
    reached("the baseline has settled");
    copy.recorder.require_complete()?;
    let diagnosis_before = copy.diagnose().await?;
    reached("the baseline is diagnosed");
    let next_pods_before = if change.writes_any_kind() {
        Some(copy.next_pods().await)
    } else {
        None
    };
    let has_failures = next_pods_before.as_ref().is_some_and(|it| !it.is_empty())
        || !diagnosis_before.findings.is_empty();
    let baseline = copy.begin_change(change.writes_any_kind() && has_failures);
    let before = copy.recorder.read(State::clone);
    let made = change.make(copy, children).await?;
    let is_settled = copy.settle().await;
    reached("the change has settled");
    copy.recorder.require_complete()?;
    let events = copy.recorder.events_from(0);
    tracing::info!(
        events = events.len(),
        bytes = events.iter().map(|it| it.object.json.len()).sum::<usize>(),
        "the record is complete"
    );
    let is_untouched = events.is_empty() && made.lost_nodes.is_empty();
    let after = copy.recorder.read(State::clone);
    let next_pods_after = match next_pods_before {
        Some(_) if !is_untouched => copy.next_pods().await,
        _ => Refusals::new(),
    };
    let diagnosis_after = if is_untouched {
        diagnosis_before.clone()
    } else {
        copy.diagnose().await?
    };
    let outcome = Outcome {
        contents: &copy.contents,
        touched: events.iter().map(|it| it.object.id.clone()).collect(),
        known: rules::known_objects(&before, &events),
        after,
        before,
        baseline,
        events,
        writes: copy.front.writes(),
        unanswered: copy.front.unanswered(),
        made,
        is_settled,
        horizon: copy.horizon(),
        diagnosis_before,
        diagnosis_after,
        next_pods_before: next_pods_before.unwrap_or_default(),
        next_pods_after,
        remarks: copy.take_remarks(),
    };
    let report = rules::report(&outcome)?;
    reached("the report is made");
    Ok(Tried {
        report,
        is_tight: rules::is_tight(&outcome),
        writes: outcome.writes,
        kubeconfig: if keeps {
            Some(copy.front.listen(&copy.files).await?)
        } else {
            None
        },
    })
}
