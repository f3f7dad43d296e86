//! Power loss right after a member changed its directories, which drops unsynced entries. Needs root and `/dev/fuse`.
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

/// Writes until both other members have purged the next entry that this one needs, and returns those writes.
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

/// The generation of the table directory; each received snapshot increments it.
fn tables(processes: &Processes) -> Option<u64> {
    let current = processes.data_dir(FAULTY).join("state/CURRENT");
    std::fs::read_to_string(current).ok()?.trim().parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_22340_renames_survive_a_power_loss() {
    // Automatic repair would hide the loss.
    let (disk, mut processes) = start(&["--repair=off"]).await;
    joins_in(&processes, FAULTY).await;
    // The identity, marker files, and the WAL and table directories were just created.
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
            // The name is there, and may not be synced.
            0 | 1 => {}
            2 => tokio::time::sleep(Duration::from_millis(20)).await,
            // Others count on what the member has from here on.
            _ => joins_in(&processes, FAULTY).await,
        }
        lose_power(&disk, &mut processes).await;
    }
    acknowledged.extend(load.finish().await);
    check(&processes, FAULTY, &acknowledged).await;
}
