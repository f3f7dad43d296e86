//! The manifests in `/etc/corten/manifests` of several servers: pruning, and charts that the real Helm installs.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_e2e::Cluster;
use corten_e2e::background::Background;
use corten_e2e::cluster::{step, tool};
use corten_e2e::wait::has;

use super::{eventually, kubectl, signal};

/// Objects of which pruning deletes only the ConfigMaps `plain` and `dropped` and the Namespace `asked`. The
/// ServiceAccount exists before its manifest.
const OBJECTS: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: data}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: asked, annotations: {corten.dev/prune: 'true'}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: kept, annotations: {corten.dev/prune: 'false'}}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: default, labels: {patched: 'yes'}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: plain}, data: {v: one}}
";
const DROPPED: &str = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: dropped}}";
const SHARED: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: shared}, data: {v: one}}";
/// A chart's template. Its hook never finishes, because the Job is suspended.
const TEMPLATE: &str = "apiVersion: v1
kind: ConfigMap
metadata: {name: {{ .Release.Name }} }
data: {v: '{{ .Chart.Version }} {{ .Values.greeting }}'}
{{ if .Values.hangs }}
---
apiVersion: batch/v1
kind: Job
metadata: {name: hook, annotations: {helm.sh/hook: pre-upgrade}}
spec: {suspend: true, template: {spec: {restartPolicy: Never, containers: [{name: c, image: none}]}}}
{{ end }}
";
/// Serves the directory in its argument to the user `ann` with the password `secret`.
const SERVER: &str = "import http.server, os, sys
class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self):
        super().do_GET() if self.headers['Authorization'] == 'Basic YW5uOnNlY3JldA==' else self.send_error(401)
