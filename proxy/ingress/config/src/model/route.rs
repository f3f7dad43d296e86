//! The model of one ingress route: which requests it matches, who may send them, and what is done with them.

use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::gateway::objects::{CorsFilter, HeaderFilter, UrlFilter};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Budget, Pattern};
use crate::template::Template;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// The Ingress or Gateway API route that this route comes from. `None` for the default action of a listener that
    /// has no route.
    pub source: Option<Arc<Source>>,
    pub matches: Match,
    /// Whether a request without TLS is redirected to HTTPS.
    pub requires_tls: bool,
    pub access: Option<Arc<Access>>,
    pub action: Action,
}

/// The Kubernetes object that an ingress route comes from, such as an Ingress or an HTTPRoute.
#[derive(Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Source {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Match {
    /// The path that a request must equal or begin with, percent-decoded and with repeated slashes merged. A prefix has
    /// no trailing slash.
    pub path: String,
    pub is_exact: bool,
    /// A regular expression that the request's path must match. If it is set, `path` is not compared and only ranks the
    /// route.
    pub regex: Option<Pattern>,
    pub method: Option<String>,
    pub headers: Vec<(String, Text)>,
    pub query: Vec<(String, Text)>,
}

/// The value that a header or query parameter must have.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Text {
    Exact(String),
    Regex(Pattern),
}

/// Who may use a route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Access {
    /// The address ranges of the clients that may use the route. Other clients get 403. `None` allows all clients.
    pub allowed: Option<Vec<IpNet>>,
    pub denied: Vec<IpNet>,
    pub rate: RateLimit,
    pub basic: Option<BasicAuth>,
    pub external: Option<ExternalAuth>,
    /// Whether passing any one of the checks `allowed`, `basic` and `external` admits a request. If false, all
    /// configured checks must pass.
    pub satisfy_any: bool,
}

/// The rate limits for each client address, counted over all routes of one [`Source`] on one node. A value of 0 means
/// no limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RateLimit {
    pub per_second: u32,
    pub per_minute: u32,
    /// The burst size as a multiple of each rate. A client may be ahead of a rate by this many of the rate's periods
    /// (seconds or minutes).
    pub burst_multiplier: u32,
    pub concurrent: u32,
    pub exempt: Vec<IpNet>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BasicAuth {
    /// The namespace of the route that requires basic authentication. Namespaces take turns at the thread that hashes
    /// passwords.
    pub namespace: String,
    pub realm: String,
    /// The key of the route's `htpasswd` users in [`Config::users`](super::Config::users).
    pub users: String,
}

