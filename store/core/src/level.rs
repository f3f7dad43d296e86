//! Cluster levels of the store, like etcd's cluster version: a kind of log entry or row may be used only once every
//! member supports it. The leader raises the level through the Raft log.
//!
//! Invariant: the cluster level never decreases, and an entry that requires a higher level has no effect.
//!
//! | level | what it adds |
//! |---|---|
//! | 0 | the founding set of commands |
//! | 1 | users and roles: `RaftRequest.auth`, `user`, `auth_revision`, and the rows `A`, `u` and `r` |
//! | 2 | transactions of more than `check::TXN_OPS_MAX` operations, which members of level 1 refuse when they apply them |
//! | 3 | no new entry; keeps out release 0.1, which would drop fields of objects of API level 37 |
//! | 4 | exemptions from NOSPACE, a limit on an entry's work, and scrambled entries in the write-ahead log |
//!
//! Level 4 also keeps out release 0.2, which would roll out pod templates in Go's form again.

use corten_proto::corten::store::v1::raft_request::Command;

use crate::check;

/// The highest cluster level that this version of the store supports.
pub const KNOWN: u32 = 4;
/// The cluster level from which users and roles may be used.
pub const AUTH: u32 = 1;
/// The cluster level from which a transaction may have more than `check::TXN_OPS_MAX` operations.
pub const LARGE_TXNS: u32 = 2;
/// The cluster level from which a transaction with a `corten_proto::exemption::Exemption` is applied during the NOSPACE
/// alarm. Below this level, the exemption is ignored.
pub const EXEMPTIONS: u32 = 4;
/// The cluster level from which a log entry is refused if applying it would read or delete too much.
pub const WORK_LIMIT: u32 = 4;
/// The cluster level from which no member can be rolled back to a release that cannot read scrambled entries in its
/// write-ahead log.
pub const SCRAMBLED_LOG: u32 = 4;

/// The cluster level that a Raft log entry with this command needs.
pub fn of(command: &Command) -> u32 {
    match command {
        Command::Auth(_) => AUTH,
        Command::Txn(txn) if check::txn_ops(txn) > check::TXN_OPS_MAX => LARGE_TXNS,
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::ClusterLevel(_)
        | Command::Noop(_) => 0,
    }
}

/// The error message of a member that does not support the cluster's level.
pub fn beyond(level: u32, known: u32) -> String {
    format!(
        "the cluster has agreed on level {level} and this member knows levels up to {known}: start it with a newer version"
    )
}
