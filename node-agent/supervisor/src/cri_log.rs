//! Writes a container's log file in the CRI format, `<RFC3339Nano> <stream> <F|P> <text>` per line, and rotates it by
//! size. The node agent's server reads the file. A line of output is written whole or in partial (`P`) entries of at
//! most 16 KiB, so a reader can restore the bytes of each stream unchanged.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

/// The most output that one log entry holds. CRI runtimes split longer lines at the same size.
const PIECE_BYTES: usize = 16 * 1024;
/// The size in bytes at which the buffer of formatted log entries is written to the log file. It is small to save
/// memory: each entry's prefix can be many times as long as a short line, and a supervisor's heap never shrinks.
const PORTION_BYTES: usize = 8 * 1024;

/// Which stream a line came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// Writes the log of one container.
pub struct CriLog {
    path: PathBuf,
    file: File,
    size_bytes: u64,
    max_bytes: u64,
    max_files: usize,
    pending: [Vec<u8>; 2],
}

impl CriLog {
    /// Opens the log file at `path` for appending. The file is rotated at `max_bytes`. `max_files` is the number of
    /// files to keep, including the current file.
    pub fn open(path: &Path, max_bytes: u64, max_files: usize) -> io::Result<Self> {
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent)?;
        }
        let file = append(path)?;
        let size_bytes = file.metadata()?.len();
        Ok(Self {
            path: path.to_owned(),
            file,
            size_bytes,
            max_bytes,
            max_files: max_files.max(1),
            pending: [Vec::new(), Vec::new()],
        })
    }

    /// Logs `bytes` of a container's output stream. Complete lines are written at once, and an unfinished line is
    /// buffered until its newline arrives.
    pub fn write(&mut self, stream: Stream, mut bytes: &[u8], now: Timestamp) -> io::Result<()> {
        let mut out = Vec::with_capacity(bytes.len() + 64);
        let mut written = Ok(());
        let index = stream as usize;
        while !bytes.is_empty() {
            let room = PIECE_BYTES - self.pending[index].len();
            let window = &bytes[..bytes.len().min(room)];
            if let Some(newline) = window.iter().position(|byte| *byte == b'\n') {
                self.pending[index].extend_from_slice(&window[..newline]);
                bytes = &bytes[newline + 1..];
                self.take_piece(stream, 'F', now, &mut out);
            } else {
                self.pending[index].extend_from_slice(window);
                bytes = &bytes[window.len()..];
                if self.pending[index].len() >= PIECE_BYTES {
                    self.take_piece(stream, 'P', now, &mut out);
                }
            }
            if out.len() >= PORTION_BYTES {
                // After a write error, the rest of `bytes` is still processed, and the error is returned at the end. If
                // the loop stopped here, the next log entry would begin in the middle of a line.
                written = written.and(self.emit(&out));
                out.clear();
            }
        }
        written.and(self.emit(&out))
    }

    /// Writes each stream's buffered last line, which never got its newline, as a partial entry.
    pub fn finish(&mut self, now: Timestamp) -> io::Result<()> {
        let mut out = Vec::new();
        for stream in [Stream::Stdout, Stream::Stderr] {
            if !self.pending[stream as usize].is_empty() {
                self.take_piece(stream, 'P', now, &mut out);
            }
        }
        self.emit(&out)
    }

    fn take_piece(&mut self, stream: Stream, tag: char, now: Timestamp, out: &mut Vec<u8>) {
        // Writing to a Vec cannot fail.
        let _ = write!(out, "{now:.9} {} {tag} ", stream.name());
        out.append(&mut self.pending[stream as usize]);
        out.push(b'\n');
    }

    fn emit(&mut self, out: &[u8]) -> io::Result<()> {
        if out.is_empty() {
            return Ok(());
        }
        if self.size_bytes > 0 && self.size_bytes + out.len() as u64 > self.max_bytes {
            self.rotate()?;
        }
        self.file.write_all(out)?;
        self.size_bytes += out.len() as u64;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        if self.max_files > 1 {
            let stamp = next_stamp(&rotated_logs(&self.path)?, Timestamp::now());
            let mut rotated = self.path.clone().into_os_string();
            rotated.push(".");
            rotated.push(stamp);
            std::fs::rename(&self.path, &rotated)?;
        } else {
            std::fs::remove_file(&self.path)?;
        }
        self.file = append(&self.path)?;
        self.size_bytes = 0;
        let rotated = rotated_logs(&self.path)?;
        let excess = rotated.len().saturating_sub(self.max_files - 1);
        for old in &rotated[..excess] {
            std::fs::remove_file(old)?;
        }
        Ok(())
    }
}

