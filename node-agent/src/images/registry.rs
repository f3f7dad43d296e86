//! A client of the OCI distribution API, for one repository on one host, with one login.
//!
//! Invariant: tokens are never shared between pulls, and a redirect to another host carries no credentials.

mod challenge;
pub(super) mod download;
mod error;
pub(super) mod hosts;

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use corten_base::backoff::Backoff;
use corten_base::tls::external::{self, Identity, Trust};
use http::header::{ACCEPT, AUTHORIZATION, LOCATION, RANGE, RETRY_AFTER};
use http::{HeaderValue, Method, StatusCode};
use oci_spec::distribution::Reference;
use parking_lot::Mutex;
use reqwest::{Client, Response, Url, redirect};

use super::auth::Login;
use super::digest::Digest;
use super::manifest::DOCUMENT_BYTES_MAX;
pub(super) use error::{Failures, RegistryError};
use hosts::Host;

/// The time for which one response of an image registry may stall.
///
/// Beyond this limit, the request to the registry fails.
///
/// The time is long, because a pull-through cache may first fetch the whole blob.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// The most redirects and authentication challenges that are followed for one request to a registry.
const HOPS_MAX: usize = 12;
/// The most origins whose authorization tokens are kept for one registry host. A registry redirects to a few origins,
/// but an image can name any number.
const ORIGINS_MAX: usize = 16;
/// How many times a request is repeated while the registry host is busy.
const RETRIES_MAX: u32 = 5;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
/// The longest wait before a request to a registry is repeated. If `Retry-After` asks for more, the pull fails and the
/// pod's back-off takes over.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// The most bytes that are read of a registry's token or error response. Real ones have a few KiB, and parsed JSON
/// takes many times the memory of its text.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
const MEDIA_TYPES: &str = "application/vnd.docker.distribution.manifest.v2+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, */*";

pub(super) struct Endpoint {
    host: Host,
    reference: Reference,
    login: Option<Login>,
    /// The HTTP client for this registry host. It is created at first use, so that a later host's bad settings do not
    /// matter while a mirror serves the image.
    client: tokio::sync::OnceCell<Client>,
    /// The `Authorization` header that answered each origin's last challenge.
    authorizations: Mutex<HashMap<String, HeaderValue>>,
}

impl Endpoint {
    pub(super) fn new(host: Host, reference: Reference, login: Option<Login>) -> Self {
        Self {
            host,
            reference,
            login,
            client: tokio::sync::OnceCell::new(),
            authorizations: Mutex::default(),
        }
    }

    /// Whether this registry host may be asked to resolve the image reference. A tag needs the capability `resolve`,
    /// and a digest does not.
    pub(super) fn resolves(&self) -> bool {
        self.host.resolves || self.reference.digest().is_some()
    }

    /// Asks the registry host with HEAD for the digest of the manifest `name`. `None` if the host does not tell it.
    /// Docker Hub does not count such a request as a pull.
    pub(super) async fn digest(&self, name: &str) -> Result<Option<Digest>, RegistryError> {
        match self
            .request(Method::HEAD, &self.url("manifests", name), 0)
            .await
        {
            Ok(response) => Ok(header(&response, "docker-content-digest")
                .to_owned()
                .try_into()
                .ok()),
            Err(error @ RegistryError::Unreachable(_)) => Err(error),
            // Ignore other errors of the HEAD request. The caller then sends a GET, whose error response has a body
            // with the reason.
            Err(_) => Ok(None),
        }
    }

    /// Downloads a document from the registry's `manifests` or `blobs`. If `name` is a digest, the content is verified
    /// against it.
    pub(super) async fn document(
        &self,
        collection: &str,
        name: &str,
    ) -> Result<Vec<u8>, RegistryError> {
        let text = body(
            self.request(Method::GET, &self.url(collection, name), 0)
                .await?,
            DOCUMENT_BYTES_MAX,
        )
        .await?;
        match Digest::try_from(name.to_owned()) {
            Ok(digest) if !digest.matches(&text) => Err(RegistryError::Damaged(digest)),
            _ => Ok(text),
        }
    }

