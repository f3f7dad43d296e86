//! One route: which requests it takes, who may send them, and what becomes of them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corten_api::rules::gateway::objects::{CorsFilter, HeaderFilter, UrlFilter};
use corten_api::rules::ingress::sized_regex;
use ipnet::IpNet;
use regex_automata::meta::Regex;
use serde::{Deserialize, Serialize};

use super::Budget;
use crate::template::Template;

/// The first match compiles an expression, so each is charged for this many more bytes of input.
const COMPILE_BYTES: usize = 32;
/// Finding groups copies their offsets at each state. So many of them cost as much as the state itself.
const GROUPS_PER_STATE: usize = 16;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// `None` for what a listener does without a route.
    pub source: Option<Arc<Source>>,
    pub matches: Match,
    /// Whether a client without TLS is redirected.
    pub requires_tls: bool,
    pub access: Option<Arc<Access>>,
    pub action: Action,
}

/// The object that a route comes from.
#[derive(Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Source {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Match {
    /// Normalized. A prefix has no trailing slash.
    pub path: String,
    pub is_exact: bool,
    /// It decides in place of `path`, which then only ranks the route.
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

/// A regular expression, compiled at its first use. An invalid one matches nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pattern {
    text: String,
    /// With the size of its automaton.
    #[serde(skip)]
    compiled: OnceLock<Option<(Regex, usize)>>,
}

/// Who may use a route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Access {
    /// Other clients get 403. `None` allows all.
    pub allowed: Option<Vec<IpNet>>,
    pub denied: Vec<IpNet>,
    pub rate: RateLimit,
    pub basic: Option<BasicAuth>,
    pub external: Option<ExternalAuth>,
    /// Whether one of `allowed`, `basic` and `external` is enough.
    pub satisfy_any: bool,
}

/// For each client address, over all routes of one [`Source`] on one node. 0 is no limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RateLimit {
    pub per_second: u32,
    pub per_minute: u32,
    /// A client may be ahead of each rate by this many of its periods.
    pub burst_multiplier: u32,
    pub concurrent: u32,
    pub exempt: Vec<IpNet>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BasicAuth {
    /// Namespaces take turns at hashing passwords.
    pub namespace: String,
    pub realm: String,
    /// A key of [`Config::users`](super::Config::users).
    pub users: String,
}

/// A subrequest whose status decides, as with nginx's `auth_request`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExternalAuth {
    pub backend: AuthBackend,
    /// Path and query.
    pub target: Template,
    pub method: String,
    /// Where a client is sent in place of 401.
    pub sign_in: Option<Template>,
    /// The value of `X-Auth-Request-Redirect`, if not the request's target.
    pub request_redirect: Option<Template>,
    /// Copied from its response into the request. In lower case.
    pub response_headers: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AuthBackend {
    /// That of the route which the request's own host has for the target.
    SameHost {
        /// That of the guarded route.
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
    /// Redirects with this status code.
    Location(u16, Template),
    /// Responds with this status code.
    Refuse(u16),
    /// Takes whole connections, by their SNI. Without a backend they are closed.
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
    /// The new path, and perhaps the start of the query.
    pub rewrite: Option<Template>,
    /// The value of `X-Forwarded-Prefix`.
    pub forwarded_prefix: Option<Template>,
    pub filters: Option<Box<Filters>>,
    pub limits: Limits,
}

/// A share of a route's requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Target {
    pub weight: u32,
    /// The key of a backend.
    pub backend: String,
    /// Applied after those of the route.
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
    /// Numerator and denominator.
    pub share: (u32, u32),
}

/// A second backend. The header decides first, then the cookie, then chance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Canary {
    pub backend: String,
    pub header: Option<String>,
    /// Without it the header says `always` or `never`, as the cookie does.
    pub header_value: Option<Text>,
    pub cookie: Option<String>,
    /// Numerator and denominator.
    pub share: (u32, u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Limits {
    pub body_bytes: u64,
    pub connect: Duration,
    /// The longest pause in a request's body.
    pub send: Duration,
    /// From the end of the request to the response's headers.
    pub read: Duration,
}

impl Match {
    /// A match that ranks as a prefix of the length of `written`.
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
    /// The timeouts of ingress-nginx.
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
    pub(crate) fn matches(&self, value: &[u8], budget: &mut Budget) -> bool {
        match self {
            Self::Exact(text) => text.as_bytes() == value,
            Self::Regex(pattern) => pattern.matches(value, budget),
        }
    }
}

impl Pattern {
    pub fn new(text: String) -> Self {
        Self {
            text,
            compiled: OnceLock::new(),
        }
    }

    pub(crate) fn compiled(&self) -> Option<&Regex> {
        self.sized().map(|(regex, _)| regex)
    }

    /// False also if the budget does not allow the attempt.
    pub(crate) fn matches(&self, value: &[u8], budget: &mut Budget) -> bool {
        self.sized().is_some_and(|(regex, bytes)| {
            let steps = bytes * regex.captures_len().div_ceil(GROUPS_PER_STATE);
            budget.charge(value.len() + COMPILE_BYTES, steps) && regex.is_match(value)
        })
    }

    fn sized(&self) -> Option<&(Regex, usize)> {
        self.compiled
            .get_or_init(|| sized_regex(&self.text))
            .as_ref()
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}
