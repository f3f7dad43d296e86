//! Answers the admission webhooks of a copy by dry runs in the live cluster. One dry run passes all of the live cluster's
//! webhooks, so its result serves each webhook that the copy calls for the same write.
//!
//! Invariant: a write that a webhook matches is refused, or has passed a dry run, or is listed as not checked. Only the
//! routine writes of controllers, such as statuses and endpoints, pass without any of these.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use anyhow::Result;
use async_trait::async_trait;
use corten_api::history::{self, qualified};
use corten_api::json::{Get, Value};
use corten_api::meta;
use corten_api::status::Status;
use corten_apiserver::embedding::{Original, WebhookCall};
use corten_remote::{Address, Reply};
use corten_why::ObjectRef;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::front::REHEARSING_USER;
use super::redact;
use super::time::Hold;
use crate::contents::Contents;
use crate::live::DryRun;

/// The resources whose creation by a controller is sent to the live cluster.
const CREATED_BY_CONTROLLERS: [&str; 4] = ["pods", "replicasets", "jobs", "persistentvolumeclaims"];
/// The fields of an object's metadata that each API server sets for itself.
const SERVER_METADATA: [&str; 5] = [
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "managedFields",
];
/// The labels that an API server gives a new Job's pods, which hold the Job's UID.
const JOB_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
/// The start of the random name of a pod's volume for its service account's token.
const TOKEN_VOLUME: &str = "kube-api-access-";
/// The number of kept answers from which a copy sends no more dry runs for its controllers. Each pod of an indexed Job differs,
/// so a tenant could otherwise have a plan send any number of them with the rights of its user.
const ANSWERS_MAX: usize = 2000;

/// A dry run that a copy asks for, and where its reply goes.
pub(crate) type DryRunCall = (DryRun, oneshot::Sender<Result<Reply>>);
/// The object as the live cluster would store it, or the live cluster's refusal.
type Answer = Result<Value, Status>;

pub(super) struct Webhooks {
    contents: Arc<Contents>,
    dry_runs: mpsc::Sender<DryRunCall>,
    /// The answers so far, by their request. The lock is held during a dry run, so that the pods of one template need one.
    answers: tokio::sync::Mutex<HashMap<String, Answer>>,
    /// Why a webhook could not be asked, by the webhook's name.
    unchecked: Mutex<BTreeMap<String, String>>,
}

impl std::fmt::Debug for Webhooks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the live cluster")
    }
}

#[async_trait]
impl Original for Webhooks {
    fn has_copied(&self, namespace: &str) -> bool {
        let coverage = &self.contents.coverage;
        coverage.covers("", "Service", namespace)
            && coverage.covers("discovery.k8s.io", "EndpointSlice", namespace)
    }

    async fn admit(&self, call: WebhookCall<'_>) -> Result<Option<Value>, Status> {
        let request = call.request;
        let user = request["userInfo"].text("username");
        let is_by_user = user == self.contents.user_name();
        let creates_workload = request["operation"] == "CREATE"
            && !request.has("subResource")
            && CREATED_BY_CONTROLLERS.contains(&request["resource"].text("resource"));
        if user == REHEARSING_USER || (!is_by_user && !creates_workload) {
            return Ok(None);
        }
        let name = call.webhook.text("name");
        if !self.is_live(&call) {
            self.note(name, "the change creates or alters it".to_owned());
            return Ok(None);
        }
        let status = match self.answer(&call).await {
            Ok(stored) => return Ok(adopt(&call, &stored)),
            Err(status) => status,
        };
        let message = &status.message;
        if message.contains(&format!("webhook {name:?}"))
            && !message.contains("does not support dry run")
        {
            return Err(status);
        }
        // If another webhook has denied the write, the copy calls that one too, and then fails the write.
        if !message.contains("denied the request") {
            let resource = request["resource"].text("resource");
            let message = redact::message_of(resource, &status.to_json());
            self.note(
                name,
                format!("the live cluster refuses the dry run: {message}"),
            );
        }
        Ok(None)
    }
}

impl Webhooks {
    pub(super) fn new(contents: &Arc<Contents>, dry_runs: mpsc::Sender<DryRunCall>) -> Self {
        Self {
            contents: Arc::clone(contents),
            dry_runs,
            answers: tokio::sync::Mutex::default(),
            unchecked: Mutex::default(),
        }
    }

    pub(super) fn take_unchecked(&self) -> Vec<String> {
        let unchecked = std::mem::take(&mut *self.unchecked.lock()).into_iter();
        unchecked
            .map(|(name, why)| format!("the webhook {name}, because {why}"))
            .collect()
    }

    fn note(&self, webhook: &str, why: String) {
        self.unchecked
            .lock()
            .entry(webhook.to_owned())
            .or_insert(why);
    }

    /// Whether the live cluster has this webhook, with the same settings apart from its CA.
    fn is_live(&self, call: &WebhookCall<'_>) -> bool {
        let kind = if call.is_mutating {
            "MutatingWebhookConfiguration"
        } else {
            "ValidatingWebhookConfiguration"
        };
        let id = ObjectRef::new("admissionregistration.k8s.io", kind, "", call.configuration);
        let live = self.contents.state.get(&id).into_iter();
        live.flat_map(|it| it.value().list("webhooks")).any(|live| {
            let fields = history::diff(live, call.webhook);
            fields
                .iter()
                .all(|field| field.name() == "clientConfig.caBundle")
        })
    }

