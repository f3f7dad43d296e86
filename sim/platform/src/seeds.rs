//! Runs the seeds of a simulation: a few among the tests, any number by hand, or one again by its number.
//!
//! Each run has its own process and thread, because tokio numbers runtimes per process and the simulated clock and
//! randomness are per thread. `CORTEN_SIM_SEED` runs one seed; `CORTEN_SIM_SEEDS` runs that many from `CORTEN_SIM_FROM`
//! on; `CORTEN_SIM_LOG` is the log file of a run. Invariant: the seed is a run's only input.

#![expect(clippy::print_stdout, reason = "the output of a test")]

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use parking_lot::Mutex;

use crate::os;

/// A run takes less than a CPU minute. One that exceeds this limit spins without letting the clock advance.
const LIMIT: Duration = Duration::from_secs(600);
/// Lines of the log that are shown of a run that failed.
const SHOWN: usize = 60;
/// The futures of a debug build are large.
const STACK_BYTES: usize = 64 << 20;

/// What has happened in this process's run, in order. It follows from the seed alone, and is kept if the run panics or spins.
pub static LOG: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// How a run ended.
pub struct Outcome {
    /// The first violation of an invariant.
    pub verdict: Result<(), String>,
    /// Figures of the run, for one line.
    pub summary: String,
}

/// A simulation in the calling test binary.
pub struct Simulation {
    /// Its `SUITE` for `make sim`.
    pub suite: &'static str,
    /// The full name of the ignored test that calls [`run_here`].
    pub test: &'static str,
}

/// Runs the seed in `CORTEN_SIM_SEED` on a simulation thread, with a directory of its own. Panics on a violation.
pub fn run_here(run: fn(u64, &Path) -> Outcome) {
    let seed = number("CORTEN_SIM_SEED").expect("which one");
    // In memory if possible: a real fsync only costs time here.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let dir = dir.expect("a temporary directory");
    let (path, began) = (dir.path().to_owned(), std::time::Instant::now());
    let thread = std::thread::Builder::new().name(format!("seed {seed}"));
    let (sender, ended) = mpsc::sync_channel(1);
    let running = thread.stack_size(STACK_BYTES).spawn(move || {
        os::enter(seed);
        sender.send(run(seed, &path))
    });
    running.expect("a thread");
    let outcome = ended.recv_timeout(LIMIT).unwrap_or_else(|error| Outcome {
        verdict: Err(match error {
            RecvTimeoutError::Timeout => "the run does not end".to_owned(),
            RecvTimeoutError::Disconnected => "the run has panicked".to_owned(),
        }),
        summary: "aborted".to_owned(),
    });
    if let Some(file) = std::env::var_os("CORTEN_SIM_LOG") {
        let log = LOG.lock().join("\n");
        let log = log.replace(&*dir.path().to_string_lossy(), "");
        std::fs::write(file, log).expect("the log is written");
    }
    let (summary, seconds) = (outcome.summary, began.elapsed().as_secs_f64());
    println!(
        "\nseed {seed}: {summary}, {seconds:.1} s: {:?}",
        outcome.verdict
    );
    assert_eq!(outcome.verdict, Ok(()), "seed {seed}");
}

fn number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok().filter(|value| !value.is_empty())?;
    Some(value.parse().expect("a number"))
}

impl Simulation {
    /// Runs the seeds that the environment asks for. By default they are new ones each time, so that runs add up.
    pub fn run_requested(&self) {
        if let Some(seed) = number("CORTEN_SIM_SEED") {
            return self.run(seed, 1);
        }
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed();
        let from = number("CORTEN_SIM_FROM").unwrap_or_else(|| now.expect("after 1970").as_secs());
        self.run(from, number("CORTEN_SIM_SEEDS").unwrap_or(u64::MAX));
    }

    /// Runs `count` seeds on all cores, and panics at the first that fails.
    pub fn run(&self, from: u64, count: u64) {
        let next = AtomicU64::new(from);
        let end = from.saturating_add(count);
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let worker = || {
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= end {
                    return None;
                }
                let log =
                    std::env::temp_dir().join(format!("corten-sim-{}-{seed}.log", self.suite));
                match self.run_apart(seed, &log) {
                    Ok(summary) => {
                        println!("{summary}");
                        // The seed reproduces the log.
                        let _ = std::fs::remove_file(log);
                    }
                    Err(why) => {
                        next.store(end, Ordering::Relaxed);
                        return Some(why);
                    }
                }
            }
        };
        let failed = std::thread::scope(|scope| {
            let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
            let ended = workers.into_iter().map(|worker| worker.join());
            ended
                .filter_map(|failed| failed.expect("no panic"))
                .collect::<Vec<_>>()
        });
        assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    }

    /// Runs one seed twice, and panics unless it holds and both logs are the same and have at least `lines_min` lines.
    pub fn replay(&self, seed: u64, lines_min: usize) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let run = |name: &str| {
            let path = dir.path().join(name);
            if let Err(why) = self.run_apart(seed, &path) {
                panic!("{why}");
            }
            std::fs::read_to_string(path).expect("a log")
        };
        let logs = std::thread::scope(|scope| {
            let runs = ["first", "second"].map(|name| scope.spawn(move || run(name)));
            runs.map(|run| run.join().expect("no panic"))
        });
        let [first, second] = logs.each_ref().map(|log| log.lines().collect::<Vec<_>>());
        let differs = first.iter().zip(&second).position(|(a, b)| a != b);
        if let Some(at) = differs {
            let from = at.saturating_sub(5);
            let (first, second) = (&first[from..=at], &second[from..=at]);
            panic!("line {at} differs:\n{first:#?}\n{second:#?}");
        }
        assert!(first.len() >= lines_min && first.len() == second.len());
    }

    /// Runs one seed in a process of its own; returns the summary, or what went wrong.
    fn run_apart(&self, seed: u64, log: &Path) -> Result<String, String> {
        let own = std::env::current_exe().expect("a path");
        let child = Command::new(own)
            .args([self.test, "--exact", "--ignored"])
            .args(["--nocapture", "--test-threads=1"])
            .env("CORTEN_SIM_SEED", seed.to_string())
            .env("CORTEN_SIM_LOG", log)
            .output()
            .expect("the test binary runs again");
        let output = String::from_utf8_lossy(&child.stdout).into_owned();
        let summary = output.lines().find(|line| line.starts_with("seed "));
        if let Some(summary) = summary.filter(|_| child.status.success()) {
            return Ok(summary.to_owned());
        }
        let tail = std::fs::read_to_string(log).unwrap_or_default();
        let lines: Vec<&str> = tail.lines().collect();
        let tail = lines[lines.len().saturating_sub(SHOWN)..].join("\n");
        Err(format!(
            "{tail}\n{}\n{output}\nlog: {}\nagain: make sim SUITE={} SEED={seed}",
            String::from_utf8_lossy(&child.stderr),
            log.display(),
            self.suite
        ))
    }
}
