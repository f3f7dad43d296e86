//! The audit log's file: appended to in batches, rotated by size.
//!
//! Invariant: a line is written whole into one file; rotation happens between lines.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use prometheus_client::metrics::counter::Counter;
use tokio::fs::{File, OpenOptions};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

use super::{Queued, Settings, join, next_batch};

/// The maximum number of audit events, one per line, that are written to the log file in one batch.
const BATCH: usize = 256;
/// How long the audit log writer waits after a write, so that lines accumulate into a larger batch. Batching pays
/// because each write wakes another thread.
const PAUSE: Duration = Duration::from_millis(20);

/// Writes the queued audit events to the audit log file until shutdown, and then writes the events that are left in the
/// queue.
pub(super) async fn write(
    settings: Settings,
    mut lines: mpsc::Receiver<Queued>,
    dropped: Counter,
    shutdown: Shutdown,
) {
    let mut log = Rotated {
        settings,
        file: None,
        bytes: 0,
    };
    while let Some(batch) = next_batch(&mut lines, BATCH, &shutdown).await {
        if let Err(error) = log.append(&batch).await {
            tracing::error!(%error, path = %log.settings.path.display(), "audit log cannot be written");
            dropped.inc_by(batch.len() as u64);
            log.file = None;
        }
        drop(batch);
        if lines.len() < BATCH && !log.settings.is_blocking {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

struct Rotated {
    settings: Settings,
    file: Option<File>,
    bytes: u64,
}

impl Rotated {
    async fn append(&mut self, lines: &[Queued]) -> io::Result<()> {
        let mut text = join(lines, "\n");
        text.push('\n');
        if self.settings.path == Path::new("-") {
            let mut stdout = tokio::io::stdout();
            stdout.write_all(text.as_bytes()).await?;
            return stdout.flush().await;
        }
        if self.file.is_some() && self.bytes + text.len() as u64 > self.settings.bytes_max {
            self.file = None;
            self.rotate().await?;
        }
        if self.file.is_none() {
            let file = open(&self.settings.path).await?;
            self.bytes = file.metadata().await?.len();
            self.file = Some(file);
        }
        if let Some(file) = &mut self.file {
            file.write_all(text.as_bytes()).await?;
            file.flush().await?;
            self.bytes += text.len() as u64;
        }
        Ok(())
    }

    async fn rotate(&self) -> io::Result<()> {
        let path = &self.settings.path;
        for number in (1..self.settings.files_max).rev() {
            rename(&numbered(path, number), &numbered(path, number + 1)).await?;
        }
        for old in (2..=self.settings.files_max).map(|number| numbered(path, number)) {
            let modified = tokio::fs::metadata(&old)
                .await
                .and_then(|file| file.modified());
            if modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > self.settings.age_max)) {
                tokio::fs::remove_file(old).await?;
            }
        }
        rename(path, &numbered(path, 1)).await
    }
}

async fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match tokio::fs::rename(from, to).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

fn numbered(path: &Path, number: usize) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    PathBuf::from(name)
}

async fn open(path: &Path) -> io::Result<File> {
    if let Some(parent) = path.parent() {
        tokio::fs::create_dir_all(parent).await?;
    }
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600);
    options.open(path).await
}
