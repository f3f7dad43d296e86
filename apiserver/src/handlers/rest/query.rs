//! Parses the query parameters of resource requests.
//!
//! Invariant: an invalid value is rejected. Unknown parameters and those of other verbs are ignored, as upstream. The
//! first occurrence of a repeated parameter wins, as it does for authorization.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use corten_api::field::{FieldError, Path};
use corten_api::managed::{MANAGER_MAX, manager_error};
use corten_api::meta::GroupKind;
use corten_api::status::Status;
use corten_json::json;
use rand::RngExt;

use crate::access::user::Caller;
use crate::http::request::{parse_flag, query_pairs};
use crate::http::verb::Verb;
use crate::registry::{
    Context, DeleteOptions, FieldValidation, ListOptions, PatchKind, RevisionMatch, WatchOptions,
};

/// The shortest lifetime of a watch whose client set no timeout. Such a watch ends at a random time between this and
/// twice this, so that reconnecting clients spread over the API servers.
const WATCH_MIN: Duration = Duration::from_secs(1800);

/// The parsed query parameters of a resource request, for all verbs.
#[derive(Debug, Clone, Default)]
pub(super) struct Query {
    /// The kind of the request's options, such as `CreateOptions`. It depends on the verb and is used in error
    /// messages.
    kind: &'static str,
    label_selector: String,
    field_selector: String,
    shard_selector: String,
    limit: i64,
    continue_token: String,
    pub(super) resource_version: Option<String>,
    resource_version_match: Option<RevisionMatch>,
    send_initial_events: Option<bool>,
    pub(super) allow_bookmarks: bool,
    timeout_seconds: Option<u64>,
    dry_run: bool,
    field_manager: String,
    force: Option<bool>,
    validation: FieldValidation,
    /// The query parameter `gracePeriodSeconds`. It is kept unparsed, because a DELETE with a body ignores the options
    /// in its query.
    grace_period_seconds: Option<String>,
    uid: Option<String>,
    propagation_policy: Option<String>,
    orphan_dependents: Option<bool>,
    pub(super) pretty: bool,
    pub(super) include_object: Option<String>,
}

impl Query {
    pub(super) fn parse(text: &str, user_agent: &str, verb: Verb<&str>) -> Result<Self, Status> {
        // Responses are indented by default if the User-Agent is curl, Wget or a browser, because a person is likely to
        // read them.
        let by_hand = ["curl", "Wget", "Mozilla/5.0"]
            .iter()
            .any(|name| user_agent.starts_with(name));
        let mut query = Self {
            kind: match verb {
                Verb::Create => "CreateOptions",
                Verb::Update => "UpdateOptions",
                Verb::Patch => "PatchOptions",
                Verb::Delete | Verb::DeleteCollection => "DeleteOptions",
                _ => "ListOptions",
            },
            pretty: by_hand,
            ..Self::default()
        };
        let mut seen = HashSet::new();
        for (name, value) in query_pairs(text) {
            // Only the first occurrence of a parameter counts, except for `dryRun`, which is a list.
            let repeated = name != "dryRun" && seen.contains(&name);
            if !repeated {
                query.set(verb, &name, &value)?;
                seen.insert(name);
            }
        }
        Ok(query)
    }

