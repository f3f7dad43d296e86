//! One container and the sandbox around it: its OCI configuration, and the runtime that runs it.

pub mod log_links;
pub mod rootfs;
pub mod runtime;
pub mod sandbox;
pub mod spec;

/// The exit code of a container that was running when its host went down, as containerd reports it. Operators and the failure
/// policies of Jobs match on it.
pub const UNKNOWN_EXIT_CODE: i32 = 255;
