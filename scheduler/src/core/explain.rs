//! Explains why a pod is unschedulable: upstream's summary message, followed by details per node. The nodes that come
//! closest to fitting are first, and [`parse_details`] reads them back for `corten why`.

mod parse;
pub mod shortfall;

use std::borrow::Cow;
use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};

use super::cluster::Cluster;
use super::devices::filter::Conflict as DeviceConflict;
use super::volumes::filter::Conflict;

pub use parse::parse_details;

/// The length in bytes of the message that says why a pod cannot be scheduled, in its events and conditions.
///
/// Beyond this limit, the message is cut off, and further nodes are only counted.
pub const MESSAGE_LIMIT: usize = 1_024;
/// The most nodes for which a pod's message can have details. More cannot fit into its size limit.
const DETAILS_MAX: usize = MESSAGE_LIMIT / 8;
const DETAILS_LEAD: &str = " Node by node:";

/// Why a pod cannot go to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Insufficient resource, with the requested and free quantities.
    Insufficient {
        resource: Cow<'static, str>,
        wanted: i64,
        free: i64,
        total: i64,
    },
    TooManyPods,
    Ports,
    NodeAffinity,
    /// The node does not match the node affinity that the pod's scheduler profile adds.
    AddedAffinity,
    Features,
    Unschedulable,
    Taint {
        key: String,
        value: String,
    },
    Affinity,
    AntiAffinity,
    ExistingAntiAffinity,
    Spread,
    SpreadLabel,
    TooManyTerms,
    Volumes(Conflict),
    Devices(DeviceConflict),
}

/// Bit flags for the kinds of cluster changes that could make an unschedulable pod schedulable.
pub mod waits {
    /// Capacity was freed on a node.
    pub const ROOM: u8 = 1;
    /// A node's labels or taints changed.
    pub const NODE: u8 = 2;
    /// Pods were added, removed or relabelled.
    pub const PODS: u8 = 4;
    /// A claim, a volume or another storage object changed.
    pub const STORAGE: u8 = 8;
    /// A ResourceClaim, ResourceSlice, DeviceClass or DeviceTaintRule changed.
    pub const DEVICES: u8 = 16;
}

impl Reason {
    /// The text for this reason in the summary of an unschedulable pod's message.
    pub fn text(&self) -> String {
        match self {
            Self::Insufficient { resource, .. } => format!("Insufficient {resource}"),
            Self::Volumes(conflict) => conflict.text().to_owned(),
            Self::Devices(conflict) => conflict.text().to_owned(),
            Self::TooManyPods => "Too many pods".to_owned(),
            Self::Ports => "node(s) didn't have free ports for the requested pod ports".to_owned(),
            Self::NodeAffinity => "node(s) didn't match Pod's node affinity/selector".to_owned(),
            Self::AddedAffinity => {
                "node(s) didn't match scheduler-enforced node affinity".to_owned()
            }
            Self::Features => "node(s) didn't match Pod's required features".to_owned(),
            Self::Unschedulable => "node(s) were unschedulable".to_owned(),
            Self::Taint { .. } => "node(s) had untolerated taint(s)".to_owned(),
            Self::Affinity => "node(s) didn't match pod affinity rules".to_owned(),
            Self::AntiAffinity => "node(s) didn't match pod anti-affinity rules".to_owned(),
            Self::ExistingAntiAffinity => {
                "node(s) didn't satisfy existing pods anti-affinity rules".to_owned()
            }
            Self::Spread => "node(s) didn't match pod topology spread constraints".to_owned(),
            Self::TooManyTerms => format!(
                "node(s) were not tried for a pod with over {} affinity terms and spread constraints",
                super::pod::TERMS_MAX
            ),
            Self::SpreadLabel => {
                "node(s) didn't match pod topology spread constraints (missing required label)"
                    .to_owned()
            }
        }
    }

    /// A key that is equal for reasons with the same summary text. It is cheaper than formatting the text.
    fn summary_key(&self) -> (Discriminant<Self>, &str) {
        let text = match self {
            Self::Insufficient { resource, .. } => &**resource,
            Self::Volumes(conflict) => conflict.text(),
            Self::Devices(conflict) => conflict.text(),
            _ => "",
        };
        (discriminant(self), text)
    }

    /// The text for this reason in the per-node details of an unschedulable pod's message.
    fn detail(&self) -> String {
        match self {
            Self::Insufficient {
                resource,
                wanted,
                free,
                total,
            } => format!(
                "{resource} wants {}, free {} of {}",
                quantity(resource, *wanted),
                quantity(resource, *free),
                quantity(resource, *total)
            ),
            Self::Volumes(conflict) => conflict.detail(),
            Self::Devices(conflict) => conflict.text().to_owned(),
            Self::TooManyPods => "too many pods".to_owned(),
            Self::Ports => "host port taken".to_owned(),
            Self::NodeAffinity => "node affinity/selector".to_owned(),
            Self::AddedAffinity => "node affinity of the scheduler profile".to_owned(),
            Self::Features => "required features".to_owned(),
            Self::Unschedulable => "cordoned".to_owned(),
            Self::Taint { key, value } if value.is_empty() => format!("taint {key}"),
            Self::Taint { key, value } => format!("taint {key}={value}"),
            Self::Affinity => "pod affinity".to_owned(),
            Self::AntiAffinity => "pod anti-affinity".to_owned(),
            Self::ExistingAntiAffinity => "anti-affinity of pods there".to_owned(),
            Self::Spread => "spread constraint".to_owned(),
            Self::TooManyTerms => "too many terms".to_owned(),
            Self::SpreadLabel => "lacks the spread constraint's label".to_owned(),
        }
    }

