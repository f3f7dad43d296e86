//! The recent part of Corten's own logs, and the kernel's OOM kills. Container and audit logs are never read.

use anyhow::Result;
use corten_base::command;
use jiff::Timestamp;

use crate::host::config::{Installation, Manager};
use crate::host::logs::time_of;
use crate::host::units::Unit;

/// The number of log lines of each role in one debug bundle.
///
/// Beyond this limit, older lines are left out.
///
/// That many lines take about 20 MB.
const LINES_MAX: usize = 100_000;
/// The log message after which the rest of a line is cut from a debug bundle. The node agent logs a hook's command and
/// output after this message, and they may contain secrets.
const HOOK_FAILED: &str = "a lifecycle hook failed";

pub(super) async fn of_unit(
    installation: &Installation,
    unit: Unit,
    since: Timestamp,
) -> Result<String> {
    match installation.host.manager {
        Manager::Systemd => {
            let unit = format!("--unit=corten-{}.service", unit.name());
            let since = format!("--since=@{}", since.as_second().max(0));
            let lines = format!("--lines={LINES_MAX}");
            // Pass `--reverse` to `journalctl`, because otherwise `--since` and `--lines` together may select the
            // oldest lines instead of the newest.
            let args: [&str; 6] = [
                &unit,
                &since,
                &lines,
                "--reverse",
                "--utc",
                "--output=short-iso",
            ];
            let log = command::run("journalctl", &args, "").await?;
            Ok(join(log.lines().rev()))
        }
        Manager::Children => {
            let path = installation.layout.log_file(unit);
            let mut log = std::fs::read(path.with_extension("log.1")).unwrap_or_default();
            log.extend(std::fs::read(path)?);
            Ok(recent(&String::from_utf8_lossy(&log), since))
        }
    }
}

pub(super) async fn oom_kills() -> Result<String> {
    let log = command::run("dmesg", &["--time-format=iso"], "").await?;
    Ok(join(log.lines().filter(|line| {
        line.contains("oom-kill") || line.contains("Killed process")
    })))
}

/// The end of `log` that follows its last line from before `since`. Lines without a timestamp, such as panics, are
/// kept.
fn recent(log: &str, since: Timestamp) -> String {
    let newest = log.lines().rev().take(LINES_MAX);
    let mut lines: Vec<&str> = newest
        .take_while(|line| time_of(line).is_none_or(|time| time >= since))
        .collect();
    lines.reverse();
    join(lines.into_iter())
}

fn join<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    lines
        .flat_map(|line| [without_hook_output(line), "\n"])
        .collect()
}

fn without_hook_output(line: &str) -> &str {
    line.split_inclusive(HOOK_FAILED).next().unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_lines_are_cut_and_panics_kept() {
        let since: Timestamp = "2026-01-01T12:00:00Z".parse().unwrap();
        let new = "2026-01-01T12:00:00.5Z  INFO new\nthread 'main' panicked\n";
        for old in [
            "2026-01-01T11:59:59.1Z  INFO old",
            r#"{"timestamp":"2026-01-01T11:59:59Z"}"#,
        ] {
            assert_eq!(recent(&format!("older\n{old}\n{new}"), since), new);
        }
    }
}
