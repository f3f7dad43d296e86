//! Tests of members whose disk another program fills at once and keeps full, or whose disk turns read-only.
//!
//! In k3s#2372 such a disk stopped the only server. Here it made a flush of RocksDB fail, after which the member exited
//! and could not start again.

use std::cell::RefCell;

use corten_base::ports::free_port;
use corten_proto::etcd::etcdserverpb as etcd;
use corten_proto::exemption::Exemption;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::ext4::{Ext4, Filler};
use super::{alarms, space_again};
use crate::harness::{retry, try_put, wait_for};
use crate::process::Processes;

/// How many keys a test deletes on a full disk. The members attempt a Raft snapshot after 500 entries.
const DELETES: usize = 520;

async fn start(members: usize, more: &[&str]) -> (Vec<Ext4>, Processes) {
    let disks = RefCell::new(Vec::new());
    let args = ["--disk-reserve-bytes=33554432", "--memtable-bytes=8388608"];
    let mount = |dir: &std::path::Path| disks.borrow_mut().push(Ext4::mount(dir));
    let processes = Processes::start_in(members, &[&args, more].concat(), mount).await;
    processes.leader().await;
    (disks.into_inner(), processes)
}

fn key(number: usize) -> String {
    format!("key/{number:05}")
}

/// Writes numbered keys, and fills the disks after `2 * DELETES` of them. Returns how many were acknowledged before the
/// first refusal.
async fn write_until_full(processes: &Processes, disks: &[Ext4]) -> (usize, Vec<Filler>) {
    let kv = processes.kv(0);
    let mut fillers = Vec::new();
    let mut written = 0;
    loop {
        if written == 2 * DELETES {
            fillers.extend(disks.iter().map(Ext4::fill));
        }
        let refusal = retry("a put or its refusal", async || {
            match try_put(kv.clone(), &key(written), b"value").await {
                Ok(_) => Ok(None),
                Err(status) if status.code() == tonic::Code::ResourceExhausted => Ok(Some(status)),
                Err(status) => Err(status),
            }
        });
        if let Some(refusal) = refusal.await {
            assert!(refusal.message().contains("disk"), "{refusal}");
            assert!(written >= 2 * DELETES, "refused after {written} puts");
            return (written, fillers);
        }
        written += 1;
    }
}

/// Deletes the numbered keys in `numbers` one by one, and compacts their history.
async fn delete(processes: &Processes, numbers: std::ops::Range<usize>) {
    let kv = processes.kv(0);
    let mut revision = 0;
    for number in numbers {
        let request = etcd::DeleteRangeRequest {
            key: key(number).into(),
            ..Default::default()
        };
        let deleted = retry("a delete", async || {
            kv.clone().delete_range(request.clone()).await
        });
        revision = deleted.await.into_inner().header.expect("header").revision;
    }
    let request = etcd::CompactionRequest {
        revision,
        physical: true,
    };
    kv.clone().compact(request).await.expect("compaction");
}

/// Checks that `member` has exactly the numbered keys in `numbers`.
async fn has_keys(processes: &Processes, member: usize, numbers: std::ops::Range<usize>) {
    let request = etcd::RangeRequest {
        key: "key/".into(),
        range_end: "key0".into(),
        ..Default::default()
    };
    let read = retry("a read", async || {
        processes.kv(member).range(request.clone()).await
    });
    let found = read.await.into_inner().kvs;
    let found = found
        .iter()
        .map(|kv| String::from_utf8_lossy(&kv.key).into_owned());
    assert_eq!(Vec::from_iter(found), Vec::from_iter(numbers.map(key)));
}

async fn refuses_puts(processes: &Processes, member: usize) {
    let put = try_put(processes.kv(member), "refused", b"value").await;
    let refusal = put.expect_err("the disk is full");
    assert_eq!(refusal.code(), tonic::Code::ResourceExhausted, "{refusal}");
    assert!(refusal.message().contains("disk"), "{refusal}");
}

async fn restart_all(processes: &mut Processes, members: usize) {
    (0..members).for_each(|member| processes.kill(member));
    (0..members).for_each(|member| processes.spawn(member));
    processes.leader().await;
}

/// Waits until the page at `path` of the admin port contains `text`.
async fn admin_says(port: u16, path: &str, text: &str) {
    retry(text, async || {
        let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut page = String::new();
        stream.read_to_string(&mut page).await?;
        if page.contains(text) {
            Ok(())
        } else {
            Err(std::io::Error::other(page))
        }
    })
    .await;
}

