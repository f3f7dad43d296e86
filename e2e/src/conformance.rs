//! Runs upstream's conformance suite with its own runner, against a lab and a registry of the suite's images.
//!
//! Invariant: every recorded result comes from the runner; a test that did not run is never recorded as passed.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use corten::lab::Shape;

use crate::cluster::{Cluster, step};

pub mod images;
pub mod report;
pub mod table;

use report::Outcome;

/// The content type that the suite's clients send and accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Content {
    /// Protobuf where the kind has it, as client-go does by default.
    Protobuf,
    /// JSON only.
    Json,
}

impl Content {
    /// In the order of the table's columns.
    const ALL: [Self; 2] = [Self::Protobuf, Self::Json];

    fn media_type(self) -> &'static str {
        match self {
            Content::Protobuf => "application/vnd.kubernetes.protobuf",
            Content::Json => "application/json",
        }
    }
}

/// Options of a conformance run.
#[derive(Debug)]
pub struct Options {
    /// Directory of e2e.test, ginkgo, kubectl and the images' programs.
    pub programs: PathBuf,
    /// The repository root.
    pub project: PathBuf,
    /// Regular expression of names; empty for all.
    pub focus: String,
    /// Regular expression of names that are left out; empty for none.
    pub skip: String,
    /// The clients' content type.
    pub content: Content,
    /// Number of tests to run in parallel.
    pub procs: u8,
    /// Store members.
    pub members: u8,
    /// Nodes.
    pub nodes: u8,
    /// Whether the table is written.
    pub keep: bool,
}

/// Which part of the suite.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    /// Tests that can run beside each other.
    Parallel,
    /// Tests that want the cluster for themselves.
    Serial,
}

impl Part {
    fn labels(self) -> &'static str {
        match self {
            Part::Parallel => "Conformance && !Serial",
            Part::Serial => "Conformance && Serial",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Part::Parallel => "parallel",
            Part::Serial => "serial",
        }
    }
}

/// Runs the selected tests and records their results.
pub fn run(options: &Options) -> Result<()> {
    let (all, commit) = (names(options)?, table::commit(&options.project)?);
    step(&format!("the suite has {} conformance tests", all.len()));
    let shape = Shape {
        members: options.members,
        nodes: options.nodes,
        segments: 1,
    };
    let cluster = Cluster::prepare("suite", shape)?;
    images::push(&cluster, &options.programs)?;
    let cluster = cluster.run()?;
    let mut outcomes = Vec::new();
    for part in [Part::Parallel, Part::Serial] {
        outcomes.extend(run_part(options, &cluster, part)?);
    }
    let count = |state: &str| outcomes.iter().filter(|o| o.state == state).count();
    step(&format!(
        "{} ran: {} passed, {} failed",
        outcomes.len(),
        count("passed"),
        outcomes.len() - count("passed")
    ));
    for outcome in outcomes.iter().filter(|o| o.state != "passed") {
        step(&format!("{}: {}", outcome.state, outcome.name));
        step(&format!("    {}", outcome.reason));
    }
    if options.keep {
        table::update(&options.project, &commit, &all, &outcomes, options.content)?;
    }
    Ok(())
}

/// The names of all tests, from the suite itself.
fn names(options: &Options) -> Result<Vec<String>> {
    let dir = tempdir("names")?;
    let report = dir.join("report.json");
    let out = Command::new(options.programs.join("e2e.test"))
        .args([
            "--ginkgo.dry-run",
            "--ginkgo.label-filter=Conformance",
            "--ginkgo.silence-skips",
        ])
        .arg(format!("--ginkgo.json-report={}", report.display()))
        .current_dir(&dir)
        .output()
        .context("e2e.test is missing")?;
    ensure!(
        out.status.success(),
        "e2e.test --ginkgo.dry-run: {}",
        String::from_utf8_lossy(&out.stderr)
    );
    let all = report::read(&report)?.into_iter();
    let chosen = all.filter(|outcome| outcome.state != "skipped");
    Ok(chosen.map(|outcome| outcome.name).collect())
}

fn tempdir(name: &str) -> Result<PathBuf> {
    let dir = std::env::temp_dir().join(format!("corten-conformance-{name}"));
    std::fs::create_dir_all(&dir)?;
    Ok(dir)
}

fn run_part(options: &Options, cluster: &Cluster, part: Part) -> Result<Vec<Outcome>> {
    // This directory outlives the lab, because the log has more detail than the table.
    let dir = tempdir(part.name())?;
    let report = dir.join("report.json");
    if report.exists() {
        std::fs::remove_file(&report)?;
    }
    let log = std::fs::File::create(dir.join("log"))?;
    let procs = if part == Part::Serial {
        1
    } else {
        options.procs
    };
    step(&format!(
        "{} tests; the runner's words go to {}",
        part.name(),
        dir.join("log").display()
    ));
    let mut command = cluster.lab().beside("env");
    command
        .arg(search_path(&options.programs))
        .arg(options.programs.join("ginkgo"))
        .args([
            "--timeout=12h",
            "--no-color",
            "--silence-skips",
            "--keep-going",
        ])
        .arg(format!("--procs={procs}"))
        .arg(format!("--label-filter={}", part.labels()))
        .arg(format!("--output-dir={}", dir.display()))
        .arg("--json-report=report.json");
    for (flag, expression) in [("focus", &options.focus), ("skip", &options.skip)] {
        if !expression.is_empty() {
            command.arg(format!("--{flag}={expression}"));
        }
    }
    command
        .arg(options.programs.join("e2e.test"))
        .arg("--")
        .args(suite_args(options, cluster))
        .env("HOME", cluster.dir())
        .current_dir(&dir)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    // Ignore the exit status: the report lists the failed tests.
    command.status().context("ginkgo is missing")?;
    let outcomes = report::read(&report)?;
    let ran = outcomes.into_iter().filter(|o| o.state != "skipped");
    Ok(ran.collect())
}

fn suite_args(options: &Options, cluster: &Cluster) -> Vec<String> {
    vec![
        format!("--kubeconfig={}", cluster.lab().kubeconfig().display()),
        "--provider=local".to_owned(),
        format!("--kube-api-content-type={}", options.content.media_type()),
        format!(
            "--kubectl-path={}",
            options.programs.join("kubectl").display()
        ),
        "--dump-logs-on-failure=false".to_owned(),
        "--disable-log-dump=true".to_owned(),
    ]
}

/// Tests call kubectl by its name, too.
fn search_path(programs: &Path) -> String {
    let path = std::env::var("PATH").unwrap_or_default();
    format!("PATH={}:{path}", programs.display())
}
