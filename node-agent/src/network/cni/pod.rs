//! Builds the arguments and capabilities that describe a pod to CNI plugins, and reads the pod's addresses from their
//! result. Does no I/O.

use std::net::IpAddr;

use corten_api::quantity::Quantity;
use corten_api::rules::host_port;
use corten_api::rules::ip::Family;
use ipnet::IpNet;
use serde_json::{Map, Value, json};

use crate::traits::{NetworkError, NetworkRequest, PodIps, PodRef};

/// The name of the network interface inside a pod.
pub(super) const INTERFACE: &str = "eth0";
/// The rates that the kubelet accepts in a pod's bandwidth annotations, in bits per second.
const RATES: std::ops::RangeInclusive<i64> = 1_000..=1_000_000_000_000_000;

/// The value of `CNI_ARGS` for a pod. Without `IgnoreUnknown=1`, plugins refuse keys that they do not know.
pub(super) fn arguments(pod: &PodRef, container_id: &str) -> String {
    let PodRef {
        namespace,
        name,
        uid,
    } = pod;
    format!(
        "IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};K8S_POD_UID={uid};\
         K8S_POD_INFRA_CONTAINER_ID={container_id}"
    )
}

/// A pod's values for the CNI capabilities that containerd offers, by capability name. Fails if a bandwidth annotation
/// is not a valid rate.
pub(super) fn capabilities(request: &NetworkRequest) -> Result<Map<String, Value>, NetworkError> {
    let annotations = request.pod.metadata.annotations.clone().unwrap_or_default();
    let mut bandwidth = Map::new();
    for direction in ["ingress", "egress"] {
        let key = crate::traits::bandwidth_key(direction);
        let Some(text) = annotations.get(&key) else {
            continue;
        };
        let rate = text
            .parse::<Quantity>()
            .ok()
            .map(|it| it.value())
            .filter(|it| RATES.contains(it));
        let rate = rate.ok_or_else(|| NetworkError::Bandwidth {
            key,
            value: text.clone(),
        })?;
        bandwidth.insert(format!("{direction}Rate"), rate.into());
        // The `bandwidth` plugin refuses a rate without a burst. containerd passes the same burst value.
        bandwidth.insert(format!("{direction}Burst"), u32::MAX.into());
    }
    let mapping = |port: host_port::HostPort| {
        json!({
            "hostPort": port.port,
            "containerPort": port.container_port,
            // The nftables backend of `portmap` accepts protocol names only in lower case.
            "protocol": port.protocol.to_ascii_lowercase(),
            "hostIP": port.ip.unwrap_or_default(),
        })
    };
    let ports: Vec<_> = host_port::of_pod(&request.pod)
        .into_iter()
        .map(mapping)
        .collect();
    let dns = &request.dns;
    let offered = [
        ("portMappings", (!ports.is_empty()).then(|| ports.into())),
        (
            "bandwidth",
            (!bandwidth.is_empty()).then(|| bandwidth.into()),
        ),
        (
            "dns",
            Some(json!({"servers": dns.servers, "searches": dns.searches, "options": dns.options})),
        ),
        ("cgroupPath", Some(json!(request.cgroup))),
        (
            "io.kubernetes.cri.pod-annotations",
            Some(json!(annotations)),
        ),
    ];
    Ok(offered
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect())
}

/// The pod's addresses in a CNI result: the first address of each IP family on the pod's interface, with the `primary`
/// family first. The Pod API allows only one address per family.
pub(super) fn addresses(result: &Value, primary: Family) -> PodIps {
    let is_pods = |entry: &&Value| {
        let index = entry["interface"]
            .as_u64()
            .and_then(|it| usize::try_from(it).ok());
        index.is_none_or(|index| result["interfaces"][index]["name"] == INTERFACE)
    };
    let entries = result["ips"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(is_pods);
    let mut ips: Vec<IpAddr> = entries
        .filter_map(|it| Some(it["address"].as_str()?.parse::<IpNet>().ok()?.addr()))
        .collect();
    ips.sort_by_key(|ip| Family::of(*ip) != primary);
    ips.dedup_by_key(|ip| Family::of(*ip));
    ips
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_has_one_address_of_each_family_from_its_own_interface() {
        let result = json!({
            "interfaces": [{"name": "cni0"}, {"name": "eth0"}, {"name": "net1"}],
            "ips": [
                {"address": "10.0.0.1/24", "interface": 0},
                {"address": "10.9.0.2/24", "interface": 2},
                {"address": "fd00::2/64"},
                {"address": "10.0.0.2/24", "interface": 1},
                {"address": "10.0.0.3/24", "interface": 1},
            ],
        });
        assert_eq!(
            json!(addresses(&result, Family::V4)),
            json!(["10.0.0.2", "fd00::2"])
        );
        assert_eq!(
            json!(addresses(&result, Family::V6)),
            json!(["fd00::2", "10.0.0.2"])
        );
    }
}
