//! The ServiceAccount admission plugin: defaults a pod's account and mounts a projected token.
//!
//! The ServiceAccount admission plugin issues no token. The node agent requests the token when the pod starts.
//!
//! Invariant: an admitted pod names an existing ServiceAccount, unless it is a mirror pod.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corten_api::json::Get;
use corten_api::messages::admission::MissingAccount;
use corten_api::references::{Referent, references_of};
use corten_api::rules::keys::MIRROR_POD;
use corten_api::status::Status;
use corten_json::{Value, json};
use rand::RngExt;

use super::{Operation, Review};
use crate::access::tokens::POD_TOKEN_SECONDS;
use crate::fairness::compute::isolate_for_bytes;
use crate::registry::{Registry, Target};
use crate::storage::cache::Item;

/// The directory in a container where the service account token volume is mounted, and where in-cluster clients look
/// for their credentials.
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The annotation on a ServiceAccount that limits its pods to the Secrets that the account lists. Upstream has
/// deprecated the annotation but still enforces it.
const ENFORCE_SECRETS: &str = "kubernetes.io/enforce-mountable-secrets";
/// The maximum length of the name of an existing token volume that admission reuses. Validation rejects a longer name,
/// but runs later, and such a name must not first be copied into each container's mounts.
const VOLUME_NAME_BYTES_MAX: usize = 63;
/// How many times admission retries reading the ServiceAccount `default` if it does not exist yet. Upstream looks for
/// that account ten times, 100 to 200 ms apart (`plugin/pkg/admission/serviceaccount/admission.go`).
const DEFAULT_RETRIES: u32 = 9;
const RETRY_INTERVAL: Duration = Duration::from_millis(150);

/// Sets a new pod's ServiceAccount, mounts its token volume, and copies the account's image pull secrets if the pod has
/// none. Mirror pods are left unchanged.
pub(super) async fn admit(
    registry: &Registry,
    review: &Review<'_>,
    pod: &mut Value,
) -> Result<(), Status> {
    if is_mirror(pod) {
        return Ok(());
    }
    if !pod.at("spec").is_object() {
        // A pod without a spec is left unchanged. Validation reports the missing fields later.
        return Ok(());
    }
    let name = pod
        .at("spec")
        .opt_text("serviceAccountName")
        .filter(|name| !name.is_empty());
    let name = name.unwrap_or("default").to_owned();
    let account = account(registry, review, &name).await?;
    pod["spec"]["serviceAccountName"] = name.clone().into();
    pod["spec"]["serviceAccount"] = name.into();
    let automount = pod
        .at("spec")
        .at("automountServiceAccountToken")
        .as_bool()
        .or(account.at("automountServiceAccountToken").as_bool())
        .unwrap_or(true);
    if automount {
        mount_token(pod);
    }
    let secrets = account.at("imagePullSecrets");
    let none = pod
        .at("spec")
        .at("imagePullSecrets")
        .as_array()
        .is_none_or(Vec::is_empty);
    if none
        && secrets
            .as_array()
            .is_some_and(|secrets| !secrets.is_empty())
    {
        pod["spec"]["imagePullSecrets"] = secrets.clone();
    }
    Ok(())
}

/// Checks that a new pod, or a pod with new ephemeral containers, uses only the Secrets that its ServiceAccount lists,
/// if the account has the annotation `kubernetes.io/enforce-mountable-secrets`. Also rejects a mirror pod that
/// references credentials. `old` is the stored pod of an update.
pub(super) async fn validate(
    registry: &Registry,
    review: &Review<'_>,
    pod: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let applies = match review.operation {
        Operation::Create => review.is("", "pods"),
        _ => review.target.subresource == "ephemeralcontainers",
    };
    if applies && is_mirror(pod) {
        return refusal_of_mirror(pod.at("spec")).map_or(Ok(()), |what| {
            Err(review
                .target
                .forbidden(&format!("a mirror pod may not {what}")))
        });
    }
    let Some(name) = pod
        .at("spec")
        .opt_text("serviceAccountName")
        .filter(|name| applies && !name.is_empty())
    else {
        return Ok(());
    };
    let account = Box::pin(account(registry, review, name)).await?;
    let enforced = account
        .at("metadata")
        .at("annotations")
        .opt_text(ENFORCE_SECRETS);
    if enforced.and_then(corten_syntax::boolean::parse) != Some(true) {
        return Ok(());
    }
    refusal_of_secrets(&account, pod, old).map_or(Ok(()), |why| Err(review.target.forbidden(&why)))
}