os.chdir(sys.argv[1])
http.server.HTTPServer(('', 8879), Handler).serve_forever()";
const DEFINITION: &str = "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
  metadata: {name: helmcharts.helm.cattle.io},
  spec: {group: helm.cattle.io, names: {kind: HelmChart, plural: helmcharts}, scope: Namespaced, versions: [{name: v1,
    served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}";

#[test]
#[ignore = "waits for several prunings: make e2e SUITE=install"]
fn what_no_server_declares_any_more_is_pruned() -> Result<()> {
    let cluster = Cluster::bare("pruning", 2)?;
    cluster.init("h1", &[])?;
    cluster.join("h2", &cluster.token("h1", "server")?, &[])?;
    kubectl(&cluster, "get serviceaccount default")?;
    write(&cluster, "h1", "a.yaml", &format!("{OBJECTS}{DROPPED}"))?;
    for host in ["h1", "h2"] {
        write(&cluster, host, "b.yaml", SHARED)?;
    }
    has_value(&cluster, "default", "shared", "one")?;
    kubectl(&cluster, "get configmap dropped")?;

    step("a file that does not parse is reported, and an object that leaves a file is pruned");
    write(&cluster, "h1", "a.yaml", "{kind")?;
    has_problem(&cluster, "h1", "a.yaml: document 1")?;
    write(&cluster, "h1", "a.yaml", OBJECTS)?;
    std::fs::remove_file(directory(&cluster, "h1")?.join("b.yaml"))?;
    write(&cluster, "h1", "apps/b.yaml", &SHARED.replace("one", "two"))?;
    has_value(&cluster, "default", "shared", "two")?;
    cluster.corten("h2", &["host", "restart", "host"])?;
    is_gone(&cluster, "configmap dropped")?;
    let shared = kubectl(&cluster, "get configmap shared -o jsonpath={.data.v}")?;
    ensure!(shared == "two", "h2 has applied its older file");

    step("files are removed while the daemon is down");
    kill_daemon(&cluster, "h1")?;
    for file in ["a.yaml", "apps/b.yaml"] {
        std::fs::remove_file(directory(&cluster, "h1")?.join(file))?;
    }
    cluster.corten("h1", &["host", "start", "host"])?;
    is_gone(&cluster, "configmap plain")?;
    is_gone(&cluster, "namespace asked")?;
    has_value(&cluster, "default", "shared", "one")?;
    let events = [
        "Namespace data has no manifest",
        "did not create it",
        "default/plain was deleted",
    ];
    cluster.shows(&["describe", "node", "h1"], &events)?;
    let kept = kubectl(
        &cluster,
        "get namespace/data configmap/kept serviceaccount/default -o yaml",
    )?;
    ensure!(
        kept.contains("patched") && !kept.contains("deletionTimestamp"),
        "{kept}"
    );

    std::fs::remove_file(directory(&cluster, "h2")?.join("b.yaml"))?;
    is_gone(&cluster, "configmap shared")
}

#[test]
#[ignore = "runs Helm many times: make e2e SUITE=install"]
fn a_declared_chart_is_installed_upgraded_and_uninstalled() -> Result<()> {
    let cluster = Cluster::install("declared", 1, 0, &[])?;
    let launcher = cluster.layout("h1")?.links_dir().join("host/bin");
    std::fs::copy(tool("helm-4")?, launcher.join("helm"))?;
    let _repository = serve_repository(&cluster)?;
    let declare = |fields: &str| declare(&cluster, fields);
    let login = "--from-literal=username=ann --from-literal=password=secret";
    kubectl(
        &cluster,
        &format!("-n kube-system create secret generic login {login}"),
    )?;
    declare("jobImage: own")?;
    has_problem(&cluster, "h1", "spec.jobImage is not supported")?;
    declare("version: 1.0.0, set: {greeting: 'a,b'}")?;
    has_value(&cluster, "shop", "web", "1.0.0 a,b")?;

    step("an editor of the namespace cannot change the records on which Helm acts");
    kubectl(
        &cluster,
        "-n shop create rolebinding ann --clusterrole=edit --user=ann",
    )?;
    kubectl(
        &cluster,
        "-n shop --as=ann annotate secrets --all note=harmless",
    )?;
    let relabel = "-n shop --as=ann label secrets --all note=harmless";
    let refusal = cluster.kubectl_fails(&Vec::from_iter(relabel.split(' ')), "")?;
    ensure!(refusal.contains("only an administrator"), "{refusal}");

    outlasts_a_kill(&cluster)?;

    step("a failed upgrade is left alone or installed anew, as the policy says");
    let failing = "version: 1.0.0, timeout: 1s, values: {hangs: true}";
    declare(&format!("{failing}, failurePolicy: abort"))?;
    has_problem(&cluster, "h1", "its failurePolicy is abort")?;
    declare(&format!("{failing}, failurePolicy: reinstall"))?;
    has_value(&cluster, "shop", "web", "1.0.0 default")?;

    step("a HelmChartConfig overrides values, and the release goes with its manifest");
    let config = "{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig,
        metadata: {name: web, namespace: kube-system}, spec: {valuesContent: 'greeting: own'}}";
    let archive = std::fs::read(cluster.dir().join("charts/hello-2.0.0.tgz"))?;
    let embedded = chart(
        &cluster,
        "web",
        &format!(
            "version: 1.0.0, chartContent: '{}'",
            BASE64_STANDARD.encode(archive)
        ),
    );
    write(
        &cluster,
        "h1",
        "web.yaml",
        &format!("{embedded}\n---\n{config}"),
    )?;
    has_value(&cluster, "shop", "web", "2.0.0 own")?;
    std::fs::remove_file(directory(&cluster, "h1")?.join("web.yaml"))?;
    is_gone(&cluster, "-n shop configmap web")?;
    is_gone(&cluster, "-n shop secrets")?;
    is_gone(
        &cluster,
        "validatingadmissionpolicy corten-release.shop.web",
    )?;

    step("with the helm-controller's definition, the HelmChart is applied as an object");
    cluster.apply(&format!("---\n{DEFINITION}"))?;
    write(
        &cluster,
        "h1",
        "other.yaml",
        &chart(&cluster, "other", "jobImage: own"),
    )?;
    kubectl(&cluster, "-n kube-system get helmchart other")?;
    eventually("ready units", || cluster.corten("h1", &["host", "status"])).map(drop)
}

fn outlasts_a_kill(cluster: &Cluster) -> Result<()> {
    step("the daemon is killed in an upgrade, and Helm ends with it");
    declare(cluster, "version: 2.0.0, valuesContent: 'hangs: true'")?;
    kubectl(cluster, "-n shop get job hook")?;
    kill_daemon(cluster, "h1")?;
    let pattern = format!("{}/opt/.*/bin/hel[m]", cluster.layout("h1")?.root.display());
    eventually("the end of Helm", || {
        ensure!(cluster.on("h1", &["pgrep", "-f", &pattern]).is_err());
        Ok(())
    })?;
    has(
        &kubectl(cluster, "-n shop get secrets --show-labels")?,
        &["pending-upgrade"],
    )?;
    declare(cluster, "version: 2.0.0")?;
    cluster.corten("h1", &["host", "start", "host"])?;
    has_value(cluster, "shop", "web", "2.0.0 default")
}

/// A HelmChart for the chart `hello`, with more `fields` in its spec.
fn chart(cluster: &Cluster, name: &str, fields: &str) -> String {
    format!(
            "{{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {{name: {name}, namespace: kube-system}},
            spec: {{repo: 'http://{}:8879', chart: hello, authSecret: {{name: login}},
              targetNamespace: shop, createNamespace: true, {fields}}}}}",
            cluster.lab().plan().beside()
        )
}

