//! A history: requests of users, and events that befall pods. Plain data.
//!
//! Invariant: any part of a history is a history, since a step whose object is missing does nothing on both sides.

use std::fmt;

use serde_json::Value;

/// Stands for the name of the run's namespace. The names of its nodes and volumes begin with it.
pub(super) const NAMESPACE: &str = "$NS";
/// `$UID(Kind/name)` stands for the uid of an object.
pub(super) const UID: &str = "$UID(";

#[derive(Clone)]
pub(super) struct History {
    pub(super) seed: u64,
    /// What it is about: the kind of its workload, or a topic.
    pub(super) subject: &'static str,
    pub(super) steps: Vec<Step>,
}

#[derive(Clone)]
pub(super) struct Step {
    pub(super) request: Request,
    /// How many pods the stand-in may start or stop before the next step. With few, that step meets work in progress.
    pub(super) rounds: usize,
}

/// The first field is a kind.
#[derive(Clone)]
pub(super) enum Request {
    Create(&'static str, Value),
    /// A JSON merge patch. One with a `status` goes to that subresource.
    Patch(&'static str, Which, Value),
    /// With a propagation policy.
    Delete(&'static str, Which, &'static str),
    Evict(Which),
    /// What a kubelet would report of a pod.
    Report(Which, PodEvent),
}

#[derive(Clone)]
pub(super) enum Which {
    Named(String),
    /// A position in the order of `Cluster::objects`, modulo the number of objects of the kind.
    Nth(usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum PodEvent {
    Ready,
    /// Ready for longer than any `minReadySeconds`.
    Available,
    Unready,
    /// Its container ends with this code, and is not restarted.
    Exit(i32),
}

impl fmt::Display for Which {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(name) => f.write_str(name),
            Self::Nth(position) => write!(f, "#{position}"),
        }
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Step { request, rounds } in &self.steps {
            match request {
                Request::Create(kind, object) => write!(f, "create {kind} {object}"),
                Request::Patch(kind, which, patch) => write!(f, "patch {kind} {which} {patch}"),
                Request::Delete(kind, which, policy) => write!(f, "delete {kind} {which} {policy}"),
                Request::Evict(which) => write!(f, "evict Pod {which}"),
                Request::Report(which, event) => write!(f, "report Pod {which} {event:?}"),
            }?;
            writeln!(f, ", then up to {rounds} rounds")?;
        }
        Ok(())
    }
}
