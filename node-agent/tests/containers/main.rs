//! Pods on real containers: what a kubelet's user sees of restarts, limits, probes, stopping and adoption. Most tests
//! feed pods to workers by hand; those on `cluster` run the whole agent against an API server.

#![allow(
    unreachable_pub,
    reason = "the harness is shared by the modules of this test"
)]

mod cluster;
mod harness;

mod adoption;
mod certificates;
mod hooks;
mod images;
mod isolation;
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
