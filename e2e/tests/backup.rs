//! Objects as kubectl sees them across a backup and restore, and across quorum loss and recovery from a survivor.

mod bucket;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::{Cluster, binary, step, tool};
use corten_e2e::wait::until;

use bucket::{Place, Server};

const TIMEOUT: Duration = Duration::from_secs(60);
const MEMBERS: [&str; 3] = ["h1", "h2", "h3"];

#[test]
#[ignore = "takes minutes: make e2e SUITE=backup"]
fn objects_survive_a_restore_and_a_lost_quorum() {
    let cluster = Cluster::start("backup", 3, 1).expect("cluster");
    // MinIO may be missing, because the setup script for the test tools installs it only on a machine that has
    // micromamba.
    let place = if tool("minio").is_ok_and(|program| program.exists()) {
        Place::bucket(&cluster, Server::Minio)
    } else {
        Place::directory(&cluster)
    };
    let done = place
        .and_then(|place| backup_and_restore(&cluster, &place))
        .and_then(|()| lose_the_quorum(&cluster));
    done.unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "needs SeaweedFS"]
fn objects_survive_a_restore_from_seaweedfs() -> Result<()> {
    let cluster = Cluster::start("seaweed", 3, 1)?;
    let place = Place::bucket(&cluster, Server::Seaweedfs)?;
    backup_and_restore(&cluster, &place)
}

fn config_of(cluster: &Cluster, host: &str) -> Result<String> {
    let file = cluster.dir().join(format!("{host}-store.toml"));
    std::fs::write(&file, cluster.corten(host, &["host", "config", "store"])?)?;
    Ok(file.to_string_lossy().into_owned())
}

fn data_dir(config: &str) -> Result<String> {
    let text = std::fs::read_to_string(config)?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("data-dir = "));
    Ok(line.context("no data-dir")?.trim_matches('"').to_owned())
}

/// Runs `corten` in the lab's network, from which the lab's hosts can be reached.
fn corten(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let out = cluster
        .lab()
        .beside(&binary()?.to_string_lossy())
        .args(args)
        .output()?;
    let said = format!(
        "{}{}",
        String::from_utf8_lossy(&out.stdout),
        String::from_utf8_lossy(&out.stderr)
    );
    ensure!(out.status.success(), "corten {args:?}: {said}");
    Ok(said)
}

/// Waits until the ConfigMaps with the label `kept=yes` are exactly those in `names`.
fn shows(cluster: &Cluster, names: &[&str]) -> Result<()> {
    until("the objects", TIMEOUT, || {
        let list = cluster.list("configmaps", "kept=yes");
        let list = list.map_err(|error| format!("{error:#}"))?;
        let mut found: Vec<String> = list
            .iter()
            .filter_map(|item| Some(item.pointer("/metadata/name")?.as_str()?.to_owned()))
            .collect();
        found.sort();
        if found == names {
            Ok(())
        } else {
            Err(format!("{found:?}"))
        }
    })
}

