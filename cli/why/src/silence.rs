//! Silences the findings that a user has declared as intended, with an annotation on one of their objects.

use corten_api::rules::MetaExt;

use crate::finding::{Finding, Severity};
use crate::snapshot::Snapshot;

/// An annotation whose value lists reasons, separated by commas. It silences the findings with those reasons that
/// begin at the annotated object, pass through it or end at it.
pub(crate) const IGNORE: &str = "corten.dev/why-ignore";

/// Gives each silenced finding the severity [`Severity::Silenced`].
pub(crate) fn apply(snapshot: &Snapshot, findings: &mut [Finding]) {
    for finding in findings
        .iter_mut()
        .filter(|it| it.cause.severity < Severity::Past)
    {
        let reason = finding.cause.reason.to_string();
        let symptoms = finding.symptoms.iter().map(|(object, _)| object);
        let is_silenced = symptoms.chain([&finding.cause.object]).any(|object| {
            let listed = snapshot.quietly(|| snapshot.meta(object)?.annotation(IGNORE));
            listed.is_some_and(|it| it.split(',').any(|word| word.trim() == reason))
        });
        if is_silenced {
            finding.cause.severity = Severity::Silenced;
        }
    }
}
