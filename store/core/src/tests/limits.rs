//! Tests of the limits on the work of a command and on the result of a read.

use std::cell::Cell;

use corten_proto::corten::store::v1::{
    ClusterLevel, LeaseGrant, LeaseRevoke, RaftRequest, raft_reply, raft_request::Command,
};
use corten_proto::etcd::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
};

use super::harness::{Harness, b, delete, op, op_delete, op_put, put};
use crate::{Error, LeaseId, Position, level};

const MIB: usize = 1 << 20;
const LEASE: i64 = 7;

/// A store at the cluster level `level` whose commands may do 4 MiB of work. It has the keys `k0` to `k5` with 1 MiB
/// each, which are attached to `LEASE`.
fn store_at(level: u32) -> Harness {
    let mut store = Harness::new();
    store.writer.work_max = 4 << 20;
    store
        .run(Command::ClusterLevel(ClusterLevel { level }))
        .unwrap();
    let grant = LeaseGrant {
        id: LEASE,
        ttl_seconds: 10,
    };
    store.run(Command::LeaseGrant(grant)).unwrap();
    for number in 0..6 {
        let request = PutRequest {
            lease: LEASE,
            ..put(&format!("k{number}"), &"v".repeat(MIB))
        };
        store.run(Command::Put(request)).unwrap();
    }
    store
}

fn get(key: &str, end: &str) -> RangeRequest {
    RangeRequest {
        key: b(key),
        range_end: b(end),
        ..Default::default()
    }
}

fn op_get(key: &str, end: &str) -> RequestOp {
    op(Request::RequestRange(get(key, end)))
}

fn txn(compare: Vec<Compare>, mut success: Vec<RequestOp>) -> Command {
    success.push(op_put("last", "v"));
    Command::Txn(TxnRequest {
        compare,
        success,
        failure: Vec::new(),
    })
}

fn revoke(expired: bool) -> Command {
    Command::LeaseRevoke(LeaseRevoke {
        ids: vec![LEASE],
        expired,
    })
}

#[test]
fn a_command_that_visits_too_much_is_refused_from_the_cluster_level_on() {
    let exists = |key, end| Compare {
        key: b(key),
        range_end: b(end),
        result: corten_proto::etcd::etcdserverpb::compare::CompareResult::Greater.into(),
        ..Default::default()
    };
    let keys = ["k0", "k1", "k2", "k3", "k4"];
    for (what, command) in [
        ("a deleted range", Command::DeleteRange(delete("k", "l"))),
        ("a revoked lease", revoke(false)),
        ("a read range", txn(vec![], vec![op_get("k", "l")])),
        ("repeated reads", txn(vec![], vec![op_get("k0", ""); 5])),
        ("empty ranges", txn(vec![], vec![op_get("x", "y"); 5])),
        ("a compared range", txn(vec![exists("k", "l")], vec![])),
        (
            "repeated comparisons",
            txn(vec![exists("k0", ""); 5], vec![]),
        ),
        ("puts", txn(vec![], keys.map(|key| op_put(key, "v")).into())),
        (
            "deletions",
            txn(vec![], keys.map(|key| op_delete(key, "")).into()),
        ),
    ] {
        let mut store = store_at(level::WORK_LIMIT);
        let before = store.store.hash().unwrap();
        let refusal = store.run(command.clone()).err();
        assert_eq!(refusal, Some(Error::TooMuchWork.to_string()), "{what}");
        assert_eq!(store.store.hash().unwrap(), before, "{what}");
        let older = store_at(level::WORK_LIMIT - 1).run(command);
        assert!(older.is_ok(), "{what}");
    }
}

#[test]
fn a_refused_transaction_is_invisible_to_the_rest_of_its_round() {
    let earlier = [
        Command::DeleteRange(delete("k0", "")),
        Command::Put(put("a", "1")),
    ];
    let attach = op(Request::RequestPut(PutRequest {
        lease: LEASE,
        ..put("a", "2")
    }));
    let writes = vec![
        attach,
        op_put("k0", "v"),
        op_put("new", "v"),
        op_delete("k1", ""),
    ];
    let refused = [txn(vec![], [writes, vec![op_get("k", "l")]].concat())];
    let later = ["a", "k0", "k1", "new"].map(|key| Command::Put(put(key, "3")));

    let mut store = store_at(level::WORK_LIMIT);
    let (replies, changes) = store.apply_all(&[&earlier[..], &refused, &later].concat());
    assert!(matches!(
        replies[2].result,
        Some(raft_reply::Result::Refusal(_))
    ));
    let mut control = store_at(level::WORK_LIMIT);
    let (_, expected) = control.apply_all(&[&earlier[..], &later].concat());
    assert!(changes.events == expected.events);
    assert_eq!(store.store.hash().unwrap(), control.store.hash().unwrap());
}

#[test]
fn a_large_expired_lease_loses_its_keys_in_steps() {
    let mut store = store_at(level::WORK_LIMIT);
    for keys_left in [2, 0] {
        assert!(store.store.lease(LeaseId(LEASE)).unwrap().is_some());
        store.run(revoke(true)).unwrap();
        assert_eq!(store.range(&get("k", "l")).unwrap().count, keys_left);
    }
    assert_eq!(store.store.lease(LeaseId(LEASE)).unwrap(), None);
}

#[test]
fn small_entries_that_copy_large_values_fill_a_round() {
    let mut store = store_at(level::WORK_LIMIT);
    let request = RaftRequest {
        command: Some(Command::Put(PutRequest {
            ignore_value: true,
            ..put("k0", "")
        })),
        ..Default::default()
    };
    let mut round = store.writer.begin();
    let applied = (100..200).position(|index| {
        round.apply(Position { term: 1, index }, &request).unwrap();
        round.is_full()
    });
    // Each entry looks the key up twice, so the eighth reaches 16 MiB.
    assert_eq!(applied, Some(7));
}

#[test]
fn a_read_only_transaction_has_the_same_limit() {
    let request = TxnRequest {
        success: vec![op_get("x", "y"); 257],
        ..Default::default()
    };
    let result = Harness::new().store.read_txn(&request, &|_| true);
    assert!(matches!(result, Err(Error::TooMuchWork)));
}

#[test]
fn without_room_a_page_ends_early_and_other_reads_fail() {
    let store = store_at(level::WORK_LIMIT);
    let read = |request: RangeRequest, room_bytes: usize| {
        let taken = Cell::new(0);
        let room = |bytes| {
            taken.update(|taken| taken + bytes);
            taken.get() <= room_bytes
        };
        match store.store.range_within(&request, &room) {
            Ok(response) => Some((response.kvs.len(), response.count, response.more)),
            Err(Error::NoMemory) => None,
            Err(error) => panic!("{error}"),
        }
    };
    let page = |from| RangeRequest {
        limit: 500,
        ..get(from, "l")
    };
    assert_eq!(read(page("k"), 3 * MIB), Some((2, 6, true)));
    assert_eq!(read(page("k1\0"), 5 * MIB), Some((4, 4, false)));
    assert_eq!(read(page("k"), MIB), None);
    assert_eq!(read(get("k", "l"), 3 * MIB), None);
    assert_eq!(read(get("k", "l"), 7 * MIB), Some((6, 6, false)));
    assert_eq!(read(get("k0", ""), MIB), None);
}
