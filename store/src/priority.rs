//! Which threads the kernel lets run first when processors are scarce: those that every write waits for.
//!
//! Not for merging tables, serving reads or copying snapshots, which take long and can wait. Needs CAP_SYS_NICE; without it all threads
//! are alike. Between cgroups of their own, as systemd gives to services, `CPUWeight=` decides instead.

use rustix::process::{getpriority_process, setpriority_process};

/// Against 0 of all others: such a thread gets nine times their share, and goes on as soon as it can.
const FIRST: i32 = -10;

/// The priority that the calling thread has. Threads begin with that of the thread which starts them.
pub(crate) fn current() -> i32 {
    getpriority_process(None).unwrap_or(0)
}

/// The calling thread goes first from now on.
pub(crate) fn raise_priority() {
    // Whoever runs the process may have put all of it further ahead.
    if current() > FIRST {
        set(FIRST);
    }
}

/// Gives the calling thread a priority.
pub(crate) fn set(priority: i32) {
    // Linux takes 0 for the calling thread, not for its process. Refused without the capability, which changes nothing but speed.
    if let Err(error) = setpriority_process(None, priority) {
        tracing::debug!(%error, priority, "cannot raise the thread priority");
    }
}
