//! Runs upstream's conformance suite with its own runner, against a lab or a rootless cluster, and a registry of the
//! suite's images.
//!
//! Invariant: every recorded result comes from the runner; a test that did not run is never recorded as passed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use corten::cluster::Stack;
use corten::cluster::roles::Role;
use corten::dev::lab::Shape;

use crate::cilium;
use crate::cluster::{Cluster, step};

mod hosts;
mod images;
mod nat;
mod notes;
mod pages;
mod record;
mod report;
mod rootless;
mod rootless_record;

use notes::{EXCLUDED, Notes};
use record::Record;
use report::Outcome;
use rootless::RootlessCluster;
use rootless_record::{Conditions, RootlessRecord};

/// The label in the names of those upstream tests that expect a cluster with the snapshot controller.
const SNAPSHOT_LABEL: &str = "[Feature:VolumeSnapshotDataSource]";
/// In the name of the test that expects the cluster to keep 100 finished pods.
const POD_GC_LABEL: &str = "[Feature:PodGarbageCollector]";

/// The content type that the suite's clients send and accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Content {
    /// Protobuf where the kind has it, as client-go does by default.
    Protobuf,
    /// JSON only.
    Json,
}

impl Content {
    /// All content types, in the order of their columns in the table of results.
    const ALL: [Self; 2] = [Self::Protobuf, Self::Json];

    fn media_type(self) -> &'static str {
        match self {
            Content::Protobuf => "application/vnd.kubernetes.protobuf",
            Content::Json => "application/json",
        }
    }
}

/// Runs upstream's Kubernetes e2e suite, unmodified, against a lab of real processes, and keeps the results.
#[derive(Debug, clap::Parser)]
pub struct Options {
    /// The directory with e2e.test, ginkgo, kubectl and the programs of the test images.
    #[arg(long)]
    programs: PathBuf,
    /// The repository root, where the results are recorded.
    #[arg(long)]
    project: PathBuf,
    /// A Ginkgo label filter, such as `Feature:NetworkPolicy && !Slow`; empty for all tests.
    #[arg(long, default_value = "Conformance")]
    labels: String,
    /// Run only tests whose names match this regular expression. Empty matches all tests.
    #[arg(long, default_value = "")]
    focus: String,
    /// Skip tests whose names match this regular expression.
    #[arg(long, default_value = "")]
    skip: String,
    /// Run only tests that have failed or have not run, according to the recorded results.
    #[arg(long)]
    resume: bool,
    /// The content type of the suite's clients.
    #[arg(long, value_enum, default_value_t = Content::Protobuf)]
    content: Content,
    /// Number of tests to run in parallel.
    #[arg(long, default_value_t = 4)]
    procs: u8,
    /// Test a cluster of `corten up --rootless` instead of a lab. Only conformance tests are recorded, on a page of
    /// their own.
    #[arg(long, conflicts_with_all = ["members", "nodes", "ip_family", "zones"])]
    rootless: bool,
    /// Test a lab whose only worker is behind NAT. Without `--focus`, only the tests of logs, exec, port-forward, proxy,
    /// webhooks and aggregation run. The results are printed, and not recorded.
    #[arg(long, conflicts_with_all = ["rootless", "members", "nodes", "zones", "resume"])]
    nat: bool,
    /// Test a lab whose pod network is Cilium's. The results are printed, and not recorded.
    #[arg(long, value_enum, conflicts_with_all = ["rootless", "nat", "ip_family", "resume"])]
    cilium: Option<cilium::Mode>,
    /// The number of store members in the lab, each with an API server.
    #[arg(long, default_value_t = 1)]
    members: u8,
    /// The number of nodes in the lab.
    #[arg(long, default_value_t = 2)]
    nodes: u8,
    /// The lab's IP families.
    #[arg(long, value_enum, default_value_t)]
    ip_family: Stack,
    /// Spread the nodes over this many zones by labelling them in turn. 0 adds no zone labels.
    #[arg(long, default_value_t = 0)]
    zones: u8,
    /// The lab's name: 1 to 8 lower-case letters and digits. Runs with different names can coexist.
    #[arg(long, default_value = "suite")]
    lab: String,
    /// The time limit for the parallel tests, and again for the serial tests, such as `10m`. Tests that the limit
    /// interrupts count as failed.
    #[arg(long, default_value = "12h")]
    timeout: String,
    /// Print the names of the selected tests; run nothing.
    #[arg(long)]
    list: bool,
    /// Regenerate the conformance pages in `docs` from the recorded results, as after a merge. Run no tests.
    #[arg(long)]
    render: bool,
    /// Do not record the results.
    #[arg(long)]
    look: bool,
}

