//! Hand-written Endpoints and EndpointSlices in a hardened cluster. Whoever may write them can otherwise send the traffic
//! of an ingress or a load balancer to the pods of any namespace (CVE-2021-25740). OpenShift has the same permission.
//!
//! Invariant: the addresses of the namespace's own pods are refused too, because other pods get them later.

use corten_api::json::Get;
use corten_api::status::Status;
use corten_api::validation::addresses::meant_ip;
use corten_json::Value;

use super::node_addresses::ClusterNetworks;
use super::{Review, pod_security};
use crate::access::authn::controller;
use crate::access::authz::Attributes;
use crate::http::verb::Verb;
use crate::registry::Registry;

/// Fails with 403 if a write sets endpoints in the pod or Service network, unless its user is a controller or may create
/// `endpoints/restricted`, or its namespace is privileged.
pub(super) async fn validate(
    registry: &Registry,
    review: &Review<'_>,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let field = if review.is("", "endpoints") {
        "subsets"
    } else if review.is("discovery.k8s.io", "endpointslices") {
        "endpoints"
    } else {
        return Ok(());
    };
    // The labels count too, because they decide whether a controller keeps the endpoints up to date.
    let is_unchanged = |old: &Value| {
        old.at(field) == new.at(field)
            && old.at("metadata").at("labels") == new.at("metadata").at("labels")
    };
    let user = &*review.context.user;
    let is_controller = user.in_group(controller::GROUP) || user.name == controller::MANAGER;
    if is_controller || old.is_some_and(is_unchanged) {
        return Ok(());
    }
    let ips = new
        .list(field)
        .iter()
        .flat_map(addresses)
        .filter_map(meant_ip);
    let Some((ip, network)) = ClusterNetworks::of(registry, true).find(ips) else {
        return Ok(());
    };
    let asked = Attributes::resource(user, Verb::Create, "", "endpoints")
        .with_subresource("restricted")
        .in_namespace(&review.target.namespace);
    if pod_security::allows_privileged(registry, review)
        || registry.authorizer().decide(&asked).await.is_allowed()
    {
        return Ok(());
    }
    Err(review.target.forbidden(&format!(
        "this cluster is hardened, and the address {ip} in the {network} needs the permission to create \
         endpoints/restricted; give the Service a selector instead"
    )))
}

/// The addresses in one subset of an Endpoints object, or in one endpoint of an EndpointSlice.
fn addresses(entry: &Value) -> impl Iterator<Item = &str> {
    let all = (entry.list("addresses").iter()).chain(entry.list("notReadyAddresses"));
    all.map(|address| address.as_str().unwrap_or_else(|| address.text("ip")))
}
