//! Makes the calls on file systems that a pod or an operator has chosen. Such a call may never return, as on an NFS
//! mount whose server is gone, and it cannot be cancelled. docs/decisions/0059 explains the design.
//!
//! Invariant: such a call occupies neither an async worker nor a thread of the blocking pool, and each path has at most
//! one thread that probes it and one that works on it.
//!
//! | function | for | when the file system does not answer |
//! |---|---|---|
//! | [`probe`] | the first contact with a path | fails after [`TIME_LIMIT`] |
//! | [`run_within`] | short work that does no harm if it ends late | fails after [`TIME_LIMIT`] |
//! | [`run`] | work that mounts, changes or deletes | waits, and reports to the [`observed`] action |

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use corten_api::messages::node::FileSystemWait;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags};
use rustix::io::Errno;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

/// How long the node agent waits for a file system to answer a simple request, such as whether a `hostPath` exists.
///
/// Beyond this limit, the pod gets an event that names the path, and the node agent tries again.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(10);
/// How often a pod gets an event while work on one of its file systems goes on.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// How long an answer that came after `TIME_LIMIT` stays valid. Without this, every caller would begin a new probe of a
/// slow file system and give up before it ends.
const LATE_ANSWER_VALID: Duration = Duration::from_secs(30);
/// After how many seconds the process of a probe is ended. It would otherwise outlive its pod and the agent, and keep a
/// dead NFS mount alive in the kernel. The next caller begins a new probe.
const PROBE_SECONDS_MAX: &str = "120";
/// The exit code with which the program `timeout` says that it has ended its command.
const TIMED_OUT: i32 = 124;

/// The lock of each path that has work. Stuck threads belong to the process, so this table does too.
static LOCKS: Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());
/// The running probe of each path.
static PROBES: Mutex<BTreeMap<PathBuf, Probe>> = Mutex::new(BTreeMap::new());

/// A request to a file system, which all callers that need the same path share.
#[derive(Clone)]
struct Probe {
    /// Turns `true` when the file system has answered.
    answer: watch::Receiver<bool>,
    /// When callers stop waiting. Later callers fail at once, so that a path that is known to hang delays nobody.
    deadline: Instant,
}

/// The path that a piece of work is using now, which its thread shares with the task that waits for it.
type CurrentPath = Arc<Mutex<PathBuf>>;
/// A callback that gets the message about a file system for which an action waits.
type Observer = Box<dyn Fn(String) + Send + Sync>;

thread_local! {
    static CURRENT_PATH: OnceCell<CurrentPath> = const { OnceCell::new() };
}

tokio::task_local! {
    static OBSERVER: Observer;
}

/// Wraps `action`, so that `report` gets a message each [`REPORT_INTERVAL`] while the action waits in [`run`].
pub(crate) fn observed<F: Future>(report: Observer, action: F) -> impl Future<Output = F::Output> {
    OBSERVER.scope(report, action)
}

/// Waits until the file system at `path` answers a request. An answer that is an error, such as `NotFound`, counts.
///
/// # Errors
/// `TimedOut` after [`TIME_LIMIT`], with a message that names `path`. The probe goes on, and later callers share it.
pub(crate) async fn probe(path: &Path) -> io::Result<()> {
    if !has_threads() {
        return Ok(());
    }
    let Probe {
        mut answer,
        deadline,
    } = running_probe(path)?;
    let answered = timeout_at(deadline, answer.wait_for(|has_answered| *has_answered));
    match answered.await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(no_answer(path)),
    }
}

/// Runs `work` on a thread of its own, after all earlier work on `path`.
///
/// # Errors
/// `TimedOut` after [`TIME_LIMIT`], with a message that names `path`. Work that has begun then goes on, and its result
/// is dropped. Also fails if no thread can be started, or if `work` panics.
pub(crate) async fn run_within<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if !has_threads() {
        return Ok(corten_base::tasks::blocking(work).await?);
    }
    let current = Arc::new(Mutex::new(path.to_owned()));
    let done = timeout(TIME_LIMIT, on_thread(path, current, Box::new(work))).await;
    done.unwrap_or_else(|_| Err(no_answer(path)))
}

/// Runs `work` on a thread of its own, after all earlier work on `path`, and waits for its end however long that takes.
/// Giving up would let a late mount or deletion overtake the caller's next step. `task` completes the words "in order
/// to" in the reports about the wait.
///
/// # Errors
/// Fails if no thread can be started, or if `work` panics.
pub(crate) async fn run<T: Send + 'static>(
    task: &'static str,
    path: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if !has_threads() {
        return Ok(corten_base::tasks::blocking(work).await?);
    }
    let current = Arc::new(Mutex::new(path.to_owned()));
    let mut done = Box::pin(on_thread(path, Arc::clone(&current), Box::new(work)));
    loop {
        match timeout(REPORT_INTERVAL, &mut done).await {
            Ok(result) => return result,
            Err(_) => report_wait(task, &current),
        }
    }
}

/// Calls `call`, which uses `path`, from the work of a [`run`] on another path. A report meanwhile names `path`.
pub(crate) fn using<T>(path: &Path, call: impl FnOnce() -> T) -> T {
    let Some(current) = CURRENT_PATH.with(|cell| cell.get().cloned()) else {
        return call();
    };
    let outer = std::mem::replace(&mut *current.lock(), path.to_owned());
    let result = call();
    *current.lock() = outer;
    result
}

/// Whether the current runtime may start threads. A simulation, and a test with a paused clock, must keep to their one
/// thread, and have no file system that hangs.
pub(crate) fn has_threads() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread
}

