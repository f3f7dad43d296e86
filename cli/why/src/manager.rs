//! Finds the tool that manages an object: Helm, a GitOps controller or an operator. Such a tool undoes a direct change,
//! or fails because of it, so a fix must go to the tool's own source.
//!
//! Invariant: labels that a tool has left behind do not count once the tool's own object is known to be gone.

use corten_api::history::Change;
use corten_api::rules::MetaExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::finding::ObjectRef;
use crate::release::Release;
use crate::snapshot::{Lookup, Snapshot};
use crate::text::{is_name, or_empty};

/// The API groups of Flux's Kustomization and HelmRelease. They are also the prefixes of the labels that name them.
const FLUX_KUSTOMIZE: &str = "kustomize.toolkit.fluxcd.io";
const FLUX_HELM: &str = "helm.toolkit.fluxcd.io";
/// The annotation `APPLICATION:GROUP/KIND:NAMESPACE/NAME` by which Argo CD 3 tracks an object.
const ARGO_TRACKING: &str = "argocd.argoproj.io/tracking-id";
/// The field manager of Argo CD, which older releases track only by a label that Helm charts set too.
const ARGO_MANAGER: &str = "argocd-controller";

/// What keeps an object as its source describes it.
#[derive(Clone, Debug)]
pub(crate) enum Manager {
    Helm(Release),
    /// This Kustomization of Flux.
    Flux(ObjectRef),
    /// The Application of Argo CD with this name.
    Argo(String),
    /// The controller of this custom object, which may be a HelmRelease of Flux.
    Operator(ObjectRef),
    /// A program that uses server-side apply under this field manager's name.
    Applier(String),
}

impl Manager {
    /// The direct manager of `object`. `None` if it has none, or cannot be read.
    pub(crate) fn of(snapshot: &Snapshot, object: &ObjectRef) -> Option<Self> {
        snapshot.quietly(|| {
            let meta = snapshot.meta(object)?;
            let owner = ObjectRef::controller_of(meta).filter(ObjectRef::is_custom);
            let live = |owner| existing(snapshot, owner);
            None.or_else(|| owner.and_then(live).map(Self::Operator))
                .or_else(|| {
                    flux(meta, FLUX_HELM, "HelmRelease")
                        .and_then(live)
                        .map(Self::Operator)
                })
                .or_else(|| {
                    flux(meta, FLUX_KUSTOMIZE, "Kustomization")
                        .and_then(live)
                        .map(Self::Flux)
                })
                .or_else(|| argo(object, meta).map(Self::Argo))
                .or_else(|| {
                    let release = Release::of(meta)?;
                    let is_gone = release.revisions(snapshot).is_some_and(|it| it.is_empty());
                    (!is_gone).then_some(Self::Helm(release))
                })
                .or_else(|| applier(meta).map(Self::Applier))
        })
    }

    /// Whether this manager made `change`, and not somebody who went around it.
    pub(crate) fn has_made(&self, change: &Change) -> bool {
        match self {
            // Helm names its field manager after its program file.
            Self::Helm(_) => change.manager.starts_with("helm"),
            Self::Flux(_) => change.manager == "kustomize-controller",
            Self::Argo(_) => change.manager.starts_with("argocd"),
            Self::Operator(_) => change
                .user
                .starts_with(corten_api::account_token::USER_PREFIX),
            Self::Applier(_) => false,
        }
    }
}

impl std::fmt::Display for Manager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Helm(release) => write!(f, "the Helm release {}", release.name),
            Self::Flux(object) => write!(f, "Flux's Kustomization {}", object.name),
            Self::Argo(name) => write!(f, "Argo CD's Application {name}"),
            Self::Operator(object) => write!(f, "{object}"),
            Self::Applier(name) => write!(f, "the field manager {name}"),
        }
    }
}

/// Returns the reference to a custom object, without a namespace if its kind has none. `None` if it is known to be gone.
fn existing(snapshot: &Snapshot, mut object: ObjectRef) -> Option<ObjectRef> {
    let Some(kinds) = snapshot.kinds() else {
        return Some(object);
    };
    let kind = kinds.of(&object.group, &object.kind)?;
    if !kind.is_namespaced {
        object.namespace.clear();
    }
    let found = snapshot.untyped(&kind.resource, &object.namespace, &object.name);
    (!matches!(found, Some(Lookup::Absent))).then_some(object)
}

/// The object of Flux that the labels in `meta` name, unless the labeled object has opted out of reconciliation.
fn flux(meta: &ObjectMeta, group: &str, kind: &str) -> Option<ObjectRef> {
    let key = format!("{group}/reconcile");
    if meta.annotation(&key).or(meta.label(&key)) == Some("disabled") {
        return None;
    }
    let name = meta.label(&format!("{group}/name"))?;
    let namespace = meta.label(&format!("{group}/namespace"))?;
    Some(ObjectRef::new(group, kind, namespace, name))
}

/// The name of the Application that manages `object`.
fn argo(object: &ObjectRef, meta: &ObjectMeta) -> Option<String> {
    // An annotation that was copied to another object names the original, and Argo CD ignores it.
    let tracked = meta.annotation(ARGO_TRACKING).and_then(|id| {
        let (application, rest) = id.split_once(':')?;
        let is_own = rest.contains(&format!("/{}:", object.kind))
            && rest.ends_with(&format!("/{}", object.name));
        is_own.then_some(application)
    });
    let is_written = managers(meta).any(|(manager, _)| manager == ARGO_MANAGER);
    let labeled = ["argocd.argoproj.io/instance", "app.kubernetes.io/instance"]
        .into_iter()
        .find_map(|key| meta.label(key).filter(|_| is_written));
    // An Application outside Argo CD's own namespace is written `NAMESPACE_NAME`.
    let name = tracked.or(labeled)?.rsplit('_').next()?;
    is_name(name).then(|| name.to_owned())
}

fn applier(meta: &ObjectMeta) -> Option<String> {
    let (name, _) = managers(meta).find(|(_, operation)| *operation == "Apply")?;
    Some(name.to_owned())
}

/// The name and operation of each field manager that has written the object itself, and not a subresource.
fn managers(meta: &ObjectMeta) -> impl Iterator<Item = (&str, &str)> {
    let entries = meta.managed_fields.iter().flatten();
    entries
        .filter(|it| or_empty(&it.subresource).is_empty())
        .map(|it| (or_empty(&it.manager), or_empty(&it.operation)))
}
