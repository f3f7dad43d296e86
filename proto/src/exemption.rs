//! The mark by which a transaction asks Corten's store to accept its puts during the NOSPACE alarm. See
//! docs/decisions/0060.
//!
//! The mark is a comparison that a key's version differs from a negative number. Invariant: the comparison always
//! holds, so etcd and older members of the store treat a marked transaction like one without the mark.

use crate::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::etcd::etcdserverpb::{Compare, TxnRequest};

/// Why a full store should accept a transaction that has puts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exemption {
    /// The transaction is a step towards deleting or compacting data.
    Deletion,
    /// The transaction renews a lock or a heartbeat, without which the programs that delete data would stop.
    Renewal,
}

impl Exemption {
    /// The comparison that marks a transaction with this exemption. `key` is any key that the client may read.
    pub fn mark(self, key: &str) -> Compare {
        Compare {
            result: CompareResult::NotEqual.into(),
            target: CompareTarget::Version.into(),
            key: key.to_owned().into(),
            target_union: Some(TargetUnion::Version(self.version())),
            ..Compare::default()
        }
    }

    /// The exemption that `txn` is marked with. `None` for an ordinary transaction.
    pub fn of(txn: &TxnRequest) -> Option<Self> {
        let is_marked = |exemption: &Self| {
            txn.compare.iter().any(|compare| {
                compare.result() == CompareResult::NotEqual
                    && compare.target_union == Some(TargetUnion::Version(exemption.version()))
            })
        };
        [Self::Deletion, Self::Renewal].into_iter().find(is_marked)
    }

    /// The version in the mark. No key has a negative version, and no other client has a reason to compare with these.
    fn version(self) -> i64 {
        match self {
            Self::Deletion => -60_001,
            Self::Renewal => -60_002,
        }
    }
}
