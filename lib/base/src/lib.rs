//! Foundations of every Corten process: task supervision, shutdown, configuration, TLS and PKI, telemetry, the admin
//! port, and the clock and network that tests replace. It knows no Kubernetes kind and no store key.
//!
//! `cortenctl` links this crate on macOS and Windows too. What the control plane of a test cluster needs is compiled for
//! every Unix system, and what only a host needs is compiled only for Linux.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! tenants          who has used what, fair queues, and the memory budget
//! admin            the admin port: health, metrics, loops, profiles
//! process          the `main` that all roles share
//! tls              TLS configurations that reload their files
//! shutdown         the token that stops a process
//! batcher          sends concurrent requests together
//! tasks            named tasks, and what their panics mean
//! termination      the file with the error that has ended a process
//! telemetry        logs, and the export of spans
//! ticks            periodic checks that wake together
//! net, clock       the network and time, which a simulation replaces
//! jwt, pki         keys for tokens; the certificate authority
//! config, command  configuration files; programs of the host
//! file             replaces a file atomically
//! acl              lets one more user read a file
//! backoff, tokens  delays: exponential, and by token bucket
//! limit            connections and requests, in total and for each client
//! delta            compresses an object against a similar one, for caches
//! body             reads and leaves out HTTP bodies
//! linger, trace    closing a stream; trace context
//! ports, poll      for tests and benchmarks: free ports; waiting for a condition
//! version          what this build is
//! ```

#![warn(missing_docs)]

#[cfg(target_os = "linux")]
pub mod acl;
pub mod admin;
pub mod backoff;
pub mod batcher;
pub mod body;
pub mod clock;
#[cfg(unix)]
pub mod command;
pub mod config;
pub mod delta;
#[cfg(unix)]
pub mod file;
pub mod jwt;
pub mod limit;
pub mod linger;
pub mod net;
#[cfg(unix)]
pub mod pki;
pub mod poll;
#[cfg(unix)]
pub mod ports;
#[cfg(unix)]
pub mod process;
pub mod shutdown;
pub mod tasks;
pub mod telemetry;
pub mod tenants;
pub mod termination;
pub mod ticks;
pub mod tls;
pub mod tokens;
pub mod trace;
pub mod version;
