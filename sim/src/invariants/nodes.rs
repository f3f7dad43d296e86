//! A node that can reach a healthy API server renews its Lease, even if the server that it used has failed. A node is
//! marked Unknown only if it is to blame: it was down or cut off while an API server could have taken its heartbeats.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Verdict, require};
use crate::cluster::Cluster;
use crate::history::{Change, condition};
use crate::log;
use crate::roles::{self, AGENTS};

/// The grace period of 50 s, and the time that the controller's write may take.
const WINDOW: Duration = Duration::from_secs(75);
/// Seconds of the window for which the node must have been cut off. Reconnecting can account for the rest.
const CUT_OFF_MIN: usize = 10;
/// The duration of a node's Lease.
const RENEWAL_MAX: Duration = Duration::from_secs(40);

/// By the node's name.
#[derive(Default)]
pub(crate) struct Nodes(BTreeMap<String, Node>);

#[derive(Default)]
struct Node {
    /// The seconds at which it was down or cut off, while an API server was healthy.
    cut_off: Vec<Duration>,
    /// When it last renewed its Lease, or could not have.
    excused: Duration,
}

impl Nodes {
    /// Call it once a second.
    pub(crate) fn check(&mut self, cluster: &Cluster) -> Verdict {
        let (servers, now) = (cluster.healthy_servers(), log::now());
        for agent in AGENTS {
            let name = roles::name(agent);
            let node = self.0.entry(name.clone()).or_default();
            if !servers
                .iter()
                .any(|server| cluster.connects(agent, *server))
            {
                node.excused = now;
                node.cut_off.extend((!servers.is_empty()).then_some(now));
            }
            require(now <= node.excused + RENEWAL_MAX, || {
                format!(
                    "{name} has not renewed its Lease for {RENEWAL_MAX:?}, but can reach a healthy server"
                )
            })?;
        }
        Ok(())
    }

    pub(crate) fn see(&mut self, change: &Change) -> Verdict {
        if let Some(name) = change.key.strip_prefix("leases/kube-node-lease/") {
            self.0.entry(name.to_owned()).or_default().excused = log::now();
        }
        let (Some(name), Some(old), Some(new)) = (
            change.key.strip_prefix("minions/"),
            &change.old,
            &change.new,
        ) else {
            return Ok(());
        };
        if condition(old, "Ready") == "Unknown" || condition(new, "Ready") != "Unknown" {
            return Ok(());
        }
        let samples = self.0.get(name).into_iter().flat_map(|node| &node.cut_off);
        let seconds = samples.filter(|at| **at + WINDOW >= log::now()).count();
        require(seconds >= CUT_OFF_MIN, || {
            format!("{name} was marked Unknown, but was cut off for only {seconds} s")
        })
    }
}