/// Runs the outage on a cluster of `members`, of which the first `full` have a full disk. With `restart`, all members
/// are killed and started again during the outage.
async fn outlast_full_disks(members: usize, full: usize, restart: bool) {
    let (disks, mut processes) = start(members, &[]).await;
    let (written, fillers) = write_until_full(&processes, &disks[..full]).await;
    delete(&processes, 0..DELETES).await;
    for member in 0..full {
        wait_for("RocksDB to run out of space", async || {
            let said = processes.said(member);
            said.contains("No space left on device").then_some(())
        })
        .await;
    }
    if restart {
        restart_all(&mut processes, members).await;
    }
    delete(&processes, DELETES..2 * DELETES - 1).await;
    let left = 2 * DELETES - 1..written;
    for member in 0..members {
        has_keys(&processes, member, left.clone()).await;
        refuses_puts(&processes, member).await;
    }

    drop(fillers);
    space_again(&processes).await;
    // These deletes find no key, but lead to a snapshot. The log is purged then, so the tables must have everything.
    delete_nothing(&processes).await;
    restart_all(&mut processes, members).await;
    for member in 0..members {
        has_keys(&processes, member, left.clone()).await;
    }
}

async fn delete_nothing(processes: &Processes) {
    let kv = processes.kv(0);
    let request = etcd::DeleteRangeRequest {
        key: "absent".into(),
        ..Default::default()
    };
    for _ in 0..2 * DELETES {
        retry("a delete", async || {
            kv.clone().delete_range(request.clone()).await
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over a minute: make test-long"]
async fn the_only_member_serves_reads_and_deletes_on_a_full_disk_and_heals() {
    outlast_full_disks(1, 1, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over a minute: make test-long"]
async fn three_members_start_again_on_full_disks_and_heal() {
    outlast_full_disks(3, 3, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_space_name_the_disk_of_another_member() {
    let (disks, processes) = start(3, &[]).await;
    let _filler = disks[2].fill();
    wait_for("the alarm", async || {
        (alarms(&processes).await == 1).then_some(())
    })
    .await;
    has_keys(&processes, 0, 0..0).await;
    let put = try_put(processes.kv(0), "refused", b"value").await;
    let refusal = put.expect_err("a disk is full");
    assert!(
        refusal.message().contains("m2 has a full disk"),
        "{refusal}"
    );
}

/// A segment of the log has 64 MiB. More than that fits only if the spare segment is used.
#[tokio::test(flavor = "multi_thread")]
async fn exempt_writes_use_the_spare_segment_and_leave_room_for_deletes() {
    let port = free_port();
    let (disks, mut processes) = start(1, &[&format!("--listen-metrics=127.0.0.1:{port}")]).await;
    admin_says(port, "/metrics", &level_reached()).await;
    let (written, fillers) = write_until_full(&processes, &disks).await;
    admin_says(port, "/readyz", "is full").await;
    let put = etcd::PutRequest {
        key: "terminating".into(),
        value: vec![7; 1 << 20].into(),
        ..Default::default()
    };
    // Each write has its own owner, because one owner gets only half of the room.
    let request = |owner: i32| etcd::TxnRequest {
        compare: vec![Exemption::Deletion.mark(&owner.to_string())],
        success: vec![etcd::RequestOp {
            request: Some(etcd::request_op::Request::RequestPut(put.clone())),
        }],
        failure: Vec::new(),
    };
    let mut mebibytes = 0;
    let refusal = loop {
        match processes.kv(0).txn(request(mebibytes)).await {
            Ok(_) => mebibytes += 1,
            Err(refusal) => break refusal,
        }
    };
    assert!(refusal.message().contains("disk"), "{refusal}");
    assert!((65..128).contains(&mebibytes), "{mebibytes} MiB");
    restart_all(&mut processes, 1).await;
    delete(&processes, 0..10).await;
    has_keys(&processes, 0, 10..written).await;
    drop(fillers);
    space_again(&processes).await;
    admin_says(port, "/readyz", "200 OK").await;
}

/// The line of a member's metrics which shows that a new cluster has made its last write of its own accord.
fn level_reached() -> String {
    format!("corten_store_cluster_level {}", corten_store::known_level())
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_and_the_last_line_name_a_read_only_disk() {
    let port = free_port();
    let (disks, mut processes) = start(1, &[&format!("--listen-metrics=127.0.0.1:{port}")]).await;
    admin_says(port, "/metrics", &level_reached()).await;
    try_put(processes.kv(0), "kept", b"value")
        .await
        .expect("put");
    disks[0].turn_read_only();
    let named = format!("the disk of {} is ", processes.data_dir(0).display());
    admin_says(port, "/readyz", &format!("{named}read-only")).await;
    try_put(processes.kv(0), "lost", b"value")
        .await
        .expect_err("not durable");
    // The failed write may report an I/O error instead, depending on the kernel.
    for expected in [named.clone(), format!("{named}read-only")] {
        assert!(!processes.ended(0).await);
        let said = processes.said(0);
        let last = said.lines().last().unwrap_or_default();
        assert!(last.contains(&expected), "{last}");
        processes.spawn(0);
    }
}
