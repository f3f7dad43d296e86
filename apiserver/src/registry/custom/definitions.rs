//! Commits CustomResourceDefinitions. The transaction that stores a definition also accepts its names and establishes it.
//!
//! Invariant: two CustomResourceDefinitions of one API group never hold the same name, whichever API servers write
//! them. A transaction that claims names also updates a guard key for the group in the store. The transaction succeeds
//! only if that key still has the revision from which the free names were computed.

use bytes::Bytes;
use corten_api::handle::Descriptor;
use corten_api::json::Get;
use corten_api::kinds::apiextensions::custom_resource_definition::{DESCRIPTOR, Names, status};
use corten_api::meta;
use corten_api::status::Status;
use corten_json::{Document, Value};
use jiff::Timestamp;
use sha2::{Digest, Sha256};

use crate::registry::{Registry, Target};
use crate::storage::history::Record;
use crate::storage::{Committed, Exemption, ROOT, Revision, Txn};

/// The number of store keys that act as locks, so that two CustomResourceDefinitions in one API group cannot claim the
/// same resource name concurrently. Each API group is hashed to one of these keys. The set of keys is fixed, so they
/// need no cleanup, but all API servers must use the same number.
const GUARD_KEYS: usize = 32;
/// How many times the write of a CustomResourceDefinition is attempted before the request times out. Each failed
/// attempt means that another API server's write succeeded.
const ATTEMPTS_MAX: usize = 100;

/// One lock for each store key that guards the names of CustomResourceDefinitions. The locks queue this API server's
/// writers of a key, which would otherwise make each other retry.
#[derive(Default)]
pub(in crate::registry) struct NameLocks([tokio::sync::Mutex<()>; GUARD_KEYS]);

pub(in crate::registry) fn is_definition(descriptor: &Descriptor) -> bool {
    descriptor
        .built_in()
        .is_some_and(|kind| std::ptr::eq(kind, &raw const DESCRIPTOR))
}

impl Registry {
    /// Sets the accepted names and conditions in the status of a CustomResourceDefinition, and stores the definition.
    /// The write is conditional on the stored revision being `old`, where `None` means a create.
    pub(in crate::registry) async fn commit_definition(
        &self,
        target: &Target,
        definition: &mut Value,
        old: Option<Revision>,
        now: Timestamp,
        record: Option<Record>,
        exemption: Option<Exemption>,
    ) -> Result<Committed, Status> {
        let committed = if status::claims_names(definition) {
            self.commit_names(target, definition, old, now, record, exemption)
                .await?
        } else {
            status::accept_names(definition, &[], now);
            let complete = |txn: Txn| txn.exempt(exemption).recording(record);
            self.put_definition(target, definition, old, complete)
                .await?
        };
        if let Committed::Applied(revision) = committed {
            // The write waits for the watch cache, so that the client's next request sees the new schema. A failed wait
            // is ignored, because the write has succeeded anyway.
            drop(self.caches.wait_for(revision).await);
        }
        Ok(committed)
    }

    async fn commit_names(
        &self,
        target: &Target,
        definition: &mut Value,
        old: Option<Revision>,
        now: Timestamp,
        record: Option<Record>,
        exemption: Option<Exemption>,
    ) -> Result<Committed, Status> {
        let slot = usize::from(Sha256::digest(group_of(definition))[0]) % GUARD_KEYS;
        let guard_key = format!("{ROOT}customresourcenames/{slot}");
        let _turn = self.name_locks.0[slot].lock().await;
        let given = definition["status"].clone();
        let mut guard = self.store.get(&guard_key).await?;
        for _ in 0..ATTEMPTS_MAX {
            let guard_revision = guard.map(|stored| stored.mod_revision);
            self.caches
                .wait_for(guard_revision.unwrap_or_default())
                .await?;
            definition["status"] = given.clone();
            self.accept_names(definition, now);
            let claim = Txn::put(&guard_key, "{}".into(), guard_revision, None);
            let complete = |txn: Txn| txn.and(claim).exempt(exemption).recording(record.clone());
            match self
                .put_definition(target, definition, old, complete)
                .await?
            {
                Committed::Refused(mut states)
                    if states[0].as_ref().map(|stored| stored.mod_revision) == old =>
                {
                    guard = states.pop().flatten()
                }
                committed => return Ok(committed),
            }
        }
        Err(Status::server_timeout(
            &target.group_resource(),
            "update",
            1,
        ))
    }

    /// Stores a CustomResourceDefinition in one transaction, to which `complete` may add. The watch cache gets the
    /// definition from here, and need not parse its large schemas again.
    async fn put_definition(
        &self,
        target: &Target,
        definition: &Value,
        old: Option<Revision>,
        complete: impl FnOnce(Txn) -> Txn,
    ) -> Result<Committed, Status> {
        let value = Document::of(definition);
        let cache = self.cache(target)?;
        let own = cache.begin_write(target.key(), value.clone());
        let txn = Txn::put(&target.store_key(), Bytes::from_owner(value), old, None);
        let committed = self.store.commit(&complete(txn)).await?;
        if let Committed::Applied(revision) = committed {
            own.applied(revision)?;
        }
        Ok(committed)
    }

    /// Accepts, in the status of a CustomResourceDefinition, those of its requested names that no other definition in
    /// its API group holds according to the watch cache.
    pub(super) fn accept_names(&self, definition: &mut Value, now: Timestamp) {
        let catalog = self.caches.catalog();
        let group = group_of(definition).to_owned();
        let others = catalog
            .in_group(&group)
            .filter(|other| other.name != meta::name(definition));
        let taken: Vec<&Names> = others.map(|other| &other.names).collect();
        status::accept_names(definition, &taken, now);
    }
}

fn group_of(definition: &Value) -> &str {
    definition.at("spec").text("group")
}
