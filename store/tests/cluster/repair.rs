//! Tests that corrupt store members repair themselves from the other members, under load and across kills, or report
//! why they cannot.
//!
//! Invariant: every write acknowledged before, during or after a repair ends up on all members, in the same order.

pub(super) mod damage;

use std::path::Path;
use std::time::Duration;

use corten_base::ports::free_port;
use corten_proto::etcd::etcdserverpb as etcd;
use etcd::cluster_client::ClusterClient;
use etcd::maintenance_client::MaintenanceClient;
use tokio::time::{sleep, timeout};

use super::corruption;
use super::harness::{try_put, wait_for};
use super::history::Followers;
use super::linear::{Clients, check_linearizable};
use super::process::Processes;
use damage::{damage_log, damage_one_block, damage_tables, files, tables};

/// Writes `entries` keys, enough that the log is purged several times and the first keys exist only in the tables.
async fn fill(processes: &Processes, entries: usize) {
    let leader = processes.leader().await;
    for first in (0..entries).step_by(50) {
        let puts = (first..first + 50).map(|i| {
            let key = format!("fill/{i:05}");
            let value = format!("victim!{i:0500}");
            wait_for("an acknowledged put", async move || {
                try_put(processes.kv(leader), &key, value.as_bytes())
                    .await
                    .ok()
            })
        });
        futures::future::join_all(puts).await;
    }
}

async fn members(processes: &Processes, i: usize) -> Option<Vec<etcd::Member>> {
    let list = etcd::MemberListRequest {
        linearizable: false,
    };
    let mut client = ClusterClient::new(processes.channel(i));
    let call = timeout(Duration::from_secs(1), client.member_list(list)).await;
    Some(call.ok()?.ok()?.into_inner().members)
}

async fn alarms(processes: &Processes, i: usize) -> Option<Vec<etcd::AlarmMember>> {
    let mut client = MaintenanceClient::new(processes.channel(i));
    let call = timeout(
        Duration::from_secs(1),
        client.alarm(etcd::AlarmRequest::default()),
    )
    .await;
    Some(call.ok()?.ok()?.into_inner().alarms)
}

async fn hash(processes: &Processes, i: usize, revision: i64) -> Option<u32> {
    let mut client = MaintenanceClient::new(processes.channel(i));
    let request = etcd::HashKvRequest { revision };
    Some(client.hash_kv(request).await.ok()?.into_inner().hash)
}

/// Waits until all members vote, no alarm is active, and all members have the same key hash.
async fn whole(processes: &Processes) {
    let size = processes.client_ports.len();
    wait_for("all members to vote and no alarm", async || {
        for i in 0..size {
            let listed = members(processes, i).await?;
            let voting = listed.iter().filter(|member| !member.is_learner).count();
            if voting != size || listed.len() != size || !alarms(processes, i).await?.is_empty() {
                return None;
            }
        }
        Some(())
    })
    .await;
    let mut kv = processes.kv(processes.leader().await);
    let revision = wait_for("a revision", async || {
        let put = try_put(kv.clone(), "whole", b"v").await.ok()?;
        // A linearizable read makes the member catch up.
        kv.range(etcd::RangeRequest {
            key: "whole".into(),
            ..Default::default()
        })
        .await
        .ok()?;
        Some(put)
    })
    .await;
    let mut expected = None;
    for i in 0..size {
        let found = wait_for("a member's hash", async || {
            // A linearizable read comes first, because a member that lags would not know the revision yet.
            let mut kv = processes.kv(i);
            kv.range(etcd::RangeRequest {
                key: "whole".into(),
                ..Default::default()
            })
            .await
            .ok()?;
            hash(processes, i, revision).await
        })
        .await;
        assert_eq!(*expected.get_or_insert(found), found, "the keys of {i}");
    }
}