/// Authentication by a subrequest to an external service, whose response status admits or refuses the request, as with
/// nginx's `auth_request`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExternalAuth {
    pub backend: AuthBackend,
    /// The path and query of the subrequest to the authentication service.
    pub target: Template,
    pub method: String,
    /// The URL that a client is redirected to when the authentication service answers 401. With `None`, the client gets
    /// the 401.
    pub sign_in: Option<Template>,
    /// The value of the subrequest's `X-Auth-Request-Redirect` header. With `None`, the original request's path and
    /// query are used.
    pub request_redirect: Option<Template>,
    /// The names of the headers that are copied from the authentication service's response into the request to the
    /// backend, in lower case.
    pub response_headers: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AuthBackend {
    /// The authentication subrequest goes to the backend of the route that the original request's host has for the
    /// subrequest's path.
    SameHost {
        /// The namespace of the route that this check protects.
        namespace: String,
    },
    Fixed {
        host: String,
        key: String,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    Forward(Arc<Forward>),
    /// Redirects the request with this status code to this URL.
    Location(u16, Template),
    /// Refuses the request with this status code.
    Refuse(u16),
    /// Forwards whole TLS connections, which are matched by their SNI. Without a backend, the connection is closed.
    Tunnel {
        targets: Vec<Target>,
        terminates_tls: bool,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Forward {
    pub targets: Vec<Target>,
    /// Whether a target without a backend gives 503, which gRPC reads as UNAVAILABLE, instead of 500.
    pub is_grpc: bool,
    pub canary: Option<Canary>,
    /// The template for the path that the backend gets, which may also include the start of the query. With `None`, the
    /// path is not rewritten.
    pub rewrite: Option<Template>,
    /// The value of `X-Forwarded-Prefix`.
    pub forwarded_prefix: Option<Template>,
    pub filters: Option<Box<Filters>>,
    pub limits: Limits,
}

/// One of a route's weighted backends, which gets a share of the route's requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Target {
    pub weight: u32,
    /// The key of the backend in the configuration's `backends`.
    pub backend: String,
    /// The filters of this backend alone, which are applied after the route's filters.
    pub filters: Option<Box<Filters>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Filters {
    pub redirect: Option<UrlFilter>,
    pub rewrite: UrlFilter,
    pub request_headers: HeaderFilter,
    pub response_headers: HeaderFilter,
    pub cors: Option<CorsFilter>,
    pub mirrors: Vec<Mirror>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mirror {
    pub backend: String,
    /// The fraction of requests that is mirrored, as numerator and denominator.
    pub share: (u32, u32),
}

/// A canary backend that gets some of a route's requests. A header decides first, then a cookie, and then a random
/// draw.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Canary {
    pub backend: String,
    pub header: Option<String>,
    /// The value of the canary header that sends a request to the canary. With `None`, the header's value must be
    /// `always` or `never`, like the cookie's.
    pub header_value: Option<Text>,
    pub cookie: Option<String>,
    /// The fraction of requests that go to the canary when neither the header nor the cookie decides, as numerator and
    /// denominator.
    pub share: (u32, u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Limits {
    pub body_bytes: u64,
    pub connect: Duration,
    /// The time limit for a pause between two frames of a request's body.
    pub send: Duration,
    /// The time limit from the end of the request until the backend's response headers arrive.
    pub read: Duration,
}

impl Route {
    /// All regular expressions of the route.
    pub fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        let canary = match &self.action {
            Action::Forward(forward) => forward.canary.as_ref(),
            _ => None,
        };
        let fields = self.matches.headers.iter().chain(&self.matches.query);
        let texts = fields
            .map(|(_, text)| text)
            .chain(canary.and_then(|canary| canary.header_value.as_ref()));
        let of_texts = texts.filter_map(|text| match text {
            Text::Regex(pattern) => Some(pattern),
            Text::Exact(_) => None,
        });
        self.matches.regex.iter().chain(of_texts)
    }
}

impl Match {
    /// Whether a request's percent-decoded `path` matches. A regular expression is charged to `budget`.
    pub fn has_path(&self, path: &[u8], budget: &mut Budget) -> bool {
        match &self.regex {
            Some(regex) => regex.matches(path, budget),
            None => path
                .strip_prefix(self.path.as_bytes())
                .is_some_and(|rest| rest.is_empty() || (!self.is_exact && rest[0] == b'/')),
        }
    }

    /// A path match by `regex`. For precedence, it ranks like a prefix of the length of `written`, the path as the user
    /// wrote it.
    pub fn regex(written: &str, regex: Pattern) -> Self {
        Self {
            path: written.to_owned(),
            regex: Some(regex),
            ..Self::default()
        }
    }

    pub fn path(path: &str, is_exact: bool) -> Self {
        let normalized = crate::path::decode(path);
        let normalized = String::from_utf8_lossy(&normalized);
        let path = if is_exact {
            &normalized
        } else {
            normalized.trim_end_matches('/')
        };
        Self {
            path: path.to_owned(),
            is_exact,
            ..Self::default()
        }
    }
}

impl Limits {
    /// Stands for "no timeout", and keeps deadlines from overflowing.
    pub const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);
}

impl Default for Limits {
    /// No limit on the body's size, and the default timeouts of ingress-nginx.
    fn default() -> Self {
        Self {
            body_bytes: u64::MAX,
            connect: Duration::from_secs(5),
            send: Duration::from_secs(60),
            read: Duration::from_secs(60),
        }
    }
}

impl Text {
    pub fn matches(&self, value: &[u8], budget: &mut Budget) -> bool {
        match self {
            Self::Exact(text) => text.as_bytes() == value,
            Self::Regex(pattern) => pattern.matches(value, budget),
        }
    }
}
