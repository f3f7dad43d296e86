//! Clients in other languages than Go on the clusters of `corten test`. The suite `envtest` has the Go programs.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{binary, step, tool};
use corten_e2e::shell::ROOT;
use corten_e2e::wait::has;

use super::said;

/// Where kube-api-test looks for its programs, below its own directory.
fn assets_dir(home: &Path) -> PathBuf {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        _ => "arm64",
    };
    home.join(format!("k8s/1.38.0-linux-{architecture}"))
}

/// Creates an empty directory beside the test logs.
fn new_home(name: &str) -> Result<PathBuf> {
    let home = binary()?.with_file_name("test-logs").join(name);
    if home.exists() {
        std::fs::remove_dir_all(&home)?;
    }
    std::fs::create_dir_all(&home)?;
    Ok(home)
}

/// Builds a command that runs `program` under `corten test run`, with these flags of `run`.
fn run(name: &str, flags: &[&str], program: impl AsRef<Path>) -> Result<Command> {
    let corten = binary()?;
    let own_programs = corten.with_file_name("");
    let path = format!("{}:{}", own_programs.display(), std::env::var("PATH")?);
    let mut command = Command::new(corten);
    command.args(["test", "run"]).args(flags).arg("--");
    command
        .arg(program.as_ref())
        .env("PATH", path)
        .env("HOME", new_home(name)?)
        .env("no_proxy", "*");
    Ok(command)
}

#[test]
#[ignore = "needs kube-api-test and kube-apiserver"]
fn kube_api_test_passes_on_the_assets_as_on_upstream() -> Result<()> {
    let upstream = new_home("kube-api-test-upstream")?;
    let assets = assets_dir(&upstream);
    std::fs::create_dir_all(&assets)?;
    symlink(tool("etcd-3.6")?, assets.join("etcd"))?;
    for program in ["kube-apiserver", "kubectl"] {
        symlink(tool(program)?, assets.join(program))?;
    }
    junit("upstream", &upstream)?;

    let corten = new_home("kube-api-test-corten")?;
    let mut prepare = Command::new(binary()?);
    prepare
        .args(["test", "assets", "--dir"])
        .arg(assets_dir(&corten));
    said(prepare)?;
    junit("Corten", &corten)
}

/// Runs `e2e/tools/kube-api-test/OperatorTest.java` on the programs below `home`.
fn junit(side: &str, home: &Path) -> Result<()> {
    let classes = tool("kube-api-test")?;
    let mut java = Command::new("java");
    java.arg("-cp")
        .arg(format!("{0}:{0}/*", classes.display()))
        .args(["org.junit.platform.console.ConsoleLauncher", "execute"])
        .args(["--select-class", "OperatorTest", "--disable-ansi-colors"])
        .env("HOME", home)
        .env("KUBECONFIG", home.join("kubeconfig"))
        .env("KUBE_API_TEST_DIR", home);
    let begin = Instant::now();
    let report = said(java)?;
    step(&format!("{side}: {:.1?}\n{report}", begin.elapsed()));
    has(&report, &[" 7 tests successful"])
}

#[test]
#[ignore = "needs the Python client"]
fn the_python_client_and_kube_rs_work_under_run() -> Result<()> {
    let steps = ["objects", "watches", "the dynamic client"];
    let mut python = run("test-run-python", &[], tool("python-clients/bin/python")?)?;
    python
        .arg(format!("{ROOT}/e2e/tools/python/clients.py"))
        .args(steps);
    let text = said(python)?;
    let expected = steps.map(|step| format!("{step} ok"));
    ensure!(text.lines().eq(&expected), "{text}");

    let mut rust = run("test-run-rust", &[], std::env::current_exe()?)?;
    rust.args(["--ignored", "--exact", "clients::rust::kube_rs_works"]);
    has(&said(rust)?, &["1 passed"])
}

/// Gatekeeper's chart has CRDs, two Deployments, webhooks, and Jobs as hooks before and after the installation.
#[test]
#[ignore = "needs Gatekeeper's chart"]
fn a_real_chart_installs_on_simulated_nodes_and_the_console_shows_it() -> Result<()> {
    let script = format!(
        "helm-4 install gatekeeper '{}' -n gatekeeper-system --create-namespace --wait
         kubectl get events -n gatekeeper-system --field-selector reason=Completed
         python3 '{ROOT}/e2e/tests/console/overview.py'
         helm-4 uninstall gatekeeper -n gatekeeper-system --wait
         kubectl wait --for=delete pods --all -n gatekeeper-system",
        tool("gatekeeper-chart")?.display()
    );
    let mut shell = run("test-run-helm", &["--with", "nodes=3"], "sh")?;
    shell.args(["-ec", &script]);
    has(
        &said(shell)?,
        &[
            "STATUS: deployed",
            "job/gatekeeper-update-crds-hook",
            "job/gatekeeper-update-namespace-label",
            "4 of 4 pods are ready",
            "node-3",
        ],
    )
}