    pub(super) fn url(&self, collection: &str, name: &str) -> Url {
        let mut url = self.host.url.clone();
        let registry = self.reference.registry();
        let root = self.host.url.path().trim_end_matches('/');
        url.set_path(&format!(
            "{root}/{}/{collection}/{name}",
            self.reference.repository()
        ));
        if url.authority() != hosts::address(registry) {
            // The parameter `ns` tells a mirror of several registries which registry is meant.
            url.query_pairs_mut().append_pair("ns", registry);
        }
        url
    }

    /// Sends a request to the registry host, with retries while it is busy, and returns a successful response. The
    /// content starts at the byte `offset` if the host supports ranges.
    async fn request(
        &self,
        method: Method,
        url: &Url,
        offset: u64,
    ) -> Result<Response, RegistryError> {
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        loop {
            let error = match self.follow(&method, url.clone(), offset).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            match error.retry_after() {
                Some(delay) if delay <= RETRY_DELAY_MAX && backoff.failures() < RETRIES_MAX => {
                    tokio::time::sleep(delay.max(backoff.next_delay())).await;
                }
                _ => return Err(error),
            }
        }
    }

    /// Sends a request, follows its redirects, and answers at most one authentication challenge at each address.
    async fn follow(
        &self,
        method: &Method,
        mut url: Url,
        offset: u64,
    ) -> Result<Response, RegistryError> {
        let mut answered = false;
        for _ in 0..HOPS_MAX {
            let origin = url.origin().ascii_serialization();
            let is_own = self.is_own(&url);
            let mut headers = if is_own {
                self.host.headers.clone()
            } else {
                http::HeaderMap::new()
            };
            headers.extend(
                self.authorizations
                    .lock()
                    .get(&origin)
                    .map(|it| (AUTHORIZATION, it.clone())),
            );
            let mut request = self
                .client()
                .await?
                .request(method.clone(), url.clone())
                .headers(headers)
                .header(ACCEPT, MEDIA_TYPES);
            if offset > 0 {
                request = request.header(RANGE, format!("bytes={offset}-"));
            }
            let response = request.send().await?;
            let login = self.login.as_ref().filter(|_| is_own);
            if response.status().is_success() {
                return Ok(response);
            } else if let Some(next) = redirection(&response) {
                (url, answered) = (next, false);
            } else if response.status() == StatusCode::UNAUTHORIZED
                && !answered
                // After a redirect to another host, answer that host's authentication challenge only if no custom
                // headers or client certificate are configured. They would be sent to the token server, and the other
                // host would receive the token that they earned.
                && (is_own || self.host.headers.is_empty() && self.host.client.is_none())
                && let Some(answer) = challenge::answer(self, &response, login).await?
            {
                self.remember(origin, answer);
                answered = true;
            } else {
                return Err(refusal(response, login).await);
            }
        }
        Err(RegistryError::Protocol("too many redirects"))
    }

    fn remember(&self, origin: String, answer: HeaderValue) {
        let mut known = self.authorizations.lock();
        if known.len() >= ORIGINS_MAX {
            known.clear();
        }
        known.insert(origin, answer);
    }

    fn is_own(&self, url: &Url) -> bool {
        is_same_server(&self.host.url, url)
    }

    async fn client(&self) -> Result<&Client, RegistryError> {
        let build = || async {
            let certificate = self
                .host
                .client
                .as_ref()
                .map(|(certificate, _)| certificate);
            let Some(file) = self.host.ca.first().or(certificate) else {
                return client(&self.host);
            };
            let host = self.host.clone();
            let built = crate::fs_calls::run_within(file, move || client(&host)).await;
            built.map_err(|error| RegistryError::Settings(error.to_string()))?
        };
        self.client.get_or_try_init(build).await
    }
}