/// Damages a follower while it is down, with clients and watchers at all members, and waits for its repair.
async fn repaired_under_load(
    args: &[&str],
    damage: impl Fn(&Path),
    provoke: impl AsyncFn(&Processes, usize),
) -> (Processes, usize) {
    let mut processes = Processes::start_with(3, args).await;
    fill(&processes, 1_500).await;
    let followers = Followers::start(&processes);
    let clients = Clients::start(&processes);
    clients.answers(100).await;
    let victim = (processes.leader().await + 1) % 3;
    let dir = processes.data_dir(victim);
    wait_for("tables", async || (!tables(&dir).is_empty()).then_some(())).await;
    processes.kill(victim);
    damage(&dir);
    clients.answers(100).await;
    processes.spawn(victim);
    provoke(&processes, victim).await;
    clients.answers(200).await;
    wait_for("the repair", async || {
        processes
            .said(victim)
            .contains("repaired from the leader's")
            .then_some(())
            .or_else(|| {
                processes
                    .said(victim)
                    .contains("restarts as a learner")
                    .then_some(())
            })
            .or_else(|| {
                processes
                    .said(victim)
                    .contains("were replaced by")
                    .then_some(())
            })
    })
    .await;
    clients.answers(200).await;
    let operations = clients.finish().await;
    whole(&processes).await;
    check_linearizable(operations, &followers.finish(&processes).await);
    (processes, victim)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_makes_a_new_member_of_an_old_one() {
    let (processes, victim) = repaired_under_load(&[], damage_log, async |_, _| {}).await;
    let dir = processes.data_dir(victim);
    assert!(dir.join("log.corrupt-1").is_dir() && dir.join("tables.corrupt-1").is_dir());
    assert!(!dir.join("wal/DAMAGED").exists());
    let leader = processes.leader().await;
    assert!(
        processes
            .said(leader)
            .contains("replaced a member that lost its log")
    );
    // The repaired member is a voter again, so the cluster survives the loss of another member.
    let mut processes = processes;
    let other = (0..3)
        .find(|i| *i != victim && *i != leader)
        .expect("three");
    processes.kill(other);
    wait_for("a write with the new member's vote", async || {
        try_put(processes.kv(victim), "vote", b"v").await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_that_do_not_open_are_replaced_under_the_old_log() {
    let (processes, victim) = repaired_under_load(&[], damage_tables, async |_, _| {}).await;
    let dir = processes.data_dir(victim);
    assert!(!files(&dir.join("tables.corrupt-1"), "DAMAGED").is_empty());
    assert!(!dir.join("log.corrupt-1").exists() && !dir.join("repair").exists());
}

/// Regression: when a RocksDB compaction found the corrupt block first, all writes failed and the member exited.
#[tokio::test(flavor = "multi_thread")]
async fn corruption_found_by_compaction_is_repaired_online() {
    let provoke = async |processes: &Processes, victim| {
        wait_for("the tables to take no more", async || {
            let mut client = MaintenanceClient::new(processes.channel(victim));
            let merged = client.defragment(etcd::DefragmentRequest::default());
            // The result of the defragmentation is ignored, because the member logs the damage itself once it serves
            // the call.
            let _ = timeout(Duration::from_secs(1), merged).await;
            let said = processes.said(victim);
            said.contains("no longer applying entries").then_some(())
        })
        .await;
    };
    let (processes, victim) = repaired_under_load(&[], damage_one_block, provoke).await;
    let said = processes.said(victim);
    assert!(said.contains("were replaced by"), "not while it ran");
}

/// A member without peers cannot repair damaged tables. It exits once, and after a restart it runs without RocksDB
/// compactions and serves what is readable.
#[tokio::test(flavor = "multi_thread")]
async fn a_lone_member_goes_on_with_damaged_tables() {
    let mut one = Processes::start(1).await;
    fill(&one, 1_500).await;
    let dir = one.data_dir(0);
    wait_for("tables", async || (!tables(&dir).is_empty()).then_some(())).await;
    one.kill(0);
    damage_one_block(&dir);
    one.spawn(0);
    let merge = async |one: &Processes| {
        let mut client = MaintenanceClient::new(one.channel(0));
        let merged = client.defragment(etcd::DefragmentRequest {});
        timeout(Duration::from_secs(5), merged).await.ok()
    };
    let put = async |one: &Processes| try_put(one.kv(0), "on", b"v").await.ok();
    wait_for("the tables to take no more", async || {
        // Overwrite an existing key before compacting, so that the compaction reads the damaged table file. RocksDB
        // moves table files without reading them unless their keys overlap.
        try_put(one.kv(0), "fill/00000", b"v").await.ok();
        merge(&one).await;
        let said = one.said(0);
        said.contains("no longer applying entries").then_some(())
    })
    .await;
    assert!(!one.ended(0).await);
    one.spawn(0);
    wait_for("a put", async || put(&one).await).await;
    let refused = merge(&one).await.expect("in time");
    refused.expect_err("damaged tables are not merged");
    put(&one).await.expect("it goes on");
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_found_by_a_read_is_repaired_online() {
    let provoke = async |processes: &Processes, victim| {
        wait_for("the damage to be found", async || {
            hash(processes, victim, 0).await;
            processes
                .said(victim)
                .contains("the tables are damaged")
                .then_some(())
        })
        .await;
    };
    let (processes, victim) = repaired_under_load(&[], damage_one_block, provoke).await;
    let said = processes.said(victim);
    assert!(
        said.contains("were replaced by"),
        "it was not repaired while it ran"
    );
    wait_for("the old tables to be set aside", async || {
        let aside = processes.data_dir(victim).join("tables.corrupt-1/DAMAGED");
        aside.exists().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over a minute: make test-long"]
async fn divergent_keys_are_repaired_and_the_alarm_is_cleared() {
    let args = ["--corruption-check-interval=1"];
    let differ = |dir: &Path| corruption::damage(&dir.join("state"));
    // Try to make the divergent member the leader. As leader it must detect its own divergence and transfer the
    // leadership.
    let lead = async |processes: &Processes, victim| {
        let id = processes.member_id(victim).await;
        let leader = processes.leader().await;
        let mut client = MaintenanceClient::new(processes.channel(leader));
        // The transfer may fail, because the divergent member's alarm may already be active.
        let _ = client
            .move_leader(etcd::MoveLeaderRequest { target_id: id })
            .await;
    };
    let (processes, victim) = repaired_under_load(&args, differ, lead).await;
    let raised = (0..3).any(|i| processes.said(i).contains("raising the CORRUPT alarm"));
    let disarmed = (0..3).any(|i| processes.said(i).contains("disarming the CORRUPT alarm"));
    assert!(raised && disarmed);
    assert!(processes.data_dir(victim).join("repairs").exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over a minute: make test-long"]
async fn a_repair_completes_despite_repeated_kills() {
    for damage in [damage_log, damage_tables] {
        let mut processes = Processes::start(3).await;
        fill(&processes, 1_500).await;
        let victim = (processes.leader().await + 1) % 3;
        let dir = processes.data_dir(victim);
        wait_for("tables", async || (!tables(&dir).is_empty()).then_some(())).await;
        processes.kill(victim);
        damage(&dir);
        // Kill the member repeatedly, each time after a longer delay. The delays span the whole repair, from before its
        // first request to after its last step.
        for millis in [10, 30, 50, 70, 90, 110, 130, 150, 180, 220, 300, 400] {
            processes.spawn(victim);
            sleep(Duration::from_millis(millis)).await;
            processes.kill(victim);
        }
        processes.spawn(victim);
        whole(&processes).await;
        assert!(processes.data_dir(victim).join("tables.corrupt-1").is_dir());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_resumes_from_each_of_its_steps() {
    // First, a repair that was interrupted after the leader gave the member a new id, but before the member could store
    // that id.
    let mut processes = Processes::start(3).await;
    fill(&processes, 1_500).await;
    let victim = (processes.leader().await + 1) % 3;
    let dir = processes.data_dir(victim);
    let old = processes.member_id(victim).await;
    processes.kill(victim);
    damage_log(&dir);
    std::fs::create_dir(dir.join("identity.new")).expect("in the way");
    processes.spawn(victim);
    assert!(
        !processes.ended(victim).await,
        "it cannot write its identity"
    );
    let leader = processes.leader().await;
    let listed = members(&processes, leader).await.expect("a list");
    let new = listed.iter().find(|member| member.is_learner);
    let new = new.expect("one without a vote").id;
    assert!(listed.len() == 3 && listed.iter().all(|member| member.id != old));
    std::fs::remove_dir(dir.join("identity.new")).expect("out of the way");
    // Simulate a repair that was killed after it set the tables aside, but not yet the log.
    std::fs::rename(dir.join("state"), dir.join("tables.corrupt-1")).expect("moved");
    processes.spawn(victim);
    whole(&processes).await;
    assert_eq!(
        processes.member_id(victim).await,
        new,
        "it asked for one more"
    );
    assert!(dir.join("log.corrupt-1").is_dir());

    // Simulate a repair that was interrupted after the tables were set aside, when only half of the leader's snapshot
    // had arrived.
    let victim = (processes.leader().await + 1) % 3;
    let dir = processes.data_dir(victim);
    // Remove the record of past repairs, which would otherwise rate-limit this repair.
    let _ = std::fs::remove_file(dir.join("repairs"));
    processes.kill(victim);
    std::fs::rename(dir.join("state"), dir.join("tables.corrupt-2")).expect("moved");
    std::fs::create_dir_all(dir.join("repair/state/db-1")).expect("made");
    std::fs::write(dir.join("repair/state/db-1/000007.sst"), b"half").expect("written");
    processes.spawn(victim);
    whole(&processes).await;
    assert!(processes.said(victim).contains("the log begins after"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_gone_is_a_damaged_one() {
    let mut processes = Processes::start(3).await;
    fill(&processes, 100).await;
    let victim = (processes.leader().await + 1) % 3;
    let old = processes.member_id(victim).await;
    for directory in [&["wal"][..], &["wal", "state"]] {
        processes.kill(victim);
        let dir = processes.data_dir(victim);
        let _ = std::fs::remove_file(dir.join("repairs"));
        for name in directory {
            std::fs::remove_dir_all(dir.join(name)).expect("gone");
        }
        processes.spawn_with(victim, &["--repair=off"]);
        assert!(!processes.ended(victim).await, "its vote is gone");
        processes.spawn(victim);
        whole(&processes).await;
    }
    assert_ne!(processes.member_id(victim).await, old);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_only_its_identity_left_does_not_vote_after_a_full_restart() {
    let mut processes = Processes::start(3).await;
    fill(&processes, 100).await;
    let old = processes.member_id(0).await;
    let last = try_put(processes.kv(0), "last", b"v").await.expect("put");
    for i in 0..3 {
        processes.kill(i);
    }
    let dir = processes.data_dir(0);
    for name in ["wal", "state"] {
        std::fs::remove_dir_all(dir.join(name)).expect("gone");
    }
    // Start the member alone, so that it cannot ask any peer whether it has run before.
    processes.spawn(0);
    assert!(!processes.ended(0).await, "it takes part without its vote");
    assert!(processes.said(0).contains("the log is gone"));
    for i in 0..3 {
        processes.spawn(i);
    }
    whole(&processes).await;
    assert_ne!(processes.member_id(0).await, old);
    assert_eq!(
        hash(&processes, 0, last).await,
        hash(&processes, 1, last).await
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_marked_damaged_serve_no_client_after_a_restart() {
    let mut processes = Processes::start(3).await;
    fill(&processes, 1_500).await;
    let victim = (processes.leader().await + 1) % 3;
    let dir = processes.data_dir(victim);
    wait_for("tables", async || (!tables(&dir).is_empty()).then_some(())).await;
    processes.kill(victim);
    let number = std::fs::read_to_string(dir.join("state/CURRENT")).expect("CURRENT");
    let mark = dir.join(format!("state/db-{}/DAMAGED", number.trim()));
    std::fs::write(&mark, "found in an earlier life\n").expect("marked");
    // Record a recent repair, so that the rate limit prevents another.
    let now = jiff::Timestamp::now().as_second();
    std::fs::write(dir.join("repairs"), format!("{now}\n")).expect("noted");
    processes.spawn(victim);
    wait_for("no answer to clients", async || {
        let refused = try_put(processes.kv(victim), "k", b"v").await.err()?;
        (refused.code() == tonic::Code::DataLoss).then_some(())
    })
    .await;
    assert!(
        processes
            .said(victim)
            .contains("starting with damaged tables")
    );
    processes.kill(victim);
    std::fs::remove_file(dir.join("repairs")).expect("removed");
    processes.spawn(victim);
    whole(&processes).await;
    assert!(dir.join("tables.corrupt-1").is_dir() && !mark.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_divergent_key_is_not_a_repair_source() {
    let mut processes = Processes::start(3).await;
    fill(&processes, 1_500).await;
    let wrong = processes.leader().await;
    processes.kill(wrong);
    corruption::damage(&processes.data_dir(wrong).join("state"));
    processes.spawn(wrong);
    let id = processes.member_id(wrong).await;
    wait_for("it to lead", async || {
        let leader = processes.leader().await;
        let mut client = MaintenanceClient::new(processes.channel(leader));
        // The leadership transfer may fail until the target member has caught up, so it is retried.
        let _ = client
            .move_leader(etcd::MoveLeaderRequest { target_id: id })
            .await;
        (processes.leader().await == wrong).then_some(())
    })
    .await;
    let victim = (wrong + 1) % 3;
    let right = (wrong + 2) % 3;
    processes.kill(victim);
    damage_tables(&processes.data_dir(victim));
    processes.spawn(victim);
    assert!(!processes.ended(victim).await, "it took what was sent");
    let why = "nobody can tell who is right";
    assert!(
        processes.said(victim).contains(why),
        "{}",
        processes.said(victim)
    );
    for i in [victim, right] {
        assert!(!processes.data_dir(i).join("tables.corrupt-1").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_that_was_alone_once_is_repaired_from_those_that_joined() {
    let mut processes = Processes::start(1).await;
    fill(&processes, 100).await;
    for name in ["m1", "m2"] {
        let port = free_port();
        let add = etcd::MemberAddRequest {
            peer_ur_ls: vec![format!("http://127.0.0.1:{port}")],
            is_learner: false,
        };
        wait_for("a member to be added", async || {
            let mut client = ClusterClient::new(processes.channel(0));
            let added = client.member_add(add.clone()).await;
            added.inspect_err(|why| eprintln!("not added: {why}")).ok()
        })
        .await;
        processes.join(name, port);
        let size = processes.client_ports.len();
        wait_for("its vote", async || {
            let listed = members(&processes, 0).await?;
            let voting = listed.iter().filter(|member| !member.is_learner);
            (voting.count() == size).then_some(())
        })
        .await;
    }
    let dir = processes.data_dir(0);
    let old = processes.member_id(0).await;
    wait_for("the others to be written down", async || {
        let text = std::fs::read_to_string(dir.join("peers")).ok()?;
        (text.lines().count() == 2).then_some(())
    })
    .await;
    processes.kill(0);
    damage_log(&dir);
    // Restart the founding member, whose configuration still names no other member. It can find the members that joined
    // later only through its file of known peers.
    processes.spawn(0);
    whole(&processes).await;
    assert_ne!(processes.member_id(0).await, old);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over a minute: make test-long"]
async fn what_cannot_be_repaired_says_why() {
    // The only member of a cluster has no peer to repair it from.
    let mut one = Processes::start(1).await;
    fill(&one, 100).await;
    one.kill(0);
    damage_log(&one.data_dir(0));
    one.spawn(0);
    assert!(!one.ended(0).await);
    assert!(one.said(0).contains("restore a backup"), "{}", one.said(0));

    let mut processes = Processes::start(3).await;
    fill(&processes, 1_500).await;
    let victim = (processes.leader().await + 1) % 3;
    processes.kill(victim);
    let dir = processes.data_dir(victim);
    damage_log(&dir);
    let refused = async |processes: &mut Processes, why: &str| {
        assert!(!processes.ended(victim).await);
        let said = processes.said(victim);
        let last = said.lines().last().unwrap_or_default();
        assert!(last.contains(why), "{last}");
        // A refused repair must leave the log and the tables in place.
        assert!(dir.join("wal").is_dir() && dir.join("state").is_dir());
    };
    processes.spawn_with(victim, &["--repair=off"]);
    refused(&mut processes, "--repair=off").await;
    // With only one other member running, there is no quorum for a repair.
    let away = (victim + 1) % 3;
    processes.kill(away);
    processes.spawn(victim);
    refused(&mut processes, "the others to be a quorum").await;
    processes.spawn(away);
    processes.leader().await;
    // A member is not repaired twice within an hour.
    processes.spawn(victim);
    whole(&processes).await;
    processes.kill(victim);
    damage_log(&dir);
    processes.spawn(victim);
    refused(&mut processes, "not repaired twice within an hour").await;
    let leader = processes.leader().await;
    try_put(processes.kv(leader), "on", b"v")
        .await
        .expect("the others go on");
}
