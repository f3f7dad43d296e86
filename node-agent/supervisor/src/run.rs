//! The life of a container's supervisor. It prepares, creates and starts the container, relays its streams until its
//! first process has exited, then writes the exit record and cleans up. The main loop is single-threaded, and its only
//! blocking calls are those of the OCI runtime's command line.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::process::{WaitOptions, wait};

use crate::cgroup::Cgroups;
use crate::cri_log::{CriLog, Stream};
use crate::hub::{Hub, Request};
use crate::log_budget::LogBudget;
use crate::process::{MountNamespace, Process, start_ticks};
use crate::record::{ContainerDir, ExitRecord, SOCKET, StartedRecord, SuperviseSpec, boot_id};
use crate::sandboxed::Waiter;
use crate::{fence, launch, mounts, staged};

/// How long the supervisor keeps reading a container's output after its first process has exited. Other processes may
/// still hold the pipes open.
const DRAIN: Duration = Duration::from_secs(2);
/// How long a supervisor waits for the lock that serializes the creation of its pod's containers. It must stay below 30
/// s, after which the agent may replace a container directory that has no record.
const CREATION_WAIT: Duration = Duration::from_secs(15);
/// The size of the buffer for reading a container's output. Stack pages stay resident once they are touched, so a
/// larger buffer would cost memory for every container.
const OUTPUT_BYTES: usize = 8 * 1024;
/// The longest wait of the supervisor's poll loop, in milliseconds. The loop must wake up to drop stalled clients and
/// to reap stray zombies.
const TICK_MS: u16 = 5_000;

/// Supervises one container until it exits.
pub(super) fn run(path: &Path) -> io::Result<()> {
    let dir = ContainerDir(path.to_owned());
    let mut spec = dir.spec()?;
    let Some(_lock) = lock_with_retry(&dir)? else {
        return Err(io::Error::other("another supervisor owns this container"));
    };
    if dir.exit().is_some() {
        return Ok(());
    }
    // `setsid` fails if this process already leads a session, which serves equally well.
    let _ = nix::unistd::setsid();
    nix::sys::prctl::set_child_subreaper(true)?;
    let cgroups = spec.cgroups.take().map_or_else(Cgroups::detect, Ok)?;
    cgroups.create(&spec.supervisor_cgroup)?;
    cgroups.enter(&spec.supervisor_cgroup, std::process::id())?;
    std::env::set_current_dir(path)?;
    // The creations of containers that share a PID namespace must not overlap. A creation that fails keeps the lock
    // until its processes are killed.
    let mut creation = spec
        .joins_pid_namespace
        .then(|| dir.lock_creation(CREATION_WAIT))
        .transpose()?;
    match start(&dir, &spec, &cgroups) {
        Ok(mut running) => {
            drop(creation.take());
            announce("started");
            let record = running.supervise(&cgroups);
            dir.write_exit(&record)?;
            let json = serde_json::to_vec(&record).map_err(io::Error::other)?;
            running.hub.finish(&json);
        }
        Err(error) => {
            // The container's cgroup is killed even though the start failed. The runtime's `start` call may have been
            // killed at its time limit after it had already let the container's first process run.
            cgroups.kill_all(&spec.cgroup_path);
            let record = ExitRecord {
                exit_code: 128,
                signal: None,
                oom_killed: cgroups.oom_kills(&spec.cgroup_path) > 0,
                memory_peak: None,
                started_at: None,
                finished_at: Timestamp::now(),
                start_error: Some(error.to_string()),
                lost: false,
            };
            dir.write_exit(&record)?;
            announce("failed");
        }
    }
    launch::delete(&spec);
    cgroups.kill_all(&spec.cgroup_path);
    let _ = cgroups.remove(&spec.cgroup_path);
    let _ = std::fs::remove_file(SOCKET);
    Ok(())
}

