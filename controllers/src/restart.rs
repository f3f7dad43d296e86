//! Rolls a Deployment, StatefulSet or DaemonSet that asks for it when a ConfigMap or Secret that it uses changes.
//!
//! It watches only the metadata of those, and reads the few that such a workload names. Invariant: one patch both notes
//! the new digests and changes the pod template, so a change rolls exactly once, whenever the controller restarts.

use std::collections::BTreeMap;

use corten_api::json::Value;
use corten_api::references::{Referent, references_of};
use corten_api::rules::MetaExt;
use corten_api::rules::keys::{CONFIG_DIGESTS, RESTART_ON_CHANGE};
use corten_client::cache::{Cache, Caches, Change};
use corten_client::events::EventKind;
use corten_client::runner::{Action, Plan, Reconciler, Run, Step};
use corten_client::{Client, Object, ObjectName, PartialObject, Result, Target};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ConfigMap, PodTemplateSpec, Secret};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::starter::Starter;

/// Index of the workloads that ask for it, by `namespace/configmap/name` and `namespace/secret/name`.
const BY_CONFIG: &str = "config";
/// The annotation of the pod template that makes it a new one.
const CHANGED: &str = "corten.dev/config-changed";
/// Hexadecimal digits of a digest.
const DIGEST_DIGITS: usize = 16;
/// Enough to tell a key from the one before it.
const KEY_ID_DIGITS: usize = 8;

/// A digest for each `configmap/name@key` and `secret/name@key`; empty for one that does not exist. With another key, or
/// under a release that has none, all references are new, and so nothing rolls.
type Digests = BTreeMap<String, String>;

trait Workload: Object {
    const CONTROLLER: &'static str;

    fn template(&self) -> &PodTemplateSpec;
}

macro_rules! workloads {
    ($($kind:ty, $name:literal;)*) => {$(
        impl Workload for $kind {
            const CONTROLLER: &'static str = $name;

            fn template(&self) -> &PodTemplateSpec {
                &self.spec.template
            }
        }
    )*};
}

workloads! {
    Deployment, "deployment-restart-controller";
    StatefulSet, "statefulset-restart-controller";
    DaemonSet, "daemonset-restart-controller";
}

struct Restarter<K: Workload> {
    client: Client,
    workloads: Cache<K>,
    /// A secret of the servers. Without it, whoever reads the workload or a backup could guess a weak password.
    key: String,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    start_for::<Deployment>(caches, starter);
    start_for::<StatefulSet>(caches, starter);
    start_for::<DaemonSet>(caches, starter);
}

fn start_for<K: Workload>(caches: &Caches, starter: &mut Starter) {
    let workloads = caches.of::<K>().with_index(BY_CONFIG, |it| {
        let names = used_by(it).into_iter();
        names
            .map(|name| format!("{}/{name}", it.metadata().namespace()))
            .collect()
    });
    let controller = Restarter {
        client: starter.client_of(K::CONTROLLER),
        workloads: workloads.clone(),
        key: starter.credentials.digest_key.clone(),
    };
    let runner = starter
        .runner(controller)
        .workers(2)
        .watch(&workloads, |_, change| {
            let (old, new) = (
                change.old().map(|it| it.metadata()),
                change.object().metadata(),
            );
            // A rollout changes the status many times, and each reconcile reads from the API.
            let is_same = old.is_some_and(|old| {
                (old.generation, &old.annotations) == (new.generation, &new.annotations)
            });
            let is_due =
                !is_same && (asks(&**change.object()) || new.annotation(CONFIG_DIGESTS).is_some());
            Vec::from_iter(is_due.then(|| ObjectName::of(&**change.object())))
        })
        .watch(
            &caches.metadata(&Target::of::<ConfigMap>()),
            |it, change| it.users("configmap", change),
        )
        .watch(&caches.metadata(&Target::of::<Secret>()), |it, change| {
            it.users("secret", change)
        });
    starter.spawn(runner);
}

fn asks<K: Workload>(workload: &K) -> bool {
    workload.metadata().annotation(RESTART_ON_CHANGE) == Some("true")
}

/// What the containers can read. Credentials for image pulls are left out, because running pods do not need them.
fn used_by<K: Workload>(workload: &K) -> Vec<String> {
    let Some(spec) = workload.template().spec.as_ref().filter(|_| asks(workload)) else {
        return Vec::new();
    };
    let mut spec = Value::of(spec);
    spec["imagePullSecrets"] = Value::Null;
    let name = |(referent, name)| match referent {
        Referent::ConfigMap => Some(format!("configmap/{name}")),
        Referent::Secret => Some(format!("secret/{name}")),
        _ => None,
    };
    let mut names = Vec::from_iter(references_of(&spec).into_iter().filter_map(name));
    names.sort();
    names
}

impl<K: Workload> Restarter<K> {
    fn users(&self, kind: &str, change: &Change<PartialObject>) -> Vec<ObjectName> {
        let meta = &change.object().metadata;
        let users = self.workloads.by_index(
            BY_CONFIG,
            &format!("{}/{kind}/{}", meta.namespace(), meta.name()),
        );
        users.iter().map(|it| ObjectName::of(&**it)).collect()
    }

