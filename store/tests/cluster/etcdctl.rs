//! Every applicable command of unmodified etcdctl, in each installed version, against three members. API details are
//! tested in `tests/memory`.
//!
//! A missing etcdctl fails the test; `xtask/setup/packages.sh test` and `xtask/setup/tools.sh` install them.

mod command;
mod exchange;
mod keys;
mod leases;
mod members;
mod operation;
mod users;

use super::process::Processes;

/// Long enough that a busy machine causes no election in the middle of a command, which would fail as it should.
const ELECTION: &str = "--election-timeout=3000";

/// Three members that have a leader.
async fn start() -> Processes {
    let processes = Processes::start_with(3, &[ELECTION, "--bcrypt-cost=4"]).await;
    processes.leader().await;
    processes
}