async fn on_thread<T: Send + 'static>(
    path: &Path,
    current: CurrentPath,
    work: Box<dyn FnOnce() -> T + Send>,
) -> io::Result<T> {
    let guard = lock_of(path).lock_owned().await;
    let (sender, result) = oneshot::channel();
    let runtime = Handle::current();
    spawn_thread(Box::new(move || {
        let _runtime = runtime.enter();
        CURRENT_PATH.with(|cell| drop(cell.set(current)));
        let output = work();
        // The thread holds the path's lock itself, because the work goes on even if the caller has given up.
        drop(guard);
        let _ = sender.send(output);
    }))?;
    let panicked = |_| io::Error::other(format!("the work on {} has panicked", path.display()));
    result.await.map_err(panicked)
}

fn lock_of(path: &Path) -> Arc<tokio::sync::Mutex<()>> {
    let mut locks = LOCKS.lock();
    locks.retain(|_, lock| Arc::strong_count(lock) > 1);
    Arc::clone(locks.entry(path.to_owned()).or_default())
}

/// Starts a thread that nobody joins, so that neither the runtime's shutdown nor the exit of the process waits for it.
fn spawn_thread(work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    let builder = std::thread::Builder::new().name("fs-call".to_owned());
    builder.spawn(work).map(drop)
}

/// The probe of `path`, which is started unless it is running.
fn running_probe(path: &Path) -> io::Result<Probe> {
    let mut probes = PROBES.lock();
    if let Some(probe) = probes.get(path) {
        return Ok(probe.clone());
    }
    let (sender, answer) = watch::channel(false);
    let deadline = Instant::now() + TIME_LIMIT;
    let probed = path.to_owned();
    spawn_thread(Box::new(move || {
        let has_answered = wait_for_answer(&probed);
        if has_answered && Instant::now() > deadline {
            sender.send_replace(true);
            std::thread::sleep(LATE_ANSWER_VALID);
        }
        PROBES.lock().remove(&probed);
        sender.send_replace(has_answered);
    }))?;
    let probe = Probe { answer, deadline };
    probes.insert(path.to_owned(), probe.clone());
    Ok(probe)
}

/// Blocks until the file system at `path` has answered `statfs`, which NFS and FUSE never answer from a cache.
/// Returns `false` if the call was ended after [`PROBE_SECONDS_MAX`].
///
/// A child process makes the call. Once a FUSE server has read a request, not even SIGKILL ends the caller's wait. A
/// thread in that state would keep the agent's process and its listening sockets alive, so that no new agent could
/// start.
fn wait_for_answer(path: &Path) -> bool {
    if needs_no_server(path) {
        return true;
    }
    // An error counts as an answer. On a host without these programs, the agent's own call is the first contact.
    // `timeout` waits for a `stat` that outlives its signal, so such processes do not pile up.
    let status = Command::new("timeout")
        .args([PROBE_SECONDS_MAX, "stat", "-f", "--"])
        .arg(path)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    !status.is_ok_and(|status| status.code() == Some(TIMED_OUT))
}

/// Whether the kernel's caches alone show that `path` is absent or lies on a block device. That saves the process of a
/// probe for most paths. Network and FUSE file systems have the major device number 0.
fn needs_no_server(path: &Path) -> bool {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    match rustix::fs::openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED) {
        Ok(file) => {
            let cached = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
            rustix::fs::statx(file, "", cached, StatxFlags::empty())
                .is_ok_and(|stat| stat.stx_dev_major != 0)
        }
        Err(error) => error == Errno::NOENT,
    }
}

fn report_wait(task: &str, current: &CurrentPath) {
    let path = current.lock().to_string_lossy().into_owned();
    let wait = FileSystemWait {
        path: &path,
        task: Some(task),
    };
    report(wait.to_string());
}

/// Tells the owner of the [`observed`] action what the action is waiting for.
pub(crate) fn report(message: String) {
    let observed = OBSERVER.try_with(|observer| observer(message.clone()));
    if observed.is_err() {
        tracing::warn!("{message}");
    }
}

fn no_answer(path: &Path) -> io::Error {
    let wait = FileSystemWait {
        path: &path.to_string_lossy(),
        task: None,
    };
    io::Error::new(io::ErrorKind::TimedOut, wait.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn stuck_work_holds_up_only_its_own_path_and_gets_no_second_thread() {
        let stuck = Path::new("/fs-calls/stuck");
        let (release, released) = std::sync::mpsc::channel::<()>();
        let first = run_within(stuck, move || released.recv());
        let second = run_within(stuck, || "has run");
        let (first, second) = tokio::join!(biased; first, second);
        let expected = "the file system at \"/fs-calls/stuck\" does not answer";
        assert_eq!(first.unwrap_err().to_string(), expected);
        assert_eq!(second.unwrap_err().to_string(), expected);
        assert_eq!(
            run_within(Path::new("/fs-calls/other"), || 1)
                .await
                .unwrap(),
            1
        );
        drop(release);
        assert_eq!(run("test", stuck, || 2).await.unwrap(), 2);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn work_that_must_end_is_awaited_and_reports_the_path_that_it_uses() {
        let (reports, reported) = std::sync::mpsc::sync_channel(1);
        let report = Box::new(move |message: String| drop(reports.try_send(message)));
        let work = move || using(Path::new("/fs-calls/volume"), || reported.recv());
        let action = run("mount it", Path::new("/fs-calls/pod"), work);
        assert_eq!(
            observed(report, action).await.unwrap().unwrap(),
            "still waiting for the file system at \"/fs-calls/volume\" in order to mount it"
        );
    }
}