    fn set(&mut self, verb: Verb<&str>, name: &str, value: &str) -> Result<(), Status> {
        let lists = verb.takes_selectors();
        let stores = verb.stores();
        let deletes = verb.deletes();
        match name {
            "labelSelector" => self.label_selector = value.to_owned(),
            "fieldSelector" => self.field_selector = value.to_owned(),
            "shardSelector" => self.shard_selector = value.to_owned(),
            "limit" if lists => self.limit = number(name, value)?,
            "continue" => self.continue_token = value.to_owned(),
            "resourceVersion" => self.resource_version = Some(value.to_owned()),
            "resourceVersionMatch" if lists => self.resource_version_match = revision_match(value)?,
            "sendInitialEvents" => self.send_initial_events = Some(parse_flag(value)),
            "allowWatchBookmarks" => self.allow_bookmarks = parse_flag(value),
            "timeoutSeconds" if lists => {
                let seconds = number(name, value)?;
                self.timeout_seconds = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0);
            }
            "export" if verb == Verb::Get && parse_flag(value) => {
                return Err(Status::bad_request(
                    "the export parameter, deprecated since v1.14, is no longer supported",
                ));
            }
            "dryRun" if stores || deletes => self.dry_run |= self.dry_run(value)?,
            "fieldManager" if stores => self.field_manager = self.manager(value)?,
            // Upstream ignores the field manager of a deletion. Corten records it in the history, and refuses none.
            "fieldManager" if deletes => {
                self.field_manager = self.manager(value).unwrap_or_default()
            }
            "force" => self.force = Some(parse_flag(value)),
            "fieldValidation" if stores => self.validation = self.validation(value)?,
            "gracePeriodSeconds" => self.grace_period_seconds = Some(value.to_owned()),
            "propagationPolicy" => self.propagation_policy = Some(value.to_owned()),
            "orphanDependents" => self.orphan_dependents = Some(parse_flag(value)),
            "uid" => self.uid = Some(value.to_owned()),
            // Upstream parses `pretty`, unlike the other flags, with Go's `strconv.ParseBool`, and treats an invalid
            // value as false (`k8s.io/apiserver/pkg/endpoints/handlers/negotiation/negotiate.go`).
            "pretty" if !value.is_empty() => {
                self.pretty = corten_syntax::boolean::parse(value) == Some(true);
            }
            "includeObject" => self.include_object = Some(value.to_owned()),
            _ => {}
        }
        Ok(())
    }

    fn dry_run(&self, value: &str) -> Result<bool, Status> {
        match value {
            "All" => Ok(true),
            // An empty value is rejected: the client may have meant a dry run and must not get a real write.
            other => Err(unsupported(self.kind, "dryRun", other, &["All"])),
        }
    }

    fn validation(&self, value: &str) -> Result<FieldValidation, Status> {
        match value {
            "" | "Warn" => Ok(FieldValidation::Warn),
            "Ignore" => Ok(FieldValidation::Ignore),
            "Strict" => Ok(FieldValidation::Strict),
            other => Err(unsupported(
                self.kind,
                "fieldValidation",
                other,
                &["", "Ignore", "Strict", "Warn"],
            )),
        }
    }

    fn manager(&self, value: &str) -> Result<String, Status> {
        let Some(error) = manager_error(&Path::new("fieldManager"), value) else {
            return Ok(value.to_owned());
        };
        let options = GroupKind::new("meta.k8s.io", self.kind);
        Err(Status::invalid(&options, "", &[error]))
    }

    pub(super) fn context(&self, caller: &Caller) -> Context {
        let manager = if self.field_manager.is_empty() {
            // As in upstream, the default field manager is the part of the User-Agent before the first slash
            // (`k8s.io/apiserver/pkg/endpoints/handlers/create.go`).
            let program = caller.user_agent.split('/').next().unwrap_or("");
            program[..program.floor_char_boundary(MANAGER_MAX)].to_owned()
        } else {
            self.field_manager.clone()
        };
        Context {
            dry_run: self.dry_run,
            field_manager: manager,
            force: self.force == Some(true),
            validation: self.validation,
            ..Context::new(Arc::clone(&caller.user))
        }
    }

    /// Validates the query parameters of a patch: server-side apply requires `fieldManager`, and only server-side apply
    /// may set `force`.
    pub(super) fn check_patch(&self, kind: PatchKind) -> Result<(), Status> {
        let apply = kind == PatchKind::Apply;
        let error = if apply && self.field_manager.is_empty() {
            let path = Path::new("fieldManager");
            FieldError::required(&path, "is required for apply patch")
        } else if !apply && self.force.is_some() {
            let path = Path::new("force");
            FieldError::forbidden(&path, "may not be specified for non-apply patch")
        } else {
            return Ok(());
        };
        let options = GroupKind::new("meta.k8s.io", "PatchOptions");
        Err(Status::invalid(&options, "", &[error]))
    }

    pub(super) fn list(&self) -> Result<ListOptions, Status> {
        if self.send_initial_events.is_some() {
            let path = Path::new("sendInitialEvents");
            let error = FieldError::forbidden(&path, "sendInitialEvents is forbidden for list");
            let options = GroupKind::new("meta.k8s.io", "ListOptions");
            return Err(Status::invalid(&options, "", &[error]));
        }
        // As upstream, resourceVersion=0 ignores the limit: an informer that gets a paginated response keeps
        // paginating.
        let whole = self.resource_version.as_deref() == Some("0");
        Ok(ListOptions {
            label_selector: self.label_selector.clone(),
            field_selector: self.field_selector.clone(),
            shard_selector: self.shard_selector.clone(),
            limit: if whole { 0 } else { self.limit.max(0) },
            page_bytes: None,
            continue_token: self.continue_token.clone(),
            resource_version: self.resource_version.clone(),
            resource_version_match: self.resource_version_match,
        })
    }

    pub(super) fn watch(&self) -> WatchOptions {
        WatchOptions {
            label_selector: self.label_selector.clone(),
            field_selector: self.field_selector.clone(),
            shard_selector: self.shard_selector.clone(),
            resource_version: self.resource_version.clone(),
            resource_version_match: self.resource_version_match,
            send_initial_events: self.send_initial_events,
            allow_bookmarks: self.allow_bookmarks,
        }
    }

    /// Whether the client of a watch asked for a bookmark that marks the end of the initial events.
    pub(super) fn marks_initial_end(&self) -> bool {
        self.send_initial_events == Some(true) && self.allow_bookmarks
    }

    pub(super) fn watch_timeout(&self) -> Duration {
        match self.timeout_seconds {
            // The timeout is capped, because a later deadline could overflow the clock's range.
            Some(seconds) => Duration::from_secs(seconds.min(u32::MAX.into())),
            None => WATCH_MIN + WATCH_MIN.mul_f64(rand::rng().random::<f64>()),
        }
    }

    pub(super) fn delete_options(&self) -> Result<DeleteOptions, Status> {
        let seconds = self.grace_period_seconds.as_deref();
        let seconds = seconds.map(|text| number("gracePeriodSeconds", text));
        DeleteOptions::from_json(&json!({
            "gracePeriodSeconds": seconds.transpose()?,
            "propagationPolicy": self.propagation_policy,
            "orphanDependents": self.orphan_dependents,
            "preconditions": {"uid": self.uid, "resourceVersion": self.resource_version},
        }))
    }
}

fn number(name: &str, value: &str) -> Result<i64, Status> {
    value
        .parse()
        .map_err(|_| Status::bad_request(format!("{name}: {value:?} is not a number")))
}

fn revision_match(value: &str) -> Result<Option<RevisionMatch>, Status> {
    match value {
        "" => Ok(None),
        "Exact" => Ok(Some(RevisionMatch::Exact)),
        "NotOlderThan" => Ok(Some(RevisionMatch::NotOlderThan)),
        other => Err(unsupported(
            "ListOptions",
            "resourceVersionMatch",
            other,
            &["Exact", "NotOlderThan", ""],
        )),
    }
}

fn unsupported(kind: &'static str, field: &str, value: &str, known: &[&str]) -> Status {
    let error = FieldError::not_supported(&Path::new(field), value, known);
    Status::invalid(&GroupKind::new("meta.k8s.io", kind), "", &[error])
}
