//! Resolves the backend address for a request to the `proxy` subresource of a pod, Service or node.
//!
//! The object name in a proxy URL has the form `[scheme:]name[:port]`. A Service's port may be given by name, and one
//! of the Service's endpoints is chosen at random.
//!
//! Invariant: no backend address is a loopback or link-local address. Nodes and users write these addresses, and must
//! not reach services on the API server's own host that way.

use std::net::{IpAddr, SocketAddr};

use corten_api::json::Get;
use corten_api::status::Status;
use corten_json::Value;

use crate::dial::PodName;
use crate::objects::{Objects, Resource};

/// The object name in a proxy URL, split into the parts of `[scheme:]name[:port]`. A missing part is empty.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Name<'a> {
    pub(super) scheme: &'a str,
    pub(super) name: &'a str,
    pub(super) port: &'a str,
}

impl<'a> Name<'a> {
    /// Parses an object name of the form `[scheme:]name[:port]`. Returns `None` if `text` has another form.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let parts: Vec<&str> = text.split(':').collect();
        let known = |scheme: &str| matches!(scheme, "" | "http" | "https");
        let (scheme, name, port) = match parts[..] {
            [name] => ("", name, ""),
            [name, port] => ("", name, port),
            [scheme, name, port] if known(scheme) => (scheme, name, port),
            _ => return None,
        };
        (!name.is_empty()).then_some(Self { scheme, name, port })
    }

    pub(super) fn is_tls(&self) -> bool {
        self.scheme == "https"
    }
}

/// The backend's address and port, and whether it uses TLS.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) address: SocketAddr,
    pub(super) tls: bool,
    /// The pod that has the address. `None` if the backend is a node.
    pub(super) pod: Option<BoundPod>,
}

/// A pod, and the name of the node that it is bound to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BoundPod {
    pub(super) name: PodName,
    pub(super) node: String,
}

impl BoundPod {
    fn of(pod: &Value) -> Self {
        let metadata = pod.at("metadata");
        Self {
            name: PodName {
                namespace: metadata.text("namespace").to_owned(),
                name: metadata.text("name").to_owned(),
            },
            node: pod.at("spec").text("nodeName").to_owned(),
        }
    }
}

/// Whether `address` is global unicast as Go's `net.IP.IsGlobalUnicast` defines it, which includes private addresses.
fn is_global_unicast(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_scoped = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_link_scoped || address.is_unspecified() || address.is_loopback() || address.is_multicast())
}

fn not_allowed() -> Status {
    Status::bad_request("address not allowed")
}

fn allowed(address: &Value) -> Option<IpAddr> {
    address
        .as_str()?
        .parse()
        .ok()
        .filter(|address| is_global_unicast(*address))
}

/// Resolves a node's IP address or host name, and fails unless all results are global unicast addresses. The caller
/// must dial the returned address, because the host name may resolve differently later.
pub(super) async fn of_node(host: &str, port: u16, name: &Name<'_>) -> Result<Destination, Status> {
    let found = tokio::net::lookup_host((host, port)).await;
    let found = found.map_err(|error| Status::bad_request(format!("lookup {host}: {error}")))?;
    match found.collect::<Vec<_>>().as_slice() {
        all @ [first, ..] if all.iter().all(|address| is_global_unicast(address.ip())) => {
            Ok(Destination {
                address: *first,
                pod: None,
                tls: name.is_tls(),
            })
        }
        _ => Err(not_allowed()),
    }
}

/// Parses a port number; `None` for an empty string.
pub(super) fn number(port: &str) -> Result<Option<u16>, Status> {
    if port.is_empty() {
        return Ok(None);
    }
    let number = port.parse::<u16>().ok().filter(|port| *port > 0);
    number
        .map(Some)
        .ok_or_else(|| Status::bad_request(format!("invalid port {port:?}")))
}

/// The backend for `pods/proxy`: the pod's IP, with the port in `name`. Without such a port, the first port that the
/// pod's containers declare is used, or else 80.
pub(super) fn of_pod(pod: &Value, name: &Name<'_>) -> Result<Destination, Status> {
    let declared = || {
        let containers = pod["spec"]["containers"].as_array()?;
        let mut ports = containers
            .iter()
            .filter_map(|container| container["ports"].as_array());
        let first = ports.find_map(|ports| ports.first())?;
        u16::try_from(first["containerPort"].as_u64()?).ok()
    };
    let port = number(name.port)?.or_else(declared).unwrap_or(80);
    let address = allowed(&pod["status"]["podIP"]).ok_or_else(not_allowed)?;
    Ok(Destination {
        address: (address, port).into(),
        pod: Some(BoundPod::of(pod)),
        tls: name.is_tls(),
    })
}

