//! Image pulls with a private registry, unreachable mirrors, and content that does not match its digest.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_base::pki::{Authority, CertRequest, Usage, write_public};
use corten_e2e::background::Background;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::image::web;
use corten_e2e::registry::{PORT, Registry, USER};
use corten_e2e::vm::output;
use corten_e2e::wait::{eventually, until};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);
const PRIVATE: &str = "private.test";

#[test]
#[ignore = "takes minutes: make e2e SUITE=images"]
fn pulls_use_credentials_and_mirrors_and_verify_digests() {
    let cluster = Cluster::start("images", 1, 1).expect("cluster");
    run(&cluster).unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "make e2e SUITE=images"]
fn an_image_is_pulled_over_https_through_a_proxy() -> Result<()> {
    let cluster = Cluster::bare("tlspull", 1)?;
    let lab = cluster.lab();
    let dir = cluster.dir();
    cluster.push(&web("1"), "web:1")?;

    step("socat gives the registry TLS, and tinyproxy asks for a login");
    let authority = Authority::create("registry-ca")?;
    let request = CertRequest {
        common_name: "registry".to_owned(),
        ips: vec![lab.plan().beside()],
        usage: Usage::Server,
        ..CertRequest::default()
    };
    let [cert, key] = ["tls.crt", "tls.key"].map(|name| dir.join(name));
    authority.issue_to_files(&request, &cert, &key)?;
    let mut socat = lab.beside("socat");
    let listen = format!(
        "OPENSSL-LISTEN:5443,fork,verify=0,cert={},key={}",
        cert.display(),
        key.display()
    );
    socat.args([
        "-d",
        "-d",
        &listen,
        &format!("TCP:{}:{PORT}", lab.plan().beside()),
    ]);
    let socat = Background::spawn(socat, dir.join("socat.log"))?;
    socat.until_it_says("listening on")?;
    let settings = dir.join("tinyproxy.conf");
    std::fs::write(
        &settings,
        "Port 3128\nListen 127.0.0.1\nBasicAuth ann secret\n",
    )?;
    let mut proxy = lab.on_host("h1", "tinyproxy")?;
    proxy.arg("-dc").arg(settings);
    let proxy = Background::spawn(proxy, dir.join("tinyproxy.log"))?;
    proxy.until_it_says("Accepting connections")?;

    step("the node pulls through a tunnel of the proxy that `init` had");
    let mut init = cluster.corten_command("h1", &["init", "--no-taint"])?;
    init.env("HTTPS_PROXY", "http://ann:secret@127.0.0.1:3128")
        .env("NO_PROXY", "");
    output(&mut init)?;
    let server = format!("{}:5443", lab.plan().beside());
    let own = lab
        .plan()
        .host_dir(&lab.plan().hosts[0])
        .join("registries/secure.test");
    write_public(&own.join("ca.crt"), authority.cert_pem())?;
    write_public(
        &own.join("hosts.toml"),
        &format!("server = 'https://{server}'\nca = 'ca.crt'\n"),
    )?;
    eventually("the pod is created", || {
        cluster.apply(&pod("pulled", "secure.test/web:1", ""))
    })?;
    cluster.ready(&["pulled"], TIMEOUT)?;
    proxy.until_it_says(&format!("CONNECT {server}")).map(drop)
}

fn pod(name: &str, image: &str, more: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  terminationGracePeriodSeconds: 1
  {more}
  containers: [{{name: c, image: '{image}', imagePullPolicy: Always}}]
"
    )
}

fn run(cluster: &Cluster) -> Result<()> {
    cluster.push(&web("1"), "web:1")?;
    let ip = cluster.lab().plan().beside().to_string();
    let beside = |program: &str| cluster.lab().beside(program);
    let private = Registry::start(cluster.dir(), (&ip, 5001), true, beside)?;
    private.push(&web("secret"), "team/web:1", cluster.dir(), beside)?;
    cluster.lab().add_registry(PRIVATE, &private.url())?;
    private_registry(cluster)?;
    mirrors(cluster, &ip)?;
    by_digest(cluster)?;
    damaged(cluster)
}

/// Waits until a pod is in `ImagePullBackOff`, and returns the message that says why.
fn refused(cluster: &Cluster, pod: &str) -> Result<String> {
    until(&format!("{pod} backs off"), TIMEOUT, || {
        let status =
            cluster.get("pod", pod).map_err(|e| e.to_string())?["status"]["containerStatuses"][0]
                .clone();
        let waiting = &status["state"]["waiting"];
        if waiting["reason"] == "ImagePullBackOff" {
            Ok(waiting["message"].as_str().unwrap_or_default().to_owned())
        } else {
            Err(status.to_string())
        }
    })
}

