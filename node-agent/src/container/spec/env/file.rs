//! The format of the files that `fileKeyRef` reads: lines of `NAME='value'`, as the kubelet accepts them
//! (pkg/kubelet/util/env). Invariant: an error never quotes the file, which may hold secrets.

use std::io::{self, BufRead};

/// The white space that may surround an assignment in an env file.
const BLANKS: [char; 2] = [' ', '\t'];

/// Why an env file for `fileKeyRef` cannot be read. Line numbers count from 1.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("line {0} is not of the form NAME='value'")]
    Syntax(usize),
    #[error("the quote in line {0} is never closed")]
    UnclosedQuote(usize),
}

/// Reads the first value of `key` from an env file. Returns `None` if the key is absent. The rest of the file is not
/// read. A value is taken literally, and may span lines.
pub fn find_value(file: impl BufRead, key: &str) -> Result<Option<String>, FileError> {
    let mut lines = (1..).zip(file.split(b'\n').map(|line| line.map(|bytes| text(&bytes))));
    while let Some((number, line)) = lines.next() {
        let line = line?;
        let line = line.trim_start_matches(BLANKS);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, right_side) = line
            .split_once('=')
            .filter(|(name, _)| !name.is_empty() && !name.ends_with(BLANKS))
            .ok_or(FileError::Syntax(number))?;
        // As in a shell, a blank after the equals sign assigns the empty string.
        let value = if is_blank_or_comment(right_side) {
            String::new()
        } else {
            quoted_value(number, right_side, &mut lines)?
        };
        if name == key {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

/// Whether the `rest` of a line begins with a blank, and has nothing after its blanks except perhaps a comment.
fn is_blank_or_comment(rest: &str) -> bool {
    let trimmed = rest.trim_start_matches(BLANKS);
    rest.starts_with(BLANKS) && (trimmed.is_empty() || trimmed.starts_with('#'))
}

fn text(line: &[u8]) -> String {
    String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line)).into_owned()
}

/// Reads the value that begins with `start` in line `first`, and takes further lines up to the closing quote.
fn quoted_value(
    first: usize,
    start: &str,
    lines: &mut impl Iterator<Item = (usize, io::Result<String>)>,
) -> Result<String, FileError> {
    let opened = start.strip_prefix('\'').ok_or(FileError::Syntax(first))?;
    let mut value = String::new();
    for (number, line) in [(first, Ok(opened.to_owned()))].into_iter().chain(lines) {
        let line = line?;
        let Some((inside, after)) = line.split_once('\'') else {
            value.push_str(&line);
            value.push('\n');
            continue;
        };
        if !after.is_empty() && !is_blank_or_comment(after) {
            return Err(FileError::Syntax(number));
        }
        return Ok(value + inside);
    }
    Err(FileError::UnclosedQuote(first))
}

#[cfg(test)]
mod tests {
    use super::*;

    // The expected results are those of `ParseEnv` in kubelet 1.38.0.
    #[test]
    fn env_files_are_read_as_the_kubelet_reads_them() {
        let cases = [
            ("K='v'", Ok(Some("v"))),
            ("# note\n\n \tK='a $b \\n' # note\r\n", Ok(Some("a $b \\n"))),
            ("A='x\nK=1'\nK='one\r\ntwo'", Ok(Some("one\ntwo"))),
            ("K='first'\nK='second'\nbroken", Ok(Some("first"))),
            ("K=''", Ok(Some(""))),
            ("K= \nK='w'", Ok(Some(""))),
            ("K= # note", Ok(Some(""))),
            ("K= 'v'\nK='w'", Err(())),
            ("K='v'# note", Err(())),
            ("export K='v'", Ok(None)),
            ("K=v", Err(())),
            ("K=", Err(())),
            ("K=\"v\"", Err(())),
            ("K ='v'", Err(())),
            ("K='v'w", Err(())),
            ("K='v", Err(())),
            ("broken\nK='v'", Err(())),
        ];
        for (file, expected) in cases {
            let found = find_value(file.as_bytes(), "K");
            let found = found.as_ref().map(Option::as_deref).map_err(drop);
            assert_eq!(found, expected, "{file:?}");
        }
    }
}
