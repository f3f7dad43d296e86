//! The audit record of one request, which filters, handlers and admission fill in through a task-local handle.
//!
//! Invariant: the last event is written when the record is dropped, so neither a disconnect nor a timeout skips it. Below
//! the level Request it holds no body and no error message, as those can quote a Secret.

use std::net::IpAddr;
use std::sync::Arc;

use corten_api::decode;
use corten_api::json::Get;
use corten_base::clock;
use corten_json::{Map, Value, json};
use jiff::Timestamp;
use parking_lot::Mutex;

use super::Log;
use super::policy::{self, Level, Selection, Stage};
use crate::access::authz::Decision;
use crate::access::user::User;
use crate::http::request::RequestInfo;

/// The size of one audit event, such as that of a long list response.
///
/// Beyond this limit, the event is logged without its request and response bodies, and with the annotation
/// `audit.k8s.io/truncated`.
const EVENT_BYTES_MAX: usize = 8 << 20;
/// The maximum number of characters of an object name or a verb in an audit event. A limit is needed because the name
/// is recorded before it is validated.
const NAME_CHARS_MAX: usize = 253;
/// The maximum number of characters of the user agent, or of an unauthorized request's URI, in an audit event. Upstream
/// has the same limit for the user agent (`k8s.io/apiserver/pkg/audit/request.go`).
///
/// Anybody can cause an event, so without a limit anybody could fill the log until older events are rotated away.
const HEADER_CHARS_MAX: usize = 1024;
/// The maximum number of characters of an authorized request's URI in an audit event. The limit is high because the URI
/// of an exec request contains the command.
const URI_CHARS_MAX: usize = 64 << 10;

tokio::task_local! {
    static CURRENT: Arc<Record>;
}

/// The facts for the audit log that are known when a request arrives.
#[derive(Debug, Clone)]
pub struct Request {
    /// The audit ID.
    pub id: Arc<str>,
    /// The path and query of the request.
    pub uri: String,
    /// The client's IP address. `None` for a client in the API server's own process.
    pub source: Option<IpAddr>,
    pub user_agent: Arc<str>,
    pub received: Timestamp,
}

/// The audit record of a request in progress. The request's last audit event is written when the record is dropped.
/// Anything that outlives the request's handler, such as a response stream, holds a reference to the record and so
/// delays that event.
pub struct Record {
    pub request: Request,
    log: Arc<Log>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    info: Arc<RequestInfo>,
    user: Option<Arc<User>>,
    impersonated: Option<Arc<User>>,
    /// The verb that allowed a constrained impersonation.
    constraint: Option<String>,
    /// What the audit policy selects for this request. `None` until the user and the target of the request are known.
    selection: Option<Selection>,
    decision: Option<Decision>,
    annotations: Map,
    request_object: Option<Value>,
    response_object: Option<Value>,
    /// The object name from the body of a create request, whose URL path has no name.
    created_name: String,
    code: Option<u16>,
    panicked: bool,
    /// Whether the request is a batch whose parts have their own audit records. The batch itself is then not logged.
    is_split: bool,
}

/// Generates a random audit ID. The `uuid` crate's own generator is not used, because it makes a system call for each
/// ID.
pub fn new_id() -> Arc<str> {
    uuid::Builder::from_random_bytes(rand::random())
        .into_uuid()
        .to_string()
        .into()
}

/// The audit record of the request that the current task serves. `None` outside a request.
pub fn current() -> Option<Arc<Record>> {
    CURRENT.try_with(Arc::clone).ok()
}

/// Adds an annotation to the audit event of the current request, if there is one. If the key is already set, the
/// earlier value is kept.
pub fn annotate(key: &str, value: &str) {
    at_level(Level::Metadata, |state| {
        state.annotations.get_or_insert(key, value.into());
    });
}

/// Adds the decoded object of a create or update to the current request's audit record. Below the audit level Request,
/// only the object's name is recorded.
pub fn request_object(object: &Value) {
    let name = object.at("metadata").text("name");
    at_level(Level::Metadata, |state| {
        state.created_name = truncate(name, NAME_CHARS_MAX).to_owned()
    });
    at_level(Level::Request, |state| {
        state.request_object = state.trimmed(object.clone())
    });
}

/// Adds a request body that is a patch or DeleteOptions, in JSON or YAML, to the current request's audit record.
pub fn request_text(text: &[u8]) {
    at_level(Level::Request, |state| {
        // The body is parsed with the parser that the registry uses for patches. With a stricter parser, a patch could
        // be applied without appearing in the audit log.
        let parsed = decode::parse_patch(text).map(|(value, _)| value);
        state.request_object = state.trimmed(parsed.unwrap_or_default());
    });
}

/// Adds the response body to the current request's audit record. `object` is called only at the audit level
/// RequestResponse.
pub fn response_object(object: impl FnOnce() -> Value) {
    at_level(Level::RequestResponse, |state| {
        state.response_object = state.trimmed(object())
    });
}

