//! The store's state machine: multi-version key-value state, transactions, compaction, leases and the watch hub. It has
//! no tasks, sockets, files or clocks. Time comes in as an argument, and persistence is behind `backend::Backend`.
//! Invariant: applying the same commands in the same order gives the same bytes on every member.
//!
//! ```text
//!   RaftRequest ─▶ Writer::begin ─▶ Round::apply ... ─▶ Round::commit ─┬─▶ Backend::write (one batch)
//!                                                                      └─▶ Changes ─▶ Hub::publish, Lessor::observe
//!   RangeRequest ─▶ Store::range ─▶ Backend::snapshot
//! ```
//!
//! Layers: a module imports only modules that are listed below it, or joined to it by `+`.
//!
//! ```text
//! refound                   a restored state becomes a new cluster's
//! hub                       watchers and their pending events
//! store + writer + apply + txn + import + export
//! range, history            Range requests; the events of past revisions
//! head_cache, inspect       the latest versions of keys; verifying rows
//! compactor, level          when to compact; cluster levels
//! read, page_counts, hash   MVCC reads; counts for paginated lists; hashes
//! auth, check, lessor       users and roles; checks of requests; lease expiry
//! compaction, visibility    deleting old versions; which versions are readable
//! state, lease_rows, span   the state row; leases; key ranges
//! meter                     limits on the work and the result of a request
//! codec, error              the row format; etcd's errors
//! memory, overlay           a backend in memory; the uncommitted batch
//! backend, ids, operations  the storage interface; newtypes; counters
//! ```
#![warn(missing_docs)]

mod apply;
pub mod auth;
pub mod backend;
pub mod check;
mod codec;
mod compaction;
pub mod compactor;
mod error;
mod export;
mod hash;
mod head_cache;
mod history;
pub mod hub;
mod ids;
mod import;
mod inspect;
mod lease_rows;
pub mod lessor;
pub mod level;
pub mod memory;
mod meter;
mod operations;
mod overlay;
mod page_counts;
mod range;
mod read;
mod refound;
mod span;
mod state;
mod store;
#[cfg(test)]
mod tests;
mod txn;
mod visibility;
mod writer;

pub use apply::Round;
pub use compaction::Compaction;
pub use error::Error;
pub use export::{Exporter, Outline, Users};
pub use hash::KvHash;
pub use history::RevisionEvents;
pub use ids::{LeaseId, Position, Revision};
pub use import::{Importer, KeyChange};
pub use inspect::{Facts, Inspector};
pub use lease_rows::{LeaseChange, LeaseRecord};
pub use meter::Room;
pub use operations::Operations;
pub use refound::{FOUNDING, Refounding, refound};
pub use span::Span;
pub use store::{Store, StoreOptions};
pub use writer::{Changes, Writer};
