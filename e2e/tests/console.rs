//! `corten console` in Debian's Chromium. `console/drive.py` has the steps, and leaves screenshots beside the test logs.
//! The last step of that script also opens a watch, a log and an exec on the API server, over WebSocket.
//!
//! The long tests use simulated nodes: `console/large.py` has 500 pods and Helm, and `console/k9s.py` has k9s.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{binary, tool};
use corten_e2e::shell::{ROOT, Shell, start};

/// The full path of Debian's Python, because that is the one with Debian's Selenium package.
const PYTHON: &str = "/usr/bin/python3";

fn screenshots() -> Result<PathBuf> {
    Ok(binary()?.with_file_name("test-logs").join("screenshots"))
}

/// Runs a script of `console/` on a cluster of `corten test` with six simulated nodes.
fn run_on_simulated_nodes(script: &str) -> Result<()> {
    let corten = binary()?;
    let path = format!(
        "{}:{}:{}",
        corten.with_file_name("").display(),
        tool("")?.display(),
        std::env::var("PATH")?
    );
    let status = Command::new(corten)
        .args(["test", "run", "--with", "nodes=6", "--", PYTHON, "-B"])
        .arg(format!("{ROOT}/e2e/tests/console/{script}"))
        .arg(screenshots()?)
        .env("PATH", path)
        .env("no_proxy", "*")
        .status()?;
    ensure!(status.success(), "see the output above");
    Ok(())
}

#[test]
#[ignore = "takes minutes: make e2e SUITE=console"]
fn the_console_shows_follows_and_changes_a_cluster_and_admits_no_other_page() -> Result<()> {
    let cluster = start("console")?;
    let screenshots = screenshots()?;
    let script = format!(
        "{PYTHON} -B {ROOT}/e2e/tests/console/drive.py {}",
        screenshots.display()
    );
    let status = Shell::new(&cluster, "shop")?.command(&script)?.status()?;
    ensure!(
        status.success(),
        "see the output above, and {}",
        screenshots.display()
    );
    Ok(())
}

#[test]
#[ignore = "starts 500 simulated pods"]
fn the_console_stays_readable_with_25_problems_500_pods_and_helm_releases() -> Result<()> {
    run_on_simulated_nodes("large.py")
}

#[test]
#[ignore = "needs k9s and tmux"]
fn k9s_runs_why_history_and_undo_on_the_selected_object() -> Result<()> {
    run_on_simulated_nodes("k9s.py")
}
