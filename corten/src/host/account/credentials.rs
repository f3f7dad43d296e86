//! Changes the user and the capabilities of one thread. Linux keeps credentials by thread, and `execve` gives the new
//! program those of the thread that calls it.
//!
//! Invariant: a program that a switched thread executes has no way back to root.

use anyhow::{Context, Result, anyhow};
use rustix::io::Errno;
use rustix::process::{Gid, Uid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

/// Runs `trial` on a new thread that has the user and group `id`, and no capability.
pub(super) fn try_as(id: u32, trial: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    let run = || {
        set_ids(id).context("cannot change the user")?;
        trial()
    };
    let result = std::thread::scope(|scope| scope.spawn(run).join());
    result.map_err(|_| anyhow!("the check of the role's files has panicked"))?
}

/// Gives the calling thread the user and group `id`. The program that it executes next has those of the capabilities
/// `kept` that the thread has now, and can gain no others.
pub(super) fn switch_to(id: u32, kept: CapabilitySet) -> Result<(), Errno> {
    let present = thread::capabilities(None)?.permitted;
    let kept = kept & present;
    if present.contains(CapabilitySet::SETPCAP) {
        for capability in each(CapabilitySet::from_bits_retain(!kept.bits())) {
            // The kernel refuses the numbers of capabilities that it does not know.
            match thread::remove_capability_from_bounding_set(capability) {
                Ok(()) | Err(Errno::INVAL) => {}
                Err(error) => return Err(error),
            }
        }
    }
    thread::set_keep_capabilities(true)?;
    set_ids(id)?;
    // The program may lie in a directory that only root can enter, as a developer's build does. `execve` still has this
    // capability when it opens the file, and drops it, because it is not ambient.
    let until_exec = kept | (CapabilitySet::DAC_OVERRIDE & present);
    let sets = CapabilitySets {
        effective: until_exec,
        permitted: until_exec,
        inheritable: kept,
    };
    thread::set_capabilities(None, sets)?;
    for capability in each(kept) {
        thread::configure_capability_in_ambient_set(capability, true)?;
    }
    thread::set_no_new_privs(true)
}

fn set_ids(id: u32) -> Result<(), Errno> {
    let group = Gid::from_raw(id);
    let user = Uid::from_raw(id);
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(group, group, group)?;
    thread::set_thread_res_uid(user, user, user)
}

/// The single capabilities of `set`, also those that have no name yet.
fn each(set: CapabilitySet) -> impl Iterator<Item = CapabilitySet> {
    let all = (0..u64::BITS).map(|bit| CapabilitySet::from_bits_retain(1 << bit));
    all.filter(move |capability| set.contains(*capability))
}
