//! Container logs: reads CRI-format files (rotated ones first), filters, and follows. Memory stays bounded whatever the file
//! holds: lines are read one at a time, and a tail is found by counting lines first.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::tasks::{TaskKind, spawn};
use http::{Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use jiff::Timestamp;
use tokio::fs::File;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncSeekExt, BufReader};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::access::PodAccess;
use super::query::{Query, QueryError};
use super::route::{Body, HttpError};
use crate::supervisor::cri_log::rotated_logs;
use crate::traits::{ContainerView, PodView};

/// How soon a new line is seen while following.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
/// Chunks waiting for a slow reader.
const BACKLOG: usize = 16;
/// What is sent at once.
const CHUNK_BYTES: usize = 32 * 1024;
/// A line that the supervisor would not have written: the file is damaged there.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// What `PodLogOptions` asks for.
#[derive(Clone, Debug, Default)]
struct Options {
    follow: bool,
    previous: bool,
    timestamps: bool,
    tail_lines: Option<u64>,
    limit_bytes: Option<u64>,
    since: Option<Timestamp>,
    stream: Option<&'static str>,
}

impl Options {
    fn parse(query: &Query, now: Timestamp) -> Result<Self, QueryError> {
        let since = match (query.number("sinceSeconds")?, query.get("sinceTime")) {
            (Some(seconds), _) => now.checked_sub(Duration::from_secs(seconds)).ok(),
            (None, Some(text)) if !text.is_empty() => Some(
                text.parse()
                    .map_err(|_| QueryError::SinceTime(text.to_owned()))?,
            ),
            _ => None,
        };
        let stream = match query.get("stream") {
            None | Some("" | "All") => None,
            Some("Stdout") => Some("stdout"),
            Some("Stderr") => Some("stderr"),
            Some(other) => return Err(QueryError::Stream(other.to_owned())),
        };
        Ok(Self {
            follow: query.flag(&["follow"]),
            previous: query.flag(&["previous"]),
            timestamps: query.flag(&["timestamps"]),
            tail_lines: query.number("tailLines")?,
            limit_bytes: query.number("limitBytes")?,
            since,
            stream,
        })
    }
}

pub(super) async fn serve(
    access: &Arc<dyn PodAccess>,
    pod: &PodView,
    container: &ContainerView,
    query: &Query,
) -> Result<Response<Body>, HttpError> {
    let options = Options::parse(query, Timestamp::now())?;
    let path = choose(pod, container, &options)?;
    let (sender, receiver) = mpsc::channel(BACKLOG);
    let alive = Alive {
        access: Arc::clone(access),
        namespace: pod.pod_ref.namespace.clone(),
        pod: pod.pod_ref.name.clone(),
        id: container.id.clone(),
    };
    spawn("container-logs", TaskKind::Connection, async move {
        let mut out = LogWriter {
            sender,
            buffer: Vec::new(),
            left: options.limit_bytes,
        };
        // The client disconnected or the file was removed; either way the response is over.
        if let Err(error) = stream(&path, &options, &alive, &mut out).await {
            tracing::debug!(%error, path = %path.display(), "log stream ended");
        }
    });
    let body = StreamBody::new(ReceiverStream::new(receiver).map(|chunk| Ok(Frame::data(chunk))));
    let mut response = Response::new(body.boxed());
    response.headers_mut().insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static("text/plain"),
    );
    Ok(response)
}

fn choose(
    pod: &PodView,
    container: &ContainerView,
    options: &Options,
) -> Result<PathBuf, HttpError> {
    let bad = |message| HttpError(StatusCode::BAD_REQUEST, message);
    if options.previous {
        return container.previous_log_path.clone().ok_or_else(|| {
            bad(format!(
                "previous terminated container {:?} in pod {:?} not found",
                container.name, pod.pod_ref.name
            ))
        });
    }
    container.log_path.clone().ok_or_else(|| {
        // Log viewers recognize the kubelet's words.
        let state = match container.reason.as_deref().unwrap_or("ContainerCreating") {
            "ContainerStatusUnknown" => "terminated",
            "ErrImagePull" => "waiting to start: image can't be pulled",
            "ImagePullBackOff" => "waiting to start: trying and failing to pull image",
            reason => &format!("waiting to start: {reason}"),
        };
        bad(format!(
            "container {:?} in pod {:?} is {state}",
            container.name, pod.pod_ref.name
        ))
    })
}

/// Whether the container whose log is followed still runs.
struct Alive {
    access: Arc<dyn PodAccess>,
    namespace: String,
    pod: String,
    id: String,
}

impl Alive {
    fn check(&self) -> bool {
        let view = self.access.find(&self.namespace, &self.pod);
        view.is_some_and(|view| view.containers.iter().any(|c| c.id == self.id && c.running))
    }
}

/// Where lines go: collected into chunks, cut at the byte limit.
struct LogWriter {
    sender: mpsc::Sender<Bytes>,
    buffer: Vec<u8>,
    left: Option<u64>,
}

impl LogWriter {
    async fn push(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        let take = match self.left {
            Some(left) => bytes.len().min(usize::try_from(left).unwrap_or(usize::MAX)),
            None => bytes.len(),
        };
        self.buffer.extend_from_slice(&bytes[..take]);
        if let Some(left) = &mut self.left {
            *left -= take as u64;
        }
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush().await
        } else {
            Ok(())
        }
    }

    async fn flush(&mut self) -> std::io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = Bytes::from(std::mem::take(&mut self.buffer));
        self.sender
            .send(chunk)
            .await
            .map_err(|_| std::io::Error::other("the reader went away"))
    }

    fn is_full(&self) -> bool {
        self.left == Some(0)
    }
}

