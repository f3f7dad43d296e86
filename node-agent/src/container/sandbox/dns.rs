//! The resolver configuration of a pod, by its DNS policy.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Pod;

use crate::traits::Resolver;

/// The cluster's DNS settings.
#[derive(Clone, Debug, Default)]
pub struct DnsSettings {
    pub servers: Vec<IpAddr>,
    /// The cluster's DNS domain, such as `cluster.local`.
    pub domain: String,
    /// The path of the host's `resolv.conf`, whose settings pods inherit.
    pub resolv_conf: std::path::PathBuf,
}

impl DnsSettings {
    /// The DNS resolver settings of a pod, according to its DNS policy. Reads the host's `resolv.conf`.
    pub fn of_pod(&self, pod: &Pod) -> Resolver {
        let mut host = std::fs::read_to_string(&self.resolv_conf).unwrap_or_default();
        // If the host's name server is 127.0.0.53, the stub resolver of systemd-resolved, pods cannot reach it. Use the
        // file in which systemd-resolved lists the real servers instead.
        if host
            .lines()
            .any(|it| it.split_whitespace().eq(["nameserver", "127.0.0.53"]))
        {
            host = std::fs::read_to_string("/run/systemd/resolve/resolv.conf").unwrap_or(host);
        }
        resolver(pod, self, &host)
    }
}

impl Resolver {
    fn of_host(text: &str) -> Self {
        let mut resolver = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => resolver.servers.extend(words.next().map(str::to_owned)),
                // Drop the search domain `.`. systemd-resolved writes `search .`, and musl's resolver fails on that.
                Some("search" | "domain") => {
                    resolver.searches = words
                        .filter(|it| *it != ".")
                        .map(|it| it.trim_end_matches('.').to_owned())
                        .collect()
                }
                Some("options") => resolver.options.extend(words.map(str::to_owned)),
                _ => {}
            }
        }
        resolver
    }

    /// Formats the settings as the content of `/etc/resolv.conf`.
    pub(super) fn text(&self) -> String {
        let mut out = String::new();
        if !self.searches.is_empty() {
            out.push_str(&format!("search {}\n", self.searches.join(" ")));
        }
        for server in &self.servers {
            out.push_str(&format!("nameserver {server}\n"));
        }
        if !self.options.is_empty() {
            out.push_str(&format!("options {}\n", self.options.join(" ")));
        }
        out
    }
}

fn resolver(pod: &Pod, settings: &DnsSettings, host: &str) -> Resolver {
    let spec = pod.spec.clone().unwrap_or_default();
    let host_network = spec.host_network == Some(true);
    let policy = spec.dns_policy.as_deref().unwrap_or("ClusterFirst");
    let cluster = match policy {
        "ClusterFirst" => !host_network,
        "ClusterFirstWithHostNet" => true,
        _ => false,
    } && !settings.servers.is_empty();
    let mut resolver = if policy == "None" {
        Resolver::default()
    } else {
        Resolver::of_host(host)
    };
    if !host_network && policy != "None" {
        // Drop the name servers that a pod cannot reach: loopback addresses, and addresses with a zone such as
        // `fe80::1%eth0`, which do not parse. If none is left, use the cluster's DNS, which forwards to them.
        resolver
            .servers
            .retain(|it| it.parse::<IpAddr>().is_ok_and(|ip| !ip.is_loopback()));
        if resolver.servers.is_empty() {
            resolver.servers = settings.servers.iter().map(IpAddr::to_string).collect();
        }
    }
    if cluster {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or("default");
        let domain = &settings.domain;
        resolver.servers = settings.servers.iter().map(IpAddr::to_string).collect();
        let mut searches = vec![
            format!("{namespace}.svc.{domain}"),
            format!("svc.{domain}"),
            domain.clone(),
        ];
        searches.append(&mut resolver.searches);
        resolver.searches = searches;
        resolver.options = vec!["ndots:5".to_owned()];
    }
    if let Some(extra) = spec.dns_config {
        resolver
            .servers
            .extend(extra.nameservers.into_iter().flatten());
        resolver
            .searches
            .extend(extra.searches.into_iter().flatten());
        // The last option of each name wins.
        let mut names = BTreeSet::new();
        let mut own = Vec::new();
        for option in extra.options.into_iter().flatten().rev() {
            let Some(name) = option.name else { continue };
            if names.insert(name.clone()) {
                own.push(match option.value {
                    Some(value) => format!("{name}:{value}"),
                    None => name,
                });
            }
        }
        resolver
            .options
            .retain(|known| !names.contains(known.split(':').next().unwrap_or_default()));
        resolver.options.extend(own.into_iter().rev());
    }
    for list in [&mut resolver.servers, &mut resolver.searches] {
        let mut seen = BTreeSet::new();
        list.retain(|item| seen.insert(item.clone()));
    }
    resolver
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn policies() {
        let settings = DnsSettings {
            servers: vec!["10.96.0.10".parse().expect("ip")],
            resolv_conf: "".into(),
            domain: "cluster.local".to_owned(),
        };
        let host = "nameserver 192.0.2.1\nsearch lan\n";
        let of = |spec: serde_json::Value| {
            let mut spec = spec;
            spec["containers"] = json!([]);
            let pod: Pod =
                serde_json::from_value(json!({"metadata": {"namespace": "n"}, "spec": spec}))
                    .expect("pod");
            resolver(&pod, &settings, host).text()
        };
        let cluster = "search n.svc.cluster.local svc.cluster.local cluster.local lan\nnameserver 10.96.0.10\noptions ndots:5\n";
        assert_eq!(of(json!({})), cluster);
        assert_eq!(
            of(json!({"dnsPolicy": "Default"})),
            "search lan\nnameserver 192.0.2.1\n"
        );
        assert_eq!(
            of(json!({"hostNetwork": true})),
            "search lan\nnameserver 192.0.2.1\n"
        );
        assert_eq!(
            of(
                json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["1.1.1.1"], "searches": ["x"],
                "options": [{"name": "ndots", "value": "2"}, {"name": "rotate"}]}})
            ),
            "search x\nnameserver 1.1.1.1\noptions ndots:2 rotate\n"
        );
    }

    #[test]
    fn only_a_pod_on_the_hosts_network_inherits_a_name_server_with_a_zone() {
        let host = "nameserver fe80::1%eth0\nnameserver 192.0.2.1";
        for (host_network, count) in [(false, 1), (true, 2)] {
            let spec =
                json!({"containers": [], "dnsPolicy": "Default", "hostNetwork": host_network});
            let pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("pod");
            let found = resolver(&pod, &DnsSettings::default(), host);
            assert_eq!(found.servers.len(), count, "{:?}", found.servers);
        }
    }

    #[test]
    fn the_last_option_of_a_name_wins() {
        let options = json!([{"name": "ndots", "value": "2"}, {"name": "rotate"}, {"name": "ndots", "value": "3"}]);
        let spec = json!({"containers": [], "dnsConfig": {"options": options}});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("pod");
        let found = resolver(&pod, &DnsSettings::default(), "options ndots:1 edns0");
        assert_eq!(found.options, ["edns0", "rotate", "ndots:3"]);
    }
}
