//! The host daemon's task that downloads the release of a running upgrade from the servers, unless the host already has
//! that release.
//!
//! Invariant: the upgrade's ConfigMap chooses only the version number. The signing keys that the host itself trusts
//! decide whether the downloaded release is staged.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use corten_client::cache::Cache;
use http::{Request, Response, header};
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::objects::{NAME, NAMESPACE, Record};
use super::state::Phase;
use crate::cluster::{https, ports};
use crate::host::context::Context;
use crate::host::release::{self, Version, transfer};
use crate::rollout::{log_new_failure, servers};

/// The time between two attempts to download a release, and between two checks of the disk while there is nothing to
/// download.
const INTERVAL: Duration = Duration::from_secs(2);
/// The time between two attempts to download a release, once the failure is in the host's report.
const BACKOFF: Duration = Duration::from_secs(10);
/// How many attempts to download a release may fail before the host reports the failure. A server's host daemon may
/// just be restarting.
const ATTEMPTS_UNREPORTED: u32 = 2;
/// The timeout of one HTTP range request for a release, including the wait for this host's turn at the server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Publishes why the release cannot be downloaded, for the host's upgrade report. The value is `None` while there is no
/// failure to report.
pub(super) type Failure = watch::Sender<Option<String>>;

pub(super) async fn run(context: &Context, upgrades: &Cache<ConfigMap>, failure: &Failure) {
    let layout = &context.installation.layout;
    let mut attempts = 0;
    let mut last_failure = String::new();
    loop {
        let version = wanted(upgrades);
        let result = match version {
            None => Ok(()),
            // An operator may have staged the release by hand meanwhile, so a partial download is no longer needed.
            Some(version) if release::require_staged(layout, version).is_ok() => {
                transfer::discard(layout).context("cannot delete an unfinished copy")
            }
            Some(version) => {
                let context = context.clone();
                let upgrades = upgrades.clone();
                let failure = failure.clone();
                super::blocking(move || fetch(&context, &upgrades, version, &failure)).await
            }
        };
        attempts = if result.is_ok() { 0 } else { attempts + 1 };
        let is_reported = attempts > ATTEMPTS_UNREPORTED;
        let error = result.as_ref().err().filter(|_| is_reported);
        failure.send_replace(error.map(|error| format!("{error:#}")));
        log_new_failure(&mut last_failure, result, "cannot fetch the release");
        let interval = if is_reported { BACKOFF } else { INTERVAL };
        upgrades
            .wait_until(interval, |cache| wanted(cache) != version)
            .await;
    }
}

fn wanted(upgrades: &Cache<ConfigMap>) -> Option<Version> {
    let record = Record(ConfigMap::clone(&*upgrades.get(NAMESPACE, NAME)?));
    let status = record.status().ok()??;
    (status.phase == Phase::Upgrading).then_some(status.to)
}

/// Downloads and stages release `version`, trying one server after the other. The call blocks, because it mostly writes
/// and hashes files.
fn fetch(
    context: &Context,
    upgrades: &Cache<ConfigMap>,
    version: Version,
    failure: &Failure,
) -> Result<()> {
    let installation = &context.installation;
    let mut first_error = None;
    for server in servers::daemon_urls(installation) {
        let mut get = |path: &str, offset| {
            if wanted(upgrades) != Some(version) {
                bail!("the upgrade was stopped");
            }
            let response = Handle::current().block_on(request(context, &server, path, offset))?;
            // A large file is arriving, so an earlier download failure no longer applies.
            if offset > 0 && !response.body().is_empty() {
                failure.send_replace(None);
            }
            Ok(response)
        };
        match transfer::receive(&installation.layout, version, &mut get) {
            Ok(true) => {
                tracing::info!(%version, server, "release fetched and verified");
                return Ok(());
            }
            Ok(false) => {}
            Err(error) => {
                first_error.get_or_insert(error.context(format!("from {server}")));
            }
        }
    }
    Err(first_error.unwrap_or_else(|| {
        anyhow!(
            "release {version} is not signed, or on no server: stage a signed one there, or a development build on each host"
        )
    }))
}

async fn request(
    context: &Context,
    server: &str,
    path: &str,
    offset: u64,
) -> Result<Response<Bytes>> {
    let installation = &context.installation;
    let tls = corten_base::tls::client_config(&installation.pki().tls(installation.identity()))?;
    let request = Request::get(format!("{server}{path}"))
        .header(header::RANGE, format!("bytes={offset}-"))
        .body(Bytes::new())?;
    let sent = tokio::select! {
        biased;
        () = context.shutdown.wait() => bail!("the daemon is stopping"),
        sent = tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(https::send(request, Some(tls)))) => sent,
    };
    sent.unwrap_or_else(|elapsed| Err(elapsed.into()))
        .with_context(|| {
            format!(
                "no response (start the host daemon there, and open port {})",
                ports::RELEASES
            )
        })
}
