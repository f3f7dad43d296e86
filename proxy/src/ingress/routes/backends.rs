//! The endpoints behind the Services that routes name. The ingress connects to pods directly, not to cluster IPs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use corten_api::rules::ingress::service_port;
use corten_api::rules::ip::nth;
use corten_api::validation::addresses::meant_ip;
use corten_client::ObjectName;
use corten_ingress::model::{Backend, Endpoint, Protocol};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{EndpointConditions, EndpointSlice};
use k8s_openapi::api::networking::v1::ServiceBackendPort;

use super::annotations::protocol;
use crate::ingress::index::Index;

/// A port of a Service, as a route uses it.
pub(crate) struct ServiceRef {
    pub(crate) name: ObjectName,
    pub(super) port: ServiceBackendPort,
    /// Overrides the port's `appProtocol`.
    pub(super) protocol: Option<Protocol>,
    /// Whether a missing Service or port gives 500, as the Gateway API requires, instead of 503.
    pub(crate) must_exist: bool,
}

/// This node's place in the pod network.
pub(crate) struct PodNetwork<'a> {
    pub(crate) own: &'a [IpNet],
    /// The pod CIDRs of all nodes.
    pub(in crate::ingress) all: &'a Index<String, IpNet>,
    /// Whether NetworkPolicies admit a connection of the ingress. The kernel does not judge those to local pods.
    pub(crate) admits: &'a dyn Fn(IpAddr, SocketAddr) -> bool,
}

impl ServiceRef {
    /// It starts with the Service's name and a colon, so that a range holds all keys of a Service.
    pub(super) fn key(&self) -> String {
        let protocol = self
            .protocol
            .map_or(0, |it| 1 + u8::from(it.http2) + 2 * u8::from(it.tls));
        format!(
            "{}:{}:{protocol}:{}",
            self.name,
            self.port_name(),
            self.must_exist
        )
    }

    pub(crate) fn port_name(&self) -> String {
        let name = self.port.name.clone().filter(|name| !name.is_empty());
        name.unwrap_or_else(|| self.port.number.unwrap_or(0).to_string())
    }

    /// The ready endpoints, or else those that still serve while they terminate. `None` if there is no such port.
    pub(in crate::ingress) fn resolve(
        &self,
        service: &Service,
        slices: &[Arc<EndpointSlice>],
        network: &PodNetwork<'_>,
    ) -> Option<Backend> {
        let port = service_port(
            service,
            self.port.number,
            self.port.name.as_deref().filter(|name| !name.is_empty()),
        )?;
        let mut candidates = candidates(slices, port.name.as_deref().unwrap_or_default());
        let is_denied = |address: &SocketAddr| {
            let own = network.own.iter().find(|cidr| cidr.contains(&address.ip()));
            own.is_some_and(|cidr| !(network.admits)(nth(*cidr, 1), *address))
        };
        let denied = candidates
            .extract_if(.., |(address, _)| is_denied(address))
            .map(|(address, _)| address)
            .collect();
        // A pod has an address of each family; using both would gain nothing.
        let families = service
            .spec
            .as_ref()?
            .ip_families
            .as_deref()
            .unwrap_or_default();
        let prefers_ipv6 = families.first().is_some_and(|family| family == "IPv6");
        let preference = |(address, state): &(SocketAddr, EndpointConditions)| {
            let is_ready = state.ready != Some(false);
            let is_draining = state.serving == Some(true) && state.terminating == Some(true);
            (is_ready || is_draining).then_some((is_ready, address.is_ipv6() == prefers_ipv6))
        };
        let best = candidates.iter().filter_map(preference).max();
        let chosen = candidates
            .iter()
            .filter(|it| best.is_some() && preference(it) == best);
        let endpoints: BTreeSet<_> = chosen
            .map(|&(address, _)| Endpoint {
                address,
                source: network.source(address.ip()),
            })
            .collect();
        Some(Backend {
            protocol: self
                .protocol
                .or_else(|| protocol(port.app_protocol.as_ref()?))
                .unwrap_or_default(),
            endpoints: endpoints.into_iter().collect(),
            denied,
        })
    }
}

impl PodNetwork<'_> {
    /// The bridge's address, if `to` is a pod's. Other hosts have no route back to it.
    fn source(&self, to: IpAddr) -> Option<IpAddr> {
        self.all
            .by_value()
            .range(..=IpNet::from(to))
            .next_back()
            .filter(|(cidr, _)| cidr.contains(&to))?;
        let own = self
            .own
            .iter()
            .find(|cidr| cidr.addr().is_ipv6() == to.is_ipv6())?;
        Some(nth(*own, 1))
    }
}

fn candidates(
    slices: &[Arc<EndpointSlice>],
    port_name: &str,
) -> Vec<(SocketAddr, EndpointConditions)> {
    let mut found = Vec::new();
    // Validation keeps loopback and link-local addresses out of slices of the IP types only.
    for slice in slices.iter().filter(|slice| slice.address_type != "FQDN") {
        let port = slice
            .ports
            .iter()
            .flatten()
            .find(|it| it.name.as_deref().unwrap_or_default() == port_name);
        let port = port.and_then(|it| u16::try_from(it.port?).ok());
        found.extend(slice.endpoints.iter().filter_map(|endpoint| {
            let address = SocketAddr::new(meant_ip(endpoint.addresses.first()?)?, port?);
            Some((address, endpoint.conditions.clone().unwrap_or_default()))
        }));
    }
    found
}
