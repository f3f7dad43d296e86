//! Hides from WebPKI the X.509 certificate extensions that WebPKI refuses and Go's verifier accepts.
//!
//! WebPKI has no setting to accept these extensions, and a second verifier of chains would be a risk. So WebPKI gets a
//! masked copy of the certificate, in which these extensions have an unknown identifier and are not critical. WebPKI
//! also refuses a leaf certificate of X.509 version 1, so its masked copy has version 3.
//! Invariant: signatures are verified over the original bytes.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::asn1_rs::{Any, FromDer, Sequence, ToDer};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::x509::X509Version;

/// The DER encoding of a standard certificate extension's OID (below 2.5.29), without its last byte.
const IDENTIFIER_PREFIX: [u8; 4] = [0x06, 0x03, 0x55, 0x1d];
/// A last byte for an OID below 2.5.29 that identifies no certificate extension.
const UNASSIGNED: u8 = 0x7f;
/// The DER encoding of a certificate extension's `critical` flag, when the flag is true.
const CRITICAL: [u8; 3] = [0x01, 0x01, 0xff];
/// The most bytes that can precede a certificate extension's value: the OID, the `critical` flag, a tag and a length.
const HEAD_BYTES_MAX: usize = 5 + 3 + 1 + 4;
/// The DER encoding of the field that begins the signed part of a certificate of version 3. Version 1 has no such field.
const VERSION_3: [u8; 5] = [0xa0, 0x03, 0x02, 0x01, 0x02];

/// Remembers the certificates in which extensions were hidden from WebPKI. Each entry has the certificate's signed part
/// twice: as WebPKI sees it, and as it was signed.
#[derive(Debug, Default)]
pub(super) struct Originals(Vec<(Vec<u8>, Vec<u8>)>);

impl Originals {
    /// Returns a copy of the certificate `der` in which the extensions that only Go accepts are hidden from WebPKI.
    /// Remembers the original, so that its signature can be verified.
    pub(super) fn mask(&mut self, der: &[u8], is_leaf: bool) -> CertificateDer<'static> {
        let mut masked = der.to_vec();
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(der) else {
            return masked.into();
        };
        if is_leaf && parsed.version() == X509Version::V1 {
            return self.mask_version(der).unwrap_or(masked).into();
        }
        let offset = |part: &[u8]| part.as_ptr().addr() - der.as_ptr().addr();
        for extension in parsed
            .extensions()
            .iter()
            .filter(|it| is_accepted(it, is_leaf))
        {
            let Some(at) = identifier_at(&der[..offset(extension.value)]) else {
                continue;
            };
            masked[at + 4] = UNASSIGNED;
            if masked[at + 5..].starts_with(&CRITICAL) {
                masked[at + 7] = 0;
            }
        }
        if masked != der {
            let signed = parsed.tbs_certificate.as_ref();
            let seen = masked[offset(signed)..][..signed.len()].to_vec();
            self.0.push((seen, signed.to_vec()));
        }
        masked.into()
    }

    /// Returns a copy of the version 1 certificate `der` with version 3, and remembers the original.
    fn mask_version(&mut self, der: &[u8]) -> Option<Vec<u8>> {
        let sequence = |parts: [&[u8]; 2]| Sequence::new(parts.concat().into()).to_der_vec().ok();
        let (_, certificate) = Any::from_der(der).ok()?;
        let (signature, fields) = Any::from_der(certificate.data).ok()?;
        let signed = &certificate.data[..certificate.data.len() - signature.len()];
        let seen = sequence([&VERSION_3, fields.data])?;
        let masked = sequence([&seen, signature])?;
        self.0.push((seen, signed.to_vec()));
        Some(masked)
    }

    /// The signature algorithms with which WebPKI must verify the certificates that were masked.
    pub(super) fn algorithms(&self) -> Vec<Unmasking<'_>> {
        let all = crate::tls::provider().signature_verification_algorithms.all;
        let unmasking = |&algorithm| Unmasking {
            algorithm,
            originals: self,
        };
        all.iter().map(unmasking).collect()
    }
}

/// Finds the offset of a certificate extension's OID, given the bytes `before` the extension's value. The search is
/// bounded, so that masking a certificate takes linear time.
pub(super) fn identifier_at(before: &[u8]) -> Option<usize> {
    let start = before.len().saturating_sub(HEAD_BYTES_MAX);
    let at = before[start..]
        .windows(4)
        .rposition(|bytes| bytes == IDENTIFIER_PREFIX)?;
    Some(start + at)
}

/// Whether Go's X.509 verifier accepts this certificate extension regardless of the rest of the chain, so that it can
/// be hidden from WebPKI. That includes the extensions about certificate policies, because a peer's certificate is
/// never required to have a particular policy.
fn is_accepted(extension: &X509Extension<'_>, is_leaf: bool) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::ExtendedKeyUsage(usage) => usage.any,
        ParsedExtension::CertificatePolicies(_) | ParsedExtension::InhibitAnyPolicy(_) => {
            extension.critical
        }
        ParsedExtension::BasicConstraints(constraints) => is_leaf && constraints.ca,
        _ => false,
    }
}

/// A signature algorithm that, given a certificate whose extensions were hidden from WebPKI, verifies the signature
/// over the certificate's original bytes.
#[derive(Debug)]
pub(super) struct Unmasking<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    originals: &'a Originals,
}

impl SignatureVerificationAlgorithm for Unmasking<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let found = self.originals.0.iter().find(|(seen, _)| seen == message);
        let message = found.map_or(message, |(_, signed)| signed);
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