    /// How far this reason keeps a node from fitting the pod, for ranking nodes in the message. Reasons of later
    /// filters give smaller values, because the node has passed more filters.
    fn distance(&self) -> i128 {
        match self {
            Self::Affinity
            | Self::AntiAffinity
            | Self::ExistingAntiAffinity
            | Self::Spread
            | Self::TooManyTerms
            | Self::SpreadLabel => 0,
            Self::Devices(_) | Self::Volumes(_) => 1,
            Self::TooManyPods => 1_000,
            Self::Insufficient { wanted, free, .. } => {
                let had = i128::from(*free.max(&0)) * 1_000 / i128::from(*wanted.max(&1));
                2_000 - had
            }
            Self::Features | Self::Ports => 100_000,
            Self::NodeAffinity => 100_001,
            // A cordon and the `node.kubernetes.io/` taints are temporary, so they rank closer than the taints that
            // reserve a node.
            Self::Unschedulable => 100_002,
            Self::Taint { key, .. } if key.starts_with("node.kubernetes.io/") => 100_002,
            Self::Taint { .. } | Self::AddedAffinity => 100_003,
        }
    }

    /// Whether preempting pods on the node could remove this reason.
    pub fn is_resolvable(&self) -> bool {
        match self {
            Self::Insufficient { wanted, total, .. } => wanted <= total,
            Self::Volumes(conflict) => matches!(
                conflict,
                Conflict::Disk | Conflict::InUse | Conflict::Limit | Conflict::NoDriver(_)
            ),
            Self::TooManyPods
            | Self::Ports
            | Self::AntiAffinity
            | Self::ExistingAntiAffinity
            | Self::Spread => true,
            Self::NodeAffinity
            | Self::AddedAffinity
            | Self::Features
            | Self::Unschedulable
            | Self::Taint { .. }
            | Self::Affinity
            | Self::Devices(_)
            | Self::TooManyTerms
            | Self::SpreadLabel => false,
        }
    }

    /// The cluster changes that could remove this reason, as [`waits`] flags.
    pub fn waits_for(&self) -> u8 {
        match self {
            Self::Insufficient { .. } | Self::TooManyPods | Self::Ports => waits::ROOM,
            Self::Volumes(Conflict::Disk | Conflict::InUse | Conflict::Limit) => {
                waits::STORAGE | waits::ROOM
            }
            Self::Volumes(_) => waits::STORAGE,
            Self::Devices(_) => waits::DEVICES,
            Self::NodeAffinity
            | Self::AddedAffinity
            | Self::Unschedulable
            | Self::Features
            | Self::Taint { .. } => waits::NODE,
            Self::Affinity
            | Self::AntiAffinity
            | Self::ExistingAntiAffinity
            | Self::Spread
            | Self::SpreadLabel => waits::PODS | waits::NODE,
            Self::TooManyTerms => waits::NODE,
        }
    }
}

/// Formats an amount of `resource` that is given in base units: millicores with `m`, and bytes with a binary suffix if
/// one divides evenly.
fn quantity(resource: &str, value: i64) -> String {
    match resource {
        "cpu" if value % 1_000 == 0 => (value / 1_000).to_string(),
        "cpu" => format!("{value}m"),
        "memory" | "ephemeral-storage" => {
            let units = [(30, "Gi"), (20, "Mi"), (10, "Ki")];
            let even = units
                .iter()
                .find(|(bits, _)| value != 0 && value % (1 << bits) == 0);
            even.map_or_else(
                || value.to_string(),
                |(bits, unit)| format!("{}{unit}", value >> bits),
            )
        }
        _ => value.to_string(),
    }
}

/// Why one node was filtered out; usually a single reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeReasons {
    pub slot: usize,
    pub first: Reason,
    pub more: Vec<Reason>,
    /// Whether the pod's selectors, affinity, volumes and devices admit the node, even if an earlier filter has refused it.
    pub is_wanted: bool,
}

impl NodeReasons {
    /// All reasons why the node was filtered out.
    pub fn all(&self) -> impl Iterator<Item = &Reason> {
        std::iter::once(&self.first).chain(&self.more)
    }

    fn reads_like(&self, other: &Self) -> bool {
        self.all()
            .map(Reason::summary_key)
            .eq(other.all().map(Reason::summary_key))
    }
}

