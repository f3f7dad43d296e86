//! The output of commands: the flag `-o json`, and aligned tables.
//!
//! Invariant: a command's text and its JSON are made from the same value, and neither has control characters, because
//! other hosts write some of what is printed.

use std::io::Write;

use anyhow::Result;
use corten_why::printable;
use serde::Serialize;

/// The flag `-o` of a command that prints a table. Add it to a command with `#[command(flatten)]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::Args)]
pub(super) struct Output {
    /// The output format.
    #[arg(
        id = "output",
        short,
        long,
        value_name = "FORMAT",
        value_enum,
        default_value_t
    )]
    format: Format,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    #[default]
    Text,
    Json,
}

impl Output {
    /// Whether the user asked for JSON. Standard output must then hold nothing but one JSON document.
    pub(super) fn is_json(self) -> bool {
        self.format == Format::Json
    }

    /// Prints `value` as JSON, or else the text that `text` makes of it. That text ends with a line break.
    ///
    /// The JSON's keys are in camel case, its times follow RFC 3339, and its sizes are numbers of bytes.
    pub(super) fn print<T: Serialize + ?Sized>(
        self,
        value: &T,
        text: impl FnOnce(&T) -> String,
    ) -> Result<()> {
        match self.format {
            Format::Text => print!("{}", text(value)),
            Format::Json => print!("{}", json(value)?),
        }
        Ok(())
    }

    /// Prints `rows` as a JSON array, or else as a table in which `cells` makes one line of each row.
    pub(super) fn print_table<T: Serialize, const N: usize>(
        self,
        rows: &[T],
        header: [&str; N],
        cells: impl Fn(&T) -> [String; N],
    ) -> Result<()> {
        self.print(rows, |rows| table(header, rows.iter().map(cells)))
    }
}

/// Aligns `rows` in columns below `header`. An empty cell is shown as `-`, except in the last column.
pub(super) fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut lines = vec![header.map(str::to_owned)];
    lines.extend(rows.into_iter().map(|row| row.map(|cell| printable(&cell))));
    let widths: [usize; N] = std::array::from_fn(|column| {
        let lengths = lines.iter().map(|line| line[column].chars().count());
        lengths.max().unwrap_or_default()
    });
    let mut text = String::new();
    for cells in &lines {
        let mut line = String::new();
        for (column, (cell, width)) in cells.iter().zip(widths).enumerate() {
            let is_gap = cell.is_empty() && column + 1 < N;
            let cell = if is_gap { "-" } else { cell };
            line.push_str(&format!("{cell:<width$}  "));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Writes `bytes` to standard output. Ends the process quietly if the reader has gone, as `print!` does here.
pub(super) fn write_bytes(bytes: &[u8]) -> std::io::Result<()> {
    let mut stdout = std::io::stdout();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            std::process::exit(cortenctl::CLOSED_PIPE)
        }
        written => written,
    }
}

fn json<T: Serialize + ?Sized>(value: &T) -> Result<String> {
    let text = serde_json::to_string_pretty(value)?;
    Ok(text.lines().map(|line| printable(line) + "\n").collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_a_word_in_each_column_and_no_control_characters() {
        let rows = [["a-long-name", "", ""], ["b", "x\ny", "last"]];
        assert_eq!(
            table(
                ["NAME", "STATE", "NOTE"],
                rows.map(|row| row.map(str::to_owned))
            ),
            "NAME         STATE     NOTE\na-long-name  -\nb            x\\u000ay  last\n"
        );
    }
}