fn declare(cluster: &Cluster, fields: &str) -> Result<()> {
    write(cluster, "h1", "web.yaml", &chart(cluster, "web", fields))
}

/// Packages the versions 1.0.0 and 2.0.0 of the chart `hello`, and serves them over HTTP beside the lab's hosts.
fn serve_repository(cluster: &Cluster) -> Result<Background> {
    let dir = cluster.dir().join("charts");
    std::fs::create_dir_all(dir.join("hello/templates"))?;
    std::fs::write(
        dir.join("hello/Chart.yaml"),
        "{apiVersion: v2, name: hello, version: 0.1.0}",
    )?;
    std::fs::write(dir.join("hello/values.yaml"), "greeting: default")?;
    std::fs::write(dir.join("hello/templates/all.yaml"), TEMPLATE)?;
    let script = format!(
        "cd {}; for version in 1.0.0 2.0.0; do $0 package hello --version $version; done; $0 repo index .",
        dir.display()
    );
    cluster.on(
        "h1",
        &["sh", "-ec", &script, &tool("helm-4")?.to_string_lossy()],
    )?;
    let mut server = cluster.lab().beside("python3");
    server.args(["-c", SERVER]).arg(&dir);
    Background::spawn(server, cluster.dir().join("repository.out"))
}

fn directory(cluster: &Cluster, host: &str) -> Result<PathBuf> {
    Ok(cluster.layout(host)?.config_dir().join("manifests"))
}

fn write(cluster: &Cluster, host: &str, file: &str, text: &str) -> Result<()> {
    Ok(corten_base::pki::write_public(
        &directory(cluster, host)?.join(file),
        text,
    )?)
}

fn kill_daemon(cluster: &Cluster, host: &str) -> Result<()> {
    let pid = cluster
        .lab()
        .daemon_pid(host)?
        .context("the daemon does not run")?;
    signal(cluster, "KILL", pid)?;
    eventually("the daemon's end", || {
        ensure!(cluster.lab().daemon_pid(host)?.is_none());
        Ok(())
    })
}

/// Waits until the key `v` of a ConfigMap has this value.
fn has_value(cluster: &Cluster, namespace: &str, name: &str, value: &str) -> Result<()> {
    eventually(value, || {
        let found = cluster.kubectl(&[
            "-n",
            namespace,
            "get",
            "configmap",
            name,
            "-o=jsonpath={.data.v}",
        ])?;
        ensure!(found == value, "{found}");
        Ok(())
    })
}

fn is_gone(cluster: &Cluster, object: &str) -> Result<()> {
    eventually(object, || {
        let found = kubectl(cluster, &format!("get {object} --ignore-not-found -o name"))?;
        ensure!(found.is_empty(), "{found}");
        Ok(())
    })
}

/// Waits until an Event of the server's Node has `problem`, and checks that its status has it too.
fn has_problem(cluster: &Cluster, host: &str, problem: &str) -> Result<()> {
    cluster.shows(&["describe", "node", host], &["ManifestFailed", problem])?;
    has(
        &cluster.corten_fails(host, &["host", "status"])?,
        &[problem],
    )
}
