//! The cluster's API as the node agent uses it: pod statuses, events, ConfigMaps and Secrets, tokens.

mod objects;
mod versions;

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use corten_api::rules;
use corten_api::rules::pod::{RESIZE_IN_PROGRESS, RESIZE_PENDING, SCHEDULER_EVALUATION_COMPLETED};
use corten_base::shutdown::Shutdown;
use corten_client::cache::{Cache, Caches, MetaCache};
use corten_client::events::{EventKind, Recorder};
use corten_client::object::{Object, Target, reference};
use corten_client::options::{DeleteOptions, Patch};
use corten_client::{Client, Error};
use futures::future::BoxFuture;
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{
    ConfigMap, ObjectReference, Pod, PodStatus, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::node::v1::RuntimeClass;
use serde_json::{Value, json};

use self::objects::{Key, Objects};
use self::versions::Versions;
use crate::container::spec::env;
use crate::message::shortened;
use crate::traits::{ApiFailure, ObjectSource, PodApi, PodRef, Policies, SourceError};

/// The node agent's access to the Kubernetes API, with caches of the objects that its pods use.
pub struct ClusterApi {
    client: Client,
    recorder: Recorder,
    services: Cache<Service>,
    policies: MetaCache,
    versions: Versions,
    config_maps: Arc<Objects<ConfigMap>>,
    secrets: Arc<Objects<Secret>>,
    runtime_classes: Arc<Objects<RuntimeClass>>,
}

impl ClusterApi {
    pub fn new(client: Client, recorder: Recorder, shutdown: &Shutdown) -> Self {
        let caches = Caches::new(&client, shutdown);
        Self {
            versions: Versions::start(client.clone(), shutdown),
            client,
            recorder,
            services: caches.of(),
            policies: caches.metadata(&Target::of::<NetworkPolicy>()),
            config_maps: Objects::new("configmap"),
            secrets: Objects::new("secret"),
            runtime_classes: Objects::new("runtimeclass"),
        }
    }

    /// Records a warning Event about the Node. As in the kubelet's Events, the reference has the node's name as its
    /// UID, which `kubectl describe` expects.
    pub(crate) fn warn_of_node(&self, node: &str, reason: &str, message: &str) {
        let regarding = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Node".to_owned()),
            name: Some(node.to_owned()),
            uid: Some(node.to_owned()),
            ..ObjectReference::default()
        };
        self.recorder
            .record(regarding, EventKind::Warning, reason, message);
    }

    async fn read<K: Object + PartialEq>(
        &self,
        held: &Arc<Objects<K>>,
        namespace: &str,
        name: &str,
    ) -> Result<Arc<K>, SourceError> {
        let key = (namespace.to_owned(), name.to_owned());
        held.get(key.clone(), fetch(self.client.clone(), key)).await
    }

    async fn read_again<K: Object + PartialEq>(
        &self,
        held: &Arc<Objects<K>>,
        namespace: &str,
        name: &str,
    ) -> Result<Arc<K>, SourceError> {
        let key = (namespace.to_owned(), name.to_owned());
        match held.confirmed(&key, |it| self.versions.confirms(&key, it)) {
            Some(last) => last,
            None => self.read(held, namespace, name).await,
        }
    }

    fn keep<K: Object + PartialEq>(
        &self,
        held: &Arc<Objects<K>>,
        namespace: &str,
        names: BTreeSet<String>,
    ) {
        let keys = names
            .into_iter()
            .filter(|name| !name.is_empty())
            .map(|name| (namespace.to_owned(), name))
            .filter(|key| {
                held.confirmed(key, |it| self.versions.confirms(key, it))
                    .is_none()
            });
        let client = self.client.clone();
        held.keep(keys.collect(), move |key| fetch::<K>(client.clone(), key));
    }
}

/// Reads one object from the API, or `None` if it does not exist. The future is boxed, because it is large and passes
/// through several other futures.
fn fetch<K: Object>(
    client: Client,
    (namespace, name): Key,
) -> BoxFuture<'static, Result<Option<K>, Error>> {
    Box::pin(async move { client.get_opt(&namespace, &name).await })
}

