//! The ports in the range of node ports that the built-in load balancer has granted on the nodes' own addresses. A node
//! port with the same number would take their traffic. Does no I/O.

use std::collections::BTreeMap;

use corten_api::field::{FieldError, Path};
use corten_api::json::Get;
use corten_api::rules::load_balancer::{CONDITION, NODE_ADDRESSES};
use corten_json::Value;

use super::{PORT_PREFIX, PortRange, ports_of};
use crate::storage::cache::Snapshot;

/// The ports of `range` that `service` has on the nodes' addresses.
pub(super) fn ports(service: &Value, range: PortRange) -> impl Iterator<Item = u16> + '_ {
    let status = service.at("status");
    let is_on_nodes = status.list("conditions").iter().any(|condition| {
        condition.text("type") == CONDITION && condition.text("reason") == NODE_ADDRESSES
    });
    // Each address in the status lists all granted ports.
    let address = status.at("loadBalancer").list("ingress").first();
    let granted = address.filter(|_| is_on_nodes).into_iter();
    granted
        .flat_map(|address| address.list("ports"))
        .filter_map(|port| u16::try_from(port.int("port")?).ok())
        .filter(move |port| range.contains(*port))
}

/// Refuses a node port that `service` newly asks for, if another Service has that port on the nodes' addresses. `key` is
/// the `namespace/name` of `service`, and `held` has the keys of its present allocations.
pub(super) fn check(
    services: &Snapshot,
    range: PortRange,
    key: &str,
    held: &[String],
    service: &Value,
) -> Result<(), FieldError> {
    let added =
        ports_of(service).filter(|(_, port)| !held.contains(&format!("{PORT_PREFIX}{port}")));
    let paths = BTreeMap::from_iter(added.map(|(path, port)| (port, path)));
    if paths.is_empty() {
        return Ok(());
    }
    let others = services.iter().filter(|other| *other.key != *key);
    for other in others.filter(|other| other.field("spec.type") == Some("LoadBalancer")) {
        let other = other.value();
        if let Some((port, path)) = ports(&other, range).find_map(|port| paths.get_key_value(&port))
        {
            let why = "provided port is already allocated to a LoadBalancer Service on the nodes' addresses";
            return Err(FieldError::invalid(&Path::new(path), *port, why));
        }
    }
    Ok(())
}
