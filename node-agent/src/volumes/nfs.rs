//! Mounts NFS volumes, both inline and from PersistentVolumes, with the host's `mount.nfs`. docs/decisions/0071
//! explains the design.
//!
//! Each pod has its own mount of a share, at the same path as with the kubelet. `host::mounts` unmounts it when the
//! pod's directories are removed. As with the kubelet, the pod's `fsGroup` changes no file of the share.
//!
//! Invariant: a volume counts as set up only while the kernel lists a mount at its directory. So a pod never writes to
//! the node's disk instead of the share.

mod share;

use std::collections::HashMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use corten_api::messages::nfs::{NfsFault, NfsProblem};
use parking_lot::Mutex;
use rustix::fs::StatVfs;
use rustix::io::Errno;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::time::{Instant, interval_at, sleep};

use crate::fs_calls;
use crate::host::mounts;
use crate::paths::volume_dir;
use crate::supervisor::{mount_options, user_namespace};
use crate::traits::{PreparedVolume, SetupError, VolumeRequest};
pub(crate) use share::Share;

/// The kubelet's name for the NFS volume plugin, which is part of the path of each mount.
pub(crate) const PLUGIN: &str = "nfs";
const HELPER: &str = "mount.nfs";

/// How long one attempt to mount an NFS volume may take.
///
/// Beyond this limit, the attempt is ended, the pod gets the event `FailedMount`, and the node agent tries again.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest pause before another attempt to mount. Each attempt takes privileged ports, of which a host has only a
/// few hundred, and the kernel keeps them reserved for a minute afterwards.
const PAUSE_MAX: Duration = Duration::from_secs(16);
/// How much of the error output of `mount.nfs` goes into an event.
const OUTPUT_BYTES_MAX: u64 = 1024;
/// How long to wait for the end of that output after `mount.nfs` has exited. A daemon that the program has started, such
/// as `rpc.statd`, may keep the pipe open.
const OUTPUT_WAIT: Duration = Duration::from_secs(1);

/// Mounts the NFS volumes of this node's pods.
#[derive(Default)]
pub(crate) struct Mounter {
    /// The program to run instead of the host's `mount.nfs`.
    pub(super) helper: Option<PathBuf>,
    /// How many attempts to mount have failed in a row, by pod UID.
    failures: Mutex<HashMap<String, u32>>,
}

impl Mounter {
    /// Mounts `share` at the pod's volume directory `name`, unless it is mounted there. An existing mount is not
    /// touched, so a restarted agent does not wait for a dead server.
    ///
    /// # Errors
    /// The message is an [`NfsProblem`], unless the share's description or the node's own disk is at fault.
    pub(crate) async fn prepare(
        &self,
        request: &VolumeRequest,
        name: &str,
        share: &Share,
    ) -> Result<PreparedVolume, SetupError> {
        let target = volume_dir(&request.pod_dir, PLUGIN, name);
        if !mounts::is_mounted(&target) {
            let uid = &request.pod_ref.uid;
            let failures = self.failures.lock().get(uid).copied().unwrap_or(0);
            tokio::select! {
                biased;
                () = request.stopping.cancelled() => return Err(given_up(share)),
                () = sleep(pause_after(failures)) => {}
            }
            self.failures
                .lock()
                .insert(uid.clone(), failures.saturating_add(1));
            Box::pin(self.mount(request, share, &target)).await?;
            self.forget(uid);
        }
        Ok(PreparedVolume {
            host_path: target,
            read_only: share.read_only,
            is_file: false,
        })
    }

    /// Forgets the failed attempts of the pod `uid`.
    pub(super) fn forget(&self, uid: &str) {
        self.failures.lock().remove(uid);
    }

    async fn mount(
        &self,
        request: &VolumeRequest,
        share: &Share,
        target: &Path,
    ) -> Result<(), SetupError> {
        if user_namespace::is_entered() {
            let advice = "use a claim of the class local, or a cluster that root runs";
            return Err(failure(share, NfsFault::Rootless, advice));
        }
        mount_options::check(&share.options)?;
        // The directory is made even if the host has no client, because `is_used_by` looks for it.
        let made = DirBuilder::new().recursive(true).mode(0o750).create(target);
        made.map_err(SetupError::host(format!(
            "cannot make {}",
            target.display()
        )))?;
        let Some(program) = self.helper.clone().or_else(helper) else {
            return Err(failure(share, NfsFault::NoClient, ""));
        };
        // The helper is run directly. If `mount` ran it, a kill would hit only `mount`, and the helper would go on.
        let mut child = Command::new(&program)
            .arg(&share.source)
            .arg(target)
            .args(["-n", "-o", &share.options])
            .env("LC_ALL", "C")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(SetupError::host(format!(
                "cannot run {}",
                program.display()
            )))?;
        wait_for(&mut child, request, share).await?;
        if mounts::is_mounted(target) {
            return Ok(());
        }
        let output = error_output(&mut child).await;
        Err(failure(share, share::fault_in(&output), &output))
    }
}

