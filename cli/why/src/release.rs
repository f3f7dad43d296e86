//! Helm's releases, as its Secrets record them. Only the labels of those Secrets are read.

use std::collections::BTreeMap;

use corten_api::rules::MetaExt;
use corten_api::selector::LabelSelector;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::finding::{Cause, Finding, ObjectRef, helm, under};
use crate::reason::Reason;
use crate::request::Resource;
use crate::snapshot::Snapshot;
use crate::text::{is_name, quote};

/// The annotations that Helm gives each object of a release, with the release's name and namespace.
const NAME: &str = "meta.helm.sh/release-name";
const NAMESPACE: &str = "meta.helm.sh/release-namespace";
/// The annotation that makes an object a hook of its chart. Its value lists when Helm creates the object.
pub(crate) const HOOK: &str = "helm.sh/hook";
/// For how many seconds an operation on a release may still be running. It is the default of Helm's `--timeout`.
const TIMEOUT_SECONDS: i64 = 300;

/// The namespace and name of a Helm release.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Release {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// One revision of a release.
pub(crate) struct Revision<'a> {
    pub(crate) number: u64,
    /// Helm's word for the revision's state, such as `deployed` or `pending-upgrade`.
    status: &'a str,
    /// The metadata of the Secret that holds the revision.
    pub(crate) secret: &'a ObjectMeta,
}

/// The releases of `namespace`, or of the cluster if it is empty, each with its revisions from the newest to the oldest.
pub(crate) fn all<'a>(
    snapshot: &'a Snapshot,
    namespace: &str,
) -> Option<BTreeMap<Release, Vec<Revision<'a>>>> {
    let of_helm = LabelSelector::exactly([("owner", "helm")]);
    let mut releases = BTreeMap::<_, Vec<_>>::new();
    for secret in snapshot.select_metadata(&Resource::of::<Secret>(), namespace, &of_helm)? {
        let Some(name) = secret.label("name").filter(|it| is_name(it)) else {
            continue;
        };
        let release = Release {
            namespace: secret.namespace().to_owned(),
            name: name.to_owned(),
        };
        releases.entry(release).or_default().push(Revision {
            number: secret
                .label("version")
                .and_then(|it| it.parse().ok())
                .unwrap_or(0),
            status: secret.label("status").unwrap_or_default(),
            secret,
        });
    }
    for revisions in releases.values_mut() {
        revisions.sort_by_key(|it| std::cmp::Reverse(it.number));
    }
    Some(releases)
}

impl Release {
    /// The release that the object with this metadata says it belongs to. That release may be gone.
    pub(crate) fn of(meta: &ObjectMeta) -> Option<Self> {
        let name = meta.annotation(NAME).filter(|it| is_name(it))?;
        let namespace = meta.annotation(NAMESPACE).filter(|it| is_name(it))?;
        Some(Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    }

    /// The revisions from the newest to the oldest, or none if the release is gone. `None` if they cannot be read.
    pub(crate) fn revisions<'a>(&self, snapshot: &'a Snapshot) -> Option<Vec<Revision<'a>>> {
        Some(
            all(snapshot, &self.namespace)?
                .remove(self)
                .unwrap_or_default(),
        )
    }

    /// Builds the command `helm VERB NAME REST`. The caller quotes `rest`.
    pub(crate) fn helm(&self, verb: &str, rest: &str) -> String {
        let command = format!(
            "{} {verb} {} {rest}",
            helm(&self.namespace),
            quote(&self.name)
        );
        command.trim_end().to_owned()
    }

    /// The command that goes back to the newest of `revisions` that was once deployed, and that revision's number.
    pub(crate) fn rollback(&self, revisions: &[Revision<'_>]) -> Option<(String, u64)> {
        let good = revisions
            .iter()
            .find(|it| matches!(it.status, "deployed" | "superseded"))?;
        Some((self.helm("rollback", &good.number.to_string()), good.number))
    }

    /// The findings for a release whose last operation has failed or not ended.
    pub(crate) fn findings(&self, snapshot: &Snapshot, revisions: &[Revision<'_>]) -> Vec<Finding> {
        let Some((last, earlier)) = revisions.split_first() else {
            return Vec::new();
        };
        let Self { name, .. } = self;
        let secret = ObjectRef::named::<Secret>(&self.namespace, last.secret.name());
        let began = last.secret.creation_timestamp.as_ref();
        // Helm's table cuts the error message short.
        let history = self.helm("history", "-o yaml");
        let cause = match last.status.split_once('-') {
            Some(("pending", operation)) => {
                let summary = format!("the {operation} of the Helm release {name} has not ended");
                let cause = Cause::new(Reason::ReleasePending, &secret, summary).evidence(format!(
                    "It began {} ago. Until it ends, Helm refuses upgrades: another operation is in progress.",
                    snapshot.age(began)
                ));
                let cause = match self.rollback(earlier) {
                    Some((command, number)) => cause.fix(
                        format!("If that Helm no longer runs, go back to revision {number}."),
                        command,
                    ),
                    // `helm uninstall` would delete the release's claims too.
                    None => cause.fix(
                        "If that Helm no longer runs, delete its record and install again. The release's objects stay.",
                        secret.kubectl("delete", ""),
                    ),
                };
                cause.expected_if(snapshot.is_within(began, TIMEOUT_SECONDS))
            }
            _ if last.status == "failed" => {
                let summary = format!("the last operation on the Helm release {name} has failed");
                Cause::new(Reason::ReleaseFailed, &secret, summary)
                    .lines(earlier.first().map(|_| {
                        "Some of its objects may be of the new revision, and some of the old."
                            .to_owned()
                    }))
                    .inspect(
                        "Read Helm's error. Then upgrade again, or roll back.",
                        history,
                    )
            }
            _ if last.status == "uninstalling" => {
                let summary = format!("the uninstall of the Helm release {name} has not ended");
                let changed = crate::snapshot::last_written(last.secret);
                Cause::new(Reason::ReleasePending, &secret, summary)
                    .evidence(
                        "Helm refuses upgrades, because the release has no deployed revision.",
                    )
                    .inspect("Uninstall it again, or roll back to keep it.", history)
                    .expected_if(snapshot.is_within(changed, TIMEOUT_SECONDS))
            }
            _ => return Vec::new(),
        };
        let symptom = format!("revision {} of the release is {}", last.number, last.status);
        under(&secret, symptom, [cause])
    }
}