/// Why a ServiceAccount that limits Secrets does not allow `pod`. `None` if the account lists all Secrets that the pod
/// uses. An update may keep the Secrets of the stored pod `old`.
fn refusal_of_secrets(account: &Value, pod: &Value, old: Option<&Value>) -> Option<String> {
    let name = account.at("metadata").text("name");
    let listed = |list: &str| -> BTreeSet<&str> {
        let references = account.list(list).iter();
        references.map(|secret| secret.text("name")).collect()
    };
    let mountable = listed("secrets");
    let kept = old.map(mounted_secrets).unwrap_or_default();
    let mut refused = mounted_secrets(pod);
    refused.retain(|secret| !mountable.contains(secret.as_str()) && !kept.contains(secret));
    if !refused.is_empty() {
        let secrets = Vec::from_iter(refused.iter().map(|secret| format!("{secret:?}"))).join(" ");
        return Some(format!(
            "pod references secrets [{secrets}] which are not allowed because service account {name} does not reference them"
        ));
    }
    if old.is_some() {
        return None;
    }
    let pullable = listed("imagePullSecrets");
    let pulls = pod.at("spec").list("imagePullSecrets").iter();
    let mut names = pulls.map(|secret| secret.text("name")).enumerate();
    let (i, secret) = names.find(|(_, secret)| !pullable.contains(secret))?;
    Some(format!(
        "imagePullSecrets[{i}].name={secret:?} is not allowed because service account {name} does not reference that imagePullSecret"
    ))
}

/// The names of the Secrets that a pod uses for anything but pulling images.
fn mounted_secrets(pod: &Value) -> BTreeSet<String> {
    let mut spec = pod.at("spec").clone();
    spec["imagePullSecrets"] = Value::Null;
    references_of(&spec)
        .into_iter()
        .filter(|(referent, _)| *referent == Referent::Secret)
        .map(|(_, name)| name.to_owned())
        .collect()
}

fn is_mirror(pod: &Value) -> bool {
    pod.at("metadata")
        .at("annotations")
        .get(MIRROR_POD)
        .is_some()
}

/// What a mirror pod's `spec` does that is forbidden, worded to follow "a mirror pod may not". `None` if the spec is
/// acceptable. A mirror pod may reference no credentials, because it has no ServiceAccount that would limit them.
fn refusal_of_mirror(spec: &Value) -> Option<&'static str> {
    let mut sources = spec
        .list("volumes")
        .iter()
        .flat_map(|it| it.at("projected").list("sources"));
    if !spec.text("serviceAccountName").is_empty() {
        Some("reference service accounts")
    } else if references_of(spec)
        .into_iter()
        .any(|(referent, _)| referent == Referent::Secret)
    {
        Some("reference secrets")
    } else if sources.any(|it| it.has("serviceAccountToken")) {
        Some("use ServiceAccountToken volume projections")
    } else {
        None
    }
}

async fn account(registry: &Registry, review: &Review<'_>, name: &str) -> Result<Value, Status> {
    let target = Target::of("", "serviceaccounts", &review.target.namespace, name)?;
    let cached = registry.caches().of(&target.descriptor);
    let cached = cached.and_then(|cache| cache.snapshot().get(&target.namespace, name).cloned());
    let found = match cached {
        Some(item) => Ok(item),
        None => look_up(registry, &target).await,
    };
    match found {
        Ok(item) => {
            isolate_for_bytes(item.json_length()).await;
            Ok(item.value())
        }
        Err(status) if status.code() == 404 => {
            let missing = MissingAccount {
                namespace: &target.namespace,
                name,
                error: &status.message,
            };
            Err(review.target.forbidden(&missing.to_string()))
        }
        Err(status) => Err(status),
    }
}

