//! The StorageClass `standard` and its provisioner, whose volumes hold no data. Watches claims, volumes and classes;
//! creates and deletes PersistentVolumes.
//!
//! The class has the name, the binding mode and the limits of kind's default class. Its volumes are reachable from every
//! node, so their pods can still run in a copy of the cluster that has fewer nodes.

use std::sync::Arc;

use corten_api::rules::storage::{DEFAULT_CLASS, PROVISIONED_BY, claim, is_default, volume};
use corten_api::rules::{MetaExt, VolumePhase};
use corten_client::Target;
use corten_client::cache::Cache;
use corten_client::events::EventKind;
use corten_client::object::reference;
use corten_client::runner::{Action, Controller, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec,
};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use super::starter::Starter;

const CLASS: &str = "standard";
/// In a test cluster with simulated nodes, the provisioner of the default StorageClass. Its volumes hold no data.
const PROVISIONER: &str = "simulation.corten.dev/volumes";
/// The annotation with which the volume binder hands a claim to a provisioner.
const HANDED_TO: &str = "volume.kubernetes.io/storage-provisioner";
/// The index of the claims that wait for this provisioner, by the name that their volume will have.
const WAITING: &str = "waiting";

struct Provisioner {
    claims: Cache<PersistentVolumeClaim>,
    volumes: Cache<PersistentVolume>,
    classes: Cache<StorageClass>,
}

/// What exists for one name of a volume.
enum View {
    Volume(Arc<PersistentVolume>),
    /// The volume does not exist, and this claim of this class waits for it.
    Claim(Arc<PersistentVolumeClaim>, Arc<StorageClass>),
}

/// The action that creates the class `standard`, unless it is among the `existing` classes. It becomes the default only
/// if no other class is.
pub(super) fn create_class(existing: &[StorageClass]) -> Option<Action> {
    let exists = existing.iter().any(|class| class.metadata.name() == CLASS);
    let becomes_default = !existing.iter().any(is_default);
    (!exists).then(|| Action::Create {
        target: Target::of::<StorageClass>(),
        object: json!({
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": CLASS, "annotations": {DEFAULT_CLASS[0]: becomes_default.to_string()}},
            "provisioner": PROVISIONER,
            "volumeBindingMode": "WaitForFirstConsumer",
        }),
    })
}

pub(super) fn start(starter: &Starter) {
    let caches = &starter.caches;
    let claims = caches.of().with_index(WAITING, awaited_volume);
    let controller = Provisioner {
        claims: claims.clone(),
        volumes: caches.of(),
        classes: caches.of(),
    };
    let runner = starter
        .runner(controller)
        .recorder(starter.recorder(PROVISIONER))
        .watch(&claims, |_, change| awaited_volume(change.object()))
        .watch(&caches.of::<PersistentVolume>(), |_, change| {
            vec![change.object().metadata.name().to_owned()]
        })
        .watch(&caches.of::<StorageClass>(), |provisioner, _| {
            provisioner.claims.index_keys(WAITING)
        });
    starter.spawn(runner);
}

/// The name of the volume that `claim` expects from this provisioner, if it expects one.
fn awaited_volume(claim: &PersistentVolumeClaim) -> Vec<String> {
    let waits = claim.metadata.annotation(HANDED_TO) == Some(PROVISIONER)
        && claim.metadata.deletion_timestamp.is_none()
        && claim::volume_name(claim).is_none();
    Vec::from_iter(waits.then(|| claim::provisioned_name(claim)))
}

impl Controller for Provisioner {
    type Key = String;
    type View = Option<View>;

    fn name(&self) -> &'static str {
        "simulated-provisioner"
    }

    fn view(&self, name: &String) -> Option<View> {
        if let Some(volume) = self.volumes.get("", name) {
            return Some(View::Volume(volume));
        }
        let claim = self.claims.by_index(WAITING, name).pop()?;
        let class = self.classes.get("", claim::class(&claim)?)?;
        Some(View::Claim(claim, class))
    }

    fn plan(&self, view: &Option<View>, _now: Timestamp) -> Plan {
        Plan::of(match view {
            Some(View::Volume(volume)) => reclaim(volume),
            Some(View::Claim(claim, class)) => provision(claim, class),
            None => None,
        })
    }
}

/// Deletes a volume of this provisioner whose claim is gone, if the volume's reclaim policy asks for that.
fn reclaim(volume: &PersistentVolume) -> Option<Action> {
    let is_due = volume.metadata.annotation(PROVISIONED_BY) == Some(PROVISIONER)
        && volume.metadata.deletion_timestamp.is_none()
        && volume::phase(volume) == VolumePhase::Released
        && volume::reclaim_policy(volume) == "Delete";
    is_due.then(|| Action::delete(volume))
}

fn provision(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<Action> {
    let spec = claim.spec.as_ref()?;
    if let Some(message) = refusal(spec, class) {
        return Some(Action::event(
            claim,
            EventKind::Warning,
            "ProvisioningFailed",
            message,
        ));
    }
    let name = claim::provisioned_name(claim);
    let size = spec.resources.as_ref()?.requests.as_ref()?.get("storage")?;
    Some(Action::Create {
        target: Target::of::<PersistentVolume>(),
        object: json!({
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": name, "annotations": {PROVISIONED_BY: PROVISIONER}},
            "spec": {
                "capacity": {"storage": size},
                "accessModes": spec.access_modes,
                "volumeMode": spec.volume_mode,
                "storageClassName": class.metadata.name,
                "persistentVolumeReclaimPolicy": class.reclaim_policy,
                "claimRef": reference(claim),
                "hostPath": {"path": format!("/simulated/{name}")},
            },
        }),
    })
}

/// Why no volume is made for a claim of `class`. Only the class `standard` has the limits of kind's provisioner, so that a
/// test that needs other volumes can create a class of its own.
fn refusal(spec: &PersistentVolumeClaimSpec, class: &StorageClass) -> Option<&'static str> {
    if spec.data_source_ref.is_some() || spec.data_source.is_some() || spec.selector.is_some() {
        return Some("a simulated volume cannot have a data source or a selector");
    }
    let mut modes = spec.access_modes.iter().flatten();
    let is_shared =
        modes.any(|mode| !matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod"));
    let is_block = spec.volume_mode.as_deref() == Some("Block");
    (class.metadata.name() == CLASS && (is_shared || is_block)).then_some(
        "the class standard has only file systems with the access mode ReadWriteOnce or ReadWriteOncePod",
    )
}