fn at_level(level: Level, change: impl FnOnce(&mut State)) {
    let Some(record) = current() else { return };
    let mut state = record.state.lock();
    if state
        .selection
        .is_some_and(|selection| selection.level >= level)
    {
        change(&mut state);
    }
}

impl Record {
    /// Starts the audit record of a request. No event is written yet.
    pub fn new(log: &Arc<Log>, request: Request, info: Arc<RequestInfo>) -> Arc<Self> {
        let state = Mutex::new(State {
            info,
            ..State::default()
        });
        Arc::new(Self {
            request,
            log: Arc::clone(log),
            state,
        })
    }

    /// Starts a separate audit record for one part of a batch request, with the same client and user. This record is
    /// marked as split, so that the batch as a whole is not logged.
    pub fn split_off(&self) -> Arc<Self> {
        let mut state = self.state.lock();
        state.is_split = true;
        let state = State {
            info: Arc::clone(&state.info),
            user: state.user.clone(),
            impersonated: state.impersonated.clone(),
            ..State::default()
        };
        // The query is left out of the recorded URI, because it has no meaning in gRPC and can be long.
        let uri = self
            .request
            .uri
            .split('?')
            .next()
            .unwrap_or_default()
            .to_owned();
        Arc::new(Self {
            request: Request {
                id: new_id(),
                uri,
                user_agent: Arc::clone(&self.request.user_agent),
                ..self.request
            },
            log: Arc::clone(&self.log),
            state: Mutex::new(state),
        })
    }

    /// Whether the request is a batch whose parts have audit records of their own.
    pub fn is_split(&self) -> bool {
        self.state.lock().is_split
    }

