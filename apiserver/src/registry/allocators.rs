//! Allocates the cluster IPs and node ports of Services. Each allocated value is one key in the store, written in the
//! same transaction as the Service. For a cluster IP, that key holds its IPAddress object.
//!
//! Unlike upstream's allocation bitmaps, one key per value needs no lock and no repair after a crash, and API servers
//! conflict only if they pick the same value. Candidates are picked using the watch cache, and the transaction's guard
//! decides whether a value is really free.
//!
//! Invariant: a cluster IP or node port belongs to at most one Service. No new node port is one that the built-in load
//! balancer has granted to another Service on the nodes' addresses, as far as the watch cache knows.

mod addresses;
mod granted;
mod pick;
mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::Bytes;
use corten_api::field::{FieldError, Path};
use corten_api::json::Get;
use corten_api::kinds::core::service::{
    needs_cluster_ip, needs_health_check_port, needs_node_ports,
};
use corten_api::rules::ip::{Family, PerFamily};
use corten_api::validation::addresses::meant_ip;
use corten_base::clock;
use corten_json::{Value, json};
use ipnet::IpNet;
use jiff::Timestamp;

pub use addresses::AddressPool;
pub use pick::PortRange;
pub use repair::repair;

use self::addresses::{IP_PREFIX, ip_address};
use crate::storage::cache::Snapshot;
use crate::storage::{Error, Guard, Op, RangeQuery, Revision, Store, Txn};

/// Key prefix of allocated node ports.
pub(crate) const PORT_PREFIX: &str = "/registry/corten/nodeports/";
/// The maximum number of allocations in one Service write that each get their own transaction guard. A store
/// transaction can have 64 guards, and the Service and its namespace need one each.
const GUARDS_MAX: usize = 62;

/// The ranges from which the cluster IPs and node ports of Services are allocated.
#[derive(Debug, Clone)]
pub struct Allocators {
    pub service_cidr: PerFamily<IpNet>,
    pub node_ports: PortRange,
}

/// The allocations and releases of cluster IPs and node ports that must be committed together with one write of a
/// Service.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    pub txn: Txn,
    /// The store keys of the cluster IPs and node ports that the client explicitly requested, each with the error to
    /// return if the value is already allocated.
    demanded: BTreeMap<String, FieldError>,
}

impl Plan {
    /// Returns the store transaction for these allocations, with no more guards than the store accepts.
    ///
    /// If there are too many node ports to guard each one, the allocated ports are read and one guard covers their
    /// whole key prefix. Any other allocation of a node port in the meantime then causes a conflict.
    pub async fn fitted(&self, store: &Store) -> Result<Txn, Error> {
        if self.txn.guards.len() <= GUARDS_MAX {
            return Ok(self.txn.clone());
        }
        let read = Box::pin(store.range(&RangeQuery::prefix(PORT_PREFIX))).await?;
        let mut present = BTreeSet::from_iter(read.items.iter().map(|it| it.key.as_str()));
        present.extend(read.unreadable.iter().map(|it| it.key.as_str()));
        let mut txn = self.txn.clone();
        let taken = txn.guards.iter().filter(|it| present.contains(it.key()));
        let taken = taken
            .max_by_key(|it| self.demanded.contains_key(it.key()))
            .cloned();
        // If one of the node ports to allocate is already taken, the transaction must fail. To ensure that, the guard
        // on the prefix of all node port keys uses revision zero, which holds only if no port at all is allocated. One
        // taken port also keeps its own guard, so that the store's refusal identifies that port.
        let since = if taken.is_some() {
            Revision::ZERO
        } else {
            read.revision
        };
        txn.guards.retain(|it| !it.key().starts_with(PORT_PREFIX));
        txn.guards.extend(taken);
        txn.guards
            .push(Guard::NoneNewer(PORT_PREFIX.to_owned(), since));
        Ok(txn)
    }

    /// The error for the first of the `taken` allocation keys whose value the client explicitly requested. `None` if
    /// the server picked all of them and can pick again.
    pub fn demanded<'a>(&self, taken: impl Iterator<Item = &'a str>) -> Option<FieldError> {
        taken
            .filter_map(|key| self.demanded.get(key))
            .next()
            .cloned()
    }
}