/// Builds the HTTP client for a registry host, with the host's TLS settings. The client honours `HTTPS_PROXY`,
/// `HTTP_PROXY` and `NO_PROXY`.
fn client(host: &Host) -> Result<Client, RegistryError> {
    let read = |path: &PathBuf| {
        std::fs::read(path)
            .map_err(|error| RegistryError::Settings(format!("{}: {error}", path.display())))
    };
    let trust = match &host.ca[..] {
        _ if host.skip_verify => Trust::Any,
        [] => Trust::System,
        files => Trust::SystemAnd(
            files
                .iter()
                .map(read)
                .collect::<Result<Vec<_>, _>>()?
                .join(&b'\n'),
        ),
    };
    let identity = match &host.client {
        Some((cert, key)) => Some(Identity::Pem {
            cert: read(cert)?,
            key: read(key)?,
        }),
        None => None,
    };
    let tls = external::config(&trust, identity.as_ref()).map_err(RegistryError::Settings)?;
    let builder = Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(redirect::Policy::none())
        .connect_timeout(host.dial_timeout)
        .read_timeout(READ_TIMEOUT)
        .user_agent(concat!("corten/", env!("CARGO_PKG_VERSION")));
    Ok(if hosts::is_loopback(&host.url) {
        builder.no_proxy()
    } else {
        builder
    }
    .build()?)
}

fn header(response: &Response, name: impl http::header::AsHeaderName) -> &str {
    response
        .headers()
        .get(name)
        .and_then(|it| it.to_str().ok())
        .unwrap_or_default()
}

fn redirection(response: &Response) -> Option<Url> {
    response
        .status()
        .is_redirection()
        .then(|| response.url().join(header(response, LOCATION)).ok())?
}

async fn body(mut response: Response, bytes_max: u64) -> Result<Vec<u8>, RegistryError> {
    let mut text = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        text.extend_from_slice(&chunk);
        if text.len() as u64 > bytes_max {
            return Err(RegistryError::Protocol("a document is too large"));
        }
    }
    Ok(text)
}

/// Converts a registry's unsuccessful response to an error. Of the body it keeps only a message in the distribution
/// API's own error format, because a redirect can lead to any server that the node reaches, and the pod's owner reads
/// the error.
async fn refusal(response: Response, login: Option<&Login>) -> RegistryError {
    let status = response.status();
    let retry_after = Duration::from_secs(header(&response, RETRY_AFTER).parse().unwrap_or(0));
    let errors: serde_json::Value =
        serde_json::from_slice(&body(response, MESSAGE_BYTES_MAX).await.unwrap_or_default())
            .unwrap_or_default();
    let said = match errors["errors"][0]["message"].as_str() {
        Some(message) => format!("{status}: {message:.300}"),
        None => status.to_string(),
    };
    match (status.as_u16(), login) {
        (401 | 403, Some(login)) => RegistryError::Refused {
            origin: login.origin.clone(),
            said,
        },
        (401 | 403, None) => RegistryError::NeedsCredentials(said),
        (404, _) => RegistryError::NotFound,
        (408 | 429 | 500 | 502..=504, _) => RegistryError::Busy { said, retry_after },
        _ => RegistryError::Status(said),
    }
}

/// Whether `url` has the origin of the configured host `own`, or is that host's upgrade to HTTPS. Another port does not
/// count, because it may be somebody else's server.
fn is_same_server(own: &Url, url: &Url) -> bool {
    let is_upgrade = (own.scheme(), url.scheme()) == ("http", "https");
    url.origin() == own.origin()
        || is_upgrade && url.host() == own.host() && url.port() == own.port()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_goes_only_to_the_configured_port() {
        for (own, url, expected) in [
            ("http://a.test", "https://a.test", true),
            ("http://a.test:5000", "https://a.test:5000", true),
            ("http://a.test:5000", "https://a.test:5001", false),
            ("https://a.test", "http://a.test", false),
        ] {
            let [own, url] = [own, url].map(|it| Url::parse(it).unwrap());
            assert_eq!(is_same_server(&own, &url), expected, "{own} {url}");
        }
    }
}
