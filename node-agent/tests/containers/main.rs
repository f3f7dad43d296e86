//! Tests of pods with real containers: restarts, limits, probes, stopping and adoption, as a user of the kubelet sees
//! them. Most tests pass pods directly to pod workers. The tests that use the `cluster` harness run the whole agent
//! against an API server.

#![allow(
    unreachable_pub,
    reason = "the harness is shared by the modules of this test"
)]

mod cluster;
mod harness;

mod adoption;
mod certificates;
mod disks;
mod hooks;
mod hung_mounts;
mod images;
mod isolation;
mod log_cost;
mod nfs;
mod outage;
mod propagation;
mod reporting;
mod resizing;
mod restore;
mod running;
mod runtime_failures;
mod stopping;
mod streams;
mod whole_pod;