impl Allocators {
    /// Fills in the cluster IPs and node ports that the Service `new` lacks, and plans the allocation keys to create
    /// and delete. `new` is `None` for a deletion. `services` and `pool` come from the watch cache, and `key` is the
    /// Service's `namespace/name`.
    pub fn plan(
        &self,
        services: &Snapshot,
        pool: &AddressPool,
        key: &str,
        old: Option<&Value>,
        new: Option<&mut Value>,
    ) -> Result<Plan, FieldError> {
        let held = old.map(keys_of).unwrap_or_default();
        let mut plan = Plan::default();
        let wanted = match new {
            Some(new) => {
                // The cluster IPs and node ports that the client asked for are recorded before the missing ones are
                // filled in. If a requested value is taken, the client gets an error, whereas a value that the server
                // picked is simply picked again.
                plan.demanded = errors_if_taken(new);
                self.check_ranges(pool, &held, new)?;
                // Node port numbers are checked only if the spec changes, so that a stored Service with an out-of-range
                // number can still have its finalizers removed.
                if old.is_none_or(|old| old["spec"] != new["spec"]) {
                    self.check_port_numbers(new)?;
                }
                granted::check(services, self.node_ports, key, &held, new)?;
                self.fill(services, pool, new)?;
                keys_of(new)
            }
            None => Vec::new(),
        };
        for taken in wanted.iter().filter(|key| !held.contains(key)) {
            let value = value_of(taken, key, clock::now());
            plan.txn.guards.push(Guard::Absent(taken.clone()));
            plan.txn.ops.push(Op::Put {
                key: taken.clone(),
                value,
                ttl: None,
            });
        }
        for released in held.iter().filter(|key| !wanted.contains(key)) {
            plan.txn.ops.push(Op::Delete {
                key: released.clone(),
            });
        }
        Ok(plan)
    }

    /// Checks that the Service's new cluster IPs and node ports lie in the configured ranges. The values in `held` are
    /// already allocated to the Service, and stay valid when a range changes.
    fn check_ranges(
        &self,
        pool: &AddressPool,
        held: &[String],
        service: &Value,
    ) -> Result<(), FieldError> {
        for ip in cluster_ips(service) {
            if !held.contains(&format!("{IP_PREFIX}{ip}")) && !pool.contains(ip) {
                return Err(not_allocated(
                    service,
                    ip,
                    "the provided network does not match the current range",
                ));
            }
        }
        for (path, port) in ports_of(service) {
            let kept = held.contains(&format!("{PORT_PREFIX}{port}"));
            if !kept && !self.node_ports.contains(port) {
                return Err(self.out_of_range(&path, port.into()));
            }
        }
        Ok(())
    }

    /// Rejects node ports outside 0 to 65535. The range check does not see them, because [`ports_of`] leaves them out.
    fn check_port_numbers(&self, service: &Value) -> Result<(), FieldError> {
        for (index, port) in exposed_ports(service).iter().enumerate() {
            let number = port.int("nodePort").unwrap_or(0);
            if u16::try_from(number).is_err() {
                return Err(self.out_of_range(&port_path(index), number));
            }
        }
        Ok(())
    }

    fn out_of_range(&self, path: &str, port: i64) -> FieldError {
        let why = format!(
            "provided port is not in the valid range. The range of valid ports is {}",
            self.node_ports
        );
        FieldError::invalid(&Path::new(path), port, why)
    }

    fn fill(
        &self,
        services: &Snapshot,
        pool: &AddressPool,
        service: &mut Value,
    ) -> Result<(), FieldError> {
        fill_cluster_ips(pool, service)?;
        let mut mine: Vec<u16> = ports_of(service).map(|(_, port)| port).collect();
        let mut used = None;
        let mut pick = || {
            let used = used.get_or_insert_with(|| pick::ports_in_use(services, self.node_ports));
            let free = self
                .node_ports
                .free(|port| used.contains(&port) || mine.contains(&port));
            mine.extend(free);
            free
        };
        if needs_node_ports(service) {
            fill_node_ports(service, &mut pick)?;
        }
        if needs_health_check_port(service) && health_port(service).is_none() {
            service["spec"][HEALTH_PORT] = pick().ok_or_else(|| no_port(&HEALTH_PATH))?.into();
        }
        Ok(())
    }
}

fn no_port(path: &Path<'_>) -> FieldError {
    FieldError::internal(path, "failed to allocate a nodePort: range is full")
}

/// Gives each port that has no node port one that `pick` finds.
fn fill_node_ports(
    service: &mut Value,
    mut pick: impl FnMut() -> Option<u16>,
) -> Result<(), FieldError> {
    let ports = service["spec"].get_mut("ports");
    let Some(ports) = ports.and_then(Value::as_array_mut) else {
        return Ok(());
    };
    let mut by_port: BTreeMap<i64, u16> = BTreeMap::new();
    for port in &*ports {
        if let (Some(number), Some(node_port)) = (port["port"].as_i64(), node_port_of(port)) {
            by_port.insert(number, node_port);
        }
    }
    for (index, port) in ports.iter_mut().enumerate() {
        if node_port_of(port).is_some() {
            continue;
        }
        let number = port["port"].as_i64().unwrap_or(0);
        // A Service port with the same number as another port, but a different protocol, gets the same node port.
        let chosen = match by_port.get(&number) {
            Some(shared) => *shared,
            None => pick().ok_or_else(|| no_port(&Path::new(&port_path(index))))?,
        };
        by_port.insert(number, chosen);
        port["nodePort"] = chosen.into();
    }
    Ok(())
}

