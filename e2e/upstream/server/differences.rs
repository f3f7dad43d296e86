//! What is known to differ between the servers, and what is not.
//!
//! A file of known differences has lines of a part that what is said of them has in common, a tab, and why. Invariant: a
//! difference that nobody knows, and a known one that is gone, both fail.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::report::say;

/// Of those that nobody knows, as many are shown.
const SHOWN: usize = 300;

pub(crate) struct Known {
    parts: Vec<&'static str>,
    met: BTreeSet<&'static str>,
    new: Vec<String>,
}

impl Known {
    pub(crate) fn read(file: &'static str) -> Self {
        let parts = file.lines().filter_map(|line| line.split_once('\t'));
        Self {
            parts: parts.map(|(part, _)| part).collect(),
            met: BTreeSet::new(),
            new: Vec::new(),
        }
    }

    pub(crate) fn note(&mut self, difference: String) {
        match self.parts.iter().find(|part| difference.contains(**part)) {
            Some(part) => drop(self.met.insert(part)),
            None => self.new.push(difference),
        }
    }

    /// Shows the new ones; fails when there are any, or when known ones are gone.
    pub(crate) fn judge(self, compared: &str) -> Result<()> {
        for difference in self.new.iter().take(SHOWN) {
            say(difference);
        }
        let gone: Vec<_> = self
            .parts
            .iter()
            .filter(|part| !self.met.contains(*part))
            .collect();
        say(&format!(
            "{compared}: {} new differences, besides {} known ones",
            self.new.len(),
            self.met.len()
        ));
        ensure!(
            self.new.is_empty(),
            "{compared} differ otherwise than is known"
        );
        ensure!(
            gone.is_empty(),
            "{compared}: these are known to differ and do not: {gone:?}"
        );
        Ok(())
    }
}
