//! Checkpoints container back-off in `<pod dir>/waits.json`, so that it survives an agent restart. Written when a
//! back-off starts or stops, and never for pods without one.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::Shared;
use crate::pod::PodMachine;
use crate::pod::backoff::Backoff;
use crate::pod::container::{ContainerMachine, State};
use crate::pod::types::Now;
use crate::supervisor::record::{read_json, write_json};

const FILE: &str = "waits.json";

/// A snapshot of the back-offs of a pod's containers: each container's name, crash back-off, image pull back-off, and
/// waiting state after a failed pull. If two snapshots are equal, no new checkpoint is needed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Waits(Vec<(String, Backoff, Backoff, Option<State>)>);

impl Waits {
    pub(super) fn of(machine: &PodMachine) -> Self {
        let waiting = machine.containers.iter().filter_map(|container| {
            let pull = match &container.state {
                state @ State::Waiting {
                    pull_failed: true, ..
                } => Some(state.clone()),
                _ => None,
            };
            let crash = container.backoff;
            let image = container.image_backoff;
            let none = Backoff::default();
            (crash != none || image != none || pull.is_some())
                .then(|| (container.name().to_owned(), crash, image, pull))
        });
        Self(waiting.collect())
    }

    /// Writes the checkpoint of the pod's back-offs. A failure only makes a restarted agent retry sooner.
    pub(super) fn write(&self, shared: &Shared, now: Now) {
        let records: BTreeMap<&String, Record> = self
            .0
            .iter()
            .map(|(name, crash, image, pull)| (name, Record::new(crash, image, pull.as_ref(), now)))
            .collect();
        if let Err(error) = write_json(&shared.pod_dir().join(FILE), &records) {
            tracing::warn!(pod = %shared.pod_ref, %error, "cannot checkpoint the pod's back-off");
        }
    }
}

/// Restores the containers' back-off from the checkpoint.
pub(super) fn restore(pod_dir: &Path, containers: &mut [ContainerMachine], now: Now) {
    let records: BTreeMap<String, Record> = read_json(&pod_dir.join(FILE)).unwrap_or_default();
    for container in containers {
        if let Some(record) = records.get(container.name()) {
            record.apply(container, now);
        }
    }
}

/// The checkpointed back-offs of one container, in wall-clock time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Record {
    crash: Option<Delay>,
    image: Option<Delay>,
    pull: Option<Pull>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Delay {
    seconds: u64,
    since: Timestamp,
}

/// The checkpointed waiting state of a container whose image pull has failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Pull {
    reason: String,
    message: Option<String>,
    since: Timestamp,
    retry_at: Timestamp,
}

impl Record {
    fn new(crash: &Backoff, image: &Backoff, pull: Option<&State>, now: Now) -> Self {
        let delay = |backoff: &Backoff| {
            backoff.state().map(|(delay, updated)| Delay {
                seconds: delay.as_secs(),
                since: wall(updated, now),
            })
        };
        let pull = match pull {
            Some(State::Waiting {
                reason,
                message,
                since,
                retry_at,
                ..
            }) => Some(Pull {
                reason: reason.clone(),
                message: message.clone(),
                since: wall(*since, now),
                retry_at: wall(*retry_at, now),
            }),
            _ => None,
        };
        Self {
            crash: delay(crash),
            image: delay(image),
            pull,
        }
    }

    fn apply(&self, container: &mut ContainerMachine, now: Now) {
        let backoff = |delay: &Option<Delay>| {
            let delay = delay.as_ref()?;
            Some(Backoff::resumed(
                Duration::from_secs(delay.seconds),
                mono(delay.since, not_before(delay.since, now)),
            ))
        };
        if let Some(crash) = backoff(&self.crash) {
            container.backoff = crash;
        }
        if let Some(image) = backoff(&self.image) {
            container.image_backoff = image;
        }
        if let (Some(pull), State::Waiting { .. }) = (&self.pull, &container.state) {
            let now = not_before(pull.since, now);
            container.state = State::Waiting {
                reason: pull.reason.clone(),
                message: pull.message.clone(),
                since: mono(pull.since, now),
                retry_at: mono(pull.retry_at, now),
                pull_failed: true,
            };
        }
    }
}