/// Picks a free cluster IP for each of the Service's IP families that has no address yet.
fn fill_cluster_ips(pool: &AddressPool, service: &mut Value) -> Result<(), FieldError> {
    if !needs_cluster_ip(service) || service["spec"]["clusterIP"] == "None" {
        return Ok(());
    }
    let spec = &mut service["spec"];
    let mut ips = listed_ips(spec).to_vec();
    let families = spec.list("ipFamilies").iter();
    for family in families
        .skip(ips.len())
        .filter_map(|name| Family::parse(name.as_str()?))
    {
        let full =
            || FieldError::internal(&IP_PATH, "failed to allocate a serviceIP: range is full");
        ips.push(json!(pool.free(family).ok_or_else(full)?));
    }
    if let Some(primary) = ips.first() {
        spec["clusterIP"] = primary.clone();
        spec["clusterIPs"] = ips.into();
    }
    Ok(())
}

/// The cluster IPs in a Service's `spec`: the list `clusterIPs`, or the single `clusterIP` if the Service was stored
/// before the list existed.
fn listed_ips(spec: &Value) -> &[Value] {
    match (spec["clusterIPs"].as_array(), &spec["clusterIP"]) {
        (Some(ips), _) if !ips.is_empty() => ips,
        (_, ip) if ip.is_string() => std::slice::from_ref(ip),
        _ => &[],
    }
}

fn cluster_ips(service: &Value) -> impl Iterator<Item = IpAddr> {
    let ips = listed_ips(&service["spec"])
        .iter()
        .filter(|_| needs_cluster_ip(service));
    ips.filter_map(|ip| meant_ip(ip.as_str()?))
}

fn not_allocated(service: &Value, ip: IpAddr, why: &str) -> FieldError {
    let detail = format!("failed to allocate IP {ip}: {why}");
    FieldError::invalid(&IP_PATH, json!(listed_ips(&service["spec"])), detail)
}

/// The value to store at the allocation key `key` for `service`: an IPAddress object for a cluster IP, or a small JSON
/// object that names the Service for a node port.
fn value_of(key: &str, service: &str, now: Timestamp) -> Bytes {
    match key.strip_prefix(IP_PREFIX) {
        Some(ip) => ip_address(ip, service, now),
        None => Bytes::from(json!({"service": service}).to_string()),
    }
}

/// The store keys that record the allocation of a Service's cluster IPs and node ports.
pub(crate) fn keys_of(service: &Value) -> Vec<String> {
    let mut keys: Vec<String> = cluster_ips(service)
        .map(|ip| format!("{IP_PREFIX}{ip}"))
        .collect();
    for (_, port) in ports_of(service) {
        let key = format!("{PORT_PREFIX}{port}");
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}

fn errors_if_taken(service: &Value) -> BTreeMap<String, FieldError> {
    let mut errors = BTreeMap::new();
    for ip in cluster_ips(service) {
        let error = not_allocated(service, ip, "provided IP is already allocated");
        errors.insert(format!("{IP_PREFIX}{ip}"), error);
    }
    for (path, port) in ports_of(service) {
        let why = "provided port is already allocated";
        let error = FieldError::invalid(&Path::new(&path), port, why);
        errors.insert(format!("{PORT_PREFIX}{port}"), error);
    }
    errors
}

/// The spec field with the node port for load balancer health checks.
const HEALTH_PORT: &str = "healthCheckNodePort";
const HEALTH_PATH: Path<'_> = Path::new("spec.healthCheckNodePort");
const IP_PATH: Path<'_> = Path::new("spec.clusterIPs");

/// All node ports of a Service, with their field paths.
fn ports_of(service: &Value) -> impl Iterator<Item = (String, u16)> + '_ {
    let ports = exposed_ports(service).iter();
    let ports = ports
        .enumerate()
        .filter_map(|(index, port)| Some((port_path(index), node_port_of(port)?)));
    ports.chain(health_port(service).map(|port| (HEALTH_PATH.text(), port)))
}

/// The Service's `spec.ports` if its type is NodePort or LoadBalancer, and otherwise an empty list. An older
/// ExternalName Service may still name node ports, but none are allocated to it.
fn exposed_ports(service: &Value) -> &[Value] {
    let spec = service.at("spec");
    match spec.text("type") {
        "NodePort" | "LoadBalancer" => spec.list("ports"),
        _ => &[],
    }
}

fn health_port(service: &Value) -> Option<u16> {
    let number = service["spec"][HEALTH_PORT].as_u64();
    let number = number.filter(|_| needs_health_check_port(service))?;
    u16::try_from(number).ok().filter(|number| *number > 0)
}

fn node_port_of(port: &Value) -> Option<u16> {
    let number = port["nodePort"].as_u64()?;
    u16::try_from(number).ok().filter(|number| *number > 0)
}

fn port_path(index: usize) -> String {
    format!("spec.ports[{index}].nodePort")
}
