//! Common Kubernetes clients, unmodified, against a small cluster.
//!
//! | clients | file |
//! |---|---|
//! | client-go's informers (JSON and protobuf) and leader election, controller-runtime; the official Python and JavaScript clients; fabric8's Java client | `programs` |
//! | kubectl of the two versions before and after ours, kustomize | `kubectls` |
//! | Helm 3 and Helm 4 | `helm` |
//! | kube-rs | `rust` |
//! | Spark | `spark` |
//! | kubectl with tokens from Keycloak | `keycloak` |
//! | fabric8's kube-api-test, the Python client, kube-rs, Helm and the console on the clusters of `corten test` | `test_clusters` |

mod helm;
mod keycloak;
mod kubectls;
mod programs;
mod rust;
mod spark;
mod test_clusters;

use std::process::Command;

use anyhow::{Context, Result, bail};
use corten_e2e::cluster::{Cluster, step, tool};
use corten_e2e::image::web;
use corten_e2e::shell::Shell;
use corten_e2e::wait::has;

#[test]
fn helm_4_manages_releases_and_the_java_client_works() -> Result<()> {
    let cluster = start("helm4")?;
    programs::java(&cluster)?;
    helm::everything(&cluster, "helm-4")
}

#[test]
#[ignore = "takes minutes"]
fn helm_4_manages_a_large_release() -> Result<()> {
    let cluster = start("large")?;
    cluster.kubectl(&["create", "namespace", "helm-4"])?;
    helm::large(&cluster, "helm-4")
}

#[test]
#[ignore = "needs Helm 3"]
fn helm_3_manages_releases() -> Result<()> {
    let cluster = start("helm3")?;
    helm::everything(&cluster, "helm-3")?;
    helm::large(&cluster, "helm-3")
}

#[test]
#[ignore = "needs four more versions of kubectl"]
fn kubectl_works_within_two_minor_versions() -> Result<()> {
    kubectls::run(&start("kubectls")?)
}

#[test]
#[ignore = "needs the client libraries"]
fn the_client_libraries_work() -> Result<()> {
    let cluster = start("clients")?;
    programs::run(&cluster)?;
    rust::run(&cluster)
}

fn start(name: &str) -> Result<Cluster> {
    let cluster = Cluster::start(name, 1, 1)?;
    for version in ["1", "2"] {
        cluster.push(&web(version), &format!("web:{version}"))?;
    }
    Ok(cluster)
}

/// Runs the script `clients/<name>.sh` on the first host, in the Kubernetes namespace `name`. The script's arguments
/// are the directory of the installed tool `name`, the host's address and `more`.
fn run_script(cluster: &Cluster, name: &str, more: &str) -> Result<()> {
    let script = format!("{}/tests/clients/{name}.sh", env!("CARGO_MANIFEST_DIR"));
    let ip = cluster.lab().plan().hosts[0].ip;
    let line = format!("bash '{script}' '{}' {ip} {more}", tool(name)?.display());
    step(&Shell::new(cluster, name)?.run(&line)?);
    Ok(())
}

/// Builds a command that runs a client program in the lab's network, with the administrator's kubeconfig and a home
/// directory inside the test's directory.
fn client(cluster: &Cluster, program: &str) -> Command {
    let lab = cluster.lab();
    let mut command = lab.beside(program);
    command
        .env("KUBECONFIG", lab.kubeconfig())
        .env("HOME", cluster.dir().join("home"));
    command
}

/// Runs `command` and returns its standard output. Fails if the command fails.
fn said(mut command: Command) -> Result<String> {
    let out = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    if !out.status.success() {
        let error = String::from_utf8_lossy(&out.stderr).into_owned();
        bail!("{command:?}: {text}{error}");
    }
    Ok(text)
}
