//! Takes back the changes of a command that exceeds the limit on work after it has begun to write.
//!
//! Invariant: afterwards every read sees what it saw before the command.

use super::Pending;
use crate::{backend::Keyspace, codec, ids::LeaseId};

impl Pending {
    /// Takes back each change of a key that the current command has made, the last one first.
    pub(super) fn undo(&mut self) {
        let revision = self.next_revision();
        while let Some((event, replaced)) = self.events.pop().zip(self.replaced_heads.pop()) {
            let kv = event.kv.expect("an event of a change has its key");
            let sub = u32::try_from(self.events.len()).expect("`record` has converted this number");
            let batch = &mut self.view.batch;
            batch.forget(Keyspace::Key, &codec::key_row(&kv.key, revision));
            batch.forget(Keyspace::Rev, &codec::rev_row(revision, sub));
            let old_lease = event
                .prev_kv
                .map_or(LeaseId::NONE, |old| LeaseId(old.lease));
            self.attach(&kv.key, LeaseId(kv.lease), old_lease);
            match replaced {
                Some(head) => self.heads.insert(kv.key, head),
                None => self.heads.remove(&kv.key),
            };
        }
    }
}
