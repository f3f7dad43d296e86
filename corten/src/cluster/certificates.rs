//! Decides when a leaf certificate must be renewed. No I/O: the caller supplies the PEM texts and the current time.

use std::collections::BTreeSet;

use corten_api::kinds::certificates::pem::encode_certificate;
use corten_base::pki::{Authority, BACKDATE, CertRequest};
use corten_base::tls::peer_identity;
use jiff::Timestamp;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::parse_x509_certificate;

const UNREADABLE: &str = "it is missing or unreadable";

/// Why the certificate must be replaced; `None` while it has the wanted names, this CA's signature and enough time left.
pub fn renewal_reason(
    cert_pem: &str,
    ca_pem: &str,
    wanted: &CertRequest,
    now: Timestamp,
) -> Option<&'static str> {
    renewal_reason_without_ca(cert_pem, wanted, now)
        .or_else(|| (!is_signed_by(cert_pem, ca_pem)).then_some("another CA signed it"))
}

/// Whether one of the CAs in `bundle` has signed the first certificate in `cert_pem`. Validity periods are not checked.
pub fn is_signed_by(cert_pem: &str, bundle: &str) -> bool {
    let signed = |ca: CertificateDer<'_>| {
        let leaf = der(cert_pem)?;
        let (_, leaf) = parse_x509_certificate(&leaf).ok()?;
        let (_, ca) = parse_x509_certificate(&ca).ok()?;
        leaf.verify_signature(Some(ca.public_key())).ok()
    };
    CertificateDer::pem_slice_iter(bundle.as_bytes())
        .flatten()
        .any(|ca| signed(ca).is_some())
}

/// Splits a PEM bundle into its certificates. Each is encoded again with uniform line breaks, so that equal
/// certificates have equal texts.
pub fn split(bundle: &str) -> Vec<String> {
    let all = CertificateDer::pem_slice_iter(bundle.as_bytes()).flatten();
    all.map(|der| encode_certificate(&der)).collect()
}

/// Why the certificate must be replaced, or `None` if it need not be. Like [`renewal_reason`] without the signature
/// check, for a holder that does not have the CA's certificate.
pub fn renewal_reason_without_ca(
    cert_pem: &str,
    wanted: &CertRequest,
    now: Timestamp,
) -> Option<&'static str> {
    let Some(der) = der(cert_pem) else {
        return Some(UNREADABLE);
    };
    let (Ok(identity), Ok((_, certificate))) = (peer_identity(&der), parse_x509_certificate(&der))
    else {
        return Some(UNREADABLE);
    };
    let ips = wanted.ips.iter().map(ToString::to_string);
    let names: BTreeSet<String> = wanted.dns_names.iter().cloned().chain(ips).collect();
    if identity.common_name != wanted.common_name
        || identity.organizations != wanted.organizations
        || BTreeSet::from_iter(identity.sans) != names
    {
        return Some("its names have changed");
    }
    let validity = certificate.validity();
    if now.as_second() < validity.not_before.timestamp() {
        return Some("it is not valid yet");
    }
    let issued = validity
        .not_before
        .timestamp()
        .saturating_add_unsigned(BACKDATE.as_secs());
    // Renewal is due after 60 to 73 percent of the lifetime, depending on the certificate's fingerprint, so that hosts
    // that were installed together do not renew together.
    let permille = 600 + i64::from(identity.fingerprint[0]) * 133 / 255;
    let due = issued + (validity.not_after.timestamp() - issued) * permille / 1000;
    (now.as_second() >= due).then_some("two thirds of its lifetime have passed")
}

/// The DNS names and IP addresses for which the first certificate in the PEM text is valid. Empty if it is unreadable.
pub fn names_of(cert_pem: &str) -> BTreeSet<String> {
    let identity = der(cert_pem).and_then(|der| peer_identity(&der).ok());
    BTreeSet::from_iter(identity.into_iter().flat_map(|identity| identity.sans))
}

/// When the first certificate in the PEM text expires.
pub fn expiry(cert_pem: &str) -> Option<Timestamp> {
    Some(Period::of(cert_pem)?.not_after)
}

/// The period in which a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// The first moment at which the certificate is valid.
    pub not_before: Timestamp,
    /// When the certificate expires.
    pub not_after: Timestamp,
}

impl Period {
    /// Reads the period of the first certificate in the PEM text. `None` if the text has no readable certificate.
    pub fn of(cert_pem: &str) -> Option<Self> {
        let der = der(cert_pem)?;
        let (_, certificate) = parse_x509_certificate(&der).ok()?;
        let validity = certificate.validity();
        Some(Self {
            not_before: Timestamp::from_second(validity.not_before.timestamp()).ok()?,
            not_after: Timestamp::from_second(validity.not_after.timestamp()).ok()?,
        })
    }

    /// Why the certificate is not valid at `now`, as words that follow its name. `None` if it is valid.
    pub fn problem(&self, now: Timestamp) -> Option<String> {
        if now < self.not_before {
            let begins = self.not_before;
            Some(format!(
                "is not valid until {begins}, so a clock is or was wrong"
            ))
        } else {
            (self.not_after <= now).then(|| format!("expired at {}", self.not_after))
        }
    }
}

/// Returns the PEM `bundle` of the CA with the file name `ca`, with a new certificate for the key `key_pem` if a wrong
/// clock has set the dates of the present one. `None` if there is nothing to repair.
pub(crate) fn with_repaired_ca(
    ca: &str,
    bundle: &str,
    key_pem: &str,
    now: Timestamp,
) -> Option<String> {
    let authority =
        Authority::from_pem(ca.to_owned(), bundle.to_owned(), key_pem.to_owned()).ok()?;
    let repaired = authority.with_repaired_dates(&format!("corten-{ca}"), now.into())?;
    tracing::warn!(
        ca,
        "a wrong clock has set the dates of this CA; its certificate is issued again, so copy kubeconfigs again"
    );
    Some(bundle.replace(authority.cert_pem().trim(), repaired.trim()))
}

fn der(pem: &str) -> Option<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(pem.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_certificate_is_renewed_when_due_or_different() {
        let ca = Authority::create("ca").unwrap();
        let mut wanted = CertRequest {
            common_name: "api".to_owned(),
            ips: vec![[192, 0, 2, 1].into()],
            valid_for: Duration::from_secs(60),
            ..CertRequest::default()
        };
        let pem = ca.issue(&wanted).unwrap().cert_pem;
        let left = |seconds| expiry(&pem).unwrap() - Duration::from_secs(seconds);
        let at = |seconds| renewal_reason(&pem, ca.cert_pem(), &wanted, left(seconds));
        assert_eq!((at(60), at(25)), (None, None));
        assert_eq!(at(16), Some("two thirds of its lifetime have passed"));
        assert_eq!(at(1000), Some("it is not valid yet"));
        let namesake = Authority::create("ca").unwrap();
        assert_eq!(
            renewal_reason(&pem, namesake.cert_pem(), &wanted, left(60)),
            Some("another CA signed it")
        );
        assert_eq!(
            renewal_reason("", ca.cert_pem(), &wanted, left(60)),
            Some(UNREADABLE)
        );
        wanted.dns_names.push("api.example.org".to_owned());
        assert_eq!(
            renewal_reason(&pem, ca.cert_pem(), &wanted, left(60)),
            Some("its names have changed")
        );
    }
}
