//! Answers a question of `corten why`: chooses the rules for an object's kind, or runs all rules over a namespace or
//! the cluster.

mod survey;

use std::sync::Arc;

use corten_api::rules::gateway::route::Route;
use corten_api::rules::pod::is_active;
use corten_api::rules::{ConditionStatus, pod_group};
use corten_api::rules::{MetaExt, storage};
use corten_client::Object;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::scheduling::v1beta1::PodGroup;
use serde_json::Value;

use self::survey::{deleted, of_api_service, of_node, survey};
use crate::finding::{Cause, Finding, ObjectRef, under};
use crate::owner::Workload;
use crate::reason::Reason;
use crate::report::Report;
use crate::request::Resource;
use crate::service::{Access, Client};
use crate::snapshot::{Lookup, Snapshot};
use crate::text::{arguments, list, printable};
use crate::{
    autoscaler, change, claim, deletion, discovery, ingress, pod, scheduling, service, workload,
};

/// The condition types that show whether an object is healthy, for kinds that have no diagnostic rules of their own.
const HEALTH_CONDITIONS: [&str; 6] = [
    "Ready",
    "Available",
    "Accepted",
    "Programmed",
    "Established",
    "Synced",
];

/// What the user asks `corten why` to diagnose.
#[derive(Clone, Debug, Default)]
pub struct Question {
    /// The object to diagnose: its kind as the user wrote it, and its name. `None` asks what is wrong in the whole
    /// namespace.
    pub object: Option<(String, String)>,
    /// The namespace that the question is about. Empty for the whole cluster.
    pub namespace: String,
    /// Namespace and name of a pod that cannot reach the Service in question.
    pub from: Option<(String, String)>,
    /// Arguments for each kubectl in the suggested commands, such as `--context=staging`.
    pub kubectl_flags: Vec<String>,
}

/// Why a question to `corten why` cannot be answered.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster serves no such kind.
    #[error(transparent)]
    UnknownKind(#[from] discovery::UnknownKind),
    /// The object does not exist.
    #[error("{what}.{hint}")]
    NotFound {
        /// A sentence that names the missing object and its namespace.
        what: String,
        /// Further sentences, each preceded by a space, about the object's deletion and about similar names. May be
        /// empty.
        hint: String,
    },
    /// The object could not be read. The strings describe the API calls that failed.
    #[error("cannot {}", .0.join("; cannot "))]
    Unreadable(Vec<String>),
    /// `--from` was given for an object that is not a Service.
    #[error("--from works only with a Service")]
    NoService,
}

/// Answers `question` from what `snapshot` has read so far. The answer is final only if [`Snapshot::take_missing`] is
/// empty afterwards.
///
/// # Errors
/// The object in question or its kind does not exist, or cannot be read.
pub fn diagnose(snapshot: &Snapshot, question: &Question) -> Result<Report, Error> {
    snapshot.take_unchecked();
    let (subject, namespace, found) = match (&question.object, question.namespace.as_str()) {
        (Some((kind, name)), _) => {
            let (object, found) = one(snapshot, question, kind, name)?;
            let namespace = if object.is::<Namespace>() {
                &object.name
            } else {
                &object.namespace
            };
            (object.to_string(), namespace.clone(), found)
        }
        (None, "") => (
            "the cluster".to_owned(),
            String::new(),
            survey(snapshot, "")?,
        ),
        (None, namespace) => {
            // An unreadable Namespace is not an error, because users of a namespace often may not read the Namespace
            // object itself.
            let own = match snapshot.lookup::<Namespace>("", namespace) {
                Some(Lookup::Absent) => {
                    return Err(not_found(
                        snapshot,
                        question,
                        &Resource::of::<Namespace>(),
                        "",
                        namespace,
                    ));
                }
                Some(Lookup::Found(it)) => deleted(snapshot, &*it),
                None => Vec::new(),
            };
            (
                format!("namespace {namespace}"),
                namespace.to_owned(),
                [own, survey(snapshot, namespace)?].concat(),
            )
        }
    };
    Ok(Report::new(snapshot, subject, &namespace, found)
        .with_kubectl_flags(&question.kubectl_flags))
}

fn unreadable(snapshot: &Snapshot) -> Error {
    let calls = snapshot.take_unchecked();
    Error::Unreadable(if calls.is_empty() {
        vec!["read the server's aggregated discovery".to_owned()]
    } else {
        calls
    })
}

fn not_found(
    snapshot: &Snapshot,
    question: &Question,
    resource: &Resource,
    namespace: &str,
    name: &str,
) -> Error {
    let object = ObjectRef::new(&resource.group, &resource.kind, namespace, name);
    let mut what = format!("{object} does not exist");
    let deleted = change::deletion(snapshot, &object).map(|deletion| {
        printable(&format!(
            "{} ({}{}).",
            deletion.summary,
            deletion.command,
            arguments(&question.kubectl_flags)
        ))
    });
    let mut hints = Vec::from_iter(
        deleted
            .into_iter()
            .chain(snapshot.similar(resource, namespace, name)),
    );
    if !namespace.is_empty() {
        what.push_str(&format!(" in namespace {namespace}"));
        let all = snapshot.metadata(resource, "").unwrap_or_default();
        let elsewhere = Vec::from_iter(
            all.iter()
                .filter(|it| it.name() == name)
                .map(|it| it.namespace()),
        );
        hints.extend(
            (!elsewhere.is_empty())
                .then(|| format!("There is one in namespace {}.", list(elsewhere))),
        );
    }
    Error::NotFound {
        what,
        hint: hints.iter().flat_map(|it| [" ", it]).collect(),
    }
}

