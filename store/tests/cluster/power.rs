//! Tests of a power loss right after a store member changed its directories, which drops unsynced directory entries.
//! They need root and `/dev/fuse`.
//!
//! `disk_faults` and the simulation cover file contents. Invariant: the member restarts unaided, with everything it
//! acknowledged.

use std::time::Duration;

use super::crash::{Acknowledged, Load, check};
use super::disk_faults::{FAULTY, joins_in, start};
use super::faulty_disk::FaultyDisk;
use super::harness::wait_for;
use super::metrics::metrics;
use super::process::Processes;

async fn lose_power(disk: &FaultyDisk, processes: &mut Processes) {
    processes.kill(FAULTY);
    disk.lose_power();
    processes.spawn(FAULTY);
    joins_in(processes, FAULTY).await;
}

async fn figure(processes: &Processes, member: usize, name: &str) -> Option<u64> {
    let text = metrics(processes.client_ports[member]).await?;
    let value = |line: &str| line.strip_prefix(name)?.trim().parse().ok();
    text.lines().find_map(value)
}

/// Writes until both healthy members have purged their logs beyond the index `seen`, so that the faulty member needs a
/// snapshot. Returns the acknowledged writes.
async fn loses_its_place(processes: &Processes, load: &mut Load, seen: u64) -> Vec<Acknowledged> {
    let mut acknowledged = Vec::new();
    for other in (0..3).filter(|member| *member != FAULTY) {
        wait_for("the member's place in the log to go", async || {
            acknowledged.extend(load.until(50).await);
            let purged = figure(processes, other, "corten_store_raft_purged_index ").await?;
            (purged > seen).then_some(())
        })
        .await;
    }
    acknowledged
}

/// The number of the faulty member's current state directory, which each installed snapshot increments.
fn tables(processes: &Processes) -> Option<u64> {
    let current = processes.data_dir(FAULTY).join("state/CURRENT");
    std::fs::read_to_string(current).ok()?.trim().parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over a minute: make test-long"]
async fn etcd_22340_renames_survive_a_power_loss() {
    // Automatic repair is turned off, because it would hide any data that the power loss destroys.
    let (disk, mut processes) = start(&["--repair=off"]).await;
    joins_in(&processes, FAULTY).await;
    // Cut the power just after the identity, the marker files, and the WAL and table directories were created.
    lose_power(&disk, &mut processes).await;
    let mut load = Load::start(&processes, "load");
    let mut acknowledged = Vec::new();
    for round in 0..4 {
        processes.kill(FAULTY);
        let before = tables(&processes).expect("a number");
        let committed = "etcd_server_proposals_committed_total ";
        let seen = figure(&processes, 1, committed).await.expect("an index");
        acknowledged.extend(loses_its_place(&processes, &mut load, seen).await);
        processes.spawn(FAULTY);
        wait_for("a snapshot to be received", async || {
            tables(&processes).filter(|number| *number > before)
        })
        .await;
        match round {
            // In rounds 0 and 1, the power is cut as soon as `CURRENT` names the state directory of the received
            // snapshot, which may be before that change is synced.
            0 | 1 => {}
            2 => tokio::time::sleep(Duration::from_millis(20)).await,
            // In the last round the member first applies a new write, so that the other members count on its state.
            _ => joins_in(&processes, FAULTY).await,
        }
        lose_power(&disk, &mut processes).await;
    }
    acknowledged.extend(load.finish().await);
    check(&processes, FAULTY, &acknowledged).await;
}