    /// Runs `future` with this record as the [`current`] one.
    pub fn scope<F: Future>(self: Arc<Self>, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    /// Sets the authenticated user.
    pub fn authenticated(&self, user: &Arc<User>) {
        self.state.lock().user = Some(Arc::clone(user));
    }

    /// Sets the impersonated user.
    pub fn impersonated(&self, user: &Arc<User>, constraint: Option<String>) {
        let mut state = self.state.lock();
        state.impersonated = Some(Arc::clone(user));
        state.constraint = constraint;
    }

    /// Records the verb and target of the request, and writes the audit event of the stage RequestReceived. For a gRPC
    /// call, the verb and target come from the request message.
    pub fn received(&self, info: &Arc<RequestInfo>) {
        let mut state = self.state.lock();
        state.info = Arc::clone(info);
        self.write(&mut state, Stage::RequestReceived);
    }

    /// The verb and target of the request, as far as they are known yet.
    pub fn info(&self) -> Arc<RequestInfo> {
        Arc::clone(&self.state.lock().info)
    }

    /// Sets the latest authorization decision.
    pub fn authorized(&self, decision: Decision) {
        self.state.lock().decision = Some(decision);
    }

    /// Records that the handler panicked, so that the last audit event has the stage Panic.
    pub fn panicked(&self) {
        self.state.lock().panicked = true;
    }

    /// Records the HTTP status code of the response. For a long-running request, such as a watch or a stream, also
    /// writes the audit event of the stage ResponseStarted.
    pub fn responded(&self, code: u16, long_running: bool) {
        let mut state = self.state.lock();
        state.code = Some(code);
        if long_running {
            self.write(&mut state, Stage::ResponseStarted);
        }
    }

    /// Whether an audit event of the stage ResponseComplete will be written when this record is dropped.
    pub fn logs_completion(&self) -> bool {
        self.selection(&mut self.state.lock(), Stage::ResponseComplete)
            .is_some()
    }

    /// Returns what the audit policy selects for this request, or `None` if no event is logged for `stage`.
    fn selection(&self, state: &mut State, stage: Stage) -> Option<Selection> {
        if self.log.queues.is_empty() || state.is_split && !state.panicked {
            return None;
        }
        let policy = self.log.policy.as_ref();
        let user = state.user.as_deref();
        let select = || {
            policy.map_or(Selection::DEFAULT, |policy| {
                policy.select(user, &state.info)
            })
        };
        let selection = *state.selection.get_or_insert_with(select);
        let routine = policy.is_none()
            && state.impersonated.is_none()
            && policy::is_routine(user, &state.info, state.code.unwrap_or_default());
        (!routine && selection.logs(stage)).then_some(selection)
    }

    fn write(&self, state: &mut State, stage: Stage) {
        let Some(selection) = self.selection(state, stage) else {
            return;
        };
        let mut json = self.event(state, selection.level, stage).to_string();
        if json.len() > EVENT_BYTES_MAX {
            (state.request_object, state.response_object) = (None, None);
            state
                .annotations
                .insert("audit.k8s.io/truncated", "true".into());
            json = self.event(state, selection.level, stage).to_string();
        }
        self.log.send(&json);
    }

    fn event(&self, state: &State, level: Level, stage: Stage) -> Value {
        let request = &self.request;
        let info = &state.info;
        let is_allowed = state.decision.as_ref().is_some_and(Decision::is_allowed);
        let mut event = json!({
            "kind": "Event",
            "apiVersion": "audit.k8s.io/v1",
            "level": Value::of(&level),
            "auditID": request.id,
            "stage": Value::of(&stage),
            "requestURI": truncate(&request.uri, if is_allowed { URI_CHARS_MAX } else { HEADER_CHARS_MAX }),
            "verb": truncate(info.verb.as_str(), NAME_CHARS_MAX),
            "user": state.user.as_deref().map_or_else(|| json!({}), user_json),
            "sourceIPs": request.source.as_slice(),
            "userAgent": truncate(&request.user_agent, HEADER_CHARS_MAX),
            "requestReceivedTimestamp": format!("{:.6}", request.received),
            "stageTimestamp": format!("{:.6}", clock::host_now()),
        });
        let mut annotations = state.annotations.clone();
        if let Some(decision) = &state.decision {
            let verdict = if is_allowed { "allow" } else { "forbid" };
            annotations.insert("authorization.k8s.io/decision", verdict.into());
            let reason = decision.error().unwrap_or(decision.reason());
            annotations.insert("authorization.k8s.io/reason", reason.into());
        }
        for (field, value) in [
            (
                "authenticationMetadata",
                state
                    .constraint
                    .as_ref()
                    .map(|verb| json!({"impersonationConstraint": verb})),
            ),
            (
                "impersonatedUser",
                state.impersonated.as_deref().map(user_json),
            ),
            (
                "objectRef",
                info.is_resource_request
                    .then(|| object_ref(info, &state.created_name)),
            ),
            ("responseStatus", state.response_status(stage)),
            ("requestObject", state.request_object.clone()),
            ("responseObject", state.response_object.clone()),
            (
                "annotations",
                (!annotations.is_empty()).then(|| annotations.into()),
            ),
        ] {
            if let Some(value) = value {
                event[field] = value;
            }
        }
        event
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        let stage = if state.panicked {
            Stage::Panic
        } else {
            Stage::ResponseComplete
        };
        self.write(&mut state, stage);
    }
}

impl State {
    /// The `responseStatus` of the event of `stage`. A request that ends without a response has lost its client, for
    /// which the codes and messages are those that kube-apiserver logs.
    fn response_status(&self, stage: Stage) -> Option<Value> {
        let canceled = |code: u16, message: &str| json!({"metadata": {}, "status": "Failure", "message": message, "code": code});
        match (self.code, stage) {
            (Some(code), _) => Some(json!({"metadata": {}, "code": code})),
            (None, Stage::Panic) => Some(json!({"metadata": {}, "code": 500})),
            (None, Stage::ResponseComplete) if self.info.is_read_only() => {
                Some(canceled(500, "context canceled"))
            }
            (None, Stage::ResponseComplete) => {
                let message =
                    "Timeout: request did not complete within requested timeout - context canceled";
                let mut status = canceled(504, message);
                status["reason"] = "Timeout".into();
                status["details"] = json!({});
                Some(status)
            }
            (None, _) => None,
        }
    }

    fn trimmed(&self, mut body: Value) -> Option<Value> {
        let trim = |object: &mut Value| {
            if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
                metadata.remove("managedFields");
            }
        };
        if self.selection?.omit_managed_fields {
            trim(&mut body);
            if let Some(Value::Array(items)) = body.get_mut("items") {
                items.iter_mut().for_each(trim);
            }
        }
        (!body.is_null()).then_some(body)
    }
}

/// Converts `user` to the JSON of a `UserInfo`, leaving out empty fields.
fn user_json(user: &User) -> Value {
    let all =
        json!({"extra": user.extra, "groups": user.groups, "uid": user.uid, "username": user.name});
    let mut fields = all.as_object().cloned().unwrap_or_default();
    fields.retain(|name, _| !all.is_empty_at(name));
    fields.into()
}

fn object_ref(info: &RequestInfo, created_name: &str) -> Value {
    let fields: [(&str, &str); 6] = [
        ("resource", &info.resource),
        ("namespace", &info.namespace),
        (
            "name",
            if info.name.is_empty() {
                created_name
            } else {
                &info.name
            },
        ),
        ("apiGroup", &info.api_group),
        ("apiVersion", &info.api_version),
        ("subresource", &info.subresource),
    ];
    let present = fields.into_iter().filter(|(_, value)| !value.is_empty());
    Value::Object(
        present
            .map(|(name, value)| (name, truncate(value, NAME_CHARS_MAX).into()))
            .collect(),
    )
}

fn truncate(text: &str, chars_max: usize) -> &str {
    let end = text.char_indices().nth(chars_max);
    end.map_or(text, |(at, _)| &text[..at])
}