/// Converts a monotonic time to wall-clock time. Returns the current time if the result is out of range.
fn wall(at: Duration, now: Now) -> Timestamp {
    let signed = |duration: Duration| SignedDuration::try_from(duration).unwrap_or_default();
    let moved = if at >= now.mono {
        now.wall.checked_add(signed(at - now.mono))
    } else {
        now.wall.checked_sub(signed(now.mono - at))
    };
    moved.unwrap_or(now.wall)
}

/// `now`, with its wall-clock time moved up to `since` if that lies in the future. A wait that was recorded before the
/// clock was set back then begins again, and does not last until the clock has caught up.
fn not_before(since: Timestamp, now: Now) -> Now {
    Now {
        wall: now.wall.max(since),
        ..now
    }
}

/// Converts wall-clock to monotonic time.
fn mono(at: Timestamp, now: Now) -> Duration {
    let ahead = at.duration_since(now.wall);
    let length = ahead.unsigned_abs();
    if ahead.is_negative() {
        now.mono.saturating_sub(length)
    } else {
        now.mono + length
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corten_api::rules::container::ContainerKind;

    fn at(mono: u64, wall: i64) -> Now {
        Now {
            mono: Duration::from_secs(mono),
            wall: Timestamp::from_second(wall).expect("a time"),
        }
    }

    fn container() -> ContainerMachine {
        let spec = serde_json::from_value(serde_json::json!({"name": "c"})).expect("a container");
        ContainerMachine::new(ContainerKind::App, spec)
    }

    /// Regression test: a restarted agent used to begin each back-off at 10 s again, and to retry a failed image pull
    /// at once.
    #[test]
    fn a_back_off_goes_on_over_a_restart() {
        let mut before = container();
        before.backoff.tried(Duration::from_secs(900));
        before.backoff.tried(Duration::from_secs(980));
        before.image_backoff.tried(Duration::from_secs(990));
        let then = at(990, 10_000);
        before.wait(
            "ErrImagePull",
            "no such image".to_owned(),
            Duration::from_secs(40),
            true,
            then,
        );
        let record = Record::new(
            &before.backoff,
            &before.image_backoff,
            Some(&before.state),
            then,
        );
        let text = serde_json::to_string(&record).expect("json");
        let record: Record = serde_json::from_str(&text).expect("itself");
        // This simulates a new agent process 5 s later, whose monotonic clock has a different origin.
        let mut after = container();
        let now = at(3600, 10_005);
        record.apply(&mut after, now);
        assert_eq!(after.backoff.delay(now.mono), Duration::from_secs(20));
        assert_eq!(after.image_backoff.delay(now.mono), Duration::from_secs(10));
        let State::Waiting {
            retry_at,
            since,
            reason,
            pull_failed,
            ..
        } = &after.state
        else {
            panic!("{:?}", after.state);
        };
        assert_eq!(
            (
                retry_at.as_secs(),
                since.as_secs(),
                reason.as_str(),
                *pull_failed
            ),
            (3635, 3595, "ErrImagePull", true)
        );
    }

    #[test]
    fn pods_that_never_waited_have_nothing_to_write() {
        let pod = std::sync::Arc::new(
            serde_json::from_value(serde_json::json!({"spec": {"containers": [{"name": "c"}]}}))
                .expect("a pod"),
        );
        let machine = PodMachine::new(pod, Vec::new(), at(1, 1));
        assert_eq!(Waits::of(&machine), Waits::default());
    }

    #[test]
    fn a_wait_is_no_longer_after_the_clock_was_set_back() {
        let mut before = container();
        let then = at(990, 10_000);
        let wait = Duration::from_secs(40);
        before.wait("ErrImagePull", String::new(), wait, true, then);
        let record = Record::new(
            &before.backoff,
            &before.image_backoff,
            Some(&before.state),
            then,
        );
        let mut after = container();
        let now = at(5, 10_000 - 7200);
        record.apply(&mut after, now);
        let State::Waiting { retry_at, .. } = after.state else {
            panic!("the container waits");
        };
        assert_eq!(retry_at, now.mono + wait);
    }
}