fn private_registry(cluster: &Cluster) -> Result<()> {
    step(
        "a private registry: without credentials, with wrong ones, with imagePullSecrets, through the service account",
    );
    let image = format!("{PRIVATE}/team/web:1");
    cluster.apply(&pod("nobody", &image, ""))?;
    let why = refused(cluster, "nobody")?;
    ensure!(why.contains("pull access denied"), "{why}");
    cluster.shows(
        &["describe", "pod", "nobody"],
        &["Failed to pull image", "Error: ImagePullBackOff"],
    )?;
    let secret = |name: &str, password: &str| {
        cluster.kubectl(&[
            "create",
            "secret",
            "docker-registry",
            name,
            &format!("--docker-server={PRIVATE}"),
            &format!("--docker-username={}", USER.0),
            &format!("--docker-password={password}"),
        ])
    };
    secret("wrong", "guess")?;
    secret("right", USER.1)?;
    cluster.apply(&pod("wrong", &image, "imagePullSecrets: [{name: wrong}]"))?;
    let why = refused(cluster, "wrong")?;
    ensure!(why.contains("refused") || why.contains("denied"), "{why}");
    ensure!(!why.contains("guess"), "passwords are not disclosed: {why}");
    // The pull must succeed although the wrong Secret is tried first. The missing Secret is skipped.
    let secrets = "imagePullSecrets: [{name: absent}, {name: wrong}, {name: right}]";
    cluster.apply(&pod("right", &image, secrets))?;
    cluster.ready(&["right"], TIMEOUT)?;
    let patch = r#"{"imagePullSecrets": [{"name": "right"}]}"#;
    cluster.kubectl(&["create", "serviceaccount", "puller"])?;
    cluster.kubectl(&["patch", "serviceaccount", "puller", "-p", patch])?;
    cluster.apply(&pod("account", &image, "serviceAccountName: puller"))?;
    cluster.ready(&["account"], TIMEOUT)?;
    let id = cluster.field("pod", "right", "/status/containerStatuses/0/imageID")?;
    ensure!(
        id.starts_with(&format!("{PRIVATE}/team/web@sha256:")),
        "the registry's own name, not the mirror's: {id}"
    );
    present_image(cluster, &image)?;
    cluster
        .kubectl(&[
            "delete",
            "pod",
            "nobody",
            "wrong",
            "right",
            "account",
            "--wait=false",
        ])
        .map(drop)
}

fn present_image(cluster: &Cluster, image: &str) -> Result<()> {
    step(
        "the image is on the node now, but only for pods with credentials; these need no registry",
    );
    let dead = format!("http://{}:9", cluster.lab().plan().beside());
    cluster.lab().add_registry(PRIVATE, &dead)?;
    cluster.corten("h1", &["host", "restart", "node-agent"])?;
    let volume = format!("volumes: [{{name: v, image: {{reference: '{image}'}}}}]");
    let mounting = |pod: String| {
        pod.replace(
            "name: c,",
            "name: c, volumeMounts: [{name: v, mountPath: /v}],",
        )
    };
    cluster.apply(&mounting(pod("volume", "registry.test/web:1", &volume)))?;
    cluster.apply(&pod("never", image, "").replace("Always", "Never"))?;
    let secrets = "imagePullSecrets: [{name: right}]";
    let verified = mounting(pod("verified", image, &format!("{secrets}\n  {volume}")));
    cluster.apply(&verified.replace("Always", "IfNotPresent"))?;
    cluster.ready(&["verified"], TIMEOUT)?;
    for (name, event) in [
        ("verified", "and can be accessed by the pod"),
        ("never", "is not present with pull policy of Never"),
        ("volume", "registry is unavailable"),
    ] {
        until(event, TIMEOUT, || {
            let shown = cluster.shows(&["describe", "pod", name], &[event]);
            shown.map_err(|error| format!("{error:#}"))
        })?;
    }
    let delete = [
        "delete",
        "pod",
        "verified",
        "never",
        "volume",
        "--wait=false",
    ];
    cluster.kubectl(&delete).map(drop)
}

fn mirrors(cluster: &Cluster, ip: &str) -> Result<()> {
    step("mirrors are asked in turn, and the registry itself when they are away");
    let open = cluster.registry().url();
    let dead = format!("http://{ip}:9");
    cluster
        .lab()
        .add_mirrors("one.test", &dead, &[&dead, &open])?;
    cluster.lab().add_mirrors("two.test", &open, &[&dead])?;
    cluster.lab().add_mirrors("none.test", &dead, &[&dead])?;
    cluster.apply(&pod("one", "one.test/web:1", ""))?;
    cluster.apply(&pod("two", "two.test/web:1", ""))?;
    cluster.apply(&pod("none", "none.test/web:1", ""))?;
    cluster.ready(&["one", "two"], TIMEOUT)?;
    until("the cause is reported", TIMEOUT, || {
        let text = cluster
            .kubectl(&["describe", "pod", "none"])
            .map_err(|e| e.to_string())?;
        if text.contains("onnection refused") {
            Ok(())
        } else {
            Err(text)
        }
    })?;
    cluster
        .kubectl(&["delete", "pod", "one", "two", "none", "--wait=false"])
        .map(drop)
}

