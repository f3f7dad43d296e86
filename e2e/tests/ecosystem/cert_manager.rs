//! cert-manager with a private CA: an annotated Ingress gets a certificate, and a new one when its Secret is deleted.

use anyhow::{Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::image::web;
use corten_e2e::machine::output;

use super::{Ecosystem, contains};

const HOST: &str = "shop.example.org";
const AUTHORITY: &str = "---
{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: bootstrap}, spec: {selfSigned: {}}}
---
{apiVersion: cert-manager.io/v1, kind: Certificate, metadata: {name: ca},
 spec: {isCA: true, commonName: private CA, secretName: ca, issuerRef: {name: bootstrap}}}
---
{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: ca}, spec: {ca: {secretName: ca}}}";

/// Starts the controllers and the CA injector, and makes the Issuer `ca`.
pub(crate) fn install(it: &Ecosystem) -> Result<()> {
    step("cert-manager starts and makes a CA");
    it.push("cert-manager")?;
    let definitions = it.path("cert-manager/deploy/crds");
    it.kubectl(&format!("apply --server-side -f {definitions}"))?;
    it.kubectl("create namespace cert-manager")?;
    it.kubectl("create clusterrolebinding cert-manager --clusterrole=cluster-admin --serviceaccount=cert-manager:default")?;
    for (name, injector) in [("controller", false), ("cainjector", true)] {
        it.kubectl(&format!(
            "-n cert-manager create deployment {name} --image=registry.test/cert-manager:1 -- /cert-manager --cainjector={injector}"
        ))?;
    }
    it.cluster.apply(AUTHORITY)?;
    it.shows("get issuer ca", "True")
}

pub(crate) fn secures_an_ingress(it: &Ecosystem) -> Result<()> {
    step("the ingress serves the certificate that cert-manager issues for it");
    it.cluster.push(&web("1"), "web:1")?;
    it.kubectl("create deployment web --image=registry.test/web:1")?;
    it.kubectl("expose deployment web --port=80 --target-port=8080")?;
    it.kubectl(&format!(
        "create ingress shop --rule={HOST}/*=web:80,tls=shop --annotation=cert-manager.io/issuer=ca"
    ))?;
    let ca = it.cluster.dir().join("private-ca.crt");
    let template = r#"-o=go-template={{index .data "ca.crt" | base64decode}}"#;
    std::fs::write(&ca, it.cluster.kubectl(&["get", "secret/ca", template])?)?;
    let node = it.cluster.lab().plan().hosts[1].ip;
    let fetch = || {
        let mut curl = it.cluster.lab().beside("curl");
        curl.args(["-fsS", "-m5", "-w%{certs}", "--noproxy", HOST, "--cacert"])
            .arg(&ca)
            .args(["--connect-to", &format!("::{node}:443")]);
        output(curl.arg(format!("https://{HOST}/")))
    };
    contains("1 web-", fetch)?;
    let first = fetch()?;

    step("a deleted Secret is issued again");
    it.kubectl("delete secret shop")?;
    contains("1 web-", || {
        let now = fetch()?;
        ensure!(now != first, "the first certificate is still served");
        Ok(now)
    })?;

    step("the Certificate is collected with its Ingress");
    it.kubectl("delete ingress shop")?;
    it.kubectl("wait --for=delete certificate/shop").map(drop)
}