/// Reads a ServiceAccount consistently. If the account `default` is missing, retries for a short time, because the
/// ServiceAccount controller may be about to create it in a new namespace.
async fn look_up(registry: &Registry, target: &Target) -> Result<Arc<Item>, Status> {
    let mut found = registry.item(target, None).await;
    for _ in 0..DEFAULT_RETRIES {
        if target.name != "default" || !found.as_ref().is_err_and(|status| status.code() == 404) {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        found = registry.item(target, None).await;
    }
    found
}

fn mount_token(pod: &mut Value) {
    let volumes = pod.at("spec").at("volumes").as_array();
    let present = volumes.into_iter().flatten().find_map(|volume| {
        let name = volume
            .opt_text("name")
            .filter(|name| name.len() <= VOLUME_NAME_BYTES_MAX)?;
        (name.starts_with("kube-api-access-") && volume.at("projected").is_object())
            .then(|| name.to_owned())
    });
    let mut needed = false;
    let volume = present
        .clone()
        .unwrap_or_else(|| format!("kube-api-access-{}", suffix()));
    for list in ["initContainers", "containers"] {
        let Some(containers) = pod["spec"].get_mut(list).and_then(Value::as_array_mut) else {
            continue;
        };
        for container in containers.iter_mut().filter_map(Value::as_object_mut) {
            let mounts = container.get_or_insert("volumeMounts", json!([]));
            if mounts.is_null() {
                *mounts = json!([]);
            }
            let Some(mounts) = mounts.as_array_mut() else {
                continue;
            };
            if mounts
                .iter()
                .any(|mount| mount.text("mountPath") == MOUNT_PATH)
            {
                continue;
            }
            mounts.push(json!({"name": volume, "readOnly": true, "mountPath": MOUNT_PATH}));
            needed = true;
        }
    }
    if needed && present.is_none() {
        let spec = pod["spec"].as_object_mut().expect("checked by the caller");
        let volumes = spec.get_or_insert("volumes", json!([]));
        if volumes.is_null() {
            *volumes = json!([]);
        }
        if let Some(volumes) = volumes.as_array_mut() {
            volumes.push(token_volume(&volume));
        }
    }
}

fn token_volume(name: &str) -> Value {
    json!({
        "name": name,
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": POD_TOKEN_SECONDS, "path": "token"}},
                {"configMap": {
                    "name": corten_api::rules::keys::ROOT_CA_CONFIG_MAP,
                    "items": [{"key": "ca.crt", "path": "ca.crt"}],
                }},
                {"downwardAPI": {"items": [{
                    "path": "namespace",
                    "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"},
                }]}},
            ],
        },
    })
}

fn suffix() -> String {
    const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let mut random = rand::rng();
    let letter = |_| char::from(ALPHABET[random.random_range(0..ALPHABET.len())]);
    (0..5).map(letter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_volume_with_a_name_of_valid_length_is_reused() {
        for (length, is_reused) in [(63, true), (64, false)] {
            let name = format!("{:a<length$}", "kube-api-access-");
            let volume = json!({"name": name.as_str(), "projected": {}});
            let mut pod = json!({"spec": {"volumes": [volume], "containers": [{"name": "c"}]}});
            mount_token(&mut pod);
            let mount = &pod["spec"]["containers"][0]["volumeMounts"][0];
            assert_eq!(mount.text("name") == name, is_reused);
        }
    }

    #[test]
    fn a_pod_may_add_only_the_secrets_that_its_account_lists() {
        let account = json!({"metadata": {"name": "robot"}, "secrets": [{"name": "listed"}]});
        let source = |name: &str| json!({"secret": {"name": name}});
        let sources = json!([source("b"), source("listed"), source("a")]);
        let pod = json!({"spec": {"volumes": [{"name": "v", "projected": {"sources": sources}}]}});
        assert_eq!(
            refusal_of_secrets(&account, &pod, None).unwrap(),
            r#"pod references secrets ["a" "b"] which are not allowed because service account robot does not reference them"#
        );
        assert_eq!(refusal_of_secrets(&account, &pod, Some(&pod)), None);
        let pulling = json!({"spec": {"imagePullSecrets": [{"name": "listed"}]}});
        assert_eq!(
            refusal_of_secrets(&account, &pulling, None).unwrap(),
            r#"imagePullSecrets[0].name="listed" is not allowed because service account robot does not reference that imagePullSecret"#
        );
    }

    #[test]
    fn a_mirror_pod_has_no_account_secret_or_token() {
        let token = json!({"sources": [{"serviceAccountToken": {"path": "t"}}]});
        for (spec, expected) in [
            (json!({"volumes": [{"name": "v", "emptyDir": {}}]}), None),
            (
                json!({"serviceAccountName": "a"}),
                Some("reference service accounts"),
            ),
            (
                json!({"imagePullSecrets": [{"name": "s"}]}),
                Some("reference secrets"),
            ),
            (
                json!({"volumes": [{"name": "v", "secret": {"secretName": "s"}}]}),
                Some("reference secrets"),
            ),
            (
                json!({"volumes": [{"name": "v", "projected": token}]}),
                Some("use ServiceAccountToken volume projections"),
            ),
        ] {
            assert_eq!(refusal_of_mirror(&spec), expected, "{spec}");
        }
    }
}