/// The pod conditions that are removed from the status instead of being set to False.
const TRANSIENT_CONDITIONS: [&str; 2] = [RESIZE_PENDING, RESIZE_IN_PROGRESS];

/// Makes a strategic merge patch replace the list `field` of `status`. Merging would keep entries that are gone.
fn replace_list(status: &mut Value, field: &str) {
    if let Some(list) = status.get_mut(field).and_then(Value::as_array_mut) {
        list.push(json!({"$patch": "replace"}));
    }
}

/// The strategic merge patch that sets a pod's status to `status`. Conditions that other components own stay as they
/// are.
fn status_patch(pod: &Pod, status: &PodStatus) -> Result<Value, serde_json::Error> {
    let mut wanted = serde_json::to_value(status)?;
    // The cached pod may be older than the stored one, so the patch must not depend on the cached status. Replace these
    // lists whole.
    replace_list(&mut wanted, "podIPs");
    replace_list(&mut wanted, "hostIPs");
    if let Value::Object(fields) = &mut wanted {
        for name in ["reason", "message"] {
            fields.entry(name).or_insert(Value::Null);
        }
        clear_condition_texts(fields);
        if status.conditions.is_none() {
            remove_earlier_run(fields);
        }
        remove_transient_conditions(pod, fields);
    }
    Ok(json!({"metadata": {"uid": pod.metadata.uid}, "status": wanted}))
}

/// Makes the status patch of a rejected pod, which has no conditions, remove what the node has reported about an earlier
/// run. A pod that is rejected after a reboot would otherwise stay Ready, and count for its disruption budget.
fn remove_earlier_run(status: &mut serde_json::Map<String, Value>) {
    for field in [
        "containerStatuses",
        "initContainerStatuses",
        "ephemeralContainerStatuses",
        "podIP",
        "podIPs",
    ] {
        status.entry(field).or_insert(Value::Null);
    }
    let own = [
        "PodReadyToStartContainers",
        "Initialized",
        "ContainersReady",
        "Ready",
    ];
    let deletions = own.map(|type_| json!({"$patch": "delete", "type": type_}));
    status.insert("conditions".to_owned(), json!(deletions));
}

/// Sets an absent `reason` and `message` of each condition in a status patch to `null`. A condition that became true
/// must lose its old reason and message.
fn clear_condition_texts(status: &mut serde_json::Map<String, Value>) {
    let conditions = status.get_mut("conditions").and_then(Value::as_array_mut);
    for condition in conditions
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
    {
        for field in ["reason", "message"] {
            condition.entry(field).or_insert(Value::Null);
        }
    }
}

/// Adds directives to a status patch that delete the resize conditions that no longer apply. They are always added,
/// because the cached pod may predate the agent's last write.
///
/// The scheduler's verdict on a deferred resize of `pod` is deleted too. If the resize is still deferred, that makes
/// the scheduler look at it again.
fn remove_transient_conditions(pod: &Pod, status: &mut serde_json::Map<String, Value>) {
    let conditions = status.get_mut("conditions").and_then(Value::as_array_mut);
    let Some(conditions) = conditions else { return };
    for name in TRANSIENT_CONDITIONS {
        if !conditions.iter().any(|condition| condition["type"] == name) {
            conditions.push(json!({"$patch": "delete", "type": name}));
        }
    }
    let has = |type_: &str| rules::pod::condition(pod, type_).is_some();
    if has(RESIZE_PENDING) || has(SCHEDULER_EVALUATION_COMPLETED) {
        conditions.push(json!({"$patch": "delete", "type": SCHEDULER_EVALUATION_COMPLETED}));
    }
}

#[async_trait]
impl PodApi for ClusterApi {
    fn policies(&self, namespace: &str) -> Policies {
        if !self.policies.is_synced() {
            Policies::Unknown
        } else if self.policies.is_empty() {
            Policies::None
        } else if self.policies.count_namespace(namespace) == 0 {
            Policies::InOtherNamespaces
        } else {
            Policies::InThisNamespace
        }
    }