impl Options {
    /// The name of this run's directories.
    fn run_name(&self) -> String {
        let suffix = if self.rootless { "-rootless" } else { "" };
        format!("{}{suffix}", self.lab)
    }
}

/// The cluster under test, as the suite's runner needs to know it.
struct Target<'a> {
    /// Builds a command that runs a program in a network from which the cluster's API can be reached.
    beside: Box<dyn Fn(&str) -> Command + 'a>,
    kubeconfig: PathBuf,
    /// The runner's home directory, in which kubectl keeps its cache.
    home: &'a Path,
    nodes: u8,
}

/// One of the two groups in which the tests of upstream's suite are run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    /// Tests that can run beside each other.
    Parallel,
    /// Tests that want the cluster for themselves.
    Serial,
}

impl Part {
    /// Whether the test with this full name belongs to this part of the suite. A test's name includes its labels, such
    /// as `[Serial]`.
    fn contains(self, test: &str) -> bool {
        test.contains("[Serial]") == (self == Part::Serial)
    }

    fn name(self) -> &'static str {
        match self {
            Part::Parallel => "parallel",
            Part::Serial => "serial",
        }
    }
}

/// Names of the suite's tests.
#[derive(Debug, Default)]
struct Tests {
    /// The names of all tests that the suite has.
    all: BTreeSet<String>,
    /// The tests that this run is for, by name, each with its [`Outcome::exact_name`].
    selected: BTreeMap<String, String>,
}

/// Runs the selected tests and records their results.
pub fn run(options: &Options) -> Result<()> {
    let project = &options.project;
    if options.render {
        RootlessRecord::read(project)?.write_page(project)?;
        return pages::write(project, &Record::read(project)?);
    }
    ensure!(
        !options.rootless || options.content == Content::Protobuf || options.look,
        "the record of a rootless cluster has only runs with protobuf: add LOOK=1"
    );
    let commit = record::commit(project)?;
    let tests = select(options)?;
    ensure!(
        !tests.selected.is_empty(),
        "no test matches the labels, the focus and the skip"
    );
    step(&format!("{} tests are selected", tests.selected.len()));
    if options.list {
        tests.selected.keys().for_each(|name| step(name));
        return Ok(());
    }
    if options.rootless {
        run_rootless(options, &commit, &tests)
    } else {
        run_in_lab(options, &commit, &tests)
    }
}

fn run_rootless(options: &Options, commit: &str, tests: &Tests) -> Result<()> {
    let log = tempdir(options, "cluster")?.join("log");
    let cluster = RootlessCluster::start(&options.run_name(), &options.programs, &log)?;
    let conditions = Conditions {
        commit,
        has_limits: cluster.has_limits,
    };
    run_parts(options, &cluster.target(), tests, |outcomes| {
        RootlessRecord::save(&options.project, &tests.all, outcomes, conditions)
    })?;
    cluster.stop()
}

fn run_in_lab(options: &Options, commit: &str, tests: &Tests) -> Result<()> {
    let shape = Shape {
        members: options.members,
        nodes: options.nodes,
        segments: 1,
    };
    let shape = if options.nat { nat::SHAPE } else { shape };
    let cluster = Cluster::prepare_stack(&options.lab, shape, options.ip_family)?;
    if options.nat {
        cluster.lab().masquerade(nat::WORKER)?;
    }
    let mut more_mounts = "";
    if let Some(mode) = options.cilium {
        cilium::configure(&cluster, mode)?;
        more_mounts = cilium::MOUNTS;
    }
    let _namespaces = hosts::prepare(cluster.lab(), more_mounts)?;
    let mirror = cluster.registry().url();
    cluster.lab().add_registry(images::UPSTREAM, &mirror)?;
    images::push(&options.programs, cluster.dir(), |recipe, tag| {
        cluster.push(recipe, tag)
    })?;
    let is_selected = |label| tests.selected.keys().any(|name| name.contains(label));
    if is_selected(POD_GC_LABEL) {
        let lab = cluster.lab();
        for host in &lab.plan().hosts {
            let setting = "terminated_pod_gc_threshold = 100";
            lab.override_setting(&host.name, Role::Controllers, setting)?;
        }
    }
    let cluster = cluster.run()?;
    if let Some(mode) = options.cilium {
        cilium::install(&cluster, mode)?;
    }
    configure(&cluster, options)?;
    if is_selected(SNAPSHOT_LABEL) {
        crate::snapshots::install_controller(&cluster, &options.programs)?;
    }
    let target = Target {
        beside: Box::new(|program| cluster.lab().beside(program)),
        kubeconfig: cluster.lab().kubeconfig(),
        home: cluster.dir(),
        nodes: options.nodes,
    };
    if options.nat {
        nat::taint_server(&cluster)?;
        run_parts(options, &Target { nodes: 1, ..target }, tests, |_| Ok(()))?;
        return nat::check_dials(&cluster);
    }
    run_parts(options, &target, tests, |outcomes| match options.cilium {
        Some(_) => Ok(()),
        None => save(options, commit, tests, outcomes),
    })
}

