//! Explains a pod that is stuck in the kernel of its node: it waits for a file system, or its process cannot be killed.

use corten_api::messages::node::{FileSystemWait, SurvivesKill};

use crate::finding::{Cause, ObjectRef};
use crate::nfs;
use crate::reason::Reason;
use crate::text::quote;

/// Returns a cause if the node agent's `message` says that `pod` waits for a file system of `node`, or for an NFS
/// share.
pub(crate) fn wait(pod: &ObjectRef, node: &str, message: &str) -> Option<Cause> {
    if let Some(cause) = nfs::cause(pod, node, message) {
        return Some(cause);
    }
    let FileSystemWait { path, task } = FileSystemWait::parse(message)?;
    let summary = match task {
        Some(_) => format!("it waits for slow or stuck work on {path} of {node}"),
        None => format!("the file system at {path} of {node} does not answer"),
    };
    // The command does not name the path, because `findmnt` would then hang on it too.
    let cause = Cause::new(Reason::FileSystemHangs, pod, summary)
        .evidence(message)
        .inspect(
            "Find the mount, and repair its server or disk. The pod then goes on by itself.",
            format!("ssh {} findmnt --list", quote(node)),
        );
    Some(cause)
}

/// Returns a cause if the node agent's `message` says that a container of `pod` on `node` outlives SIGKILL.
pub(crate) fn unkillable(pod: &ObjectRef, node: &str, message: &str) -> Option<Cause> {
    let container = SurvivesKill::parse(message)?.container;
    let summary = format!("its container {container} cannot be killed");
    let cause = Cause::new(Reason::Unkillable, pod, summary)
        .evidence(message)
        .evidence("A forced deletion would remove the Pod object, and leave the process.")
        .inspect(
            "Find the process in state D. It usually waits for a mount or a disk, which must be repaired.",
            format!("ssh {} ps -eLo state,pid,wchan:30,comm | grep '^D'", quote(node)),
        );
    Some(cause)
}