    async fn write_status(
        &self,
        pod: &Pod,
        status: &PodStatus,
        version: Option<&str>,
    ) -> Result<Pod, ApiFailure> {
        let mut patch =
            status_patch(pod, status).map_err(|error| ApiFailure::Denied(error.to_string()))?;
        if let Some(version) = version {
            patch["metadata"]["resourceVersion"] = json!(version);
        }
        let reference = PodRef::of(pod);
        let written = self
            .client
            .patch_status::<Pod>(
                &reference.namespace,
                &reference.name,
                &Patch::Strategic(patch),
            )
            .await;
        match written {
            Ok(now) if now.metadata.uid.as_deref() != Some(reference.uid.as_str()) => {
                Err(ApiFailure::Gone)
            }
            Ok(now) => Ok(now),
            Err(Error::NotFound(_)) => Err(ApiFailure::Gone),
            Err(error @ (Error::Invalid(_) | Error::BadRequest(_) | Error::Forbidden(_))) => {
                Err(ApiFailure::Denied(error.to_string()))
            }
            // A conflict means that the resourceVersion in the patch is outdated, or that another pod has the name now.
            // Read the pod to tell which.
            Err(error) if error.is_conflict() => {
                let current = self
                    .client
                    .get_opt::<Pod>(&reference.namespace, &reference.name)
                    .await;
                match current {
                    Ok(Some(pod))
                        if pod.metadata.uid.as_deref() == Some(reference.uid.as_str()) =>
                    {
                        Err(ApiFailure::Refused(error.to_string()))
                    }
                    Ok(_) => Err(ApiFailure::Gone),
                    Err(other) => Err(ApiFailure::Refused(other.to_string())),
                }
            }
            Err(error) => Err(ApiFailure::Refused(error.to_string())),
        }
    }

    async fn delete(&self, pod: &PodRef) -> Result<(), ApiFailure> {
        let options = DeleteOptions::uid(&pod.uid).grace(0);
        match self
            .client
            .delete::<Pod>(&pod.namespace, &pod.name, &options)
            .await
        {
            Ok(_) => Ok(()),
            Err(error) if error.is_not_found() || error.is_conflict() => Err(ApiFailure::Gone),
            Err(error) => Err(ApiFailure::Refused(error.to_string())),
        }
    }

    fn event(
        &self,
        pod: &Pod,
        container: Option<&str>,
        kind: EventKind,
        reason: &str,
        message: &str,
    ) {
        let mut regarding = reference(pod);
        if let Some(name) = container {
            let list = field_of(pod, name);
            regarding.field_path = Some(format!("spec.{list}{{{name}}}"));
        }
        self.recorder
            .record(regarding, kind, reason, shortened(message));
    }

    fn services(&self, namespace: &str) -> Option<Vec<Arc<Service>>> {
        if !self.services.is_synced() {
            return None;
        }
        let mut found = self.services.list_namespace(namespace);
        if namespace != "default" {
            found.extend(self.services.get("default", "kubernetes"));
        }
        Some(found)
    }
}

fn field_of(pod: &Pod, container: &str) -> &'static str {
    let spec = pod.spec.as_ref();
    let init = spec.and_then(|s| s.init_containers.as_ref());
    if init.is_some_and(|list| list.iter().any(|c| c.name == container)) {
        return "initContainers";
    }
    let ephemeral = spec.and_then(|s| s.ephemeral_containers.as_ref());
    if ephemeral.is_some_and(|list| list.iter().any(|c| c.name == container)) {
        return "ephemeralContainers";
    }
    "containers"
}

#[async_trait]
impl ObjectSource for ClusterApi {
    fn pod_added(&self) {
        self.config_maps.pod_added();
        self.secrets.pod_added();
        self.runtime_classes.pod_added();
    }

    fn keep_for(&self, pod: &Pod) {
        let Some(pod_spec) = &pod.spec else { return };
        let pull_secrets = pod_spec.image_pull_secrets.iter().flatten();
        let mut secrets: BTreeSet<String> = pull_secrets.map(|it| it.name.clone()).collect();
        let mut config_maps = BTreeSet::new();
        for (_, container) in rules::container::containers(pod) {
            let references = env::references(&container);
            config_maps.extend(references.0);
            secrets.extend(references.1);
        }
        let namespace = PodRef::of(pod).namespace;
        self.keep(&self.config_maps, &namespace, config_maps);
        self.keep(&self.secrets, &namespace, secrets);
        let class = pod_spec.runtime_class_name.iter().cloned().collect();
        self.keep(&self.runtime_classes, "", class);
    }