/// Takes the supervisor's lock on a container directory. Retries for half a second, because the agent's check for a
/// living supervisor holds the lock briefly.
fn lock_with_retry(dir: &ContainerDir) -> io::Result<Option<nix::fcntl::Flock<File>>> {
    for _ in 0..50 {
        if let Some(lock) = dir.try_lock()? {
            return Ok(Some(lock));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(None)
}

/// Prints `started` or `failed` on stdout for the agent. Errors are ignored, because the agent may have exited.
fn announce(word: &str) {
    let mut out = io::stdout();
    let _ = out.write_all(word.as_bytes()).and_then(|()| out.flush());
}

/// A running container with its streams, log and clients.
struct Running {
    spec: SuperviseSpec,
    started: StartedRecord,
    /// The child whose exit is the container's: the container's first process, or the command of `waiter`.
    process: Process,
    /// Set for a container in a gVisor sandbox.
    waiter: Option<Waiter>,
    hub: Hub,
    log: CriLog,
    log_budget: LogBudget,
    /// The read ends of the container's stdout and stderr. With a terminal, the first element is the terminal's master
    /// and the second is `None`.
    outputs: [Option<File>; 2],
    stdin: Option<File>,
    stdin_queue: Vec<u8>,
    stdin_closing: bool,
    exited: Option<(i32, Option<i32>)>,
    /// Set on a node without cgroups, to find the processes that outlive the container's first one.
    mount_namespace: Option<MountNamespace>,
    _kill_files: Vec<File>,
}

fn start(dir: &ContainerDir, spec: &SuperviseSpec, cgroups: &Cgroups) -> io::Result<Running> {
    let shared = mounts::own_mount_namespace_sharing(&spec.shared)?;
    if let Some(point) = &spec.cover {
        mounts::cover(point)?;
    }
    staged::prepare(&spec.staged, spec.users.as_ref())?;
    let users = spec.users.as_ref();
    let label = spec.mount_label.as_deref();
    mounts::make_standard_points(&dir.0, users)
        .and_then(|()| mounts::mount_overlay(&dir.0, &spec.layers, users, spec.root_nodev, label))
        .map_err(|error| io::Error::other(format!("mounting the root file system: {error}")))?;
    shared.attach_all(&dir.0)?;
    let log = CriLog::open(&spec.log_path, spec.log_max_bytes, spec.log_max_files)?;
    let _ = std::fs::remove_file(SOCKET);
    let listener = UnixListener::bind(SOCKET)?;
    listener.set_nonblocking(true)?;
    if spec.sandbox.is_some() {
        // The cgroup of a container in a sandbox has no process. It only shows the container's size to resizes and to
        // monitoring programs.
        cgroups.create(&spec.cgroup_path)?;
    }
    let io = launch::create(spec)?;
    let pid = launch::read_pid()?;
    // The OCI runtime's `create` has exited, so the container's first process is now a child of the supervisor, which
    // is a subreaper. For a container in a sandbox, the PID is that of the sandbox.
    let mut process = Process::child(pid.cast_unsigned())
        .ok_or_else(|| io::Error::other("cannot open the process that the runtime has created"))?;
    if spec.root_nodev {
        mounts::ensure_root_nodev(&dir.0, spec.users.as_ref(), pid)
            .map_err(|error| io::Error::other(format!("setting nodev on the root: {error}")))?;
    }
    cgroups
        .forbid_swap(&spec.cgroup_path)
        .map_err(|error| io::Error::other(format!("forbidding swap: {error}")))?;
    // The cgroup is new, so its OOM kill counter must be 0.
    debug_assert_eq!(cgroups.oom_kills(&spec.cgroup_path), 0);
    let started = StartedRecord {
        pid,
        pid_start_ticks: start_ticks(pid).unwrap_or(0),
        supervisor_pid: i32::try_from(std::process::id()).unwrap_or(0),
        boot_id: boot_id(),
        started_at: Timestamp::now(),
    };
    // The record is written before the container starts, so that the agent finds the possibly running process after any
    // crash from here on.
    dir.write_started(&started)?;
    if let Some(file) = &spec.deadline_file {
        let sandbox = spec.sandbox.as_ref();
        let cgroup = sandbox.map_or(&spec.cgroup_path, |sandbox| &sandbox.cgroup_path);
        fence::enforce(file.clone(), cgroups.clone(), cgroup.clone())?;
    }
    let kill_files = cgroups.reserve_kill(&spec.cgroup_path);
    let mount_namespace = (*cgroups == Cgroups::NONE)
        .then(|| MountNamespace::of(&process))
        .transpose()?;
    launch::start(spec, io.for_start)?;
    let mut waiter = None;
    if let Some(sandbox) = &spec.sandbox {
        let (output, command) = Waiter::start(spec, sandbox.pause())?;
        waiter = Some(output);
        process = command;
    }
    Ok(Running {
        spec: spec.clone(),
        started,
        process,
        waiter,
        hub: Hub::new(listener),
        log,
        log_budget: LogBudget::new(cgroups.clone(), spec.cgroup_path.clone()),
        outputs: io.outputs,
        stdin: io.stdin,
        stdin_queue: Vec::new(),
        stdin_closing: false,
        exited: None,
        mount_namespace,
        _kill_files: kill_files,
    })
}

impl Running {
    /// Relays IO until the container exits.
    fn supervise(&mut self, cgroups: &Cgroups) -> ExitRecord {
        while self.exited.is_none() {
            let output_ready = self.wait(None);
            self.serve(output_ready);
            self.reap();
        }
        let finished_at = Timestamp::now();
        let mut oom_killed = cgroups.oom_kills(&self.spec.cgroup_path) > 0;
        let mut memory_peak = cgroups.memory_peak(&self.spec.cgroup_path);
        if let Some(end) = self.waiter.take().map(Waiter::end) {
            self.exited = Some((end.exit_code, None));
            oom_killed = end.sandbox.as_ref().is_some_and(|exit| exit.oom_killed);
            memory_peak = end.sandbox.and_then(|exit| exit.memory_peak);
        }
        cgroups.kill_all(&self.spec.cgroup_path);
        if let Some(namespace) = &self.mount_namespace {
            namespace.kill_all();
        }
        let deadline = Instant::now() + DRAIN;
        while self.outputs.iter().any(Option::is_some) && Instant::now() < deadline {
            let output_ready = self.wait(Some(deadline));
            self.serve(output_ready);
        }
        // An error from flushing the log is ignored, so that the container's exit is recorded even if the log cannot be
        // written.
        let _ = self.log.finish(Timestamp::now());
        let (exit_code, signal) = self.exited.unwrap_or((255, None));
        ExitRecord {
            exit_code,
            signal,
            oom_killed: oom_killed && exit_code != 0,
            memory_peak,
            started_at: Some(self.started.started_at),
            finished_at,
            start_error: None,
            lost: false,
        }
    }

    /// Polls the container's process, its streams and the clients. Returns which of the container's two outputs can be
    /// read.
    fn wait(&self, deadline: Option<Instant>) -> [bool; 2] {
        // The output of a container that has exited is read without pauses, so that its last lines reach the log.
        let pause = self.log_budget.pause_left();
        let pause = pause.filter(|_| self.exited.is_none());
        let may_read = self.hub.has_room() && pause.is_none();
        let mut fds: Vec<PollFd<'_>> = Vec::new();
        let mut output_at = [None, None];
        for (index, output) in self.outputs.iter().enumerate() {
            if let Some(file) = output.as_ref().filter(|_| may_read) {
                output_at[index] = Some(fds.len());
                fds.push(PollFd::new(file.as_fd(), PollFlags::POLLIN));
            }
        }
        if self.exited.is_none() {
            fds.push(PollFd::new(self.process.as_fd(), PollFlags::POLLIN));
        }
        if let Some(stdin) = self.stdin.as_ref().filter(|_| !self.stdin_queue.is_empty()) {
            fds.push(PollFd::new(stdin.as_fd(), PollFlags::POLLOUT));
        }
        for (fd, interest) in self.hub.descriptors(self.stdin_queue.len()) {
            fds.push(PollFd::new(fd, interest));
        }
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let tick = left.or(pause).map_or(TICK_MS, |left| {
            let millis = u16::try_from(left.as_millis()).unwrap_or(TICK_MS);
            millis.clamp(1, TICK_MS)
        });
        // An error such as `EINTR` is ignored, because the caller's loop polls again.
        let _ = poll(&mut fds, PollTimeout::from(tick));
        output_at.map(|at| at.is_some_and(|at: usize| fds[at].any().unwrap_or(true)))
    }

    fn serve(&mut self, output_ready: [bool; 2]) {
        let now = Instant::now();
        for (index, stream) in [Stream::Stdout, Stream::Stderr].into_iter().enumerate() {
            if output_ready[index] {
                self.read_output(index, stream, now);
            }
        }
        for request in self.hub.serve(self.stdin_queue.len(), now) {
            match request {
                Request::Stdin(bytes) if self.stdin.is_some() => self.stdin_queue.extend(bytes),
                Request::Stdin(_) => {}
                // With `stdinOnce`, the container's stdin is closed when a client's input ends. A terminal is the
                // exception, and stays open when its clients detach.
                Request::StdinEnded => {
                    self.stdin_closing |= self.spec.stdin_once && !self.spec.tty;
                }
                Request::Resize { width, height } => self.resize(width, height),
                Request::Signal(number) => self.signal(number),
            }
        }
        self.write_stdin();
    }

    fn read_output(&mut self, index: usize, stream: Stream, now: Instant) {
        let mut buffer = [0_u8; OUTPUT_BYTES];
        let Some(file) = self.outputs[index].as_mut() else {
            return;
        };
        match file.read(&mut buffer) {
            Ok(count) if count > 0 => {
                // A log error is ignored, because a full disk must not stop the container. The lines are lost from the
                // log, but attached clients still get the output.
                let _ = self.log.write(stream, &buffer[..count], Timestamp::now());
                self.hub.broadcast(stream, &buffer[..count], now);
                self.log_budget.charge();
            }
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) => {}
            // The output has reached its end. A terminal's master reports that as `EIO` instead of EOF.
            _ => self.outputs[index] = None,
        }
    }

    fn write_stdin(&mut self) {
        if let Some(stdin) = self.stdin.as_mut()
            && !self.stdin_queue.is_empty()
        {
            match stdin.write(&self.stdin_queue) {
                Ok(written) => {
                    self.stdin_queue.drain(..written);
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                    ) => {}
                Err(_) => {
                    self.stdin_queue.clear();
                    self.stdin = None;
                }
            }
        }
        if self.stdin_closing && self.stdin_queue.is_empty() {
            self.stdin = None;
        }
    }

    fn resize(&self, width: u16, height: u16) {
        if let Some(master) = self.outputs[0].as_ref().filter(|_| self.spec.tty) {
            let size = rustix::termios::Winsize {
                ws_row: height,
                ws_col: width,
                ws_xpixel: 0,
                ws_ypixel: 0,
            };
            let _ = rustix::termios::tcsetwinsize(master, size);
        }
    }

    fn signal(&self, number: i32) {
        // The agent signals a container in a sandbox through the runtime.
        if let Some(signal) = crate::protocol::signal(number).filter(|_| self.waiter.is_none()) {
            self.process.signal(signal);
        }
    }

    fn reap(&mut self) {
        loop {
            // This uses rustix's `wait`, because nix's would report a child that a real-time signal has ended as an
            // error.
            let (pid, end) = match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => {
                    match (status.exit_status(), status.terminating_signal()) {
                        (Some(code), _) => (pid, (code, None)),
                        (_, Some(signal)) => (pid, (128 + signal, Some(signal))),
                        _ => continue,
                    }
                }
                Ok(None) | Err(rustix::io::Errno::INTR) => return,
                // The supervisor has no children, so another process has reaped the container. That cannot be told from
                // a kill, so the exit code is 137.
                Err(_) => {
                    self.exited.get_or_insert((137, None));
                    return;
                }
            };
            if pid.as_raw_pid() == self.process.pid() {
                self.exited = Some(end);
            }
        }
    }
}
