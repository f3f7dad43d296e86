//! Subjects with repeated attributes, such as one organization per group. rcgen keeps one value per attribute type.
//!
//! Invariant: of the certificate that rcgen has made, only the subject and the signature change.

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{Certificate, Error, SigningKey};
use x509_parser::asn1_rs::{Any, FromDer};

const BIT_STRING: u8 = 0x03;
const OBJECT_IDENTIFIER: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
/// 2.5.4.3
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
/// 2.5.4.10
const ORGANIZATION: &[u8] = &[0x55, 4, 10];
/// The subject's position in a TBSCertificate (RFC 5280, section 4.1).
const SUBJECT: usize = 5;
const PEM_LINE: usize = 64;

/// A distinguished name in DER.
pub(super) fn encode(common_name: &str, organizations: &[String]) -> Vec<u8> {
    let attribute = |oid, text: &str| {
        let (oid, text) = (
            der(OBJECT_IDENTIFIER, oid),
            der(UTF8_STRING, text.as_bytes()),
        );
        der(SET, &der(SEQUENCE, &[oid, text].concat()))
    };
    let groups = organizations.iter();
    let mut name: Vec<u8> = groups.flat_map(|it| attribute(ORGANIZATION, it)).collect();
    name.extend(attribute(COMMON_NAME, common_name));
    der(SEQUENCE, &name)
}

/// The certificate with another subject, given in DER, and signed again by the issuer's key. In PEM.
pub(super) fn replace(
    certificate: &Certificate,
    subject: &[u8],
    key: &impl SigningKey,
) -> Result<String, Error> {
    let [body, algorithm, _] = elements(certificate.der())?[..] else {
        return Err(Error::CouldNotParseCertificate);
    };
    let mut fields = elements(body)?;
    *fields
        .get_mut(SUBJECT)
        .ok_or(Error::CouldNotParseCertificate)? = subject;
    let body = der(SEQUENCE, &fields.concat());
    // A bit string starts with its number of unused bits.
    let signature = der(BIT_STRING, &[&[0], &key.sign(&body)?[..]].concat());
    let text = BASE64_STANDARD.encode(der(SEQUENCE, &[&body, algorithm, &signature].concat()));
    let lines = text
        .as_bytes()
        .chunks(PEM_LINE)
        .map(String::from_utf8_lossy);
    let lines = lines.collect::<Vec<_>>().join("\n");
    Ok(format!(
        "-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n"
    ))
}

/// The encoded elements of a sequence.
fn elements(sequence: &[u8]) -> Result<Vec<&[u8]>, Error> {
    let read = |bytes| Any::from_der(bytes).map_err(|_| Error::CouldNotParseCertificate);
    let (mut rest, mut elements) = (read(sequence)?.1.data, Vec::new());
    while !rest.is_empty() {
        let (element, after) = rest.split_at(rest.len() - read(rest)?.0.len());
        elements.push(element);
        rest = after;
    }
    Ok(elements)
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length: Vec<u8> = length.into_iter().skip_while(|byte| *byte == 0).collect();
    match length[..] {
        [] => vec![tag, 0],
        [short @ ..0x80] => [&[tag, short], content].concat(),
        _ => {
            let octets = u8::try_from(length.len()).expect("a usize has few bytes");
            [&[tag, 0x80 | octets], &length[..], content].concat()
        }
    }
}
