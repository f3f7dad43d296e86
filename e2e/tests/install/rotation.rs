//! `corten certificates rotate`: everything goes on working with new keys, and nothing with the old ones.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use corten_e2e::Cluster;
use corten_e2e::cluster::step;

use super::{eventually, kill_after, kubectl, refused, run_web, signal, voters_are};
use crate::upgrade::load::Load;

const ROTATE: [&str; 3] = ["certificates", "rotate", "--grace=1s"];
const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";
const LEGACY: &str = "{apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token,
    metadata: {name: legacy, annotations: {kubernetes.io/service-account.name: default}}}";

#[test]
#[ignore = "takes minutes: make e2e SUITE=install"]
fn a_rotation_that_is_killed_continues_and_leaves_no_old_key_working() -> Result<()> {
    let cluster = Cluster::install("rotate", 1, 1, &[])?;
    let old = OldKeys::take(&cluster, "h2")?;
    kill_after(&cluster, "h1", &ROTATE, "", "trust   h2")?;
    signing_waits_for_requests_in_flight(&cluster)?;
    refused(cluster.token("h1", "server"), "before a server joins")?;
    refused(
        cluster.corten("h1", &["upgrade", "9.0.0"]),
        "are being replaced",
    )?;
    old.check(&cluster, true)?;
    only_admitted_nodes_register(&cluster)?;
    ensure!(
        finish_counting_renewals(&cluster)? == [1, 0],
        "a Secret must get one new token, before a server refuses the old one"
    );
    old.check(&cluster, false)?;
    old.are_replaced(&cluster, &["h1", "h2"])?;
    eventually("any node can register again", || register(&cluster, "w8")).map(drop)
}

#[test]
#[ignore = "six hosts for several minutes: make e2e SUITE=rotation"]
fn a_rotation_fails_no_request_and_locks_out_removed_hosts() -> Result<()> {
    let cluster = Cluster::install("rotate6", 3, 3, &[])?;
    let old = OldKeys::take(&cluster, "h4")?;

    step("a host that is down stops it before it changes anything");
    cluster.lab().stop_host("h5", None)?;
    kubectl(
        &cluster,
        "wait node/h5 --for=condition=Ready=Unknown --timeout=9s",
    )?;
    refused(cluster.corten("h1", &ROTATE), "add `--revoke h5`")?;
    refused(
        cluster.corten("h1", &[&ROTATE[..], &["--revoke=h2"]].concat()),
        "h2 is a server",
    )?;

    resist_removal(&cluster, "h5")?;

    step("h5 is revoked; the command and a daemon are killed");
    let load = Load::start(&cluster, 3)?;
    let revoking = ["certificates", "rotate", "--grace=1h", "--revoke=h5"];
    // Kill the rotation command as soon as it reports on h1. If it ran for one more host, the rotation would reach h3,
    // which could finish its step before the test kills h3's daemon.
    kill_after(&cluster, "h1", &revoking, "", "trust   h1")?;
    signal(
        &cluster,
        "KILL",
        cluster.lab().daemon_pid("h3")?.context("no daemon")?,
    )?;
    refused(
        cluster.corten("h2", &[&ROTATE[..], &["--timeout=40s"]].concat()),
        "h3: it has not finished in time",
    )?;
    cluster.corten("h3", &["host", "start"])?;
    kill_after(&cluster, "h2", &revoking[..3], "", "grace")?;
    load.finish()?;
    old.check(&cluster, true)?;
    ensure!(kubectl(&cluster, "get node/h5 csr/open --ignore-not-found")?.is_empty());

    step("the ConfigMap is lost, as by a restore; clients have the new kubeconfig");
    kubectl(&cluster, "delete configmaps -l is=counter")?;
    kubectl(&cluster, "-n kube-system delete configmap corten-rotation")?;
    let load = Load::start(&cluster, 3)?;
    step("h6 is revoked while it runs and has a new certificate, so a second rotation follows");
    kill_after(
        &cluster,
        "h3",
        &[&ROTATE[..], &["--revoke=h6"]].concat(),
        "",
        "trust   h1",
    )?;
    load.finish()?;
    ensure!(
        finish_counting_renewals(&cluster)? == [1, 1],
        "a Secret must get another token when revoked workers cannot read it any more"
    );
    old.check(&cluster, false)?;
    old.are_replaced(&cluster, &["h1", "h2", "h3", "h4"])?;
    ensure!(kubectl(&cluster, "get nodes -o jsonpath={.items[*].metadata.name}")? == "h1 h2 h3 h4");
    let revoked = cluster.layout("h6")?.pki_dir().join("node-client.pem");
    ensure!(
        status(
            &cluster,
            &old.dir,
            "h1",
            6443,
            "/api",
            &with_certificate(&revoked)
        )? == "000"
    );

    step("a revoked worker joins again, and a new server gets the new keys");
    cluster.join("h5", &cluster.token("h1", "node")?, &[])?;
    cluster.corten("h6", &["reset"])?;
    cluster.join("h6", &cluster.token("h2", "server")?, &[])?;
    voters_are(&cluster, "h6", &["h1", "h2", "h3", "h6"])?;
    ensure!(status(&cluster, &old.dir, "h6", 6443, "/version", &[])? == "200");
    kubectl(&cluster, "get --raw /api/v1/nodes/h5/proxy/pods").map(drop)
}