    async fn answer(&self, call: &WebhookCall<'_>) -> Answer {
        let path = path_of(call.request);
        let operation = call.request.text("operation");
        let object = neutral(call.object.clone(), operation);
        let key = |object: &Value| format!("{operation} {path} {}", fingerprint(object));
        let mut answers = self.answers.lock().await;
        if let Some(known) = answers.get(&key(&object)) {
            return known.clone();
        }
        if answers.len() >= ANSWERS_MAX
            && call.request["userInfo"]["username"] != *self.contents.user_name()
        {
            let reason = "the plan has sent too many for the copy's controllers";
            return Err(Status::too_many_requests(reason, 0));
        }
        let mut sent = object.clone();
        let write = match operation {
            "CREATE" => {
                // A StatefulSet gives a new pod the name of one that the live cluster still has.
                if !meta::generate_name(&sent).is_empty() {
                    meta::metadata_mut(&mut sent).remove("name");
                }
                DryRun::Create(path.clone(), sent)
            }
            "UPDATE" => DryRun::Update(path.clone(), sent),
            _ => DryRun::Delete(path.clone()),
        };
        let answer = match self.send(write).await {
            Ok(reply) if reply.code < 300 => {
                Ok(neutral(reply.json().unwrap_or_default(), operation))
            }
            Ok(reply) => {
                let status = Value::parse(reply.body.as_bytes()).ok();
                Err(status
                    .as_ref()
                    .and_then(Status::from_json)
                    .unwrap_or_else(|| Status::internal(reply.code)))
            }
            Err(error) => Err(Status::internal(format!("{error:#}"))),
        };
        // The validating webhooks of this write see the mutated object, which has passed them already.
        if let Ok(stored) = &answer {
            answers.insert(key(stored), answer.clone());
        }
        answers.insert(key(&object), answer.clone());
        answer
    }

    async fn send(&self, write: DryRun) -> Result<Reply> {
        let _hold = Hold::new();
        let (reply, replied) = oneshot::channel();
        let sent = self.dry_runs.send((write, reply)).await;
        anyhow::ensure!(sent.is_ok(), "the plan has ended");
        replied.await?
    }
}

/// The URL path to which the write of an AdmissionRequest goes.
fn path_of(request: &Value) -> String {
    let resource = &request["resource"];
    let group = resource.text("group");
    let plural = resource.text("resource");
    let subresource = request.text("subResource");
    let is_for_collection = request["operation"] == "CREATE" && subresource.is_empty();
    let is_namespace = group.is_empty() && plural == "namespaces";
    let address = Address {
        api_version: format!("{group}/{}", resource.text("version"))
            .trim_start_matches('/')
            .to_owned(),
        resource: qualified(group, plural),
        namespace: if is_namespace {
            ""
        } else {
            request.text("namespace")
        }
        .to_owned(),
        name: if is_for_collection {
            ""
        } else {
            request.text("name")
        }
        .to_owned(),
        ..Address::default()
    };
    format!("{}/{subresource}", address.path())
        .trim_end_matches('/')
        .to_owned()
}

/// `object` without what an API server generates, which differs between the copy and the live cluster.
fn neutral(mut object: Value, operation: &str) -> Value {
    if !object.is_object() {
        return object;
    }
    meta::metadata_mut(&mut object).retain(|field, _| !SERVER_METADATA.contains(&field.as_str()));
    if operation != "CREATE" {
        return object;
    }
    if object["kind"] == "Job" && !object["spec"].flag("manualSelector") {
        if let Some(spec) = object["spec"].as_object_mut() {
            spec.remove("selector");
        }
        let strip = |metadata: &mut Value| {
            if let Some(labels) = metadata.get_mut("labels").and_then(Value::as_object_mut) {
                labels.retain(|key, _| !JOB_UID_LABELS.contains(&key.as_str()));
            }
        };
        strip(&mut object["metadata"]);
        strip(&mut object["spec"]["template"]["metadata"]);
    }
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
    object
}

/// A text that is the same for all objects that differ only in their random names.
fn fingerprint(object: &Value) -> String {
    let mut object = object.clone();
    if !meta::generate_name(&object).is_empty() {
        meta::metadata_mut(&mut object).remove("name");
    }
    object.sort_all_objects();
    let text = object.to_string();
    let mut parts = text.split(TOKEN_VOLUME);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        text + part.trim_start_matches(char::is_alphanumeric)
    })
}

/// The object of `call` with the changes that the live cluster has made to it. `None` if the dry run returned no such
/// object, as for a deletion.
fn adopt(call: &WebhookCall<'_>, stored: &Value) -> Option<Value> {
    let mut object = call.object.clone();
    if !call.is_mutating || object.is_null() || stored["kind"] != object["kind"] {
        return None;
    }
    for field in ["labels", "annotations", "finalizers"] {
        object["metadata"][field] = stored["metadata"][field].clone();
    }
    // The spec of a Service has the addresses and ports that the dry run has allocated.
    if object["kind"] != "Service" {
        let is_content = |field: &str| !["metadata", "status"].contains(&field);
        let fields = object.as_object_mut()?;
        fields.retain(|field, _| !is_content(field));
        for (field, value) in stored
            .as_object()?
            .iter()
            .filter(|(field, _)| is_content(field))
        {
            fields.insert(field.clone(), value.clone());
        }
    }
    Some(object)
}
