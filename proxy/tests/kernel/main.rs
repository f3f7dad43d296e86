//! Tests of the proxy's nftables rules in a real kernel.

mod policy;
mod services;
mod user_namespace;
