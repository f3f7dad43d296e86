//! Which BackendTLSPolicy holds for a Service's port, and which roots it trusts.
//!
//! Invariant: an invalid policy still holds, so its Service gets no requests rather than unverified ones.

use std::sync::Arc;

use super::objects::{BackendTlsPolicy, Reference};
use super::{Rejection, reject};
use crate::rules::ingress::precedence;

/// The policy for the port with this name, out of those of the Service's namespace: one for that port, else the oldest.
/// With `None`, the policy for the ports that have none of their own.
pub fn policy_for<'a>(
    policies: &'a [Arc<BackendTlsPolicy>],
    service: &str,
    port: Option<&str>,
) -> Option<&'a Arc<BackendTlsPolicy>> {
    [port, None].into_iter().find_map(|section| {
        let is_target =
            |it: &Reference| it.name == service && it.section_name.as_deref() == section;
        let rivals = policies.iter().filter(|it| it.services().any(is_target));
        rivals.min_by_key(|&it| precedence(&it.metadata))
    })
}

impl BackendTlsPolicy {
    /// The targets that are Services.
    pub fn services(&self) -> impl Iterator<Item = &Reference> {
        self.spec
            .target_refs
            .iter()
            .filter(|it| it.is("", "Service"))
    }

    /// The names of the ConfigMaps with its roots. Other references are errors.
    pub fn config_maps(&self) -> impl Iterator<Item = Result<&str, Rejection>> {
        self.spec.validation.ca_certificate_refs.iter().map(|it| {
            if !it.is("", "ConfigMap") {
                return reject("InvalidKind", format!("{} is not a ConfigMap", it.name));
            }
            // It becomes part of a field selector.
            if !crate::validation::names::subdomain(&it.name, false).is_empty() {
                return reject(
                    "InvalidCACertificateRef",
                    format!("{} is not a valid name", it.name),
                );
            }
            Ok(it.name.as_str())
        })
    }

    /// Whether it trusts the root certificates of the nodes.
    pub fn trusts_system(&self) -> bool {
        self.spec.validation.well_known_ca_certificates == "System"
    }
}
