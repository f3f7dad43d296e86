//! Opens a store member's log and tables at startup, and has them repaired if they are damaged.
//!
//! The repair itself is in `crate::recovery::repair`. Invariant: a log that is damaged or gone is never opened under
//! the old identity, and tables that end before the log begins are never used.

use std::sync::Arc;

use corten_store_core::backend::BackendError;

use super::State;
use crate::config::Settings;
use crate::disk::sync_dir;
use crate::metrics::Metrics;
use crate::raft::identity::{Identity, IdentityError, inquiry};
use crate::raft::mark::{self, Damaged};
use crate::raft::tables::Tables;
use crate::raft::wal::{Spare, Wal, WalError, WalOptions};
use crate::recovery::repair::{self, Refusal};
use crate::rocks::{Rocks, RocksOptions};
use crate::server::StoreError;

/// Opens the write-ahead log, and returns it with the member's identity. Repairing a damaged or lost log gives the
/// member a new id. `known` means that the data directory already had an identity.
pub(super) async fn log(
    settings: &Settings,
    mut identity: Identity,
    known: bool,
    metrics: &Metrics,
) -> Result<(Identity, Arc<Wal>), StoreError> {
    let dir = settings.config.data_dir.join(repair::log::WAL);
    let mut options = WalOptions::new(&dir);
    options.spare = Some(Arc::new(Spare::new(&dir, options.segment_bytes)));
    options.sync_seconds = metrics.wal_fsync.clone();
    options.in_flight = metrics.wal_in_flight.clone();
    options.write_latency = metrics.write_latency.clone();
    let mut damage = mark::get(&dir);
    if damage.is_none() && known {
        damage = lost_log(settings, identity).await?;
    }
    loop {
        if let Some(what) = &damage {
            let repaired = repair::log::repair(settings, identity, what, metrics).await;
            identity = repaired.map_err(|refusal| damaged(metrics, what, refusal))?;
        }
        match Wal::open(options.clone()) {
            Ok(wal) => {
                let dir = &settings.config.data_dir;
                repair::log::note_made(dir, identity)?;
                if repair::ledger::in_progress(dir).as_deref() == Some(repair::ledger::LOG) {
                    // The log opens although its repair is still marked as in progress, so the repair was interrupted
                    // just before its last step. Record it as complete now.
                    repair::ledger::note(dir)?;
                }
                return Ok((identity, Arc::new(wal)));
            }
            // A corrupt log is repaired in the next pass of the loop, unless it was just repaired. In that case the
            // error is returned.
            Err(error @ WalError::Corrupt { .. }) if damage.is_none() => {
                damage = Some(error.to_string());
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns a description of the loss if the log is missing although the member has run before. `None` if the log exists
/// or never did.
async fn lost_log(settings: &Settings, identity: Identity) -> Result<Option<String>, StoreError> {
    let dir = &settings.config.data_dir;
    if repair::log::is_there(dir) {
        return Ok(None);
    }
    // The log is always created before the tables, so existing tables prove that there was a log.
    let has_tables = dir.join(repair::tables::STATE).join("CURRENT").exists();
    let lost = has_tables
        || repair::log::was_made(dir, identity)
        || match Box::pin(inquiry::refuse_if_known(settings, identity)).await {
            Ok(()) => false,
            Err(IdentityError::DataLost(_)) => true,
            Err(error) => return Err(error.into()),
        };
    Ok(lost.then(|| "the log is gone".to_owned()))
}

fn damaged(metrics: &Metrics, what: &str, refusal: Refusal) -> StoreError {
    metrics.repairs_refused.inc();
    StoreError::Damaged {
        what: what.to_owned(),
        refusal,
    }
}

/// Opens the member's tables, and repairs them from the leader if they are damaged.
pub(super) async fn state(
    settings: &Settings,
    identity: Identity,
    wal: &Arc<Wal>,
    metrics: &Metrics,
) -> Result<State, StoreError> {
    let dir = settings.config.data_dir.join(repair::tables::STATE);
    // Check for a damage marker from an earlier process first. That process may have found damage in a row that merely
    // opening the tables would not read.
    let marked = Rocks::marked(&dir);
    let in_flight = repair::ledger::in_progress(&settings.config.data_dir);
    let half_done = (!dir.exists() && in_flight.as_deref() == Some(repair::ledger::TABLES))
        .then(|| "a repair of the tables was ended half way".to_owned());
    let what = match marked.as_ref().or(half_done.as_ref()) {
        Some(what) => what.clone(),
        None => match tables(settings, wal, metrics) {
            Err(error) => damage_of(&error).ok_or(error)?,
            opened => return opened,
        },
    };
    let repaired = repair::tables::repair(settings, identity, wal, &what, metrics);
    let refusal = match Box::pin(repaired).await {
        Ok(()) => return tables(settings, wal, metrics),
        Err(refusal) => refusal,
    };
    // If the repair is refused, start with the damaged tables if they open. They can still be backed up, and may be
    // repaired later.
    match marked.is_some().then(|| tables(settings, wal, metrics)) {
        Some(Ok(state)) => {
            metrics.repairs_refused.inc();
            tracing::error!(what, %refusal, "starting with damaged tables");
            Ok(state)
        }
        _ => Err(damaged(metrics, &what, refusal)),
    }
}

fn damage_of(error: &StoreError) -> Option<String> {
    match error {
        StoreError::State(error) => mark::of(error),
        StoreError::Io(error) => mark::of_io(error),
        _ => None,
    }
}

/// Opens the tables, and reports them as damaged if their applied index is before the log's purge point.
fn tables(settings: &Settings, wal: &Wal, metrics: &Metrics) -> Result<State, StoreError> {
    let options = RocksOptions {
        cache_bytes: settings.config.block_cache_bytes,
        memtable_bytes: settings.config.memtable_bytes,
    };
    let dir = settings.config.data_dir.join(repair::tables::STATE);
    let rocks = Arc::new(Rocks::open_to_serve(&dir, options)?);
    // The tables' directory may be new. Its name must be durable, because purging the log relies on the tables.
    sync_dir(&settings.config.data_dir)?;
    let state = State::open(settings, Arc::clone(&rocks) as Arc<dyn Tables>, metrics);
    let checked = state.and_then(|state| match (wal.bounds().0, state.applied()) {
        (Some(purged), applied) if applied.is_none_or(|applied| applied < purged.index) => {
            let what = format!(
                "the tables end at {applied:?}, and the log begins after {}",
                purged.index
            );
            Err(BackendError::new("open the tables", Damaged(what)).into())
        }
        _ => Ok(state),
    });
    if checked.is_err() {
        rocks.close();
    }
    checked
}
