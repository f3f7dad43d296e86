//! The node agent's messages about NFS shares. Upstream passes on only the output of `mount`.

use std::fmt;

use super::after;

/// The reason of the warning that a mounted volume of a pod has stopped working. The kubelet uses the same reason for
/// what CSI drivers report about their volumes.
pub const VOLUME_ABNORMAL: &str = "VolumeConditionAbnormal";
/// The reason of the event that ends a [`VOLUME_ABNORMAL`].
pub const VOLUME_NORMAL: &str = "VolumeConditionNormal";
/// After how many seconds the node agent repeats a [`VOLUME_ABNORMAL`] that still holds. More frequent events would use
/// up the pod's rate limit for events, which allows one in this time.
pub const REPEAT_SECONDS: u32 = 300;

/// Why a node cannot use an NFS share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NfsFault {
    /// Requests to the server time out, or the node has no route to it.
    NoAnswer,
    /// The server's host is up, but nothing listens on its NFS port.
    Refused,
    /// The resolver of the node's host does not know the server's name.
    Unresolved,
    /// The server's exports do not admit the node.
    Denied,
    /// The server has no such export or directory.
    NoExport,
    /// The directory that the node has mounted no longer exists on the server, or is no longer exported.
    Stale,
    /// The server does not speak the NFS version or the transport that the mount options ask for.
    NoVersion,
    /// The node's kernel or `mount.nfs` refuses the mount options.
    BadOption,
    /// The node lacks the program `mount.nfs`.
    NoClient,
    /// The node's kernel lacks NFS.
    NoModule,
    /// The node runs in a user namespace, in which the kernel mounts no NFS.
    Rootless,
    /// The mount has failed for a reason that no other variant names.
    Other,
}

impl NfsFault {
    const ALL: [Self; 12] = [
        Self::NoAnswer,
        Self::Refused,
        Self::Unresolved,
        Self::Denied,
        Self::NoExport,
        Self::Stale,
        Self::NoVersion,
        Self::BadOption,
        Self::NoClient,
        Self::NoModule,
        Self::Rootless,
        Self::Other,
    ];

    /// The clause that describes this fault in a message.
    pub fn clause(self) -> &'static str {
        match self {
            Self::NoAnswer => "the server does not answer",
            Self::Refused => "the server refuses connections",
            Self::Unresolved => "the node cannot resolve the server's name",
            Self::Denied => "the server denies this node access",
            Self::NoExport => "the server does not export this path",
            Self::Stale => {
                "its file handle is stale, because it was deleted or is no longer exported"
            }
            Self::NoVersion => "the server does not offer this version or transport of NFS",
            Self::BadOption => "a mount option is not valid",
            Self::NoClient => {
                "the node lacks mount.nfs, which is in the package nfs-common or nfs-utils"
            }
            Self::NoModule => "the node's kernel lacks the module nfs",
            Self::Rootless => "a rootless node cannot mount NFS",
            Self::Other => "it cannot be mounted",
        }
    }
}

/// The part of an event or of a container's status that says why a pod cannot use an NFS share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NfsProblem<'a> {
    /// The share as `mount` names it, such as `nas.example.com:/media` or `[2001:db8::1]:/media`.
    pub share: &'a str,
    /// What is wrong with the share.
    pub fault: NfsFault,
}

impl fmt::Display for NfsProblem<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NFS share {:?}: {}", self.share, self.fault.clause())
    }
}

impl<'a> NfsProblem<'a> {
    /// Finds this message in `message`.
    pub fn parse(message: &'a str) -> Option<Self> {
        let (share, rest) = after(message, "NFS share \"")?.split_once("\": ")?;
        let mut faults = NfsFault::ALL.into_iter();
        let fault = faults.find(|fault| rest.starts_with(fault.clause()))?;
        Some(Self { share, fault })
    }

    /// The name or address of the share's server, without the brackets of an IPv6 address.
    pub fn server(&self) -> &'a str {
        let server = self.share.split(":/").next().unwrap_or_default();
        server.trim_matches(['[', ']'])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_is_read_back_from_a_longer_message() {
        let share = "[2001:db8::1]:/a b";
        for fault in NfsFault::ALL {
            let problem = NfsProblem { share, fault };
            let message = format!("MountVolume.SetUp failed for volume \"v\" : {problem} (detail)");
            assert_eq!(problem.server(), "2001:db8::1");
            assert_eq!(NfsProblem::parse(&message), Some(problem));
        }
        assert_eq!(NfsProblem::parse("something else"), None);
    }
}
