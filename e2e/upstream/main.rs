//! Differential tests: Corten and upstream Kubernetes get the same input and must produce the same output.
//!
//! `server` compares the running API servers; `oracle` compares validation and server-side apply on random input.
//! `controllers` compares the running controllers on random histories, and `scheduler` the schedulers on random clusters.
//! `envtest` compares the results of other projects' test suites.
//! Inputs are in `data/`. Accepted differences are in `known/`, one per line: a substring of the report, a tab, the reason.
//!
//! Building upstream takes many minutes, so these tests are long ones, and `make e2e SUITE=upstream` runs them.

mod controllers;
mod envtest;
mod oracle;
mod scheduler;
mod server;