/// The path of the host's `mount.nfs`. `None` if the program is not installed.
pub fn helper() -> Option<PathBuf> {
    // `mount` looks for its helpers in `/sbin`, which need not be in `PATH`.
    let usual = ["/sbin", "/usr/sbin"].map(|dir| Path::new(dir).join(HELPER));
    corten_base::command::in_path(HELPER).or_else(|| usual.into_iter().find(|it| it.is_file()))
}

/// Whether the node agent has mounted an NFS volume for the pod with the directory `pod_dir`, or has tried to.
pub fn is_used_by(pod_dir: &Path) -> bool {
    // A pod without a kubelet directory was started by an older agent, and has one directory for all its volumes.
    crate::paths::kubelet_pod_dir(pod_dir).is_some() && volume_dir(pod_dir, PLUGIN, "").exists()
}

/// Whether `path` is the directory of an NFS volume of the pod with the directory `pod_dir`.
pub(crate) fn is_volume(pod_dir: &Path, path: &Path) -> bool {
    path.starts_with(volume_dir(pod_dir, PLUGIN, "")) && is_used_by(pod_dir)
}

/// Fails if `path` is an NFS volume of the pod that somebody has unmounted. A container would get the empty directory
/// that was under the mount.
pub(crate) fn check_mounted(pod_dir: &Path, path: &Path) -> io::Result<()> {
    if is_volume(pod_dir, path) && !mounts::is_mounted(path) {
        let message = format!("the NFS volume at {path:?} was unmounted; replace the pod");
        return Err(io::Error::other(message));
    }
    Ok(())
}

/// Asks the server of the NFS mount at `path` for the usage of its file system.
///
/// # Errors
/// What is wrong with the mount. A server that does not answer takes [`fs_calls::TIME_LIMIT`] to be noticed.
pub(crate) async fn usage(path: &Path) -> Result<StatVfs, NfsFault> {
    let asked = async {
        fs_calls::probe(path).await?;
        let point = path.to_owned();
        fs_calls::run_within(path, move || rustix::fs::statvfs(point)).await
    };
    let answer = asked.await.map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut => NfsFault::NoAnswer,
        _ => NfsFault::Other,
    })?;
    answer.map_err(|error| match error {
        Errno::STALE => NfsFault::Stale,
        // A mount with the option `soft` reports a timeout with one of these errors.
        Errno::IO | Errno::TIMEDOUT => NfsFault::NoAnswer,
        _ => NfsFault::Other,
    })
}

/// Waits for the exit of `mount.nfs`, and tells the pod's owner meanwhile for which server. The program is killed at
/// the time limit, or when the pod stops. Its exit is awaited even then, so that no mount can follow the pod's teardown.
async fn wait_for(
    child: &mut Child,
    request: &VolumeRequest,
    share: &Share,
) -> Result<(), SetupError> {
    let begun = Instant::now();
    let mut reports = interval_at(begun + fs_calls::TIME_LIMIT, fs_calls::REPORT_INTERVAL);
    let no_answer = |detail| failure(share, NfsFault::NoAnswer, detail);
    let mut verdict = Ok(());
    loop {
        tokio::select! {
            biased;
            // All arms are cancel-safe.
            exited = child.wait() => return exited.map_err(SetupError::from).and(verdict),
            () = request.stopping.cancelled(), if verdict.is_ok() => verdict = Err(given_up(share)),
            () = tokio::time::sleep_until(begun + MOUNT_TIMEOUT), if verdict.is_ok() => {
                verdict = Err(no_answer("mount.nfs was ended at its time limit"));
            }
            _ = reports.tick() => fs_calls::report(no_answer("mount.nfs is still waiting").to_string()),
        }
        if verdict.is_err() {
            // The signal fails only if the program has exited, which the next round sees.
            let _ = child.start_kill();
        }
    }
}

/// What `mount.nfs` has written to its standard error, on one line.
async fn error_output(child: &mut Child) -> String {
    let mut bytes = Vec::new();
    if let Some(pipe) = child.stderr.take() {
        let mut pipe = pipe.take(OUTPUT_BYTES_MAX);
        // After an error or a timeout, the part that has been read is still of use.
        let _ = tokio::time::timeout(OUTPUT_WAIT, pipe.read_to_end(&mut bytes)).await;
    }
    let text = String::from_utf8_lossy(&bytes);
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// The pause before the next attempt to mount, after this many `failures` in a row.
fn pause_after(failures: u32) -> Duration {
    let seconds = 2_u64.saturating_pow(failures) / 2;
    Duration::from_secs(seconds).min(PAUSE_MAX)
}

fn failure(share: &Share, fault: NfsFault, detail: &str) -> SetupError {
    let share = &share.source;
    let problem = NfsProblem { share, fault };
    let message = match detail {
        "" => problem.to_string(),
        _ => format!("{problem} ({detail})"),
    };
    io::Error::other(message).into()
}

fn given_up(share: &Share) -> SetupError {
    let share = &share.source;
    SetupError::Pending(format!("{share:?} was not mounted, because the pod stops"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_attempt_is_made_at_once_and_the_pauses_stop_growing() {
        let pauses = [0, 1, 2, 5, 6, u32::MAX].map(|failures| pause_after(failures).as_secs());
        assert_eq!(pauses, [0, 1, 2, 16, 16, 16]);
    }
}
