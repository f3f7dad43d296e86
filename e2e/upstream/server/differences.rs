//! Matches the differences between Corten's API server and upstream's against a list of accepted ones in `known/`.
//!
//! Invariant: a new difference fails the test, and so does a known one that no longer occurs.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

/// Maximum number of new differences to print.
const SHOWN: usize = 3000;

pub(crate) struct Differences {
    patterns: Vec<&'static str>,
    matched: BTreeSet<&'static str>,
    new: Vec<String>,
}

impl Differences {
    pub(crate) fn read(file: &'static str) -> Self {
        let patterns = file.lines().filter_map(|line| line.split_once('\t'));
        Self {
            patterns: patterns.map(|(pattern, _)| pattern).collect(),
            matched: BTreeSet::new(),
            new: Vec::new(),
        }
    }

    /// Adds the differences listed in `file` to the accepted ones. Accepted differences normally must occur for the
    /// test to pass, but those from `file` are optional.
    pub(crate) fn allowing(mut self, file: &'static str) -> Self {
        let allowed = Self::read(file).patterns;
        self.matched.extend(&allowed);
        self.patterns.extend(allowed);
        self
    }

    /// Keeps only the accepted differences that start with `prefix`, for a file that several tests share.
    pub(crate) fn starting_with(mut self, prefix: &str) -> Self {
        self.patterns.retain(|pattern| pattern.starts_with(prefix));
        self.matched.retain(|pattern| pattern.starts_with(prefix));
        self
    }

    pub(crate) fn record(&mut self, difference: String) {
        match self
            .patterns
            .iter()
            .find(|pattern| difference.contains(**pattern))
        {
            Some(pattern) => drop(self.matched.insert(pattern)),
            None => self.new.push(difference),
        }
    }

    /// Prints the new differences. Fails if there are any, or if a known one did not occur.
    pub(crate) fn verify(self, compared: &str) -> Result<()> {
        for difference in self.new.iter().take(SHOWN) {
            eprintln!("{difference}");
        }
        let gone: Vec<_> = self
            .patterns
            .iter()
            .filter(|pattern| !self.matched.contains(*pattern))
            .collect();
        eprintln!(
            "{compared}: {} new differences, besides {} known ones",
            self.new.len(),
            self.matched.len()
        );
        for pattern in &gone {
            eprintln!("no longer occurs: {pattern}");
        }
        ensure!(self.new.is_empty(), "{compared}: new differences");
        ensure!(
            gone.is_empty(),
            "{compared}: known differences that no longer occur: {gone:?}"
        );
        Ok(())
    }
}
