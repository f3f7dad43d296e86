//! Compares the responses of corten-apiserver and kube-apiserver.
//!
//! Upstream's binaries come from `PATH`; ours from the build directory, or from `CORTEN_UPSTREAM_OURS` if set.
//! The servers' logs stay in `upstream-logs/` in the build directory until the next run.

mod apply;
mod custom;
pub(crate) mod diff;
mod differences;
mod objects;
mod openapi;
mod scripts;

use std::path::PathBuf;
use std::{env, fs};

use anyhow::{Context, Result};
use bytes::Bytes;
use corten_bench::api::client::Call;
use corten_bench::api::servers::ControlPlane;
use corten_bench::harness::pki::Pki;
use corten_bench::harness::{Binaries, Side};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn responses_match_kube_apiserver() -> Result<()> {
    with_servers("upstream-logs", compare).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn custom_resources_match_kube_apiserver() -> Result<()> {
    with_servers("upstream-logs/custom", async |ours, theirs| {
        custom::compare([
            &ours.connect_as_admin().await?,
            &theirs.connect_as_admin().await?,
        ])
        .await
    })
    .await
}

/// Starts both servers. `logs` is relative to the build directory.
pub(crate) async fn with_servers(
    logs: &str,
    compare: impl AsyncFn(&ControlPlane, &ControlPlane) -> Result<()>,
) -> Result<()> {
    corten_base::tls::install_provider();
    let exe = env::current_exe()?;
    let build = exe.ancestors().nth(2).context("no build directory")?;
    let logs = build.join(logs);
    fs::create_dir_all(&logs)?;
    eprintln!("server logs: {}", logs.display());

    let data = tempfile::tempdir()?;
    let pki = Pki::make(data.path())?;
    let start = async |side, dir| {
        ControlPlane::start(&Binaries { side, dir }, &pki, data.path(), &logs).await
    };
    let dir = env::var_os("CORTEN_UPSTREAM_OURS").map_or_else(|| build.to_owned(), PathBuf::from);
    let ours = start(Side::Ours, dir).await?;
    let theirs = start(Side::Theirs, PathBuf::new()).await?;
    let compared = compare(&ours, &theirs).await;
    compared.with_context(|| format!("the servers' logs are in {}", logs.display()))
}

async fn compare(ours: &ControlPlane, theirs: &ControlPlane) -> Result<()> {
    let ours = ours.connect_as_admin().await?;
    let theirs = theirs.connect_as_admin().await?;
    for connection in [&ours, &theirs] {
        // Without this service account both servers reject every pod, which would hide all differences.
        let account = Bytes::from(r#"{"metadata":{"name":"default"}}"#);
        let path = "/api/v1/namespaces/default/serviceaccounts".to_owned();
        connection.call(Call::post(path, account)).await?;
    }
    // Upstream has no default class that new Ingresses would get.
    let class = "/apis/networking.k8s.io/v1/ingressclasses/corten".to_owned();
    ours.call(Call::delete(class)).await?;
    let cases = objects::cases()?;
    // Every part runs even if an earlier one fails. The order is fixed, since each leaves objects behind.
    [
        openapi::compare(&ours, &theirs).await,
        objects::compare_responses(&cases, [&ours, &theirs]).await,
        objects::compare_tables(&cases, [&ours, &theirs]).await,
        apply::compare(&cases, &ours, &theirs).await,
        scripts::compare(&ours, &theirs).await,
    ]
    .into_iter()
    .collect()
}
