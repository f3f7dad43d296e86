//! One container and the sandbox around it: its OCI configuration, and the runtime that runs it.

pub mod log_links;
pub mod rootfs;
pub mod runtime;
pub mod sandbox;
pub mod spec;
