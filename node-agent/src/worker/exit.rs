//! Waits for a container's exit and reads its termination message.
//!
//! Invariant: reads of a termination message or a log's tail are limited in size, however much the container wrote.

use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container as ContainerSpec, Pod};

use super::start::cgroup_path;
use super::{Shared, cpus, gvisor};
use crate::container::runtime::Container;
use crate::cpus::Workload;
use crate::message::shortened;
use crate::pod::Event;
use crate::pod::types::Exit;
use crate::supervisor::record::ExitRecord;

/// The length in bytes of one container's termination message.
///
/// Beyond this limit, only the end of the file is kept.
const MESSAGE_MAX: u64 = 4096;
/// Bytes to read from the end of a log, including the per-line timestamps.
const LOG_TAIL_READ: u64 = 64 * 1024;
/// Maximum bytes and lines for `FallbackToLogsOnError`.
const LOG_TAIL: (usize, usize) = (2048, 80);

/// Waits for the end of a running container and reports it.
pub(super) async fn follow(shared: Arc<Shared>, spec: ContainerSpec, attempt: u32) {
    let container = shared.container(&spec.name, attempt);
    let cgroup = cgroup_path(&shared, &container);
    let workload = Workload::container(&shared.pod_ref.uid, &spec.name);
    let exit = shared.context.runtime.wait(&container);
    match cpus::follow_until(&shared, cgroup, workload, exit).await {
        Ok(exit) => report_exit(&shared, &spec, attempt, exit).await,
        Err(error) => {
            tracing::error!(pod = %shared.pod_ref, container = spec.name, %error, "cannot wait for the container's exit");
        }
    }
}

/// Reports a container's exit to the worker.
pub(super) async fn report_exit(
    shared: &Shared,
    spec: &ContainerSpec,
    attempt: u32,
    record: ExitRecord,
) {
    let container = shared.container(&spec.name, attempt);
    let exit = exit_of(shared, spec, attempt, &container, record).await;
    let container_type = container_type(&shared.first, &spec.name);
    shared
        .context
        .metrics
        .operations
        .terminated(container_type, &exit);
    gvisor::report_death(shared).await;
    let event = Event::Exited {
        container: spec.name.clone(),
        attempt,
        id: container.id,
        exit,
    };
    let _ = shared.sender.send(event).await;
}

/// The value of the kubelet's `container_type` metric label for the container `name`. A container that `pod` does not
/// list is ephemeral, because only ephemeral containers are added to a pod later.
fn container_type(pod: &Pod, name: &str) -> &'static str {
    let has_it = |list: &[ContainerSpec]| list.iter().any(|container| container.name == name);
    match &pod.spec {
        Some(spec) if has_it(&spec.containers) => "container",
        Some(spec) if spec.init_containers.as_deref().is_some_and(has_it) => "init_container",
        _ => "ephemeral_container",
    }
}

/// Converts the supervisor's exit record of a container to an `Exit`, and adds the container's termination message.
pub(super) async fn exit_of(
    shared: &Shared,
    spec: &ContainerSpec,
    attempt: u32,
    container: &Container,
    record: ExitRecord,
) -> Exit {
    let termination_log = container.dir.termination_log();
    let falls_back = spec.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
    let paths = &shared.context.paths;
    let log = (falls_back && record.exit_code != 0)
        .then(|| paths.log_path(&shared.pod_ref, &spec.name, attempt));
    let path = termination_log.clone();
    let read = move || termination_message(&path, log.as_deref());
    // A message that cannot be read in time is left out, because the exit itself must be reported.
    let message = crate::fs_calls::run_within(&termination_log, read).await;
    let message = message.unwrap_or_default();
    Exit {
        exit_code: record.exit_code,
        signal: record.signal,
        oom_killed: record.oom_killed,
        memory_peak: record.memory_peak,
        started_at: record.started_at,
        finished_at: record.finished_at,
        start_error: record.start_error.as_deref().map(shortened),
        lost: record.lost,
        message: (!message.is_empty()).then_some(message),
    }
}

/// Reads a container's termination message. If it is empty, returns the end of the log `fallback` instead. Blocking.
fn termination_message(termination_log: &Path, fallback: Option<&Path>) -> String {
    let text = read_tail(termination_log, MESSAGE_MAX);
    match fallback {
        Some(log) if text.is_empty() => log_tail(log),
        _ => String::from_utf8_lossy(&text).into_owned(),
    }
}

/// Reads the last `limit` bytes of a file. The limit is needed because a container may have made the file as large as
/// the disk, or larger.
fn read_tail(path: &Path, limit: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut options = std::fs::File::options();
    // The file is opened with `O_NONBLOCK`, so that the agent never blocks in `open`, whatever kind of file it is and
    // whoever else has it open.
    options.read(true).custom_flags(nix::libc::O_NONBLOCK);
    let read = options.open(path).and_then(|mut file| {
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(limit)))?;
        file.take(limit).read_to_end(&mut bytes)
    });
    // An unreadable file counts as empty.
    read.map(|_| bytes).unwrap_or_default()
}

fn log_tail(path: &Path) -> String {
    let text = String::from_utf8_lossy(&read_tail(path, LOG_TAIL_READ)).into_owned();
    // Partial entries of the CRI log are joined into lines. A missing final newline is not added.
    let mut lines: Vec<String> = vec![String::new()];
    for line in text.lines() {
        let mut parts = line.splitn(4, ' ').skip(2);
        let (Some(tag), Some(content)) = (parts.next(), parts.next()) else {
            continue;
        };
        let last = lines.last_mut().expect("there is always one");
        last.push_str(content);
        if tag != "P" {
            last.push('\n');
            lines.push(String::new());
        }
    }
    lines.retain(|line| !line.is_empty());
    let mut tail = lines
        .split_off(lines.len().saturating_sub(LOG_TAIL.1))
        .concat();
    let mut from = tail.len().saturating_sub(LOG_TAIL.0);
    while !tail.is_char_boundary(from) {
        from += 1;
    }
    tail.split_off(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opening_a_termination_log_never_waits() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("termination-log");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        assert!(read_tail(&path, MESSAGE_MAX).is_empty());
    }

    #[test]
    fn an_endless_termination_log_is_not_read_whole() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("termination-log");
        let file = std::fs::File::create(&path).expect("file");
        file.set_len(1 << 40).expect("a sparse file");
        let text = read_tail(&path, MESSAGE_MAX);
        assert_eq!(text.len() as u64, MESSAGE_MAX);
        assert!(log_tail(&path).len() <= LOG_TAIL.0);
        std::fs::write(
            &path,
            "t stderr F one\nt stdout P two \nt stdout P and more\n",
        )
        .expect("a log");
        assert_eq!(log_tail(&path), "one\ntwo and more");
        assert!(read_tail(&dir.path().join("absent"), 1).is_empty());
    }
}