/// Runs the parallel tests and then the serial ones. Unless the options forbid it, `save` gets the outcomes of each
/// part when that part ends.
fn run_parts(
    options: &Options,
    target: &Target<'_>,
    tests: &Tests,
    save: impl Fn(&[Outcome]) -> Result<()>,
) -> Result<()> {
    for part in [Part::Parallel, Part::Serial] {
        let names = tests.selected.values().map(String::as_str);
        let names: Vec<_> = names.filter(|name| part.contains(name)).collect();
        if names.is_empty() {
            continue;
        }
        let outcomes = run_part(options, target, part, &names)?;
        summarize(&outcomes);
        if !options.look {
            save(&outcomes)?;
        }
        if outcomes.iter().any(|it| it.state == "interrupted") {
            break;
        }
    }
    Ok(())
}

fn summarize(outcomes: &[Outcome]) {
    let count = |state: &str| outcomes.iter().filter(|o| o.state == state).count();
    step(&format!(
        "{} ran: {} passed, {} skipped themselves, {} failed",
        outcomes.len(),
        count("passed"),
        count("skipped"),
        outcomes.len() - count("passed") - count("skipped")
    ));
    for outcome in outcomes.iter().filter(|o| o.state != "passed") {
        step(&format!("{}: {}", outcome.state, outcome.name));
        step(&format!("    {}", outcome.reason));
    }
}

/// Adds the outcomes of testing `commit` to `results.tsv`, and regenerates the two pages in `docs` that show it.
fn save(options: &Options, commit: &str, tests: &Tests, outcomes: &[Outcome]) -> Result<()> {
    let project = &options.project;
    // Lock the results file, because another run of the suite may be saving its results at the same time.
    let lock = std::fs::File::open(project.join(record::RESULTS))?;
    lock.lock()?;
    let mut record = Record::read(project)?;
    record.follow_suite(&tests.all, &Notes::read(project, EXCLUDED)?);
    for outcome in outcomes {
        record.add(commit, outcome, options.content);
    }
    record.write(project)?;
    pages::write(project, &record)
}

/// Returns the suite's tests, and selects those that match the options and are not excluded from running in a lab.
fn select(options: &Options) -> Result<Tests> {
    let excluded = Notes::read(&options.project, EXCLUDED)?;
    let record = Record::read(&options.project)?;
    let rootless_record = RootlessRecord::read(&options.project)?;
    let mut tests = dry_run(options)?;
    tests.selected.retain(|name, _| {
        let is_done = if options.rootless {
            rootless_record.is_done(name)
        } else {
            matches!(record.result(name, options.content), "passed" | "skipped")
        };
        record::exclusion(name, &excluded).is_none() && !(options.resume && is_done)
    });
    Ok(tests)
}

/// Prepares the cluster for upstream's e2e suite. Labels the nodes with zones, and adds a pool of load balancer
/// addresses, because many tests each want a load balancer on the same port.
fn configure(cluster: &Cluster, options: &Options) -> Result<()> {
    let plan = cluster.lab().plan();
    for (host, zone) in plan.hosts.iter().zip((1..=options.zones).cycle()) {
        let label = format!("topology.kubernetes.io/zone=zone-{zone}");
        cluster.kubectl(&["label", "node", &host.name, &label])?;
    }
    let [a, b, c] = plan.subnet;
    let pool = format!("--from-literal=default={a}.{b}.{c}.200-{a}.{b}.{c}.240");
    let create = ["create", "configmap", "load-balancer-pools"];
    cluster.kubectl(&[&create[..], &["-n", "kube-system", &pool]].concat())?;
    // Keep no deleted volumes: all hosts share one disk, which the tests' volumes would fill. The StorageClass is
    // replaced because its parameters are immutable.
    let mut class = cluster.get("storageclass", "local")?;
    class["parameters"]["keepDeleted"] = "0".into();
    cluster.kubectl_with(&["replace", "--force", "-f", "-"], &class.to_string())?;
    Ok(())
}

