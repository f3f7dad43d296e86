//! The kinds of certificates.k8s.io.

pub mod certificate_signing_request;
pub mod cluster_trust_bundle;
pub mod pod_certificate_request;

mod ml_dsa;
pub mod pem;
pub(crate) mod signer;
#[cfg(test)]
mod tests;
