//! Runs one package's test program on one side.
//!
//! Invariant: both sides get the same program, arguments and environment, except for `KUBEBUILDER_ASSETS`. Neither runs
//! as root.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fmt};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::results::{self, Tests, Verdict};

/// The user and group ID of `nobody`, who runs the suites if this test runs as root.
const NOBODY: u32 = 65534;
/// The unit of the CPU times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy)]
pub(super) enum Side {
    Upstream,
    Corten,
}

impl Side {
    fn name(self) -> &'static str {
        match self {
            Self::Upstream => "upstream",
            Self::Corten => "corten",
        }
    }
}

pub(super) struct Package {
    /// The package's directory in its module.
    pub(super) path: &'static str,
    pub(super) uses_ginkgo: bool,
}

/// The results of one package on one side.
pub(super) struct Outcome {
    pub(super) tests: Tests,
    pub(super) elapsed: Duration,
    /// The CPU time of the test program, and of the servers that it has started and stopped.
    pub(super) cpu: Duration,
}

impl Outcome {
    pub(super) fn passed(&self) -> usize {
        let verdicts = self.tests.values();
        verdicts
            .filter(|verdict| **verdict == Verdict::Passed)
            .count()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "passes {} of {} in {:.1?} with {:.1?} of CPU time",
            self.passed(),
            self.tests.len(),
            self.elapsed,
            self.cpu
        )
    }
}

/// A temporary copy of a project's sources and test programs, with the assets of both sides.
pub(super) struct Project {
    pub(super) version: String,
    directory: TempDir,
    logs: PathBuf,
    is_root: bool,
}

impl Project {
    /// Copies all that the suites need out of the cache, which `nobody` may be unable to read.
    pub(super) fn prepare(name: &str, cortenctl: &Path, logs: &Path) -> Result<Self> {
        let cache = PathBuf::from(env::var_os("CORTEN_CACHE").context("CORTEN_CACHE is not set")?);
        let installed = cache.join("envtest").join(name);
        let version = fs::read_to_string(installed.join(".version"))
            .with_context(|| format!("run xtask/setup/envtest.sh {name}"))?;
        let project = Self {
            version: version.trim().to_owned(),
            directory: tempfile::tempdir()?,
            logs: logs.to_owned(),
            is_root: fs::metadata("/proc/self")?.uid() == 0,
        };
        let root = project.directory.path();
        let upstream = project.assets(Side::Upstream);
        fs::create_dir(&upstream)?;
        let copy = |from: &Path, to: PathBuf| {
            fs::copy(from, to).with_context(|| format!("cannot copy {}", from.display()))
        };
        copy(&cache.join("bin/etcd-3.6"), upstream.join("etcd"))?;
        for tool in ["kube-apiserver", "kubectl"] {
            copy(&cache.join("bin").join(tool), upstream.join(tool))?;
        }
        copy(cortenctl, root.join("cortenctl"))?;
        succeed(
            Command::new("cp")
                .arg("-a")
                .arg(installed)
                .arg(root.join("module")),
        )?;
        if project.is_root {
            succeed(
                Command::new("chown")
                    .args(["-hR", &format!("{NOBODY}:{NOBODY}")])
                    .arg(root),
            )?;
        }
        let mut assets = project.command(&root.join("cortenctl"));
        assets
            .args(["test", "assets", "--dir"])
            .arg(project.assets(Side::Corten));
        succeed(assets.env("PATH", upstream))?;
        Ok(project)
    }

    pub(super) fn run(&self, package: &Package, side: Side) -> Result<Outcome> {
        let root = self.directory.path();
        let sources = root.join("module").join(package.path);
        let log_name = format!("{}-{}.log", side.name(), package.path.replace('/', "-"));
        let log_path = self.logs.join(log_name);
        let log = File::create(&log_path)?;
        let report = root.join("ginkgo.json");
        let mut command = self.command(&sources.join("suite.test"));
        command
            .current_dir(&sources)
            .args(["-test.v=test2json", "-test.timeout=20m"])
            .env("KUBEBUILDER_ASSETS", self.assets(side))
            // On a busy machine, upstream needs more than envtest's default of 20 seconds to start.
            .env("KUBEBUILDER_CONTROLPLANE_START_TIMEOUT", "3m")
            // Karpenter skips the tests that are too new for this version.
            .env("K8S_VERSION", "1.38.x")
            // With this variable, Cluster API asks the API server for an audit log, as it does in its own CI.
            .env("ARTIFACTS", root.join("artifacts"))
            .stdout(log.try_clone()?)
            .stderr(log);
        if package.uses_ginkgo {
            command.args(["-ginkgo.seed=1", "-ginkgo.no-color", "-ginkgo.json-report"]);
            command.arg(&report);
        }

        let cpu_before = cpu_time_of_children()?;
        let began = Instant::now();
        let status = command.status().with_context(|| format!("{command:?}"))?;
        let elapsed = began.elapsed();
        let cpu = cpu_time_of_children()?.saturating_sub(cpu_before);
        kill_programs_in(&self.assets(Side::Upstream))?;

        let mut tests = results::of_go(&String::from_utf8_lossy(&fs::read(&log_path)?));
        if report.exists() {
            tests.extend(results::of_ginkgo(&fs::read(&report)?)?);
            fs::remove_file(&report)?;
        }
        if !status.success() && !tests.values().any(|verdict| *verdict == Verdict::Failed) {
            tests.insert("the program's exit status".to_owned(), Verdict::Failed);
        }
        Ok(Outcome {
            tests,
            elapsed,
            cpu,
        })
    }

    fn assets(&self, side: Side) -> PathBuf {
        self.directory.path().join(side.name())
    }

    /// Prepares `program` to run as an ordinary user, with the project's directory as its home and for its temporary files.
    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", self.directory.path())
            .env("TMPDIR", self.directory.path())
            .current_dir(self.directory.path())
            .stdin(Stdio::null());
        if self.is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

fn succeed(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {errors}");
    Ok(())
}

/// The CPU time of the descendants of this process that have ended. nextest gives each test a process of its own.
fn cpu_time_of_children() -> Result<Duration> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let (_, after_name) = stat.rsplit_once(") ").context("/proc/self/stat")?;
    // The fields 16 and 17 are `cutime` and `cstime`, and the first one after the name is field 3.
    let times = after_name.split(' ').skip(13).take(2);
    let ticks = times.map(str::parse::<u32>).sum::<Result<u32, _>>()?;
    Ok(TICK * ticks)
}

/// Kills the processes whose program is in `directory`. Upstream's servers outlive a suite that does not stop them.
fn kill_programs_in(directory: &Path) -> Result<()> {
    for process in fs::read_dir("/proc")?.flatten() {
        let program = fs::read_link(process.path().join("exe"));
        if program.is_ok_and(|program| program.starts_with(directory)) {
            // This fails if the process has ended in the meantime.
            Command::new("kill")
                .arg("-KILL")
                .arg(process.file_name())
                .output()?;
        }
    }
    Ok(())
}
