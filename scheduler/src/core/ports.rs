//! The host ports in use on a node, indexed so that a check does not scan them. Invariant: it agrees with
//! [`HostPort::conflicts`].

use std::collections::{BTreeMap, HashMap};

use corten_api::rules::host_port::HostPort;

/// A multiset of host ports, by protocol and number. Pods that bypass the scheduler may share a port.
#[derive(Clone, Debug, Default)]
pub struct UsedPorts(BTreeMap<String, BTreeMap<i32, Addresses>>);

/// How often each address is used; never empty. `None` stands for all addresses.
type Addresses = HashMap<Option<String>, usize>;

impl UsedPorts {
    /// Adds the ports of a pod.
    pub fn add(&mut self, ports: &[HostPort]) {
        for port in ports {
            let numbers = self.0.entry(port.protocol.clone()).or_default();
            let addresses = numbers.entry(port.port).or_default();
            *addresses.entry(port.ip.clone()).or_default() += 1;
        }
    }

    /// Removes ports that were added.
    pub fn remove(&mut self, ports: &[HostPort]) {
        for port in ports {
            if let Some(numbers) = self.0.get_mut(&port.protocol)
                && let Some(addresses) = numbers.get_mut(&port.port)
                && let Some(count) = addresses.get_mut(&port.ip)
            {
                *count -= 1;
                if *count == 0 {
                    addresses.remove(&port.ip);
                }
                if addresses.is_empty() {
                    numbers.remove(&port.port);
                }
            }
        }
    }

    /// Whether one of `wanted` is taken.
    pub fn conflicts(&self, wanted: &[HostPort]) -> bool {
        wanted.iter().any(|port| {
            let numbers = self.0.get(&port.protocol);
            let addresses = numbers.and_then(|numbers| numbers.get(&port.port));
            addresses.is_some_and(|used| {
                port.ip.is_none() || used.contains_key(&None) || used.contains_key(&port.ip)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_conflicts_until_its_last_user_is_removed() {
        let ports: Vec<[HostPort; 1]> = (0..12_usize)
            .map(|number| {
                [HostPort {
                    protocol: ["TCP", "UDP"][number % 2].to_owned(),
                    port: [80, 81][number / 2 % 2],
                    ip: [None, Some("192.0.2.1"), Some("192.0.2.2")][number / 4].map(str::to_owned),
                    container_port: 1,
                }]
            })
            .collect();
        for held in &ports {
            let mut used = UsedPorts::default();
            used.add(held);
            used.add(held);
            used.remove(held);
            for wanted in &ports {
                assert_eq!(used.conflicts(wanted), held[0].conflicts(&wanted[0]));
            }
            used.remove(held);
            assert!(!ports.iter().any(|wanted| used.conflicts(wanted)));
        }
    }
}
