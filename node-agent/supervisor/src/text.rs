//! Reads text that a container can influence. The names of processes, files, mounts and interfaces may hold any byte,
//! and one such name must not hide the rest of a file.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The content of a file, with U+FFFD for what is not UTF-8.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// As [`read`], from an open file.
pub fn read_from(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