/// The suffix for the next rotated file of a log: the time `now`, or a time just after that of the newest of the
/// `rotated` files if the clock was set back. The names give the order of the files, and the first is deleted first.
fn next_stamp(rotated: &[PathBuf], now: Timestamp) -> String {
    let after_newest = || {
        let (_, stamp) = rotated.last()?.to_str()?.rsplit_once(".log.")?;
        let newest = Timestamp::strptime("%Y%m%d-%H%M%S%.f %z", format!("{stamp} +0000")).ok()?;
        newest.checked_add(jiff::SignedDuration::from_nanos(1)).ok()
    };
    let time = after_newest().map_or(now, |earliest| earliest.max(now));
    time.strftime("%Y%m%d-%H%M%S%.9f").to_string()
}

/// The rotated files of the log at `path`, oldest first.
pub fn rotated_logs(path: &Path) -> io::Result<Vec<PathBuf>> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name().and_then(|n| n.to_str()))
    else {
        return Ok(Vec::new());
    };
    let prefix = format!("{name}.");
    let mut found: Vec<PathBuf> = std::fs::read_dir(parent)?
        .filter_map(Result::ok)
        .filter(|entry| {
            entry
                .file_name()
                .to_str()
                .is_some_and(|n| n.starts_with(&prefix))
        })
        .map(|entry| entry.path())
        .collect();
    found.sort();
    Ok(found)
}

/// Opens a log file for appending, and creates it without read permission for other users. The log directories are
/// world-readable, so that log collectors can traverse them.
fn append(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o640)
        .open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Timestamp {
        "2026-01-02T03:04:05.000000006Z"
            .parse()
            .expect("a timestamp")
    }

    #[test]
    fn lines_and_pieces() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("0.log");
        let mut log = CriLog::open(&path, 1 << 20, 5).expect("open");
        log.write(Stream::Stdout, b"one\ntw", now()).expect("write");
        log.write(Stream::Stderr, b"err\n", now()).expect("write");
        log.write(Stream::Stdout, b"o\nrest", now()).expect("write");
        log.write(Stream::Stderr, &vec![b'x'; PIECE_BYTES + 1], now())
            .expect("write");
        log.finish(now()).expect("finish");
        let text = std::fs::read_to_string(&path).expect("read");
        let stamp = "2026-01-02T03:04:05.000000006Z";
        let long = "x".repeat(PIECE_BYTES);
        let wanted = format!(
            "{stamp} stdout F one\n{stamp} stderr F err\n{stamp} stdout F two\n{stamp} stderr P {long}\n\
             {stamp} stdout P rest\n{stamp} stderr P x\n"
        );
        assert_eq!(text, wanted);
    }

    #[test]
    fn other_users_cannot_read_what_containers_print() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("0.log");
        let mut log = CriLog::open(&path, 100, 3).expect("open");
        for _ in 0..5 {
            log.write(Stream::Stdout, b"a line of forty bytes or so\n", now())
                .expect("write");
        }
        let rotated = rotated_logs(&path).expect("list");
        assert!(!rotated.is_empty());
        for file in rotated.into_iter().chain([path]) {
            let mode = std::fs::metadata(&file).expect("stat").permissions().mode();
            assert_eq!(mode & 0o007, 0, "{}", file.display());
        }
    }

    #[test]
    fn rotation_keeps_the_newest_files() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("0.log");
        let mut log = CriLog::open(&path, 100, 3).expect("open");
        for index in 0..20 {
            log.write(Stream::Stdout, format!("line {index}\n").as_bytes(), now())
                .expect("write");
        }
        assert_eq!(rotated_logs(&path).expect("list").len(), 2);
        let text = std::fs::read_to_string(&path).expect("read");
        assert!(text.ends_with("line 19\n"), "{text}");
    }

    #[test]
    fn rotated_files_keep_their_order_after_the_clock_is_set_back() {
        let rotated = [PathBuf::from("/logs/0.log.20260101-120000.000000005")];
        let stamp = |now: &str| next_stamp(&rotated, now.parse().unwrap());
        assert_eq!(stamp("2026-01-01T10:00:00Z"), "20260101-120000.000000006");
        assert_eq!(stamp("2026-01-01T13:00:00Z"), "20260101-130000.000000000");
    }
}