fn create(cluster: &Cluster, name: &str) -> Result<()> {
    let text = format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, labels: {{kept: \"yes\"}}}}\ndata: {{a: b}}\n"
    );
    until("a write", TIMEOUT, || {
        let done = cluster.apply(&text).map(drop);
        done.map_err(|error| format!("{error:#}"))
    })
}

fn backup_and_restore(cluster: &Cluster, place: &Place) -> Result<()> {
    let to = Vec::from_iter(place.arguments.iter().map(String::as_str));
    step(&format!("a backup over TLS to {}", to[0]));
    create(cluster, "a-before")?;
    cluster.kubectl(&[
        "create",
        "secret",
        "generic",
        "kept",
        "--from-literal=key=value",
    ])?;
    cluster.kubectl(&[
        "create",
        "secret",
        "generic",
        "deleted",
        "--from-literal=key=old",
    ])?;
    cluster.kubectl(&["delete", "secret", "deleted"])?;
    let pki = cluster.layout("h1")?.pki_dir();
    let file = |name: &str| pki.join(name).to_string_lossy().into_owned();
    let endpoint = format!("https://{}:2379", cluster.lab().plan().hosts[1].ip);
    let source = [
        "--endpoints",
        &endpoint,
        "--cacert",
        &file("store-ca.crt"),
        "--cert",
        &file("apiserver-store-client.pem"),
        "--key",
        &file("apiserver-store-client.pem"),
    ];
    let said = corten(cluster, &[&["backup", "--to"], &to[..], &source].concat())?;
    ensure!(said.contains("verified"), "{said}");
    create(cluster, "b-after")?;
    shows(cluster, &["a-before", "b-after"])?;

    rotate_the_encryption_key(cluster)?;
    encrypt_config_maps(cluster)?;
    restore(cluster, &to)?;
    let value = cluster.field("secret", "kept", "/data/key")?;
    ensure!(
        value == "dmFsdWU=",
        "a backup from before the rotation gave {value}"
    );
    step("the history has outlasted the backup and the compaction");
    let kubeconfig = format!("--kubeconfig={}", cluster.lab().kubeconfig().display());
    corten(cluster, &["undo", "secret/deleted", "--yes", &kubeconfig])?;
    ensure!(cluster.field("secret", "deleted", "/data/key")? == "b2xk");
    Ok(())
}

fn rotate_the_encryption_key(cluster: &Cluster) -> Result<()> {
    step("the encryption key is rotated, but not while a server may be joining");
    cluster.token("h1", "server")?;
    let refusal = cluster.corten_fails("h2", &["encryption", "rotate"])?;
    let (_, id) = refusal
        .split_once("corten token delete ")
        .context(refusal.clone())?;
    cluster.corten("h1", &["token", "delete", &id[..6]])?;
    cluster.corten("h2", &["encryption", "rotate"])?;
    let keys = |host| {
        anyhow::Ok(std::fs::read_to_string(
            cluster.layout(host)?.pki_dir().join("encryption.key"),
        )?)
    };
    ensure!(keys("h1")?.lines().count() == 2 && keys("h1")? == keys("h3")?);
    let status = cluster.corten("h3", &["encryption", "status"])?;
    let (counts, verdict) = status.split_once("verdict").context("a verdict")?;
    let key = counts.split_whitespace().last().context("a key")?;
    ensure!(verdict.contains("every server has every key"), "{status}");
    ensure!(
        counts.lines().count() == 5 && counts.lines().all(|line| line.ends_with(key)),
        "{status}"
    );
    Ok(())
}

fn encrypt_config_maps(cluster: &Cluster) -> Result<()> {
    step("ConfigMaps are encrypted too, by one server after the other");
    let status = || {
        until("all servers answer", TIMEOUT, || {
            let status = cluster.corten("h1", &["encryption", "status"]);
            status.map_err(|error| format!("{error:#}"))
        })
    };
    for host in MEMBERS {
        if host == "h2" {
            status()?;
            let refusal = cluster.corten_fails("h1", &["encryption", "rotate"])?;
            ensure!(refusal.contains("differs between the servers"), "{refusal}");
        }
        let setting = "security.encryption_resources = ['configmaps']";
        cluster
            .lab()
            .override_setting(host, Role::Apiserver, setting)?;
        cluster.corten(host, &["host", "restart", "apiserver"])?;
    }
    let before = status()?;
    ensure!(
        before.contains("configmaps and their records with plaintext"),
        "{before}"
    );
    cluster.corten("h2", &["encryption", "rotate"])?;
    let after = status()?;
    step(&format!("{before}{after}"));
    ensure!(
        after.contains("configmaps and their records") && !after.contains("plaintext"),
        "{after}"
    );
    shows(cluster, &["a-before", "b-after"])
}

fn restore(cluster: &Cluster, backups: &[&str]) -> Result<()> {
    step("all members lost, and restored");
    let hosts = cluster.lab().plan().hosts.iter();
    let peers: Vec<_> = hosts
        .map(|host| format!("{}=https://{}:2380", host.name, host.ip))
        .collect();
    for host in MEMBERS {
        cluster.lab().kill_host(host, Some(Role::Store))?;
    }
    for host in MEMBERS {
        let config = config_of(cluster, host)?;
        std::fs::remove_dir_all(data_dir(&config)?)?;
        let flags = [
            "--initial-cluster-token=restored",
            "--initial-cluster",
            &peers.join(","),
            "--config",
            &config,
            "--bump-revision=1000000",
            "--mark-compacted",
        ];
        corten(cluster, &[&["restore"], backups, &flags].concat())?;
    }
    for host in MEMBERS {
        cluster.lab().start_host(host, Some(Role::Store))?;
    }
    let mode = cluster.on(
        "h1",
        &["stat", "-c%a", &data_dir(&config_of(cluster, "h1")?)?],
    )?;
    ensure!(mode.trim() == "700", "others can read the store: {mode}");
    // Objects written after the backup must also disappear from the API servers' caches.
    shows(cluster, &["a-before"])?;
    create(cluster, "c-restored")?;
    shows(cluster, &["a-before", "c-restored"])
}

fn lose_the_quorum(cluster: &Cluster) -> Result<()> {
    step("two of three lost, and one recovered");
    for host in MEMBERS {
        cluster.lab().kill_host(host, Some(Role::Store))?;
    }
    for host in ["h2", "h3"] {
        std::fs::remove_dir_all(data_dir(&config_of(cluster, host)?)?)?;
    }
    let config = config_of(cluster, "h1")?;
    let said = corten(
        cluster,
        &["recover-quorum", "--config", &config, "--lost=h2,h3"],
    )?;
    ensure!(said.contains("of the new cluster"), "{said}");
    cluster.lab().start_host("h1", Some(Role::Store))?;
    shows(cluster, &["a-before", "c-restored"])?;
    create(cluster, "d-recovered")?;
    shows(cluster, &["a-before", "c-restored", "d-recovered"])
}
