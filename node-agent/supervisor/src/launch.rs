//! The supervisor's calls of the OCI runtime: `create` with pipes or a terminal, `start` and `delete`. The working
//! directory is the container's directory, so that socket paths are relative and fit the 108 bytes of a Unix socket
//! address.
//!
//! Invariant: every call of the OCI runtime ends within the `runtime_timeout` of the `SuperviseSpec`.

use std::fs::File;
use std::io::{self, IoSliceMut, PipeReader, PipeWriter};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use rustix::process::{WaitOptions, wait};

use crate::process::Process;
use crate::record::SuperviseSpec;

/// How often the supervisor reaps its other children while the runtime deletes a container.
const REAP_INTERVAL: Duration = Duration::from_millis(10);

/// The supervisor's ends of a container's streams.
pub(super) struct ContainerIo {
    pub(super) outputs: [Option<File>; 2],
    pub(super) stdin: Option<File>,
    /// The container's ends of its pipes, if the runtime takes them at `start`. gVisor does that for a container that
    /// joins a sandbox.
    pub(super) for_start: Option<ContainerEnds>,
}

/// A container's ends of the pipes for its streams.
pub(super) struct ContainerEnds {
    stdin: Option<PipeReader>,
    stdout: PipeWriter,
    stderr: PipeWriter,
}

impl ContainerEnds {
    /// Makes these the streams of a call of the runtime, which passes them on to the container.
    fn give_to(self, command: &mut Command) {
        command.stdout(self.stdout).stderr(self.stderr);
        if let Some(stdin) = self.stdin {
            command.stdin(stdin);
        }
    }
}

/// Calls the OCI runtime's `create`, and returns the supervisor's ends of the container's streams. Afterwards the
/// container's first process exists and waits for `start`.
pub(super) fn create(spec: &SuperviseSpec) -> io::Result<ContainerIo> {
    // A crash between `create` and `start` leaves a half-created container under this ID, which must be deleted first.
    // A runtime call costs milliseconds, so it is skipped for crun and runc if their known state directory has no such
    // container.
    if spec.runtime_root.join(&spec.id).exists()
        || !["crun", "runc"].iter().any(|it| spec.runtime.ends_with(it))
    {
        delete(spec);
    }
    let _ = std::fs::remove_file("runtime.log");
    if spec.tty {
        create_with_terminal(spec)
    } else {
        create_with_pipes(spec)
    }
}

fn create_with_pipes(spec: &SuperviseSpec) -> io::Result<ContainerIo> {
    let (out_read, out_write) = io::pipe()?;
    let (err_read, err_write) = io::pipe()?;
    let mut command = create_command(spec)?;
    command.arg(&spec.id);
    let (in_read, in_write) = spec.stdin.then(io::pipe).transpose()?.unzip();
    let stdin = in_write.map(|write| File::from(OwnedFd::from(write)));
    let mut for_start = Some(ContainerEnds {
        stdin: in_read,
        stdout: out_write,
        stderr: err_write,
    });
    if let Some(ends) = for_start.take_if(|_| spec.sandbox.is_none()) {
        ends.give_to(&mut command);
    }
    let status = call(spec, "create", command)?;
    let out = File::from(OwnedFd::from(out_read));
    let err = File::from(OwnedFd::from(err_read));
    if !status.success() {
        return Err(runtime_error("create", Some(err)));
    }
    for file in [Some(&out), Some(&err), stdin.as_ref()]
        .into_iter()
        .flatten()
    {
        set_nonblocking(file.as_fd())?;
    }
    Ok(ContainerIo {
        outputs: [Some(out), Some(err)],
        stdin,
        for_start,
    })
}

fn create_with_terminal(spec: &SuperviseSpec) -> io::Result<ContainerIo> {
    let _ = std::fs::remove_file("console");
    let listener = UnixListener::bind("console")?;
    // The OCI runtime's stdout and stderr are discarded into a deleted file, since the container gets the terminal
    // instead of these streams. A pipe would not do, because it would need a reader for as long as any helper process
    // of the runtime keeps it open.
    let discarded = File::create("runtime.out")?;
    std::fs::remove_file("runtime.out")?;
    let mut command = create_command(spec)?;
    command
        .args(["--console-socket", "console"])
        .arg(&spec.id)
        .stdout(discarded.try_clone()?)
        .stderr(discarded);
    let status = call(spec, "create", command)?;
    if !status.success() {
        return Err(runtime_error("create", None));
    }
    listener.set_nonblocking(true)?;
    let (socket, _) = listener.accept()?;
    let master = receive_descriptor(&socket)?;
    let _ = std::fs::remove_file("console");
    set_nonblocking(master.as_fd())?;
    let master = File::from(master);
    let stdin = if spec.stdin {
        Some(master.try_clone()?)
    } else {
        None
    };
    Ok(ContainerIo {
        outputs: [Some(master), None],
        stdin,
        for_start: None,
    })
}

#[expect(
    unsafe_code,
    reason = "the kernel hands over a raw descriptor in a control message"
)]
fn receive_descriptor(socket: &std::os::unix::net::UnixStream) -> io::Result<OwnedFd> {
    let mut name = [0_u8; 256];
    let mut space = nix::cmsg_space!([std::os::fd::RawFd; 1]);
    let mut iov = [IoSliceMut::new(&mut name)];
    let message = recvmsg::<()>(
        socket.as_raw_fd(),
        &mut iov,
        Some(&mut space),
        MsgFlags::MSG_CMSG_CLOEXEC,
    )?;
    for control in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(fds) = control
            && let Some(fd) = fds.first()
        {
            // SAFETY: the kernel just made this descriptor for us and nobody else knows its number.
            return Ok(unsafe { OwnedFd::from_raw_fd(*fd) });
        }
    }
    Err(io::Error::other("the runtime sent no terminal"))
}

