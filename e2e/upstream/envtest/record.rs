//! The table of the suites' results in `docs/record`, in which the run of a project replaces that project's row.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::time::Duration;

use anyhow::Result;

use super::run::Outcome;

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/record/envtest-suites.md"
);
const HEADER: &str = "\
# Results of envtest suites

The suite `envtest` writes this page. [The record of test clusters](test-clusters.md#go-suites) explains it. Each pair of numbers has
upstream's first, and Corten's second. The times leave out a package that does not start on Corten.

| project | version | packages | tests | passed | seconds | CPU seconds | Corten's build | highest load | date |
|---|---|---|---|---|---|---|---|---|---|
";

/// The sums of one side over the packages of a project.
#[derive(Default)]
struct Totals {
    passed: usize,
    elapsed: Duration,
    cpu: Duration,
}

impl Totals {
    fn add_times(&mut self, outcome: &Outcome) {
        self.elapsed += outcome.elapsed;
        self.cpu += outcome.cpu;
    }
}

#[derive(Default)]
pub(super) struct Row {
    project: String,
    version: String,
    /// Cargo's profile directory, such as `debug` or `release`.
    build: String,
    packages: usize,
    /// The number of tests on upstream, including the skipped ones.
    tests: usize,
    upstream: Totals,
    corten: Totals,
    load_max: f64,
}

impl Row {
    pub(super) fn new(project: &str, version: &str, build: &str) -> Self {
        Self {
            project: project.to_owned(),
            version: version.to_owned(),
            build: build.to_owned(),
            ..Self::default()
        }
    }

    /// Adds the results of one package. `load` is the machine's load average at its end.
    pub(super) fn add(&mut self, upstream: &Outcome, corten: &Outcome, load: f64) {
        self.packages += 1;
        self.tests += upstream.tests.len();
        self.upstream.passed += upstream.passed();
        self.corten.passed += corten.passed();
        // A package that does not start on Corten would make Corten look faster.
        if corten.passed() > 0 {
            self.upstream.add_times(upstream);
            self.corten.add_times(corten);
        }
        self.load_max = self.load_max.max(load);
    }

    /// Writes this row into the page. The page is locked, because several projects can run at once.
    pub(super) fn save(&self) -> Result<()> {
        let mut options = File::options();
        let mut file = options.read(true).write(true).create(true).open(PAGE)?;
        file.lock()?;
        let mut old = String::new();
        file.read_to_string(&mut old)?;
        let own_start = format!("| {} |", self.project);
        let old_rows = old
            .lines()
            .skip_while(|line| !line.starts_with("|---"))
            .skip(1);
        let others = old_rows.filter(|row| !row.starts_with(&own_start));
        let mut rows: BTreeSet<String> = others.map(str::to_owned).collect();
        rows.insert(self.to_string());
        file.set_len(0)?;
        file.rewind()?;
        writeln!(file, "{HEADER}{}", Vec::from_iter(rows).join("\n"))?;
        Ok(())
    }
}

impl fmt::Display for Row {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let theirs = &self.upstream;
        let ours = &self.corten;
        let cells = [
            self.project.clone(),
            self.version.clone(),
            self.packages.to_string(),
            self.tests.to_string(),
            format!("{}; {}", theirs.passed, ours.passed),
            format!("{}; {}", theirs.elapsed.as_secs(), ours.elapsed.as_secs()),
            format!("{}; {}", theirs.cpu.as_secs(), ours.cpu.as_secs()),
            self.build.clone(),
            format!("{:.1}", self.load_max),
            jiff::Timestamp::now().strftime("%F").to_string(),
        ];
        write!(out, "| {} |", cells.join(" | "))
    }
}
