//! Compares the responses of corten-apiserver and kube-apiserver.
//!
//! Upstream's binaries come from `PATH`; ours from the build directory, or from `CORTEN_UPSTREAM_OURS` if set.
//! The servers' logs stay in `upstream-logs/` in the build directory until the next run.

mod apply;
mod custom;
pub(crate) mod diff;
pub(crate) mod differences;
mod files;
mod identity;
mod objects;
mod openapi;
mod resources;
mod scripts;
mod updates;
pub(crate) mod zeros;

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result};
use bytes::Bytes;
use corten_bench::api::client::{Call, Connection};
use corten_bench::api::servers::ControlPlane;
use corten_bench::harness::pki::Pki;
use corten_bench::harness::{Binaries, Side};

use corten_bench::api::servers::UNLIMITED;

use self::differences::Differences;

/// The flags that turn on gang scheduling for upstream. Corten has it on by default.
const GANGS: [&str; 2] = [
    "--feature-gates=GenericWorkload=true",
    "--runtime-config=scheduling.k8s.io/v1beta1=true",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn responses_match_kube_apiserver() -> Result<()> {
    with_servers("upstream-logs", compare).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn updates_may_change_the_same_fields_as_on_kube_apiserver() -> Result<()> {
    with_servers("upstream-logs/updates", async |ours, theirs| {
        let [ours, theirs] = prepare(ours, theirs).await?;
        updates::compare(&objects::cases()?, [&ours, &theirs]).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn zero_values_in_a_pod_template_mean_the_same_as_on_kube_apiserver() -> Result<()> {
    with_servers("upstream-logs/zeros", async |ours, theirs| {
        let [ours, theirs] = prepare(ours, theirs).await?;
        zeros::compare([&ours, &theirs]).await
    })
    .await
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn api_level_35_matches_kube_apiserver_that_emulates_it() -> Result<()> {
    // Turn on `maxUnavailable` for StatefulSets, because Corten 0.1 has that field, as Kubernetes 1.35.0 did.
    let emulating = [
        "--emulated-version=1.35",
        "--feature-gates=MaxUnavailableStatefulSet=true",
    ];
    let known = [
        include_str!("known/resources-35.tsv"),
        include_str!("known/objects-35.tsv"),
        include_str!("known/scripts-35.tsv"),
    ];
    with_flags(
        "upstream-logs/35",
        [&["--api-level=35"], &emulating],
        async |ours, theirs| compare_at_older_level(ours, theirs, known).await,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn api_level_37_matches_kube_apiserver_that_emulates_it() -> Result<()> {
    let emulating = [&["--emulated-version=1.37"], &GANGS[..]].concat();
    let known = [
        include_str!("known/resources.tsv"),
        include_str!("known/objects-37.tsv"),
        include_str!("known/scripts-37.tsv"),
    ];
    with_flags(
        "upstream-logs/37",
        [&["--api-level=37"], &emulating],
        async |ours, theirs| compare_at_older_level(ours, theirs, known).await,
    )
    .await
}

/// Starts Corten's API server and upstream's, and runs `compare` on them. `logs` is the directory for their logs,
/// relative to the build directory.
pub(crate) async fn with_servers(
    logs: &str,
    compare: impl AsyncFn(&ControlPlane, &ControlPlane) -> Result<()>,
) -> Result<()> {
    with_flags(logs, [&UNLIMITED, &[UNLIMITED, GANGS].concat()], compare).await
}

/// Starts Corten's API server with `flags[0]` and upstream's with `flags[1]`, and runs `compare` on them.
async fn with_flags(
    logs: &str,
    flags: [&[&str]; 2],
    compare: impl AsyncFn(&ControlPlane, &ControlPlane) -> Result<()>,
) -> Result<()> {
    let ([ours, theirs], logs) = binaries(logs)?;
    eprintln!("server logs: {}", logs.display());

    let data = tempfile::tempdir()?;
    let pki = Pki::make(data.path())?;
    let start = async |binaries: &Binaries, flags: &[&str]| {
        let flags = Vec::from_iter(flags.iter().map(ToString::to_string));
        ControlPlane::start_with(binaries, &pki, data.path(), &logs, &flags).await
    };
    let ours = start(&ours, flags[0]).await?;
    let theirs = start(&theirs, flags[1]).await?;
    let compared = compare(&ours, &theirs).await;
    compared.with_context(|| format!("the servers' logs are in {}", logs.display()))
}

/// Finds Corten's programs and upstream's, and creates the directory `logs` in the build directory. Returns the
/// programs in that order, and the directory's path.
pub(crate) fn binaries(logs: &str) -> Result<([Binaries; 2], PathBuf)> {
    corten_base::tls::install_provider();
    let exe = env::current_exe()?;
    let has_programs = |dir: &&Path| dir.join("corten-apiserver").is_file();
    let build = exe.ancestors().find(has_programs);
    let build = build.context("corten-apiserver is not built")?;
    let logs = build.join(logs);
    fs::create_dir_all(&logs)?;
    let ours = env::var_os("CORTEN_UPSTREAM_OURS").map_or_else(|| build.to_owned(), PathBuf::from);
    let sides = [(Side::Ours, ours), (Side::Theirs, PathBuf::new())];
    Ok((sides.map(|(side, dir)| Binaries { side, dir }), logs))
}

/// Connects to both servers, and gives them the same objects to start with.
async fn prepare(ours: &ControlPlane, theirs: &ControlPlane) -> Result<[Connection; 2]> {
    let ours = ours.connect_as_admin().await?;
    let theirs = theirs.connect_as_admin().await?;
    for connection in [&ours, &theirs] {
        // Without this service account both servers reject every pod, which would hide all differences.
        let account = Bytes::from(r#"{"metadata":{"name":"default"}}"#);
        let path = "/api/v1/namespaces/default/serviceaccounts".to_owned();
        connection.call(Call::post(path, account)).await?;
    }
    // Delete Corten's IngressClass, because upstream has no default class that new Ingresses would get.
    let class = "/apis/networking.k8s.io/v1/ingressclasses/corten".to_owned();
    ours.call(Call::delete(class)).await?;
    Ok([ours, theirs])
}

async fn compare(ours: &ControlPlane, theirs: &ControlPlane) -> Result<()> {
    let [ours, theirs] = prepare(ours, theirs).await?;
    let cases = objects::cases()?;
    // Run every comparison, even if an earlier one fails. Their order is fixed, because each leaves objects behind on
    // the API servers.
    [
        resources::compare(
            &ours,
            &theirs,
            Differences::read(include_str!("known/resources.tsv")),
        )
        .await,
        openapi::compare(&ours, &theirs).await,
        objects::compare_responses(&cases, [&ours, &theirs], Differences::read(objects::KNOWN))
            .await,
        objects::compare_tables(&cases, [&ours, &theirs]).await,
        apply::compare(&cases, &ours, &theirs).await,
        scripts::compare(&ours, &theirs, Differences::read(scripts::KNOWN)).await,
    ]
    .into_iter()
    .collect()
}

/// `known` has the tables of the known differences at that level: of resources, of objects, and of scripts.
async fn compare_at_older_level(
    ours: &ControlPlane,
    theirs: &ControlPlane,
    known: [&'static str; 3],
) -> Result<()> {
    let [ours, theirs] = prepare(ours, theirs).await?;
    let [of_resources, of_objects, of_scripts] = known.map(Differences::read);
    let of_objects = of_objects.allowing(objects::KNOWN);
    let of_scripts = of_scripts.allowing(scripts::KNOWN);
    [
        resources::compare(&ours, &theirs, of_resources).await,
        objects::compare_responses(&objects::cases()?, [&ours, &theirs], of_objects).await,
        scripts::compare(&ours, &theirs, of_scripts).await,
    ]
    .into_iter()
    .collect()
}