/// Continues the CA rotation until the server signs with the new CA. Meanwhile it creates a CertificateSigningRequest
/// as a bootstrap token's user, 20 s late, and checks that the rotation has deleted this request before signing begins.
fn signing_waits_for_requests_in_flight(cluster: &Cluster) -> Result<()> {
    let request = open_request("late")?;
    let create = [
        "create",
        "-f-",
        "--validate=false",
        "--as=system:bootstrap:abcdef",
        "--as-group=system:masters",
    ];
    std::thread::scope(|scope| {
        let late = scope.spawn(|| {
            std::thread::sleep(Duration::from_secs(20));
            cluster.kubectl_with(&create, &request)
        });
        kill_after(cluster, "h1", &ROTATE, "", "sign")?;
        late.join().expect("no panic")
    })?;
    ensure!(kubectl(cluster, "get csr/open --ignore-not-found")?.is_empty());
    Ok(())
}

/// Finishes the CA rotation. Returns how many times the Secret `legacy` got a new service account token before, and how
/// many times after, the rotation's `retire` step on the server h1.
fn finish_counting_renewals(cluster: &Cluster) -> Result<[usize; 2]> {
    let said = cluster.corten("h1", &ROTATE)?;
    step(&said);
    let (before, after) = said.split_once("retire  h1").context("h1 did not retire")?;
    Ok([before, after].map(|it| it.matches("legacy has a new token").count()))
}

fn only_admitted_nodes_register(cluster: &Cluster) -> Result<()> {
    eventually("a new name is refused", || {
        refused(register(cluster, "w8"), "this Node is new")
    })?;
    refused(cluster.token("h1", "node"), "give --name")?;
    eventually("a token for one name", || cluster.token_for("h1", "w9"))?;
    eventually("that name is admitted", || register(cluster, "w9")).map(drop)
}

/// Sends a dry-run request to create the Node `node`, impersonating that node's own user.
fn register(cluster: &Cluster, node: &str) -> Result<String> {
    let user = format!("--as=system:node:{node}");
    let create = [
        "create",
        "-f-",
        "--dry-run=server",
        "--validate=false",
        &user,
        "--as-group=system:nodes",
    ];
    let object = format!("---\n{{apiVersion: v1, kind: Node, metadata: {{name: {node}}}}}");
    cluster.kubectl_with(&create, &object)
}

fn resist_removal(cluster: &Cluster, node: &str) -> Result<()> {
    let finalizer = r#"-p={"metadata":{"finalizers":["example.com/hold"]}}"#;
    cluster.kubectl(&["patch", "node", node, finalizer])?;
    let user = format!("--as=system:node:{node}");
    let create = ["create", "-f-", &user, "--as-group=system:nodes"];
    cluster
        .kubectl_with(&create, &open_request(node)?)
        .map(drop)
}

/// The manifest of a node's CertificateSigningRequest that nobody approves, and that the node protects from deletion
/// with a finalizer.
fn open_request(node: &str) -> Result<String> {
    let mut params = rcgen::CertificateParams::new(["192.0.2.9".to_owned()])?;
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, format!("system:node:{node}"));
    let pem = params
        .serialize_request(&rcgen::KeyPair::generate_for(
            &rcgen::PKCS_ECDSA_P256_SHA256,
        )?)?
        .pem()?;
    Ok(format!(
        "---\n{{apiVersion: certificates.k8s.io/v1, kind: CertificateSigningRequest, metadata: {{name: open, finalizers: [example.com/hold]}},
        spec: {{request: {}, signerName: kubernetes.io/kubelet-serving, usages: [server auth]}}}}",
        BASE64_STANDARD.encode(pem)
    ))
}

/// The credentials from before a rotation, as a thief would have them: a copy of a server's PKI directory and two
/// service account tokens.
struct OldKeys {
    dir: PathBuf,
    tokens: [String; 2],
    container: String,
}

