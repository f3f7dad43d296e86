//! Linearizability of single-key, range and transaction operations at all members, under kills and pauses.
//!
//! Revisions give the order, so no search is needed. An operation that starts after another has finished has no lower
//! revision; a write has a higher one, which holds only its changes. What an operation observed is the state at its
//! revision, or just before it for a write.

mod checker;
mod clients;

use std::time::Instant;

use bytes::Bytes;
use rustix::process::Signal;

use super::harness::wait_for;
use super::history::{Change, Followers};
use super::process::Processes;
pub(crate) use checker::check_linearizable;
pub(crate) use clients::Clients;

/// An operation that got a response.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    begin: Instant,
    end: Instant,
    /// The store revision at which it took effect.
    revision: i64,
    did: Outcome,
}

/// What an operation did.
#[derive(Debug, Clone)]
enum Outcome {
    /// What it observed at its revision. A failed comparison also rules out the state that it expected.
    Read {
        seen: Vec<Observed>,
        unlike: Option<Vec<Observed>>,
    },
    /// The changes that form its revision, and what it observed before them.
    Changed {
        changes: Vec<Change>,
        before: Vec<Observed>,
    },
}

/// The observed contents of a key or range.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Observed {
    from: String,
    /// Empty: `from` alone.
    to: String,
    found: Vec<Found>,
}

/// A key with the revision that wrote it. A comparison knows no value.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Found {
    key: String,
    written: i64,
    value: Option<Bytes>,
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_through_kills_and_pauses_are_linearizable() {
    let mut processes = Processes::start(3).await;
    processes.leader().await;
    let followers = Followers::start(&processes);
    let clients = Clients::start(&processes);
    clients.answers(200).await;
    for round in 0..3 {
        let leader = processes.leader().await;
        processes.kill(leader);
        clients.answers(100).await;
        processes.spawn(leader);
        let leader = processes.leader().await;
        processes.signal(leader, Signal::STOP);
        wait_for("another leader", async || {
            (processes.leader().await != leader).then_some(())
        })
        .await;
        clients.answers(100).await;
        processes.signal(leader, Signal::CONT);
        // All at once: a majority must come back before anything is answered.
        if round == 1 {
            for member in 0..3 {
                processes.kill(member);
            }
            for member in 0..3 {
                processes.spawn(member);
            }
        }
        clients.answers(200).await;
    }
    let operations = clients.finish().await;
    let history = followers.finish(&processes).await;
    check_linearizable(operations, &history);
}
