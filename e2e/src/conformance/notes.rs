//! The hand-written lists of `e2e/conformance`: which tests a lab does not run, and why a test fails.
//!
//! Each line of a list has a substring of test names, a tab, and a reason. The first line that matches a test's name
//! applies.

use std::path::Path;

use anyhow::{Context, Result};

/// The file that lists the upstream tests that are never run, each with a reason.
pub(super) const EXCLUDED: &str = "e2e/conformance/excluded.tsv";
/// The file that says, for failing upstream tests, what Corten or the lab lacks for them to pass.
pub(super) const MISSING: &str = "e2e/conformance/missing.tsv";
/// The file that says why conformance tests fail on a rootless cluster.
pub(super) const ROOTLESS_MISSING: &str = "e2e/conformance/rootless-missing.tsv";

/// A list of reasons why upstream tests are excluded or fail, as pairs of a substring of test names and a reason.
#[derive(Debug, Default)]
pub(super) struct Notes(Vec<(String, String)>);

impl Notes {
    /// Reads `file`, a path in the repository at `project`.
    pub(super) fn read(project: &Path, file: &'static str) -> Result<Self> {
        let text = std::fs::read_to_string(project.join(file)).context(file)?;
        Ok(Self::parse(&text))
    }

    pub(super) fn parse(text: &str) -> Self {
        let lines = text.lines().filter_map(|line| line.split_once('\t'));
        Self(
            lines
                .map(|(part, reason)| (part.to_owned(), reason.to_owned()))
                .collect(),
        )
    }

    /// The first reason in the list that matches the test with this full name.
    pub(super) fn reason(&self, test: &str) -> Option<&str> {
        let found = self.0.iter().find(|(part, _)| test.contains(part));
        found.map(|(_, reason)| reason.as_str())
    }
}