/// The backend for `services/proxy`: one of the Service's endpoints, picked by the random number `chance`. Only an
/// endpoint whose address belongs to a pod in the Service's namespace is used.
pub(super) async fn of_service(
    objects: &dyn Objects,
    service: &Value,
    endpoints: &Value,
    name: &Name<'_>,
    chance: u32,
) -> Result<Destination, Status> {
    let wanted = port_name(service, name)?;
    let subsets = endpoints.list("subsets").iter();
    let mut found = Vec::new();
    for subset in subsets {
        let ports = subset.list("ports").iter();
        let named = |port: &&Value| port.text("name") == wanted;
        let port = ports
            .into_iter()
            .find(named)
            .and_then(|port| port["port"].as_u64());
        let Some(port) = port.and_then(|port| u16::try_from(port).ok()) else {
            continue;
        };
        let addresses = subset.list("addresses").iter();
        found.extend(addresses.map(|address| (address, port)));
    }
    let first = usize::try_from(chance).unwrap_or(0) % found.len().max(1);
    found.rotate_left(first);
    let namespace = service.at("metadata").text("namespace");
    for (endpoint, port) in found {
        if let Some((address, pod)) = pod_address(objects, namespace, endpoint).await? {
            return Ok(Destination {
                pod: Some(pod),
                address: (address, port).into(),
                tls: name.is_tls(),
            });
        }
    }
    Err(Status::service_unavailable(format!(
        "no endpoints available for service {:?}",
        name.name
    )))
}

/// The IP address of `endpoint` and its pod, if its `targetRef` names a pod in `namespace` that really has this
/// address. Otherwise `None`.
async fn pod_address(
    objects: &dyn Objects,
    namespace: &str,
    endpoint: &Value,
) -> Result<Option<(IpAddr, BoundPod)>, Status> {
    let reference = &endpoint["targetRef"];
    let Some(name) = reference["name"]
        .as_str()
        .filter(|_| reference["namespace"] == namespace)
    else {
        return Ok(None);
    };
    // A cached read of the pod is enough, because the earlier consistent read of the Endpoints brought the cache up to
    // date.
    let pod = objects
        .get(Resource::core("pods"), namespace, name)
        .await?
        .unwrap_or_default();
    let mut own = pod.at("status").list("podIPs").iter();
    let address = allowed(&endpoint["ip"]).filter(|_| own.any(|own| own["ip"] == endpoint["ip"]));
    Ok(address.map(|address| (address, BoundPod::of(&pod))))
}

