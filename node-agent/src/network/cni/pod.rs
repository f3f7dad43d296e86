//! What CNI plugins are told of a pod, and the pod's addresses in their result. Pure.

use std::net::IpAddr;

use corten_api::quantity::Quantity;
use corten_api::rules::host_port;
use corten_api::rules::ip::Family;
use ipnet::IpNet;
use serde_json::{Map, Value, json};

use crate::traits::{NetworkError, NetworkRequest, PodIps, PodRef};

/// The pod's end of the network.
pub(super) const INTERFACE: &str = "eth0";
/// The bits per second that the kubelet accepts.
const RATES: std::ops::RangeInclusive<i64> = 1_000..=1_000_000_000_000_000;

/// `CNI_ARGS`. Plugins refuse keys that they do not know unless the first is there.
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

/// The values of the capabilities that containerd offers, by name. Fails on a bandwidth that is no rate.
pub(super) fn capabilities(request: &NetworkRequest) -> Result<Map<String, Value>, NetworkError> {
    let annotations = request.pod.metadata.annotations.clone().unwrap_or_default();
    let mut bandwidth = Map::new();
    for direction in ["ingress", "egress"] {
        let key = format!("kubernetes.io/{direction}-bandwidth");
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
        // The plugin refuses a rate without a burst. This is containerd's.
        bandwidth.insert(format!("{direction}Burst"), u32::MAX.into());
    }
    let mapping = |port: host_port::HostPort| {
        json!({
            "hostPort": port.port,
            "containerPort": port.container_port,
            // The nftables backend of `portmap` knows only lower case.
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

/// The first address of each family on the pod's interface, that of `primary` first. The API takes no more.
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
