//! Explains why a pod's projected volume lacks its ClusterTrustBundle or its pod certificate.

use corten_api::messages::certificates::{NoTrustBundle, NotIssued};
use corten_api::messages::references::NotFound;

use crate::finding::{Cause, kubectl};
use crate::owner::Case;
use crate::reason::Reason;
use crate::text::quote;

/// Returns a cause if the node agent's `message` is about a missing pod certificate or ClusterTrustBundle.
pub(super) fn cause(case: &Case<'_>, message: &str) -> Option<Cause> {
    let cause =
        |reason, summary: String| Cause::new(reason, &case.owner.object, summary).evidence(message);
    if let Some(state) = NotIssued::parse(message) {
        let (NotIssued::Pending { signer } | NotIssued::Refused { signer, .. }) = state;
        let selector = quote(&format!("spec.podName={}", case.object.name));
        let requests = format!(
            "{} get podcertificaterequests --field-selector {selector}",
            kubectl(&case.object.namespace)
        );
        return Some(if matches!(state, NotIssued::Refused { .. }) {
            cause(
                Reason::CertificateRefused,
                format!("the signer {signer} has refused its certificate"),
            )
            .inspect(
                "The answer is final. Remove its reason, then replace the pod.",
                format!("{requests} -o yaml"),
            )
        } else {
            cause(
                Reason::CertificatePending,
                format!("the signer {signer} has not issued its certificate"),
            )
            .inspect(
                "No signer is built in. Check that this one runs and may sign.",
                requests,
            )
        });
    }
    let (summary, advice) = match NotFound::parse_mention(message, "clustertrustbundle") {
        Some(NotFound { name, .. }) => (
            format!("the ClusterTrustBundle {name} does not exist"),
            "Create it, or correct the name.",
        ),
        None => (
            format!(
                "its volume selects no ClusterTrustBundle of {}",
                NoTrustBundle::parse(message)?.signer
            ),
            "Compare signer and labels. No labelSelector selects nothing, and {} selects all.",
        ),
    };
    Some(cause(Reason::MissingTrustBundle, summary).inspect(
        advice,
        format!("{} get clustertrustbundles --show-labels", kubectl("")),
    ))
}
