//! Reaches any cluster over REST, with the user's kubeconfig. Invariant: a user's own kubeconfig wins over the cluster's,
//! and no other identity is tried.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_why::{Question, Report, Request, Response, Snapshot};
use futures::{StreamExt, stream};
use http::header::{ACCEPT, CONTENT_TYPE};
use http_body_util::{BodyExt, Limited};
use hyper_util::client::proxy::matcher::Matcher;
use kube::config::{KubeConfigOptions, Kubeconfig};

/// Calls in flight. Each has a connection of its own.
const CALLS_MAX: usize = 16;
/// Time and bytes for a response of the API server.
const API_LIMITS: (Duration, usize) = (Duration::from_secs(60), 2 << 30);
/// The same for a response that comes from a node or a pod.
const NODE_LIMITS: (Duration, usize) = (Duration::from_secs(3), 1 << 20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Each round follows one more reference, and the longest chains have about ten.
const ROUNDS_MAX: usize = 64;

/// The flags that choose cluster and user, as kubectl has them.
#[derive(Clone, Debug, clap::Args)]
pub struct Flags {
    /// Kubeconfig file; by default $KUBECONFIG, ~/.kube/config, or the administrator's on a server.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig.
    #[arg(long)]
    context: Option<String>,
    /// User to impersonate.
    #[arg(long = "as", value_name = "USER")]
    impersonate: Option<String>,
}

/// A cluster as the user sees it.
pub struct Remote {
    client: kube::Client,
    server: String,
    kubectl_flags: Vec<String>,
}

/// Whether the user has no kubeconfig of their own, and can read this one.
pub fn falls_back_to(kubeconfig: &Path) -> bool {
    let has_own = std::env::var_os("KUBECONFIG").is_some_and(|it| !it.is_empty())
        || std::env::home_dir().is_some_and(|it| it.join(".kube/config").exists());
    !has_own && std::fs::File::open(kubeconfig).is_ok()
}

impl Remote {
    /// Reads the kubeconfig, or else `fallback`. Nothing is connected yet.
    ///
    /// # Errors
    /// There is no kubeconfig, or it lacks the context or usable credentials.
    pub async fn new(flags: &Flags, fallback: &Path) -> Result<Self> {
        corten_base::tls::install_provider();
        let path = flags
            .kubeconfig
            .as_deref()
            .or(falls_back_to(fallback).then_some(fallback));
        let kubeconfig = path.map_or_else(Kubeconfig::read, Kubeconfig::read_from);
        let mut config = match (kubeconfig, path) {
            (Ok(kubeconfig), _) => from_kubeconfig(kubeconfig, flags).await?,
            (Err(error), None) if flags.context.is_none() => {
                kube::Config::incluster().map_err(|_| error).context(
                    "there is no usable kubeconfig; name one with --kubeconfig or $KUBECONFIG",
                )?
            }
            (Err(error), _) => return Err(error.into()),
        };
        config.auth_info.impersonate = flags.impersonate.clone().or(config.auth_info.impersonate);
        // A 429 is the answer to an eviction, and a 503 to a connection.
        (config.default_retry, config.connect_timeout) = (false, Some(CONNECT_TIMEOUT));
        let named = [
            ("kubeconfig", path.map(|it| it.display().to_string())),
            ("context", flags.context.clone()),
            ("as", flags.impersonate.clone()),
        ];
        Ok(Self {
            server: config.cluster_url.to_string(),
            client: kube::Client::try_from(config)?,
            kubectl_flags: named
                .into_iter()
                .filter_map(|(flag, value)| Some(format!("--{flag}={}", value?)))
                .collect(),
        })
    }

    /// The namespace of the kubeconfig's context.
    pub fn namespace(&self) -> &str {
        self.client.default_namespace()
    }

    /// Reads what the rules of `corten why` ask for, until they have an answer.
    ///
    /// # Errors
    /// The server cannot be reached or refuses the credentials, or the question has no answer.
    pub async fn why(&self, question: Question) -> Result<Report> {
        let question = Question {
            kubectl_flags: self.kubectl_flags.clone(),
            ..question
        };
        let mut snapshot = Snapshot::new(jiff::Timestamp::now());
        for _ in 0..ROUNDS_MAX {
            let answer = corten_why::diagnose(&snapshot, &question);
            let missing = snapshot.take_missing();
            if missing.is_empty() {
                return Ok(answer?);
            }
            let calls = missing
                .into_iter()
                .map(|request| async move { (self.call(&request).await, request) });
            let mut responses = stream::iter(calls).buffer_unordered(CALLS_MAX);
            while let Some((response, request)) = responses.next().await {
                let response = match response {
                    Err(error) if request.reaches_a_node() => Response {
                        code: 0,
                        body: error.to_string(),
                    },
                    other => other.with_context(|| format!("no answer from {}", self.server))?,
                };
                ensure!(
                    response.code != 401 || request.reaches_a_node(),
                    "{} does not accept the kubeconfig's credentials",
                    self.server
                );
                snapshot.insert(request, response);
            }
        }
        bail!("the objects refer to each other more than {ROUNDS_MAX} levels deep")
    }

    async fn call(&self, request: &Request) -> Result<Response> {
        let (time, bytes) = if request.reaches_a_node() {
            NODE_LIMITS
        } else {
            API_LIMITS
        };
        let head = match request.body() {
            Some(_) => http::Request::post(request.path()).header(CONTENT_TYPE, "application/json"),
            None => http::Request::get(request.path()),
        };
        let sent = head
            .header(ACCEPT, request.accept())
            .body(request.body().unwrap_or_default().into_bytes().into())?;
        let exchange = async {
            // Each layer of the client's error repeats the one below.
            let failed =
                |error: kube::Error| anyhow::anyhow!("{}", anyhow::Error::from(error).root_cause());
            let (head, body) = self.client.send(sent).await.map_err(failed)?.into_parts();
            let body = Limited::new(body, bytes)
                .collect()
                .await
                .map_err(|error| anyhow::anyhow!(error))?
                .to_bytes();
            Ok(Response {
                code: head.status.as_u16(),
                body: String::from_utf8_lossy(&body).into_owned(),
            })
        };
        tokio::time::timeout(time, exchange)
            .await
            .ok()
            .with_context(|| format!("no response within {time:?}"))?
    }
}

async fn from_kubeconfig(kubeconfig: Kubeconfig, flags: &Flags) -> Result<kube::Config> {
    let options = KubeConfigOptions {
        context: flags.context.clone(),
        ..KubeConfigOptions::default()
    };
    let mut config = kube::Config::from_custom_kubeconfig(kubeconfig.clone(), &options).await?;
    let name = options.context.or(kubeconfig.current_context);
    let context = kubeconfig
        .contexts
        .into_iter()
        .find(|it| Some(&it.name) == name.as_ref())
        .and_then(|it| it.context);
    let cluster = kubeconfig.clusters.into_iter().find(|it| {
        context
            .as_ref()
            .is_some_and(|context| context.cluster == it.name)
    });
    config.proxy_url = match cluster
        .and_then(|it| it.cluster?.proxy_url)
        .filter(|it| !it.is_empty())
    {
        Some(url) => Some(
            url.parse()
                .context("the kubeconfig's proxy-url is not valid")?,
        ),
        // kube-rs looks for the proxy's host in NO_PROXY, instead of the server's: findings/kube-rs-checks-no-proxy-against-the-proxy.sh.
        None if is_proxied(&config.cluster_url) => ["HTTPS_PROXY", "https_proxy"]
            .into_iter()
            .find_map(|it| std::env::var(it).ok()?.parse().ok()),
        None => None,
    };
    Ok(config)
}

/// Whether kubectl would use the environment's proxy for this server. It never does for loopback.
fn is_proxied(server: &http::Uri) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    !is_loopback && Matcher::from_env().intercept(server).is_some()
}
