//! Tests of the store's state machine: tables for etcd's rules, and property tests against a model.
//!
//! The store must match the model however entries are batched and compacted.

mod auth;
mod decoders;
mod harness;
mod hub;
mod leases;
mod limits;
mod model;
mod pages;
mod record;
mod rules;
