//! Reads the log of a unit: from the journal on a host with systemd, and otherwise from the unit's files.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;

use super::config::{Installation, Manager};
use super::units::Unit;

/// How often a log file that is followed is checked for new lines.
const POLL: Duration = Duration::from_millis(200);

/// Receives a part of a log, for the operator to read.
pub type Sink<'a> = &'a dyn Fn(&[u8]) -> io::Result<()>;

/// Shows the last `lines` lines of the unit's log. With `follow`, keeps showing new lines until the process is ended.
///
/// With systemd, `journalctl` replaces this process and writes to standard output. Otherwise `sink` gets the log.
pub fn show(
    installation: &Installation,
    unit: Unit,
    lines: usize,
    follow: bool,
    sink: Sink<'_>,
) -> Result<()> {
    match installation.host.manager {
        Manager::Systemd => {
            let mut command = std::process::Command::new("journalctl");
            command.args(journal_arguments(unit, lines));
            command.args(follow.then_some("--follow"));
            Err(command.exec()).context("cannot run journalctl")
        }
        Manager::Children => show_file(&installation.layout.log_file(unit), lines, follow, sink),
    }
}

/// Gives `sink` the last `lines` lines of the log file at `path`, with those of its rotated predecessor if they are
/// needed. With `follow`, keeps giving it what is appended, also after a rotation.
pub fn show_file(path: &Path, lines: usize, follow: bool, sink: Sink<'_>) -> Result<()> {
    let mut file = open(path)?;
    sink(&end_of(path, &mut file, lines)?)?;
    if !follow {
        return Ok(());
    }
    loop {
        std::thread::sleep(POLL);
        sink(&appended(&mut file)?)?;
    }
}

/// The last `lines` lines of the unit's log.
pub(crate) async fn last_lines(
    installation: &Installation,
    unit: Unit,
    lines: usize,
) -> Result<String> {
    match installation.host.manager {
        Manager::Systemd => {
            let arguments = journal_arguments(unit, lines);
            let arguments = arguments.each_ref().map(String::as_str);
            Ok(corten_base::command::run("journalctl", &arguments, "").await?)
        }
        Manager::Children => {
            let path = installation.layout.log_file(unit);
            let end = end_of(&path, &mut open(&path)?, lines)?;
            Ok(String::from_utf8_lossy(&end).into_owned())
        }
    }
}

/// The time at the start of a line of a unit's log, in the text or the JSON format.
pub(crate) fn time_of(line: &str) -> Option<Timestamp> {
    let line = line.strip_prefix(r#"{"timestamp":""#).unwrap_or(line);
    line.split([' ', '"']).next()?.parse().ok()
}

fn journal_arguments(unit: Unit, lines: usize) -> [String; 4] {
    [
        format!("--unit=corten-{}.service", unit.name()),
        format!("--lines={lines}"),
        // The journal's own prefix is left out, because each line of a unit begins with its time.
        "--output=cat".to_owned(),
        "--no-pager".to_owned(),
    ]
}

fn open(path: &Path) -> Result<File> {
    File::open(path).with_context(|| format!("no log at {}", path.display()))
}

/// Reads `file`, which is the log at `path`, to its end, and returns its last `lines` lines. The whole file fits in
/// memory, because the host daemon rotates it.
fn end_of(path: &Path, file: &mut File, lines: usize) -> io::Result<Vec<u8>> {
    let mut log = appended(file)?;
    let is_break = |byte: &u8| *byte == b'\n';
    if log.split_inclusive(is_break).take(lines).count() < lines {
        let rotated = std::fs::read(path.with_extension("log.1")).unwrap_or_default();
        log = [rotated, log].concat();
    }
    let last = log.split_inclusive(is_break).rev().take(lines);
    let start = log.len() - last.map(<[u8]>::len).sum::<usize>();
    Ok(log.split_off(start))
}

/// Reads what was written to `file` since the last read. A rotation truncates the file, which is then read from its
/// start.
fn appended(file: &mut File) -> io::Result<Vec<u8>> {
    if file.metadata()?.len() < file.stream_position()? {
        file.rewind()?;
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_read_across_its_rotations() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store.log");
        std::fs::write(dir.path().join("store.log.1"), "a\nb\n").unwrap();
        // A log on a full disk ends in the middle of a line.
        std::fs::write(&path, "c\ncut of").unwrap();
        for (lines, expected) in [
            (0, ""),
            (1, "cut of"),
            (3, "b\nc\ncut of"),
            (9, "a\nb\nc\ncut of"),
        ] {
            let end = end_of(&path, &mut open(&path).unwrap(), lines).unwrap();
            assert_eq!(end, expected.as_bytes());
        }
        let mut followed = open(&path).unwrap();
        end_of(&path, &mut followed, 1).unwrap();
        assert_eq!(appended(&mut followed).unwrap(), b"");
        std::fs::write(&path, "d\n").unwrap();
        assert_eq!(appended(&mut followed).unwrap(), b"d\n");
    }
}
