//! The cluster's users: ordinary clients on hosts of their own.
//!
//! They check what only a client can see, and report it in [`Shared::violations`].

pub(crate) mod registers;
pub(crate) mod workloads;

use std::sync::Arc;
use std::time::Duration;

use corten_client::{Client, Target};
use parking_lot::Mutex;
use rand::Rng;
use serde_json::Value;

use crate::history::History;
use crate::log;

/// What the run expects of its users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// Create the objects.
    #[default]
    Setup,
    /// Keep changing them.
    Faults,
    /// Write nothing.
    Recovery,
    /// Delete everything.
    Teardown,
}

/// What a run's workloads use. Each feature costs time, and can hide the faults of the others.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Features {
    pub(crate) claims: bool,
    pub(crate) fencing: bool,
    pub(crate) load_balancer: bool,
}

impl Features {
    pub(crate) fn choose(rng: &mut impl Rng) -> Self {
        let features = Self {
            claims: rng.random_ratio(1, 2),
            fencing: rng.random_ratio(1, 3),
            load_balancer: rng.random_ratio(1, 3),
        };
        log::note("PHASE", format_args!("{features:?}"));
        features
    }
}

/// What the users share with the run.
#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) features: Features,
    pub(crate) phase: Phase,
    pub(crate) history: History,
    pub(crate) writes: Vec<registers::Write>,
    pub(crate) violations: Vec<String>,
}

pub(crate) type Handle = Arc<Mutex<Shared>>;

fn phase(shared: &Handle) -> Phase {
    shared.lock().phase
}

async fn wait_for_phase(shared: &Handle, wanted: Phase) {
    while phase(shared) < wanted {
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// A core resource in a namespace, or in none.
fn core(resource: &str, namespace: &str) -> Target {
    Target::resource("", "v1", resource).in_namespace(namespace)
}

/// Creates an object, and tries again until it exists.
async fn ensure(client: &Client, target: &Target, object: Value) {
    loop {
        match client.create_raw(target, object.to_string()).await {
            Err(error) if !error.is_already_exists() => {
                tracing::info!(%target, %error, "cannot create it yet");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            _ => return,
        }
    }
}
