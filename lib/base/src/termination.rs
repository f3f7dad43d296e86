//! The termination log: a file into which a process writes the error that ends it, as a container does in Kubernetes.
//!
//! Invariant: the file does not depend on the process's log, whose disk may be the very cause of the error.

/// The environment variable with the path of the termination log. Without it, no such file is written.
pub const LOG_VARIABLE: &str = "CORTEN_TERMINATION_LOG";

/// Replaces the content of this process's termination log with the [`summary`] of `error`.
pub fn record(error: &str) {
    if let Some(path) = std::env::var_os(LOG_VARIABLE) {
        // A failure is ignored, because the process is about to exit and also reports its error on stderr.
        let _ = std::fs::write(path, summary(error));
    }
}

/// Puts `error` on one line. The lines in which a TOML parser quotes its file are left out, because a termination log
/// is shown to people who may not read that file.
pub fn summary(error: &str) -> String {
    let is_margin = |character: char| character == ' ' || character.is_ascii_digit();
    let is_quote = |line: &str| line.trim_start_matches(is_margin).starts_with('|');
    let lines = error
        .lines()
        .filter(|line| !line.is_empty() && !is_quote(line));
    Vec::from_iter(lines).join(": ")
}