fn one(
    snapshot: &Snapshot,
    question: &Question,
    word: &str,
    name: &str,
) -> Result<(ObjectRef, Vec<Finding>), Error> {
    let kinds = discovery::Kinds::of(snapshot).ok_or_else(|| unreadable(snapshot))?;
    let kind = kinds.find(word)?;
    let resource = &kind.resource;
    let namespace = if kind.is_namespaced {
        question.namespace.as_str()
    } else {
        ""
    };
    let Lookup::Found(untyped) = snapshot
        .untyped(resource, namespace, name)
        .ok_or_else(|| unreadable(snapshot))?
    else {
        return Err(not_found(snapshot, question, resource, namespace, name));
    };
    let object = ObjectRef::new(&resource.group, &resource.kind, namespace, name);
    let client = match &question.from {
        None => None,
        Some(_) if !object.is::<Service>() => return Err(Error::NoService),
        Some((namespace, name)) => match snapshot
            .lookup::<Pod>(namespace, name)
            .ok_or_else(|| unreadable(snapshot))?
        {
            Lookup::Found(pod) => Some(Client::Pod(pod)),
            Lookup::Absent => {
                return Err(not_found(
                    snapshot,
                    question,
                    &Resource::of::<Pod>(),
                    namespace,
                    name,
                ));
            }
        },
    };
    let found = if untyped.metadata.deletion_timestamp.is_some() {
        deletion::findings(snapshot, &object, &untyped.metadata)
    } else if object.is::<Namespace>() {
        survey(snapshot, name)?
    } else {
        by_kind(snapshot, &object, client.as_ref())
            .unwrap_or_else(|| by_conditions(&object, &untyped.status))
    };
    Ok((object, found))
}

/// Runs the diagnostic rules for the kind of `object`. `None` for a kind without rules of its own.
fn by_kind(
    snapshot: &Snapshot,
    object: &ObjectRef,
    client: Option<&Client>,
) -> Option<Vec<Finding>> {
    fn get<K: Object>(snapshot: &Snapshot, object: &ObjectRef) -> Option<Arc<K>> {
        object
            .is::<K>()
            .then(|| snapshot.get(&object.namespace, &object.name))?
    }
    let access = Access {
        client,
        port: None,
        is_thorough: true,
    };
    None.or_else(|| Some(pod::findings(snapshot, &*get(snapshot, object)?)))
        .or_else(|| {
            Some(workload::findings(
                snapshot,
                &Workload::get(snapshot, object)?,
            ))
        })
        .or_else(|| {
            Some(service::without_past(service::findings(
                snapshot,
                &*get(snapshot, object)?,
                access,
            )))
        })
        .or_else(|| Some(ingress::findings(snapshot, &get(snapshot, object)?, true)))
        .or_else(|| {
            let route = get(snapshot, object)
                .map(Route::Http)
                .or_else(|| get(snapshot, object).map(Route::Grpc))
                .or_else(|| get(snapshot, object).map(Route::Tls))?;
            Some(ingress::route(snapshot, &route, true))
        })
        .or_else(|| Some(of_claim(snapshot, &*get(snapshot, object)?)))
        .or_else(|| Some(of_pod_group(snapshot, &*get(snapshot, object)?)))
        .or_else(|| {
            let node = get(snapshot, object)?;
            let of_others = crate::wireguard::reported_by_others(snapshot, &node);
            let shared = crate::node::shares_address(snapshot, &node);
            Some([of_node(snapshot, &node), of_others, shared].concat())
        })
        .or_else(|| Some(autoscaler::findings(snapshot, &*get(snapshot, object)?)))
        .or_else(|| Some(of_api_service(&*get(snapshot, object)?)))
}

fn by_conditions(object: &ObjectRef, status: &Value) -> Vec<Finding> {
    let failed = status["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|condition| {
            let text = |field: &str| condition[field].as_str().unwrap_or_default();
            (HEALTH_CONDITIONS.contains(&text("type")) && text("status") != ConditionStatus::True)
                .then(|| {
                    let cause = Cause::new(
                        Reason::ConditionFalse,
                        object,
                        format!("its controller reports {}", text("reason")),
                    )
                    .evidence(text("message"));
                    under(
                        object,
                        format!("is not {}", text("type")),
                        [cause.describe(object)],
                    )
                })
        });
    failed.flatten().collect()
}

/// The findings for a PodGroup, which are those of its pods. A group that has run and has no pods left is done, and has
/// no findings.
fn of_pod_group(snapshot: &Snapshot, group: &PodGroup) -> Vec<Finding> {
    let Some(pods) = snapshot.members(&ObjectRef::of(group)) else {
        return Vec::new();
    };
    if pods.is_empty() && pod_group::scheduled(group).is_none() {
        return Vec::from_iter(scheduling::incomplete(snapshot, group, &pods).map(Finding::from));
    }
    pods.iter()
        .flat_map(|it| pod::findings(snapshot, it))
        .collect()
}

/// The findings for a PersistentVolumeClaim. If the claim waits for a pod to be scheduled, they are the findings of the
/// pods that use it.
fn of_claim(snapshot: &Snapshot, claim: &PersistentVolumeClaim) -> Vec<Finding> {
    let object = ObjectRef::of(claim);
    let found = claim::findings(snapshot, claim);
    if found
        .iter()
        .all(|it| it.cause.reason != Reason::WaitsForFirstConsumer)
    {
        return found;
    }
    let pods = snapshot.list::<Pod>(&object.namespace).unwrap_or_default();
    let users = pods
        .iter()
        .filter(|it| is_active(it) && storage::pod_claims(it).any(|(_, name)| name == object.name));
    let below = Vec::from_iter(users.flat_map(|it| pod::findings(snapshot, it)));
    if below.is_empty() {
        found
    } else {
        under(&object, "Pending until a pod of it is scheduled", below)
    }
}