/// The manifest of an image, as the registry gives it, and its digest.
fn manifest(cluster: &Cluster, tag: &str) -> Result<(Value, String)> {
    let reference = format!(
        "docker://{}/{tag}",
        cluster.registry().url().trim_start_matches("http://")
    );
    let inspect = |more: &[&str]| -> Result<String> {
        let out = cluster
            .lab()
            .beside("skopeo")
            .args(["inspect", "--tls-verify=false"])
            .args(more)
            .arg(&reference)
            .output()?;
        ensure!(
            out.status.success(),
            "{}",
            String::from_utf8_lossy(&out.stderr)
        );
        Ok(String::from_utf8_lossy(&out.stdout).trim().to_owned())
    };
    let manifest = serde_json::from_str(&inspect(&["--raw"])?)?;
    Ok((manifest, inspect(&["--format", "{{.Digest}}"])?))
}

fn by_digest(cluster: &Cluster) -> Result<()> {
    step("an image by its digest; one that does not exist");
    let (_, digest) = manifest(cluster, "web:1")?;
    let image = format!("registry.test/web@{digest}");
    cluster.apply(&pod("digest", &image, ""))?;
    cluster.ready(&["digest"], TIMEOUT)?;
    ensure!(
        cluster.field("pod", "digest", "/status/containerStatuses/0/imageID")? == image,
        "its id is that digest"
    );
    let other = format!("registry.test/web@sha256:{}", "0".repeat(64));
    cluster.apply(&pod("nodigest", &other, ""))?;
    let why = refused(cluster, "nodigest")?;
    ensure!(why.contains("not found"), "{why}");
    cluster
        .kubectl(&["delete", "pod", "digest", "nodigest", "--wait=false"])
        .map(drop)
}

fn damaged(cluster: &Cluster) -> Result<()> {
    step("a layer, a configuration and a manifest that are not what their digest says are refused");
    for (what, tag) in [
        ("layer", "bad:layer"),
        ("config", "bad:config"),
        ("manifest", "bad:manifest"),
    ] {
        // Use unique content, or the node would have the layer already.
        let mut recipe = web("1");
        recipe.files.push(("etc/mark".to_owned(), what.to_owned()));
        cluster.push(&recipe, tag)?;
        let (manifest, digest) = manifest(cluster, tag)?;
        let blob = match what {
            "layer" => manifest["layers"][0]["digest"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            "config" => manifest["config"]["digest"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            _ => digest.clone(),
        };
        let path = cluster.registry().blob(&blob);
        let mut bytes = std::fs::read(&path).with_context(|| path.display().to_string())?;
        if what == "layer" {
            // Flip a bit far behind the compression header, so that the damage is in the layer's content.
            let at = bytes.len() / 2;
            bytes[at] ^= 1;
        } else {
            // Change the blob so that it is still valid JSON of the same length, but has another meaning.
            let text = String::from_utf8(bytes)?;
            let from = if what == "config" {
                "/bin/web"
            } else {
                "\"size\":"
            };
            let to = if what == "config" {
                "/bin/bad"
            } else {
                "\"size\" :"
            };
            let changed = text.replacen(from, to, 1);
            ensure!(changed != text, "{text}");
            bytes = changed.into_bytes();
        }
        std::fs::write(&path, bytes)?;
        let image = if what == "manifest" {
            format!("registry.test/bad@{digest}")
        } else {
            format!("registry.test/{tag}")
        };
        let name = format!("bad-{what}");
        cluster.apply(&pod(&name, &image, ""))?;
        let why = refused(cluster, &name)?;
        step(&format!("{what}: {why}"));
        let reported = [
            "digest",
            "Digest",
            "sha256",
            "unpacks to",
            "corrupt",
            "unpack",
        ];
        ensure!(
            reported.iter().any(|word| why.contains(word)),
            "{what}: {why}"
        );
        let started = cluster.field("pod", &name, "/status/containerStatuses/0/containerID")?;
        ensure!(started.is_empty(), "nothing of it ran");
        cluster.kubectl(&["delete", "pod", &name, "--wait=false"])?;
    }
    Ok(())
}
