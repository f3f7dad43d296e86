#!/usr/bin/env bash
# The Rust crate kube-client 5.0.0 looks for the proxy's host in NO_PROXY, where kubectl and curl look for the server's.
#
# So a cluster that NO_PROXY exempts is still reached through HTTPS_PROXY, and with an entry for the proxy no cluster is. An entry
# without a port matches no URL, and a trailing comma keeps the whole kubeconfig from loading.
#
# Seen, with HTTPS_PROXY=http://proxy.example:3128 and the server https://cluster.example:6443:
# "server: proxied; proxy: direct; proxy without port: proxied; trailing comma: error".
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "try"
version = "0.0.0"
edition = "2021"
[workspace]
[dependencies]
kube-client = { version = "=5.0.0", default-features = false, features = ["config", "http-proxy"] }
k8s-openapi = { version = "0.29", features = ["latest"] }
futures-executor = "0.3"
[profile.dev]
debug = false
TOML
cat > src/main.rs <<'RS'
fn main() {
    let config = futures_executor::block_on(kube_client::Config::from_kubeconfig(&Default::default()));
    println!("{}", config.map_or("error", |it| if it.proxy_url.is_some() { "proxied" } else { "direct" }));
}
RS
cat > kubeconfig <<'YAML'
{current-context: a, contexts: [{name: a, context: {cluster: a}}], clusters: [{name: a, cluster: {server: "https://cluster.example:6443"}}]}
YAML
CARGO_TARGET_DIR="$work/target" cargo build -q
proxy() { env -i KUBECONFIG=kubeconfig HTTPS_PROXY=http://proxy.example:3128 NO_PROXY="$1" target/debug/try; }
got="server: $(proxy cluster.example:6443); proxy: $(proxy proxy.example:3128)"
got="$got; proxy without port: $(proxy proxy.example); trailing comma: $(proxy cluster.example,)"
echo "$got"
[ "$got" = "server: proxied; proxy: direct; proxy without port: proxied; trailing comma: error" ] || { echo "this has changed" >&2; exit 1; }
