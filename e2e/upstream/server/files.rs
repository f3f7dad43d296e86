//! Starts both API servers with the same admission file, authorization file and `--oidc-*` flags, and compares what
//! they allow, what they warn of, what they write to the audit log, and with which files they refuse to start.
//!
//! The sample files are those of the API server's component tests, in `apiserver/tests/data`.

mod authorization;
mod oidc;
mod pod_security;
mod remote;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use corten_bench::api::client::Connection;
use corten_bench::api::servers::ControlPlane;
use corten_bench::harness::pki::Pki;
use serde_json::{Value, json};

use self::remote::Remote;
use super::differences::Differences;
use super::scripts::request;

/// The text of a file in `apiserver/tests/data`, with the path of the webhooks' kubeconfig filled in.
fn sample(name: &str, remote: &Remote) -> Result<String> {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../apiserver/tests/data");
    let text = fs::read_to_string(data.join(name))?;
    Ok(text.replace("$KUBECONFIG", &remote.path("kubeconfig")))
}

/// Sends the request that `line` describes, in the form of a request script's line. Returns the response's `code`,
/// `warnings` and `body`. The body is null unless it is JSON.
async fn send(side: &Connection, line: &str) -> Result<Value> {
    let response = side.send_raw(request(line)?).await?;
    let warnings = response.headers().get_all("warning").iter();
    let warnings = Vec::from_iter(warnings.filter_map(|header| header.to_str().ok()));
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    Ok(json!({"code": response.status().as_u16(), "warnings": warnings, "body": body}))
}

/// Sends the request in `line`, and fails unless it succeeds.
async fn require(side: &Connection, line: &str) -> Result<()> {
    let response = send(side, line).await?;
    let is_success = response["code"] == 200 || response["code"] == 201;
    ensure!(is_success, "{line}: {response}");
    Ok(())
}

/// What one API server did: each request, with the part of its outcome that must be the same on both.
type Outcomes = Vec<(String, Value)>;

/// Runs `observe` on both API servers, and fails if an outcome differs.
async fn compare(
    what: &str,
    sides: [&ControlPlane; 2],
    observe: impl AsyncFn(usize, &Connection) -> Result<Outcomes>,
) -> Result<()> {
    let ours = observe(0, &sides[0].connect_as_admin().await?).await?;
    let theirs = observe(1, &sides[1].connect_as_admin().await?).await?;
    ensure!(
        ours.len() == theirs.len(),
        "{what}: the numbers of outcomes differ"
    );
    let mut differences = Differences::read("");
    for ((request, ours), (_, theirs)) in ours.iter().zip(&theirs) {
        if ours != theirs {
            differences.record(format!("{request}\n  upstream {theirs}\n  ours     {ours}"));
        }
    }
    differences.verify(&format!("{} outcomes with {what}", ours.len()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn both_servers_refuse_the_same_files_and_flags() -> Result<()> {
    let remote = Remote::start().await?;
    for line in sample("refused.tsv", &remote)?.lines().skip(1) {
        let [file, pointer, value] = Vec::from_iter(line.split('\t'))[..] else {
            bail!("not three columns: {line}");
        };
        let mut content: Value = serde_json::from_str(&sample(&format!("{file}.json"), &remote)?)?;
        let (parent, key) = pointer.rsplit_once('/').context("no pointer")?;
        let parent = content.pointer_mut(parent).context("no such field")?;
        match key.parse::<usize>() {
            Ok(index) => parent[index] = serde_json::from_str(value)?,
            Err(_) => parent[key] = serde_json::from_str(value)?,
        }
        let path = remote.write(file, &content.to_string())?;
        let flag = match file {
            "admission" => format!("--admission-control-config-file={path}"),
            _ => format!("--authorization-config={path}"),
        };
        both_refuse(&[flag]).await.context(line.to_owned())?;
    }
    let issuer = "--oidc-issuer-url=https://id.example.org --oidc-client-id=corten";
    let empty =
        json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration"});
    let authentication = remote.write("authentication", &empty.to_string())?;
    let authorization = remote.write("authorization", &sample("authorization.json", &remote)?)?;
    let kubeconfig = remote.path("kubeconfig");
    for flags in [
        "--oidc-groups-claim=groups".to_owned(),
        "--oidc-issuer-url=http://id.example.org --oidc-client-id=corten".to_owned(),
        format!("{issuer} --oidc-signing-algs=HS256"),
        format!("{issuer} --oidc-required-claim=hd"),
        format!("{issuer} --oidc-username-claim="),
        format!("{issuer} --oidc-ca-file={kubeconfig}"),
        format!("{issuer} --authentication-config={authentication}"),
        format!(
            "--authorization-config={authorization} --authorization-webhook-config-file={kubeconfig}"
        ),
    ] {
        let list = Vec::from_iter(flags.split(' ').map(str::to_owned));
        both_refuse(&list).await.context(flags)?;
    }
    Ok(())
}

/// Fails unless both API servers exit when they are started with `flags`. Prints the last line that each wrote.
async fn both_refuse(flags: &[String]) -> Result<()> {
    let (sides, logs) = super::binaries("upstream-logs/refused")?;
    let data = tempfile::tempdir()?;
    let pki = Pki::make(data.path())?;
    for binaries in &sides {
        let started = ControlPlane::start_with(binaries, &pki, data.path(), &logs, flags).await;
        let Err(error) = started else {
            bail!("{:?} has started", binaries.side);
        };
        let error = format!("{error:#}");
        ensure!(error.starts_with("a server is not ready"), "{error}");
        eprintln!("{}", error.lines().last().unwrap_or_default());
    }
    Ok(())
}