    /// With the UID, so that equal Secrets do not show as such.
    async fn digest(&self, namespace: &str, used: &str) -> Result<String> {
        let content = match used.split_once('/').unwrap_or_default() {
            ("secret", name) => {
                let secret = self.client.get_opt::<Secret>(namespace, name).await?;
                secret.map(|it| json!([it.metadata.uid, it.data]))
            }
            (_, name) => {
                let map = self.client.get_opt::<ConfigMap>(namespace, name).await?;
                map.map(|it| json!([it.data, it.binary_data]))
            }
        };
        Ok(content
            .map(|it| digest_of(&json!([self.key, namespace, it])))
            .unwrap_or_default())
    }
}

fn digest_of(value: &serde_json::Value) -> String {
    format!("{:x}", Sha256::digest(value.to_string()))[..DIGEST_DIGITS].to_owned()
}

impl<K: Workload> Reconciler for Restarter<K> {
    type Key = ObjectName;

    fn name(&self) -> &'static str {
        K::CONTROLLER
    }

    async fn step(&self, key: ObjectName, run: &Run<'_, ObjectName>) -> Result<Step> {
        let Some(workload) = self
            .workloads
            .get_named(&key)
            .filter(|it| it.metadata().deletion_timestamp.is_none())
        else {
            return Ok(Step::Done);
        };
        let mut digests = Digests::new();
        let key_id = digest_of(&json!(self.key));
        for used in used_by(&*workload) {
            let digest = self.digest(&key.namespace, &used).await?;
            digests.insert(format!("{used}@{}", &key_id[..KEY_ID_DIGITS]), digest);
        }
        Ok(match run.execute(plan(&*workload, digests)).await {
            actions if actions.is_empty() => Step::Done,
            actions => Step::Failed {
                actions,
                requeue_after: None,
            },
        })
    }
}

/// A new reference does not roll, because the template that added it has. Nor does a deletion: new pods could not start.
fn plan<K: Workload>(workload: &K, mut digests: Digests) -> Plan {
    let meta = workload.metadata();
    let noted = meta.annotation(CONFIG_DIGESTS);
    let seen: Digests = noted
        .and_then(|it| serde_json::from_str(it).ok())
        .unwrap_or_default();
    let mut changed = Vec::new();
    for (name, digest) in &mut digests {
        match seen.get(name) {
            Some(old) if digest.is_empty() => digest.clone_from(old),
            Some(old) if old != digest => changed.extend(name.split('@').next()),
            _ => {}
        }
    }
    let changed = changed.join(", ");
    let note = (!digests.is_empty()).then(|| json!(digests).to_string());
    if note.as_deref() == noted {
        return Plan::nothing();
    }
    let mut patch = json!({"metadata": {"resourceVersion": meta.resource_version, "annotations": {CONFIG_DIGESTS: note}}});
    if changed.is_empty() {
        return Plan::of([Action::merge(workload, patch)]);
    }
    // With the generation it is new even after `kubectl rollout undo`.
    patch["spec"]["template"]["metadata"]["annotations"][CHANGED] =
        format!("{changed} at generation {}", meta.generation.unwrap_or(0)).into();
    let message = format!("Replacing the pods, because {changed} changed");
    Plan::of([
        Action::merge(workload, patch),
        Action::event(workload, EventKind::Normal, "ConfigChanged", message),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of actions, and the digests that are noted afterwards.
    fn check(noted: Option<&str>, now: &[(&str, &str)]) -> (usize, String) {
        let annotations = noted.map(|it| json!({CONFIG_DIGESTS: it}));
        let workload: Deployment =
            serde_json::from_value(json!({"metadata": {"name": "d", "annotations": annotations}}))
                .unwrap();
        let actions = plan(
            &workload,
            now.iter()
                .map(|(a, b)| (a.to_string(), b.to_string()))
                .collect(),
        )
        .actions;
        let note = match actions.first() {
            Some(Action::Patch {
                patch: corten_client::options::Patch::Merge(it),
                ..
            }) => it["metadata"]["annotations"][CONFIG_DIGESTS].as_str(),
            _ => noted,
        };
        (actions.len(), note.unwrap_or_default().to_owned())
    }

    #[test]
    fn another_key_rolls_nothing() {
        for noted in [r#"{"a":"1"}"#, r#"{"a@old":"1"}"#] {
            assert_eq!(
                check(Some(noted), &[("a@new", "2")]),
                (1, r#"{"a@new":"2"}"#.into())
            );
        }
    }

    #[test]
    fn only_new_content_of_a_known_reference_rolls() {
        let (one, rolls, notes) = (r#"{"a":"1"}"#, 2, 1);
        assert_eq!(check(None, &[("a", "1")]), (notes, one.into()));
        assert_eq!(check(Some(one), &[("a", "1")]), (0, one.into()));
        assert_eq!(check(Some(one), &[("a", "")]), (0, one.into()));
        assert_eq!(
            check(Some(one), &[("b", "2")]),
            (notes, r#"{"b":"2"}"#.into())
        );
        assert_eq!(check(Some(one), &[]), (notes, String::new()));
        assert_eq!(
            check(Some(r#"{"a":"0"}"#), &[("a", "1")]),
            (rolls, one.into())
        );
        assert_eq!(
            check(Some(r#"{"a":""}"#), &[("a", "1")]),
            (rolls, one.into())
        );
    }
}
