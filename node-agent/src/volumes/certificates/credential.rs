//! An issued pod certificate with its private key. The certificate's renewal and expiry times are recorded in the pod's
//! directory. A restarted agent can then go on with the files in the volume, so that neither the signer nor the pod
//! notices the restart.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use corten_api::kinds::certificates::pem;
use corten_api::rules::clock::is_in_future;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use k8s_openapi::api::core::v1::PodCertificateProjection;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::key::Key;
use crate::supervisor::record::{read_json, write_json};
use crate::volumes::atomic;

/// The longest random delay that is added to the renewal time of a pod certificate. It spreads the renewals of pods
/// that started together. Upstream has the same value (`pkg/kubelet/podcertificate/podcertificatemanager.go`).
const JITTER_MAX: Duration = Duration::from_secs(300);
/// How long the renewal of a pod certificate may be overdue before the pod gets a warning event. Upstream has the same
/// value (`pkg/kubelet/podcertificate/podcertificatemanager.go`).
const OVERDUE: SignedDuration = SignedDuration::from_mins(10);
/// The least age at which a pod certificate is renewed because it begins in the future. If this node's own clock is
/// behind, every new certificate seems to begin in the future too.
const MISDATED_AGE_MIN: Duration = Duration::from_secs(60);
/// The size limit for reading an existing key or certificate file from a volume. It is far above a key together with
/// the longest chain that the API accepts.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The PEM files of a pod certificate: their contents by path within the volume.
pub(super) type Files = BTreeMap<String, String>;

pub(super) struct Credential {
    pub(super) files: Files,
    /// The certificate's renewal and expiry times. `None` for files that were adopted from an earlier agent and whose
    /// times are unknown.
    record: Option<Record>,
    /// The reason of the last warning event about a late renewal of the certificate. Empty if there was none.
    warned: &'static str,
    /// When this process received the certificate. `None` for files that were adopted from an earlier agent.
    received: Option<Instant>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    /// The SHA-256 digest of the certificate's files. It detects a record that does not match the files, because the
    /// agent may be killed between writing the record and writing the files.
    digest: String,
    renew_at: Timestamp,
    expires_at: Timestamp,
    /// When the certificate becomes valid. `None` in the record of an earlier release.
    begins_at: Option<Timestamp>,
}

impl Credential {
    /// Builds the credential from a PodCertificateRequest and its private `key`. Returns `None` unless the signer has
    /// issued the certificate.
    pub(super) fn issued(
        source: &PodCertificateProjection,
        key: &Key,
        request: &PodCertificateRequest,
    ) -> Option<Self> {
        let status = request.status.as_ref()?;
        let chain: String = pem::certificates(status.certificate_chain.as_ref()?).collect();
        let contents = [key.pem.clone() + &chain, key.pem.clone(), chain];
        let files = paths(source).into_iter().zip(contents);
        let files = files
            .filter_map(|(path, content)| Some((path?.clone(), content)))
            .collect();
        let jitter = JITTER_MAX.mul_f64(rand::random());
        let record = Some(Record {
            digest: digest(&files),
            renew_at: status
                .begin_refresh_at
                .as_ref()?
                .0
                .checked_add(jitter)
                .ok()?,
            expires_at: status.not_after.as_ref()?.0,
            begins_at: status.not_before.as_ref().map(|time| time.0),
        });
        Some(Self {
            files,
            record,
            warned: "",
            received: Some(Instant::now()),
        })
    }

    /// Loads the credential that an earlier agent has written into the volume since the host started. Returns `None` if
    /// a file is missing.
    pub(super) fn adopt(
        source: &PodCertificateProjection,
        volume: &Path,
        record: &Path,
    ) -> Option<Self> {
        let read = |path: &String| {
            let content = atomic::read(volume, path, FILE_BYTES_MAX)?;
            Some((path.clone(), String::from_utf8(content).ok()?))
        };
        let files = paths(source)
            .into_iter()
            .flatten()
            .map(read)
            .collect::<Option<Files>>()?;
        let record = read_json::<Record>(record)
            .ok()
            .filter(|it| it.digest == digest(&files));
        Some(Self {
            files,
            record,
            warned: "",
            received: None,
        })
    }

    pub(super) fn write_record(&self, path: &Path) {
        // A write error is ignored. Without the record, a restarted agent only renews the certificate early.
        let _ = write_json(path, &self.record);
    }

    /// Whether the certificate must be renewed: its renewal time has passed, or a clock that was ahead has dated it.
    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        let Some(record) = &self.record else {
            return true;
        };
        let is_new = self
            .received
            .is_some_and(|at| at.elapsed() < MISDATED_AGE_MIN);
        let is_misdated = record.begins_at.is_some_and(|at| is_in_future(at, now));
        record.renew_at <= now || (is_misdated && !is_new)
    }

    /// The reason and message for a warning event if the certificate has expired or its renewal is overdue. Each of the
    /// two warnings is returned only once.
    pub(super) fn take_warning(&mut self, now: Timestamp) -> Option<(&'static str, &'static str)> {
        let record = self.record.as_ref()?;
        let (reason, message) = if now > record.expires_at {
            ("CertificateExpired", "PodCertificate expired")
        } else if now.duration_since(record.renew_at) > OVERDUE {
            (
                "CertificateOverdueForRefresh",
                "PodCertificate refresh overdue",
            )
        } else {
            return None;
        };
        (std::mem::replace(&mut self.warned, reason) != reason).then_some((reason, message))
    }
}

/// The paths in the volume of the three files that a `podCertificate` source can ask for: the bundle of key and chain,
/// the key, and the certificate chain.
fn paths(source: &PodCertificateProjection) -> [Option<&String>; 3] {
    [
        &source.credential_bundle_path,
        &source.key_path,
        &source.certificate_chain_path,
    ]
    .map(|path| path.as_ref().filter(|it| !it.is_empty()))
}

fn digest(files: &Files) -> String {
    hex::encode(
        files
            .values()
            .fold(Sha256::new(), Sha256::chain_update)
            .finalize(),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn renewal_follows_the_signers_times_as_long_as_the_files_are_the_recorded_ones() {
        let source = from_value(json!({"keyPath": "key"})).unwrap();
        let status = json!({"certificateChain": "", "notBefore": "1970-01-01T00:00:00Z",
            "beginRefreshAt": "1970-01-01T00:30:00Z", "notAfter": "1970-01-01T01:00:00Z"});
        let request = from_value(json!({"status": status})).unwrap();
        let key = Key {
            pem: "new".to_owned(),
            stub: Vec::new(),
        };
        let dir = tempfile::tempdir().unwrap();
        let record = dir.path().join("record");
        Credential::issued(&source, &key, &request)
            .unwrap()
            .write_record(&record);
        assert!(Credential::adopt(&source, dir.path(), &record).is_none());
        let adopt = |content: &str| {
            atomic::tests::write_one(dir.path(), "key", content);
            Credential::adopt(&source, dir.path(), &record).unwrap()
        };
        assert!(adopt("old").is_due(Timestamp::UNIX_EPOCH));
        let mut credential = adopt("new");
        for (minute, is_due, warning) in [
            // The clock was set back by two hours.
            (-120, true, None),
            (29, false, None),
            (35, true, None),
            (46, true, Some("CertificateOverdueForRefresh")),
            (47, true, None),
            (61, true, Some("CertificateExpired")),
        ] {
            let now = Timestamp::from_second(60 * minute).unwrap();
            assert_eq!(credential.is_due(now), is_due, "{minute}");
            assert_eq!(
                credential.take_warning(now).map(|it| it.0),
                warning,
                "{minute}"
            );
        }
    }
}