/// The filter failures of an unschedulable pod. Thousands of nodes share a few reasons, so only distinct ones are
/// formatted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NoFit {
    pub nodes: Vec<NodeReasons>,
}

impl NoFit {
    /// The cluster changes that could make the pod schedulable, as [`waits`] flags. Node changes always count, since in
    /// an empty cluster only a new node can help.
    pub fn waits_for(&self) -> u8 {
        let all = self.nodes.iter().flat_map(NodeReasons::all);
        all.fold(waits::NODE, |bits, reason| bits | reason.waits_for())
    }

    /// The slots of nodes on which evicting pods could help.
    pub fn resolvable(&self) -> impl Iterator<Item = usize> {
        self.nodes
            .iter()
            .filter(|node| node.all().all(Reason::is_resolvable))
            .map(|node| node.slot)
    }

    /// Why a claim of the pod cannot be used on any node, if so.
    pub fn unusable_claim(&self) -> Option<&str> {
        self.nodes.iter().find_map(|node| match &node.first {
            Reason::Volumes(Conflict::Claim(text)) => Some(&**text),
            Reason::Devices(DeviceConflict::Claim(text)) => Some(&**text),
            _ => None,
        })
    }

    /// The full message for an unschedulable pod: the summary, the result of preemption, then per-node details up to
    /// the size limit.
    pub fn message(&self, cluster: &Cluster, preemption: Option<&str>) -> String {
        self.message_after("", cluster, preemption)
    }

    /// The full message for an unschedulable pod, with `lead` in front. `lead` counts towards the size limit.
    pub fn message_after(&self, lead: &str, cluster: &Cluster, preemption: Option<&str>) -> String {
        let total = self.nodes.len();
        if total == 0 {
            return format!("{lead}no nodes available to schedule pods");
        }
        let preemption = preemption
            .map(|text| format!(" preemption: {text}"))
            .unwrap_or_default();
        if let Some(cause) = self.unusable_claim() {
            return format!("{lead}0/{total} nodes are available: {cause}.{preemption}");
        }
        let mut different: HashMap<_, (&Reason, usize)> = HashMap::new();
        // Neighbouring nodes mostly fail for the same reasons, so they are counted in runs: comparing their reasons is
        // cheaper than hashing them for every node.
        for run in self.nodes.chunk_by(NodeReasons::reads_like) {
            for reason in run[0].all() {
                different
                    .entry(reason.summary_key())
                    .or_insert((reason, 0))
                    .1 += run.len();
            }
        }
        let counts = different
            .values()
            .map(|(reason, count)| (reason.text(), *count));
        let mut message = format!("{lead}{}{preemption}", summary(total, counts));
        self.add_details(cluster, &mut message);
        message
    }

    fn closest(&self) -> impl Iterator<Item = &NodeReasons> {
        let rank = |(at, node): (usize, &NodeReasons)| {
            let distance: i128 = node.all().map(Reason::distance).sum();
            (!node.is_wanted, distance, at)
        };
        let mut ranks = Vec::from_iter(self.nodes.iter().enumerate().map(rank));
        if ranks.len() > DETAILS_MAX {
            ranks.select_nth_unstable(DETAILS_MAX);
            ranks.truncate(DETAILS_MAX);
        }
        ranks.sort_unstable();
        ranks.into_iter().map(|(.., at)| &self.nodes[at])
    }

    fn add_details(&self, cluster: &Cluster, message: &mut String) {
        cut(message, MESSAGE_LIMIT);
        for (done, node) in self.closest().enumerate() {
            let details: Vec<String> = node.all().map(Reason::detail).collect();
            let lead = if done == 0 { DETAILS_LEAD } else { "" };
            let entry = format!(
                "{lead} {} ({});",
                cluster.node(node.slot).name,
                details.join(", ")
            );
            let rest = format!(" {} more.", self.nodes.len() - done);
            if message.len() + entry.len() + rest.len() > MESSAGE_LIMIT {
                if done > 0 {
                    message.push_str(&rest);
                }
                return;
            }
            message.push_str(&entry);
        }
        if message.ends_with(';') {
            message.pop();
            message.push('.');
        }
    }
}

/// The sentence "0/N nodes are available: ..." for `total` nodes, in upstream's words
/// (`pkg/scheduler/framework/types.go`). `counts` has each reason with the number of nodes that have it.
pub(super) fn summary(total: usize, counts: impl IntoIterator<Item = (String, usize)>) -> String {
    let counts = counts.into_iter().filter(|(_, count)| *count > 0);
    let mut parts = Vec::from_iter(counts.map(|(reason, count)| format!("{count} {reason}")));
    parts.sort_unstable();
    format!("0/{total} nodes are available: {}.", parts.join(", "))
}

fn cut(text: &mut String, limit: usize) {
    if text.len() > limit {
        let mut at = limit;
        while !text.is_char_boundary(at) {
            at -= 1;
        }
        text.truncate(at);
    }
}
