//! The names by which API server, proxy and node agent cooperate to enforce NetworkPolicies. The proxy evaluates them.

/// The subresource of the pod collection that can be watched over gRPC for labels, addresses and ports alone.
pub const POD_SUBRESOURCE: &str = "network";
/// The proxy's nftables tables, of the families `inet` and `bridge`.
pub const TABLE: &str = "corten-policy";

/// The set in the `inet` table with the addresses of the local pods whose rules are in force. Each element has its
/// pod's UID as the comment.
pub fn known_set(family: super::ip::Family) -> &'static str {
    family.choose("known-ip", "known-ip6")
}