/// Calls the OCI runtime's `start`, which lets the created container's process run.
pub(super) fn start(spec: &SuperviseSpec, ends: Option<ContainerEnds>) -> io::Result<()> {
    let mut command = runtime_command(spec);
    command.args(["start", &spec.id]);
    if let Some(ends) = ends {
        ends.give_to(&mut command);
    }
    if call(spec, "start", command)?.success() {
        return Ok(());
    }
    Err(runtime_error("start", None))
}

/// Calls the OCI runtime's `delete --force`, which kills what is left of the container and frees its ID. Errors are
/// ignored, so the container need not exist.
///
/// All children of the supervisor that exit meanwhile are reaped. gVisor waits until its helper processes are gone, and
/// they are the supervisor's children.
pub(super) fn delete(spec: &SuperviseSpec) {
    let mut command = runtime_command(spec);
    command.args(["delete", "--force", &spec.id]);
    let child = command.process_group(0).spawn();
    let Some(runtime) = child.as_ref().ok().and_then(|it| Process::child(it.id())) else {
        return;
    };
    let deadline = Instant::now() + spec.runtime_timeout;
    loop {
        let has_ended = runtime.ends_within(REAP_INTERVAL);
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        if has_ended {
            return;
        }
        if Instant::now() >= deadline {
            return runtime.kill_group();
        }
    }
}

/// Runs a [`runtime_command`] and waits for its exit. At the time limit the runtime is killed, together with the helper
/// processes that it has started.
fn call(spec: &SuperviseSpec, verb: &str, mut command: Command) -> io::Result<ExitStatus> {
    let mut child = command.process_group(0).spawn()?;
    // The `Command` is dropped now, because it holds the supervisor's copies of the container's ends of the streams.
    drop(command);
    drop(child.stdin.take());
    let runtime = Process::child(child.id())
        .ok_or_else(|| io::Error::other("cannot open the runtime's process"))?;
    if runtime.ends_within(spec.runtime_timeout) {
        return child.wait();
    }
    // The killed runtime is not waited for, because a process that hangs in the kernel outlives SIGKILL.
    runtime.kill_group();
    let seconds = spec.runtime_timeout.as_secs();
    let message = format!("OCI runtime {verb} failed: it did not end within {seconds} s");
    Err(io::Error::new(io::ErrorKind::TimedOut, message))
}

/// The PID of the container's first process, from the file that the OCI runtime's `create` has written.
pub(super) fn read_pid() -> io::Result<i32> {
    let text = std::fs::read_to_string("pid")?;
    text.trim()
        .parse()
        .map_err(|_| io::Error::other("the runtime's pid file is malformed"))
}

/// The last message in the log of a runtime that was called with `--log-format json`.
pub fn last_logged(log: &Path) -> Option<String> {
    crate::text::read(log)
        .ok()?
        .lines()
        .rev()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok())
        .find_map(|entry| Some(entry.get("msg")?.as_str()?.to_owned()))
}

/// Builds an error from the runtime's output.
fn runtime_error(verb: &str, stderr: Option<File>) -> io::Error {
    let from_log = last_logged(Path::new("runtime.log"));
    let from_stderr = || {
        let mut file = stderr?;
        let mut bytes = Vec::new();
        set_nonblocking(file.as_fd()).ok()?;
        // The runtime's stderr is read without blocking, and a read error is ignored. The output that is already there
        // is enough for an error message.
        let _ = io::Read::read_to_end(&mut file, &mut bytes);
        let text = String::from_utf8_lossy(&bytes);
        text.lines().last().map(str::to_owned)
    };
    let cause = from_log
        .or_else(from_stderr)
        .unwrap_or_else(|| "no message".to_owned());
    io::Error::other(format!("OCI runtime {verb} failed: {cause}"))
}

/// The beginning of a call of the runtime's `create`. The bundle's path is absolute, because gVisor looks for the root
/// file system from other processes too.
fn create_command(spec: &SuperviseSpec) -> io::Result<Command> {
    let mut command = runtime_command(spec);
    command.args(["create", "--pid-file", "pid", "--bundle"]);
    command.arg(std::env::current_dir()?);
    Ok(command)
}

/// Builds a command for the OCI runtime that runs in the supervisor's working directory and logs its errors to a file.
/// Its standard streams are pipes, which can hold the little that it prints. No stream may be the host's `/dev/null`,
/// because crun before 1.24 changes the owner of the streams that it is given.
pub(super) fn runtime_command(spec: &SuperviseSpec) -> Command {
    let mut command = Command::new(&spec.runtime);
    command
        .arg("--root")
        .arg(&spec.runtime_root)
        .args(["--log", "runtime.log", "--log-format", "json"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Makes a descriptor non-blocking.
fn set_nonblocking(fd: BorrowedFd<'_>) -> io::Result<()> {
    let flags = rustix::fs::fcntl_getfl(fd)?;
    rustix::fs::fcntl_setfl(fd, flags | rustix::fs::OFlags::NONBLOCK)?;
    Ok(())
}