async fn stream(
    path: &Path,
    options: &Options,
    alive: &Alive,
    out: &mut LogWriter,
) -> std::io::Result<()> {
    let mut files = rotated_logs(path)?;
    files.push(path.to_owned());
    let mut lines = Lines::default();
    if let Some(tail) = options.tail_lines {
        lines.skip = skip_for_tail(&files, tail, options).await?;
    }
    let last = files.len() - 1;
    for old in &files[..last] {
        let mut reader = BufReader::new(File::open(old).await?);
        copy(&mut reader, options, &mut lines, out).await?;
    }
    let mut reader = BufReader::new(File::open(path).await?);
    loop {
        // Check before reading, so that output written just before the exit is not missed.
        let running = options.follow && alive.check();
        copy(&mut reader, options, &mut lines, out).await?;
        out.flush().await?;
        if !running || out.is_full() {
            return Ok(());
        }
        if let Some(rotated) = reopened(path, &mut reader).await? {
            copy(&mut reader, options, &mut lines, out).await?;
            reader = rotated;
        }
        tokio::select! {
            biased;
            () = out.sender.closed() => return Ok(()),
            () = tokio::time::sleep(FOLLOW_INTERVAL) => {}
        }
    }
}

/// The new file, when the one being read was rotated away.
async fn reopened(
    path: &Path,
    reader: &mut BufReader<File>,
) -> std::io::Result<Option<BufReader<File>>> {
    use std::os::unix::fs::MetadataExt;
    let (Ok(current), open) = (
        tokio::fs::metadata(path).await,
        reader.get_ref().metadata().await?,
    ) else {
        return Ok(None);
    };
    if current.ino() == open.ino() {
        return Ok(None);
    }
    Ok(Some(BufReader::new(File::open(path).await?)))
}

/// Copies to the end of the file; an entry still being written is left for the next call.
async fn copy(
    reader: &mut BufReader<File>,
    options: &Options,
    lines: &mut Lines,
    out: &mut LogWriter,
) -> std::io::Result<()> {
    let mut line = Vec::new();
    while !out.is_full() {
        line.clear();
        let count = (&mut *reader)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .await?;
        if count == 0 {
            return Ok(());
        }
        if line.last() != Some(&b'\n') && (count as u64) < LINE_BYTES_MAX {
            let back = i64::try_from(count).unwrap_or_default();
            reader.seek(std::io::SeekFrom::Current(-back)).await?;
            return Ok(());
        }
        let Some(entry) = Entry::parse(&line).filter(|e| e.is_wanted(options)) else {
            continue;
        };
        let begins = lines.begins(&entry);
        if !lines.is_shown(&entry, begins) {
            continue;
        }
        if options.timestamps && begins {
            out.push(entry.time.as_bytes()).await?;
            out.push(b" ").await?;
        }
        out.push(entry.text).await?;
        if entry.ends_line {
            out.push(b"\n").await?;
        }
    }
    Ok(())
}

/// How many wanted lines come before the last `tail`.
async fn skip_for_tail(files: &[PathBuf], tail: u64, options: &Options) -> std::io::Result<u64> {
    let (mut lines, mut total) = (Lines::default(), 0_u64);
    for file in files {
        let mut reader = BufReader::new(File::open(file).await?);
        let mut line = Vec::new();
        while (&mut reader)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .await?
            > 0
        {
            let entry = Entry::parse(&line).filter(|e| e.is_wanted(options));
            total += u64::from(entry.is_some_and(|entry| lines.begins(&entry)));
            line.clear();
        }
    }
    Ok(total.saturating_sub(tail))
}

/// Groups CRI entries into lines. A long line spans several entries, the last may lack a newline, and stdout and stderr
/// are interleaved.
#[derive(Default)]
struct Lines {
    /// Lines that are yet to be left out.
    skip: u64,
    stdout: Progress,
    stderr: Progress,
}

/// The line state of one stream.
#[derive(Default)]
struct Progress {
    within_line: bool,
    /// Whether its current line is left out.
    skipped: bool,
}

impl Lines {
    fn of(&mut self, entry: &Entry<'_>) -> &mut Progress {
        match entry.stream {
            "stderr" => &mut self.stderr,
            _ => &mut self.stdout,
        }
    }

    /// Whether the entry begins a line. To be asked once for each, in their order.
    fn begins(&mut self, entry: &Entry<'_>) -> bool {
        let progress = self.of(entry);
        !std::mem::replace(&mut progress.within_line, !entry.ends_line)
    }

    /// Whether the entry's line is among those that are wanted.
    fn is_shown(&mut self, entry: &Entry<'_>, begins: bool) -> bool {
        if begins {
            let skipped = self.skip > 0;
            self.skip = self.skip.saturating_sub(1);
            self.of(entry).skipped = skipped;
        }
        !self.of(entry).skipped
    }
}

/// One entry of the CRI format: a line, or a piece of one.
struct Entry<'a> {
    time: &'a str,
    stream: &'a str,
    /// False for partial entries, including final output without a newline.
    ends_line: bool,
    text: &'a [u8],
}

impl<'a> Entry<'a> {
    fn parse(line: &'a [u8]) -> Option<Self> {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let mut parts = line.splitn(4, |byte| *byte == b' ');
        let time = std::str::from_utf8(parts.next()?).ok()?;
        let stream = std::str::from_utf8(parts.next()?).ok()?;
        let tag = parts.next()?;
        Some(Self {
            time,
            stream,
            ends_line: tag.first() == Some(&b'F'),
            text: parts.next().unwrap_or_default(),
        })
    }

    fn is_wanted(&self, options: &Options) -> bool {
        let late = |since: Timestamp| {
            self.time
                .parse::<Timestamp>()
                .is_ok_and(|time| time >= since)
        };
        options.stream.is_none_or(|stream| stream == self.stream) && options.since.is_none_or(late)
    }
}
