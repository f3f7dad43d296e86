//! What a node publishes on its Node object about the encryption of pod traffic with WireGuard. The node agents of other
//! nodes configure their devices from it, and `corten why` and `corten config` read it.
//!
//! Invariant: a node writes these values itself, so a reader trusts them only for what concerns that node.

use std::fmt;

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use serde::{Deserialize, Serialize};

use super::{ConditionStatus, MetaExt, conditions};

/// An annotation that the node agent sets on its Node while pod traffic is encrypted. It is a JSON object with the
/// node's WireGuard `publicKey` and UDP `port`, its `phase` in a change of the setting, and a `proof` that the key is
/// its own.
pub const ANNOTATION: &str = "corten.dev/wireguard";
/// An annotation that the node agent sets on its Node. It is a JSON list of the nodes with which this node cannot
/// exchange encrypted pod traffic, each with the cause.
pub const PROBLEMS_ANNOTATION: &str = "corten.dev/wireguard-problems";
/// An annotation that you set on a Node, with any value, to replace the node's WireGuard key. The node agent removes it
/// when it publishes the new key.
pub const ROTATE_ANNOTATION: &str = "corten.dev/rotate-wireguard-key";
/// The type of the Node condition that is true while the node neither sends nor accepts unencrypted pod traffic.
pub const CONDITION: &str = "PodTrafficEncrypted";
/// The default UDP port of a node's WireGuard device. It is not WireGuard's usual 51820, which a VPN on the host or in a
/// pod often has.
pub const DEFAULT_PORT: u16 = 8471;
/// The number of other nodes that a Node names as problems of its encrypted pod traffic.
///
/// Beyond this limit, further nodes are left out of the annotation and get no event.
pub const PROBLEMS_MAX: usize = 16;

/// The content of a Node's [`ANNOTATION`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Announcement {
    /// The public key of the node's device, in base64, as `wg show` prints it.
    pub public_key: String,
    /// The UDP port on which the node's device listens.
    pub port: u16,
    /// Which pod traffic the node sends and accepts.
    pub phase: Phase,
    /// A signature of the node's name, in base64. It decides who has the key if several Nodes publish it.
    #[serde(default)]
    pub proof: String,
}

/// How far a node has come in turning encryption on or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Encryption is being turned on. The node accepts both kinds of traffic, and encrypts for each node that can decrypt.
    Starting,
    /// The node sends and accepts only encrypted pod traffic.
    Enforcing,
    /// Encryption is being turned off. The node accepts both kinds, and encrypts for the nodes that still have it on.
    Stopping,
    /// The node encrypts for nobody. It keeps its device until no other node sends to it.
    Idle,
}

/// The reasons of the Node's [`CONDITION`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// All pod traffic to and from other nodes is encrypted. Only with this reason is the condition true.
    Encrypted,
    /// Encryption is being turned on, and no server that has a key has completed a handshake with this node.
    Connecting,
    /// Encryption is being turned on, and waits for other nodes.
    Starting,
    /// Encryption is being turned off.
    Stopping,
    /// The node cannot set up WireGuard.
    Failed,
}

impl State {
    const ALL: [Self; 5] = [
        Self::Encrypted,
        Self::Connecting,
        Self::Starting,
        Self::Stopping,
        Self::Failed,
    ];

    /// The `reason` of the condition, and of the event that the node records when it enters this state.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Encrypted => "WireGuardEnforced",
            Self::Connecting => "WireGuardConnecting",
            Self::Starting => "WireGuardStarting",
            Self::Stopping => "WireGuardStopping",
            Self::Failed => "WireGuardFailed",
        }
    }

    /// The `status` of the condition in this state.
    pub fn status(self) -> ConditionStatus {
        if self == Self::Encrypted {
            ConditionStatus::True
        } else {
            ConditionStatus::False
        }
    }
}

/// An entry of a Node's [`PROBLEMS_ANNOTATION`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    /// The name of the other node.
    pub node: String,
    /// Why no pod traffic passes between the two nodes.
    pub cause: Cause,
}

/// Why a node cannot exchange encrypted pod traffic with another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// The other node publishes no key, or one that cannot be read.
    NoKey,
    /// The other node publishes a key that belongs to a third node, or to this one.
    ForeignKey,
    /// A pod CIDR of the other node lies outside the cluster's pod network, or overlaps that of another node.
    PodCidrRefused,
    /// The two nodes have each other's keys, but complete no handshake.
    NoHandshake,
}

impl Cause {
    /// The reason of the event about this problem.
    pub fn reason(self) -> &'static str {
        match self {
            Self::NoKey => "WireGuardPeerWithoutKey",
            Self::ForeignKey => "WireGuardPeerWithForeignKey",
            Self::PodCidrRefused => "WireGuardPeerPodCIDRRefused",
            Self::NoHandshake => "WireGuardPeerUnreachable",
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let predicate = match self.cause {
            Cause::NoKey => "publishes no WireGuard key",
            Cause::ForeignKey => "publishes the WireGuard key of another node",
            Cause::PodCidrRefused => {
                "has a pod CIDR that overlaps another node's, or lies outside the pod network"
            }
            Cause::NoHandshake => "completes no WireGuard handshake with this node",
        };
        write!(f, "{} {predicate}", self.node)
    }
}

/// What `node` publishes about its WireGuard device. `None` if the annotation is absent or malformed.
pub fn announcement(node: &Node) -> Option<Announcement> {
    serde_json::from_str(node.metadata.annotation(ANNOTATION)?).ok()
}

/// The problems that `node` reports with other nodes. Empty if the annotation is absent or malformed.
pub fn problems(node: &Node) -> Vec<Problem> {
    let text = node.metadata.annotation(PROBLEMS_ANNOTATION);
    let listed = text.and_then(|text| serde_json::from_str::<Vec<Problem>>(text).ok());
    listed.into_iter().flatten().take(PROBLEMS_MAX).collect()
}

/// The [`CONDITION`] of `node`. A node that has encryption off has none.
pub fn condition(node: &Node) -> Option<&NodeCondition> {
    conditions::find(node.status.as_ref()?.conditions.as_ref()?, CONDITION)
}

/// The reason and the message of the [`CONDITION`] of `node`.
pub fn state(node: &Node) -> Option<(State, &str)> {
    let condition = condition(node)?;
    let mut states = State::ALL.into_iter();
    let state = states.find(|state| condition.reason.as_deref() == Some(state.reason()))?;
    Some((state, condition.message.as_deref().unwrap_or_default()))
}
