//! Tests of the store's recovery from quorum loss: when a survivor may form a new cluster, and that it keeps all its
//! data.

use corten_proto::etcd::etcdserverpb as etcd;
use corten_store::{RecoverError, Recovery, Refounding, Refusal, recover};
use etcd::cluster_client::ClusterClient;
use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;

use super::harness::{Cluster, put, try_put, wait_for};
use super::process::Processes;

const BUMP: u64 = 1_000_000;

fn lost(names: &[&str]) -> Recovery {
    Recovery {
        lost: names.iter().map(ToString::to_string).collect(),
        accept_data_loss: false,
        how: Refounding {
            bump_revision: BUMP,
            mark_compacted: true,
        },
    }
}

fn refusals(result: Result<corten_store::Recovered, RecoverError>) -> Vec<Refusal> {
    match result.expect_err("refused") {
        RecoverError::Refused(refusals) => refusals,
        other => panic!("another error: {other}"),
    }
}

async fn write(processes: &Processes, i: usize, key: &str) -> i64 {
    wait_for("an acknowledged put", async || {
        try_put(processes.kv(i), key, key.as_bytes()).await.ok()
    })
    .await
}

/// Adds a member with an empty directory, and waits until it votes.
async fn add(processes: &mut Processes, i: usize, members: &[usize]) {
    let request = etcd::MemberAddRequest {
        peer_ur_ls: vec![processes.peer_url(i)],
        is_learner: false,
    };
    wait_for("the addition", async || {
        let mut cluster = ClusterClient::new(processes.channel(members[0]));
        cluster.member_add(request.clone()).await.ok()
    })
    .await;
    processes.spawn_joining(i, members);
    wait_for("its vote", async || {
        let mut cluster = ClusterClient::new(processes.channel(members[0]));
        let list = etcd::MemberListRequest { linearizable: true };
        let list = cluster.member_list(list).await.ok()?.into_inner();
        let voters = list.members.iter().filter(|member| !member.is_learner);
        (voters.count() == members.len()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over a minute: make test-long"]
async fn one_of_three_becomes_a_cluster_and_grows_again_without_losing_a_write() {
    let mut processes = Processes::start(3).await;
    let leader = processes.leader().await;
    let mut written = Vec::new();
    for i in 0..700 {
        let key = format!("k/{i:03}");
        written.push((key.clone(), write(&processes, leader, &key).await));
    }
    let survivor = leader;
    let gone: Vec<usize> = (0..3).filter(|i| *i != survivor).collect();
    for i in &gone {
        processes.kill(*i);
    }
    processes.kill(survivor);
    for i in &gone {
        processes.wipe(*i);
    }
    let config = processes.config(survivor);
    let names: Vec<String> = gone.iter().map(|i| format!("m{i}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let found = refusals(recover(&config, &lost(&names[..1])).await);
    assert_eq!(found, [Refusal::NotDeclaredLost(names[1].to_owned())]);

    let done = recover(&config, &lost(&names)).await.expect("recovered");
    assert!(done.set_aside.join("identity").exists());
    let (_, last) = written.last().expect("written");
    assert!(done.member.revision >= last + i64::try_from(BUMP).expect("small"));
    // A second recovery is refused, because the member is now the only voter. The attempt harms nothing.
    let found = refusals(recover(&config, &lost(&names)).await);
    assert_eq!(found, [Refusal::Alone]);

    processes.spawn(survivor);
    processes.leader().await;
    let first = write(&processes, survivor, "k/after").await;
    assert_eq!(first, done.member.revision + 1);
    add(&mut processes, gone[0], &[survivor, gone[0]]).await;
    add(&mut processes, gone[1], &[survivor, gone[0], gone[1]]).await;
    for (key, revision) in &written {
        let request = etcd::RangeRequest {
            key: key.clone().into(),
            ..Default::default()
        };
        let answer = wait_for("a read at a new member", async || {
            processes.kv(gone[1]).range(request.clone()).await.ok()
        })
        .await;
        let kvs = answer.into_inner().kvs;
        assert_eq!(kvs.len(), 1, "{key} is lost");
        assert_eq!(
            (&kvs[0].value[..], kvs[0].mod_revision),
            (key.as_bytes(), *revision)
        );
    }
    // With three members again, the cluster tolerates the failure of one member.
    processes.kill(survivor);
    let next = write(&processes, gone[0], "k/without").await;
    assert!(next > first);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_is_refused_while_a_quorum_may_exist() {
    let mut processes = Processes::start(3).await;
    let leader = processes.leader().await;
    for i in 0..3 {
        write(&processes, i, "k").await;
    }
    let a = (leader + 1) % 3;
    let b = (leader + 2) % 3;
    let config = processes.config(a);
    let force = Recovery {
        accept_data_loss: true,
        ..lost(&["m0", "m1", "m2"])
    };
    // Recovery from a running member fails, because that member holds the WAL lock.
    let error = recover(&config, &force).await.expect_err("it runs");
    assert!(matches!(error, RecoverError::Log(_)), "{error}");

    processes.kill(a);
    let quorum = |refusal: &Refusal| matches!(refusal, Refusal::QuorumAnswers(_));
    wait_for("the quorum to answer", async || {
        refusals(recover(&config, &force).await)
            .iter()
            .any(quorum)
            .then_some(())
    })
    .await;

    // With the leader killed too, no quorum is running. The one running member and the member to recover could still
    // form a quorum.
    processes.kill(leader);
    let found = wait_for("the other to know that there is no leader", async || {
        let found = refusals(recover(&config, &force).await);
        (!found.iter().any(quorum)).then_some(found)
    })
    .await;
    let possible = |refusal: &Refusal| matches!(refusal, Refusal::QuorumPossible { alive: 2, .. });
    assert!(found.iter().any(possible), "{found:?}");

    // An unresponsive member does not count as lost.
    processes.signal(b, Signal::STOP);
    let found = refusals(recover(&config, &lost(&[])).await);
    let undeclared = |refusal: &Refusal| matches!(refusal, Refusal::NotDeclaredLost(_));
    assert!(
        found.iter().all(undeclared) && found.len() == 2,
        "{found:?}"
    );
    processes.signal(b, Signal::CONT);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_survivor_with_the_longer_log_is_named() {
    let mut processes = Processes::start(5).await;
    let leader = processes.leader().await;
    write(&processes, leader, "early").await;
    let others: Vec<usize> = (0..5).filter(|i| *i != leader).collect();
    let behind = others[0];
    // Wait until the member that will fall behind has applied the first write.
    wait_for("the write everywhere", async || {
        let request = etcd::RangeRequest {
            key: "early".into(),
            serializable: true,
            ..Default::default()
        };
        let answer = processes.kv(behind).range(request).await.ok()?;
        (!answer.into_inner().kvs.is_empty()).then_some(())
    })
    .await;
    processes.kill(behind);
    write(&processes, leader, "late").await;
    for i in &others[1..] {
        processes.kill(*i);
    }
    let config = processes.config(behind);
    let mut recovery = lost(&[]);
    recovery.lost = others[1..].iter().map(|i| format!("m{i}")).collect();
    let found = refusals(recover(&config, &recovery).await);
    assert!(
        matches!(&found[..], [Refusal::BetterSurvivor { name, .. }] if *name == format!("m{leader}")),
        "{found:?}"
    );
    let text = found[0].to_string();
    assert!(text.contains("would be lost"), "{text}");
    // The operator can accept the data loss once it has been reported.
    recovery.accept_data_loss = true;
    let done = recover(&config, &recovery).await.expect("overruled");
    assert_eq!(done.overruled, found);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_from_a_damaged_log_is_refused() {
    let mut processes = Processes::start(3).await;
    let leader = processes.leader().await;
    for i in 0..20 {
        write(&processes, leader, &format!("k/{i}")).await;
    }
    for i in 0..3 {
        processes.kill(i);
    }
    let config = processes.config(leader);
    let wal = config.data_dir.join("wal");
    let mut logs: Vec<_> = std::fs::read_dir(&wal)
        .expect("listed")
        .map(|item| item.expect("an item").path())
        .filter(|path| path.extension().is_some_and(|end| end == "wal"))
        .collect();
    logs.sort();
    let mut bytes = std::fs::read(&logs[0]).expect("read");
    bytes[200] ^= 1;
    std::fs::write(&logs[0], bytes).expect("written");
    let gone: Vec<String> = (0..3)
        .filter(|i| *i != leader)
        .map(|i| format!("m{i}"))
        .collect();
    let gone: Vec<&str> = gone.iter().map(String::as_str).collect();
    let error = recover(&config, &lost(&gone)).await.expect_err("damaged");
    assert!(matches!(error, RecoverError::Log(_)), "{error}");
    let mut empty = config.clone();
    empty.data_dir.push("nothing");
    let error = recover(&empty, &lost(&gone)).await.expect_err("empty");
    assert!(matches!(error, RecoverError::NoData(_)), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_from_a_marked_or_missing_log_needs_the_data_loss_accepted() {
    let mut cluster = Cluster::configure(3);
    cluster.start_all().await;
    let leader = cluster.leader().await;
    put(cluster.member(leader), "k", b"v").await;
    cluster.stop_all().await;
    let config = &cluster.configs[leader];
    let mut recovery = lost(&["m0", "m1", "m2"]);
    for marked in ["state", "wal"] {
        let mark = config.data_dir.join(marked).join("DAMAGED");
        std::fs::write(&mark, marked).expect("marked");
        let found = refusals(recover(config, &recovery).await);
        assert_eq!(found, [Refusal::Damaged(marked.to_owned())]);
        std::fs::remove_file(&mark).expect("removed");
    }
    let wal = config.data_dir.join("wal");
    std::fs::remove_dir_all(&wal).expect("removed");
    let found = refusals(recover(config, &recovery).await);
    assert_eq!(found, [Refusal::Damaged("the log is gone".to_owned())]);
    let files = std::fs::read_dir(&wal).expect("listed").count();
    assert_eq!(files, 1, "only the lock: an empty log would hide the loss");
    recovery.accept_data_loss = true;
    let done = recover(config, &recovery).await.expect("overruled");
    assert_eq!(done.overruled, found);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_without_a_log_respects_its_lock_and_the_last_known_peers() {
    let mut cluster = Cluster::configure(3);
    cluster.start_all().await;
    let leader = cluster.leader().await;
    put(cluster.member(leader), "k", b"v").await;
    cluster.stop_all().await;
    let config = &cluster.configs[leader];
    let mut recovery = lost(&["m0", "m1", "m2"]);
    recovery.accept_data_loss = true;
    let wal = config.data_dir.join("wal");
    std::fs::remove_dir_all(&wal).expect("removed");

    // Hold the WAL lock as a running member would while it waits for the repair of its lost log. Recovery must then
    // fail.
    std::fs::create_dir(&wal).expect("made");
    let lock = std::fs::File::create(wal.join("LOCK")).expect("made");
    flock(&lock, FlockOperation::LockExclusive).expect("locked");
    let error = recover(config, &recovery).await.expect_err("it runs");
    assert!(matches!(error, RecoverError::Log(_)), "{error}");
    flock(&lock, FlockOperation::Unlock).expect("unlocked");

    let added = "http://127.0.0.1:1".to_owned();
    std::fs::write(config.data_dir.join("peers"), &added).expect("written");
    let found = refusals(recover(config, &recovery).await);
    let undeclared = Refusal::NotDeclaredLost(added.clone());
    assert!(found.contains(&undeclared), "{found:?}");
    recovery.lost.push(added);
    recover(config, &recovery).await.expect("recovered");
}
