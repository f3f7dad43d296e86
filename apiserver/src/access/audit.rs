//! The audit log: one `audit.k8s.io/v1` JSON line per request, without bodies.
//!
//! Health checks, discovery and component heartbeats are omitted as noise. A full queue drops lines and counts them, so
//! that a hung disk does not stop the cluster. Invariant: every write by a user or pod is logged or counted as dropped.

mod file;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use jiff::Timestamp;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use serde_json::{Map, Value, json};
use tokio::sync::mpsc;

use crate::access::reviews::user_info;
use crate::access::user::User;
use crate::http::request::RequestInfo;

/// Path and rotation limits of the audit log.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The current file; older ones get a number.
    pub path: PathBuf,
    /// A file of this size is rotated.
    pub bytes_max: u64,
    /// Rotated files that are kept.
    pub files_max: usize,
}

impl Settings {
    /// 100 MB files, five old ones.
    pub fn at(path: PathBuf) -> Self {
        Self {
            path,
            bytes_max: 100 * 1024 * 1024,
            files_max: 5,
        }
    }
}

/// Capacity of the queue to the file writer, in lines.
const QUEUE: usize = 8192;

/// Handle for recording audit events; cheap to clone.
#[derive(Clone, Default)]
pub struct Log {
    sender: Option<mpsc::Sender<String>>,
    dropped: Counter,
}

impl Log {
    /// Writes to a file until shutdown.
    pub fn start(settings: Settings, shutdown: &Shutdown) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let dropped: Counter = Counter::default();
        spawn(
            "audit",
            TaskKind::Background,
            file::write(settings, receiver, dropped.clone(), shutdown.clone()),
        );
        Self {
            sender: Some(sender),
            dropped,
        }
    }

    /// A disabled log.
    pub fn off() -> Self {
        Self::default()
    }

    /// Exports the number of lost events.
    pub fn register(&self, registry: &mut Registry) {
        let help = "Audit events lost because the queue was full or the write failed";
        registry.register("apiserver_audit_error", help, self.dropped.clone());
    }

    /// Records a finished request (or the start of a long-running one).
    pub fn record(&self, event: &Event<'_>) {
        let Some(sender) = &self.sender else { return };
        if event.is_noise() {
            return;
        }
        if sender.try_send(event.line()).is_err() {
            self.dropped.inc();
        }
    }
}

/// A request extension through which a gRPC method reports its verb and target, as the path names only the method.
#[derive(Debug, Clone, Default)]
pub struct Slot(Arc<Mutex<Option<RequestInfo>>>);

impl Slot {
    /// Records the call's verb and target.
    pub fn set(&self, info: RequestInfo) {
        *self.0.lock() = Some(info);
    }

    /// The verb and target, if the method has set them.
    pub fn get(&self) -> Option<RequestInfo> {
        self.0.lock().clone()
    }
}

/// The audit record of one request.
#[derive(Debug)]
pub struct Event<'a> {
    /// Identifies the request.
    pub id: &'a str,
    /// Verb and target.
    pub info: &'a RequestInfo,
    /// Path and query.
    pub uri: &'a str,
    /// The authenticated user; `None` if authentication failed.
    pub user: Option<&'a User>,
    /// The impersonated user, if any.
    pub impersonated: Option<&'a User>,
    /// The client's IP address.
    pub source: Option<std::net::IpAddr>,
    /// The User-Agent header.
    pub user_agent: &'a str,
    /// The response's code.
    pub code: u16,
    /// Whether the response has only started (a watch or stream).
    pub long_running: bool,
    /// When the request was received.
    pub received: Timestamp,
}

impl Event<'_> {
    /// Whether the request is routine traffic that is not logged.
    fn is_noise(&self) -> bool {
        let info = self.info;
        if !info.is_resource_request {
            return info.is_read_only() || info.path.starts_with("/corten.api.v1.Resources/");
        }
        let component = self.user.is_some_and(|user| {
            user.name.starts_with("system:") && !user.name.starts_with("system:serviceaccount:")
        });
        let heartbeat =
            matches!(info.resource.as_str(), "leases" | "events") || info.is_read_only();
        component && heartbeat && self.impersonated.is_none() && self.code < 400
    }

    fn line(&self) -> String {
        let now = Timestamp::now();
        let time = |at: Timestamp| at.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string();
        let mut event = Map::new();
        let mut add = |key: &str, value: Value| drop(event.insert(key.to_owned(), value));
        add("kind", "Event".into());
        add("apiVersion", "audit.k8s.io/v1".into());
        add("level", "Metadata".into());
        add("auditID", self.id.into());
        add(
            "stage",
            if self.long_running {
                "ResponseStarted"
            } else {
                "ResponseComplete"
            }
            .into(),
        );
        add("requestURI", self.uri.into());
        add("verb", self.info.verb.as_str().into());
        add("user", self.user.map_or_else(|| json!({}), user_info));
        if let Some(user) = self.impersonated {
            add("impersonatedUser", user_info(user));
        }
        add(
            "sourceIPs",
            self.source
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .into(),
        );
        add("userAgent", self.user_agent.into());
        if self.info.is_resource_request {
            add("objectRef", object_ref(self.info));
        }
        add("responseStatus", json!({"metadata": {}, "code": self.code}));
        add("requestReceivedTimestamp", time(self.received).into());
        add("stageTimestamp", time(now).into());
        Value::Object(event).to_string()
    }
}

fn object_ref(info: &RequestInfo) -> Value {
    let fields = [
        ("resource", &info.resource),
        ("namespace", &info.namespace),
        ("name", &info.name),
        ("apiGroup", &info.api_group),
        ("apiVersion", &info.api_version),
        ("subresource", &info.subresource),
    ];
    let present = fields.into_iter().filter(|(_, value)| !value.is_empty());
    Value::Object(
        present
            .map(|(name, value)| (name.to_owned(), value.clone().into()))
            .collect(),
    )
}