/// Maps a Service port number to its name, by which Endpoints identify ports.
fn port_name(service: &Value, name: &Name<'_>) -> Result<String, Status> {
    let Ok(number) = name.port.parse::<u64>() else {
        return Ok(name.port.to_owned());
    };
    let mut ports = service.at("spec").list("ports").iter();
    let port = ports.find(|port| port["port"] == number).ok_or_else(|| {
        Status::service_unavailable(format!(
            "no service port {number} found for service {:?}",
            name.name
        ))
    })?;
    Ok(port.text("name").to_owned())
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::objects::fake::Fake;

    fn name(text: &str) -> Name<'_> {
        Name::parse(text).expect("a name")
    }

    #[test]
    fn names_have_up_to_three_parts() {
        let parts = |text| Name::parse(text).map(|name| (name.scheme, name.name, name.port));
        assert_eq!(parts("a"), Some(("", "a", "")));
        assert_eq!(parts("a:80"), Some(("", "a", "80")));
        assert_eq!(parts("http:a:web"), Some(("http", "a", "web")));
        assert_eq!(parts("https:a:"), Some(("https", "a", "")));
        for bad in ["", ":80", "ftp:a:1", "a:b:c:d"] {
            assert_eq!(parts(bad), None, "{bad}");
        }
    }

    #[test]
    fn pods_are_reached_at_the_first_port_they_declare() {
        let pod = json!({
            "spec": {"containers": [{"name": "a"}, {"name": "b", "ports": [{"containerPort": 8080}]}]},
            "status": {"podIP": "10.0.0.1"},
        });
        let port = |text| {
            of_pod(&pod, &name(text))
                .map(|to| to.address.port())
                .map_err(|status| status.code())
        };
        assert_eq!(port("p"), Ok(8080));
        assert_eq!(port("p:81"), Ok(81));
        assert_eq!(port("p:web"), Err(400));
        let secure = of_pod(&pod, &name("https:p:443")).expect("a destination");
        assert!(secure.tls && secure.address.port() == 443);
        assert_eq!(
            of_pod(&json!({}), &name("p")).map_err(|status| status.code()),
            Err(400)
        );
    }

    #[tokio::test]
    async fn only_global_unicast_addresses_are_dialed() {
        let refused = "127.0.0.1 127.1.2.3 ::1 ::ffff:127.0.0.1 0.0.0.0 :: 169.254.1.1 fe80::1 224.0.0.1 ff02::1 \
            255.255.255.255 localhost";
        let allowed = ["10.0.0.1", "192.0.2.1", "fd00::1"];
        for address in refused.split(' ').chain(allowed) {
            let pod = of_pod(&json!({"status": {"podIP": address}}), &name("p"));
            for to in [pod, of_node(address, 80, &name("n")).await] {
                let expected = if allowed.contains(&address) {
                    Ok(())
                } else {
                    Err(400)
                };
                assert_eq!(
                    to.map(drop).map_err(|status| status.code()),
                    expected,
                    "{address}"
                );
            }
        }
    }

    fn endpoint(ip: &str, namespace: &str, pod: &str) -> Value {
        json!({"ip": ip, "targetRef": {"kind": "Pod", "namespace": namespace, "name": pod}})
    }

    /// Resolves a proxy request for a Service in the namespace `ns` whose Endpoints list `addresses`. The pods `p1` and
    /// `p2` exist in `ns`, and `p1` also exists in the namespace `other`.
    async fn resolve(addresses: Value, text: &str, chance: u32) -> Result<String, u16> {
        let pods = [("ns", 1), ("ns", 2), ("other", 1)].map(|(namespace, i)| {
            let metadata = json!({"namespace": namespace, "name": format!("p{i}")});
            let status = json!({"podIPs": [{"ip": "fd00::1"}, {"ip": format!("10.0.0.{i}")}]});
            (
                Resource::core("pods"),
                json!({"metadata": metadata, "status": status}),
            )
        });
        let ports = json!([{"name": "web", "port": 80}, {"name": "alt", "port": 81}]);
        let service = json!({"metadata": {"namespace": "ns"}, "spec": {"ports": ports}});
        let endpoints = json!({"subsets": [
            {"addresses": addresses, "ports": [{"name": "web", "port": 8080}]},
            {"notReadyAddresses": addresses, "ports": [{"name": "alt", "port": 8081}]},
        ]});
        let to = of_service(
            &*Fake::with(&pods),
            &service,
            &endpoints,
            &name(text),
            chance,
        )
        .await;
        to.map(|to| to.address.to_string())
            .map_err(|status| status.code())
    }

    #[tokio::test]
    async fn services_are_reached_by_the_name_or_number_of_a_port() {
        let addresses = json!([
            endpoint("10.0.0.1", "ns", "p1"),
            endpoint("10.0.0.2", "ns", "p2")
        ]);
        let to = async |text, chance| resolve(addresses.clone(), text, chance).await;
        assert_eq!(to("s:web", 0).await, Ok("10.0.0.1:8080".to_owned()));
        assert_eq!(to("s:80", 3).await, Ok("10.0.0.2:8080".to_owned()));
        assert_eq!(to("s:alt", 0).await, Err(503), "nobody is ready");
        assert_eq!(to("s:82", 0).await, Err(503));
        assert_eq!(to("s", 0).await, Err(503), "both ports have names");
    }

    #[tokio::test]
    async fn only_addresses_of_the_namespaces_pods_are_dialed() {
        for foreign in [
            json!({"ip": "10.0.0.1"}),
            endpoint("10.0.0.1", "other", "p1"),
            endpoint("10.0.0.1", "ns", "missing"),
            endpoint("192.0.2.1", "ns", "p1"),
        ] {
            assert_eq!(
                resolve(json!([foreign]), "s:web", 0).await,
                Err(503),
                "{foreign}"
            );
            let both = json!([foreign, endpoint("10.0.0.2", "ns", "p2")]);
            assert_eq!(
                resolve(both, "s:web", 0).await,
                Ok("10.0.0.2:8080".to_owned())
            );
        }
    }
}
