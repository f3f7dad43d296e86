//! The API server's overload protection, which decides which requests run now and how much CPU time long responses get.
//!
//! Before a request runs, it passes API Priority and Fairness (`core` decides, `seats` adds the lock, the clock and the
//! waiting) or, if that is disabled, the fixed limits of `max_in_flight`. `tenancy` then says whose request it is.
//! While the request runs, `compute` charges its CPU time to that tenant, and `turns` makes busy tenants share the CPUs.
//! While responses are sent, `throttle` limits lists and `yielding` limits busy connections, so that writes keep their
//! latency. The watch cache paces watchers. `connections` decides who loses a connection when there are too many.

pub(crate) mod compute;
pub(crate) mod connections;
pub mod core;
pub mod max_in_flight;
pub mod seats;
pub(crate) mod tenancy;
pub(crate) mod throttle;
pub(crate) mod turns;
pub(crate) mod yielding;