    async fn config_map(&self, namespace: &str, name: &str) -> Result<Arc<ConfigMap>, SourceError> {
        self.read(&self.config_maps, namespace, name).await
    }

    async fn secret(&self, namespace: &str, name: &str) -> Result<Arc<Secret>, SourceError> {
        self.read(&self.secrets, namespace, name).await
    }

    async fn config_map_again(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Arc<ConfigMap>, SourceError> {
        self.read_again(&self.config_maps, namespace, name).await
    }

    async fn secret_again(&self, namespace: &str, name: &str) -> Result<Arc<Secret>, SourceError> {
        self.read_again(&self.secrets, namespace, name).await
    }

    async fn runtime_handler(&self, class: &str) -> Result<String, SourceError> {
        let found = self.read(&self.runtime_classes, "", class);
        Ok(found.await?.handler.clone())
    }

    async fn service_account_token(
        &self,
        pod: &PodRef,
        service_account: &str,
        audiences: &[String],
        expiration_seconds: i64,
    ) -> Result<TokenRequest, SourceError> {
        let request = TokenRequest {
            spec: Some(TokenRequestSpec {
                attestations: None,
                audiences: Some(audiences.to_vec()),
                expiration_seconds: Some(expiration_seconds),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".to_owned()),
                    kind: Some("Pod".to_owned()),
                    name: Some(pod.name.clone()),
                    uid: Some(pod.uid.clone()),
                }),
            }),
            ..TokenRequest::default()
        };
        let kind = "serviceaccount";
        self.client
            .create_subresource::<ServiceAccount, _, TokenRequest>(
                &pod.namespace,
                service_account,
                "token",
                &request,
            )
            .await
            .map_err(|error| match error {
                Error::NotFound(_) => SourceError::NotFound {
                    kind,
                    name: service_account.to_owned(),
                },
                other => SourceError::Read {
                    kind,
                    name: service_account.to_owned(),
                    cause: other.to_string(),
                },
            })
    }
}

#[cfg(test)]
mod tests {
    use corten_api::rules::ConditionStatus;

    use super::*;

    #[test]
    fn the_status_patch_of_a_pod_with_a_pending_resize_removes_the_schedulers_verdict() {
        let pending = json!({"type": RESIZE_PENDING, "status": ConditionStatus::True});
        let pod: Pod =
            serde_json::from_value(json!({"status": {"conditions": [pending]}})).expect("a pod");
        let patch = status_patch(&pod, pod.status.as_ref().expect("a status")).expect("a patch");
        assert_eq!(
            patch["status"]["conditions"][2],
            json!({"$patch": "delete", "type": SCHEDULER_EVALUATION_COMPLETED})
        );
    }

    #[test]
    fn status_patches_clear_outdated_fields() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"uid": "u"}, "status": {"reason": "Old", "podIPs": [{"ip": "10.0.0.1"}]},
        }))
        .expect("a pod");
        let status: PodStatus = serde_json::from_value(json!({
            "podIPs": [{"ip": "10.0.0.2"}],
            "conditions": [{"type": "Ready", "status": ConditionStatus::True}, {"type": RESIZE_PENDING, "status": ConditionStatus::True, "message": "m"}],
        }))
        .expect("a status");
        let patch = status_patch(&pod, &status).expect("a patch");
        assert_eq!(
            patch,
            json!({"metadata": {"uid": "u"}, "status": {
                "reason": null,
                "message": null,
                "podIPs": [{"ip": "10.0.0.2"}, {"$patch": "replace"}],
                "conditions": [
                    {"type": "Ready", "status": "True", "reason": null, "message": null},
                    {"type": RESIZE_PENDING, "status": "True", "reason": null, "message": "m"},
                    {"$patch": "delete", "type": RESIZE_IN_PROGRESS},
                ],
            }})
        );
    }
}