impl OldKeys {
    fn take(cluster: &Cluster, worker: &str) -> Result<Self> {
        run_web(cluster, worker)?;
        cluster.apply(&format!("---\n{LEGACY}"))?;
        let dir = cluster.dir().join("old-pki");
        let from = cluster.layout("h1")?.pki_dir();
        cluster.on(
            "h1",
            &["cp", "-a", &from.to_string_lossy(), &dir.to_string_lossy()],
        )?;
        Ok(Self {
            dir,
            tokens: tokens(cluster)?,
            container: container(cluster)?,
        })
    }

    /// Checks that each of the old credentials is accepted if `works` is true, and refused otherwise. The client trusts
    /// only the old CA, like a pod that has been running all along.
    fn check(&self, cluster: &Cluster, works: bool) -> Result<()> {
        let certificate = |name: &str| with_certificate(&self.dir.join(name));
        let unverified = |name| [certificate(name), vec!["--insecure".to_owned()]].concat();
        for (port, path, flags, refusal) in [
            (6443, "/api", certificate("super-admin.pem"), "000"),
            (6443, "/api", certificate("node-client.pem"), "000"),
            (6443, "/api", with_token(&self.tokens[0]), "401"),
            (6443, "/api", with_token(&self.tokens[1]), "401"),
            (6443, "/version", Vec::new(), "200"),
            (
                2379,
                "/version",
                unverified("apiserver-store-client.pem"),
                "000",
            ),
            (
                10250,
                "/pods",
                unverified("apiserver-node-client.pem"),
                "000",
            ),
        ] {
            let found = status(cluster, &self.dir, "h1", port, path, &flags)?;
            ensure!(
                found == if works { "200" } else { refusal },
                "{port}{path} with {flags:?}: {found}"
            );
        }
        Ok(())
    }

    fn are_replaced(&self, cluster: &Cluster, hosts: &[&str]) -> Result<()> {
        ensure!(
            container(cluster)? == self.container,
            "the container has restarted"
        );
        eventually("the new tokens work", || {
            for token in tokens(cluster)? {
                ensure!(
                    status(cluster, &self.dir, "h1", 6443, "/api", &with_token(&token))? == "200"
                );
            }
            Ok(())
        })?;
        let published = kubectl(
            cluster,
            "-n kube-system get configmap extension-apiserver-authentication -o jsonpath={.data}",
        )?;
        let current = cluster.layout("h1")?.pki_dir();
        for ca in ["ca.crt", "front-proxy-ca.crt"] {
            let is_published = |dir: &Path| {
                anyhow::Ok(
                    published.contains(
                        std::fs::read_to_string(dir.join(ca))?
                            .lines()
                            .nth(1)
                            .context("no PEM")?,
                    ),
                )
            };
            ensure!(
                is_published(&current)? && !is_published(&self.dir)?,
                "{ca}: {published}"
            );
        }
        for host in hosts {
            eventually("the host has cleaned up", || {
                ensure!(!cluster.layout(host)?.pki_dir().join("rotation").exists());
                cluster.corten(host, &["host", "status"])
            })?;
        }
        kubectl(
            cluster,
            "create deployment later --image=registry.test/web:1",
        )?;
        kubectl(
            cluster,
            "wait deployment/later --for=condition=Available --timeout=5s",
        )
        .map(drop)
    }
}

/// Reads two service account tokens: the one mounted in the pod `web`, and the one in the Secret `legacy`.
fn tokens(cluster: &Cluster) -> Result<[String; 2]> {
    let in_secret = kubectl(
        cluster,
        "get secret legacy -o go-template={{.data.token|base64decode}}",
    )?;
    Ok([
        kubectl(cluster, &format!("exec web -- cat {TOKEN}"))?,
        in_secret,
    ])
}

fn container(cluster: &Cluster) -> Result<String> {
    kubectl(
        cluster,
        "get pod web -o jsonpath={.status.containerStatuses[0].containerID}",
    )
}

fn with_certificate(file: &Path) -> Vec<String> {
    vec!["--cert".to_owned(), file.display().to_string()]
}

fn with_token(token: &str) -> Vec<String> {
    vec!["--oauth2-bearer".to_owned(), token.to_owned()]
}

/// The HTTP status that curl gets with the CA in `pki`; `000` if the handshake fails.
fn status(
    cluster: &Cluster,
    pki: &Path,
    host: &str,
    port: u16,
    path: &str,
    flags: &[String],
) -> Result<String> {
    let ip = cluster
        .lab()
        .plan()
        .hosts
        .iter()
        .find(|it| it.name == host)
        .context("no such host")?
        .ip;
    let mut curl = cluster.lab().beside("curl");
    curl.args([
        "-so/dev/null",
        "-w%{http_code}",
        "--max-time",
        "60",
        "--cacert",
    ])
    .arg(pki.join("ca.crt"));
    let output = curl
        .args(flags)
        .arg(format!("https://{ip}:{port}{path}"))
        .output()?;
    Ok(String::from_utf8(output.stdout)?)
}
