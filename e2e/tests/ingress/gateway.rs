//! The Gateway API, installed into a running cluster and removed again.

use std::process::Command;

use anyhow::{Result, ensure};
use corten_e2e::cluster::step;

use super::access::read_as;
use super::{Shop, expect};

const GATEWAY: &str = "apiVersion: v1
kind: Namespace
metadata: {name: edge}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: edge}
spec:
  gatewayClassName: corten
  listeners:
  - name: https
    port: 8443
    protocol: HTTPS
    hostname: '*.example.org'
    tls: {certificateRefs: [{name: edge-cert, namespace: default}]}
    allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: default}}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge, namespace: edge}]
  hostnames: [shop.example.org]
  rules:
  - backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /find}}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /search}}}]
    backendRefs: [{name: search, port: 80}]
  - matches: [{path: {value: /absent}}]
    backendRefs: [{name: absent, port: 80}]";

const GRANT: &str = "apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: edge}
spec:
  from: [{group: gateway.networking.k8s.io, kind: Gateway, namespace: edge}]
  to: [{group: '', kind: Secret, name: edge-cert}]";

pub(crate) fn routes_follow_their_grants(shop: &Shop) -> Result<()> {
    step("the Gateway API works once its definitions are installed");
    let script = Command::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../xtask/setup/gateway-api.sh"
    ))
    .output()?;
    ensure!(
        script.status.success(),
        "{}",
        String::from_utf8_lossy(&script.stderr)
    );
    let dir = String::from_utf8(script.stdout)?;
    let files = [
        "gatewayclasses",
        "gateways",
        "httproutes",
        "referencegrants",
    ]
    .map(|kind| format!("-f {}/gateway.networking.k8s.io_{kind}.yaml", dir.trim()));
    shop.kubectl(&format!("create {}", files.join(" ")))?;
    shop.kubectl("wait crd --all --for condition=Established --timeout 90s")?;
    shop.issue("default", "edge-cert")?;
    expect("", || shop.cluster.apply(GATEWAY).map(|_| String::new()))?;
    let reasons = |object: &str, part: &str| {
        shop.kubectl(&format!(
            "get {object} -o jsonpath={{.status{part}.conditions[*].reason}}"
        ))
    };
    expect("Accepted", || reasons("gatewayclass corten", ""))?;
    expect("Accepted Invalid RefNotPermitted", || {
        reasons("-n edge gateway edge", ".listeners[0]")
    })?;
    expect("Forbidden", || read_as(shop, "h1", "default", "edge-cert"))?;
    expect("refused", || shop.fetch(shop.nodes[0], 8443, "/"))?;

    shop.cluster.apply(GRANT)?;
    expect("Accepted Programmed", || {
        reasons("-n edge gateway edge", "")
    })?;
    expect("Accepted BackendNotFound", || {
        reasons("httproute shop", ".parents[0]")
    })?;
    for node in shop.nodes {
        for (path, expected) in [
            ("/", "web"),
            ("/find", "search"),
            ("/absent", "500 Internal Server Error"),
        ] {
            expect(expected, || shop.fetch(node, 8443, path))?;
        }
    }
    shop.kubectl("delete crd gateways.gateway.networking.k8s.io --wait=false")?;
    expect("refused", || shop.fetch(shop.nodes[0], 8443, "/"))?;
    expect("Forbidden", || read_as(shop, "h1", "default", "edge-cert"))
}