/// Asks the suite which tests it has, and which of them the options select.
fn dry_run(options: &Options) -> Result<Tests> {
    let dir = tempdir(options, "names")?;
    let report = dir.join("report.json");
    let out = Command::new(options.programs.join("e2e.test"))
        .args(["--ginkgo.dry-run", "--ginkgo.silence-skips"])
        .arg(format!("--ginkgo.label-filter={}", options.labels))
        .args(name_filters(options))
        .arg(driver_flag(options))
        .arg(format!("--ginkgo.json-report={}", report.display()))
        .current_dir(&dir)
        .output()
        .context("e2e.test is missing")?;
    ensure!(
        out.status.success(),
        "e2e.test --ginkgo.dry-run: {}",
        String::from_utf8_lossy(&out.stderr)
    );
    let mut tests = Tests::default();
    for outcome in report::read(&report)? {
        if outcome.ran() {
            tests
                .selected
                .insert(outcome.name.clone(), outcome.exact_name);
        }
        tests.all.insert(outcome.name);
    }
    Ok(tests)
}

/// The Ginkgo flags for the options `--focus` and `--skip`.
fn name_filters(options: &Options) -> Vec<String> {
    let focus = match options.focus.as_str() {
        "" if options.nat => nat::FOCUS,
        given => given,
    };
    [("focus", focus), ("skip", &options.skip)]
        .into_iter()
        .filter(|(_, expression)| !expression.is_empty())
        .map(|(flag, expression)| format!("--ginkgo.{flag}={expression}"))
        .collect()
}

/// The Ginkgo flags that select exactly the tests in `exact_names`, which must be sorted.
///
/// Many names share one regular expression, because Go compiles sorted literal alternatives into a tree. With a flag
/// for each test, matching takes minutes.
fn focus_flags(exact_names: &[&str]) -> Vec<String> {
    /// How many test names go into one `--focus` flag. Linux limits an argument to 128 KiB.
    const NAMES_PER_FLAG: usize = 200;
    let flag = |names: &[&str]| {
        let literals: Vec<_> = names.iter().map(|name| format!(r"\Q{name}\E")).collect();
        format!("--focus=^Kubernetes e2e suite (?:{})$", literals.join("|"))
    };
    exact_names.chunks(NAMES_PER_FLAG).map(flag).collect()
}

fn tempdir(options: &Options, name: &str) -> Result<PathBuf> {
    let run = options.run_name();
    let dir = std::env::temp_dir().join(format!("corten-conformance-{run}-{name}"));
    std::fs::create_dir_all(&dir)?;
    Ok(dir)
}

fn run_part(
    options: &Options,
    target: &Target<'_>,
    part: Part,
    exact_names: &[&str],
) -> Result<Vec<Outcome>> {
    // This directory outlives the cluster, because Ginkgo's log has more detail than the table of results.
    let dir = tempdir(options, part.name())?;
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
        "{} tests; the runner logs to {}",
        part.name(),
        dir.join("log").display()
    ));
    let mut command = (target.beside)("env");
    command
        .arg(search_path(&options.programs))
        .arg(options.programs.join("ginkgo"))
        .args([
            "--no-color",
            "--silence-skips",
            "--keep-going",
            "--randomize-all",
        ])
        .arg(format!("--timeout={}", options.timeout))
        .arg(format!("--procs={procs}"))
        .arg(format!("--output-dir={}", dir.display()))
        .arg("--json-report=report.json")
        .args(focus_flags(exact_names))
        .arg(options.programs.join("e2e.test"))
        .arg("--")
        .args(suite_args(options, target))
        .env("HOME", target.home)
        .current_dir(&dir)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    // Ignore the exit status: the report lists the failed tests.
    command.status().context("ginkgo is missing")?;
    let outcomes = report::read(&report)?;
    Ok(outcomes.into_iter().filter(Outcome::ran).collect())
}

fn suite_args(options: &Options, target: &Target<'_>) -> Vec<String> {
    vec![
        format!("--kubeconfig={}", target.kubeconfig.display()),
        "--provider=local".to_owned(),
        format!("--num-nodes={}", target.nodes),
        driver_flag(options),
        format!("--kube-api-content-type={}", options.content.media_type()),
        format!(
            "--kubectl-path={}",
            options.programs.join("kubectl").display()
        ),
        "--dump-logs-on-failure=false".to_owned(),
        "--disable-log-dump=true".to_owned(),
    ]
}

/// The flag of `e2e.test` that adds upstream's storage tests for the built-in volume driver.
fn driver_flag(options: &Options) -> String {
    let definition = options.project.join("e2e/conformance/local-driver.yaml");
    format!("--storage.testdriver={}", definition.display())
}

/// The `PATH=` assignment for running the suite, with `programs` first, because some tests call kubectl by its name.
fn search_path(programs: &Path) -> String {
    let path = std::env::var("PATH").unwrap_or_default();
    format!("PATH={}:{path}", programs.display())
}
