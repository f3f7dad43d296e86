//! `corten backup now` and `corten restore`: a cluster comes back on a new host or on its own servers, and its running
//! pods stay.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use serde_json::{Value, json};

use super::{eventually, kill_after, kubectl, refused, run_web, vip, voters_are};

/// What shows that the pod `web` still has its first container.
const CONTAINER: &str =
    "get pod web -o jsonpath={.metadata.uid},{.status.containerStatuses[0].containerID}";

#[test]
fn one_file_brings_the_cluster_back_on_a_new_host() {
    let cluster = Cluster::bare("restnew", 3).expect("hosts");
    lose_all_servers(&cluster, &["h1"], 0).expect("the scenario");
}

#[test]
#[ignore = "takes minutes: make e2e SUITE=install"]
fn three_servers_with_ten_thousand_objects_are_restored() {
    let cluster = Cluster::bare("restbig", 5).expect("hosts");
    lose_all_servers(&cluster, &["h1", "h2", "h3"], 10_000).expect("the scenario");
}

#[test]
#[ignore = "takes minutes: make e2e SUITE=install"]
fn old_servers_are_restored_and_keep_their_pods() {
    let cluster = Cluster::bare("restsame", 3).expect("hosts");
    restore_in_place(&cluster).expect("the scenario");
}

#[test]
fn the_configuration_comes_from_the_backup_and_not_from_saved_keys() -> Result<()> {
    let cluster = Cluster::bare("restkeys", 2)?;
    cluster.init("h1", &[&format!("--vip={}/24", vip::address(&cluster))])?;
    let saved = path(&cluster, "saved");
    let directory = cluster.layout("h1")?.config_dir();
    cluster.on("h1", &["cp", "-a", &directory.to_string_lossy(), &saved])?;
    cluster.corten("h1", &["config", "set", "roles.node-agent.max_pods=77"])?;
    let file = backup_now(&cluster, "h1")?;

    // h1 still runs. It stands for another machine that has got the lost server's address.
    let restore = ["restore", &file, "--keys", &saved, "--no-vip"];
    refused(cluster.corten("h2", &restore), "--lost")?;
    step(&cluster.corten("h2", &[&restore[..], &["--lost=h1"]].concat())?);
    cluster.lab().kill_host("h1", None)?;
    let document = cluster.corten("h2", &["config", "get"])?;
    ensure!(
        document.contains("max_pods = 77") && !document.contains("vip ="),
        "{document}"
    );
    let kubeconfig = cluster.layout("h2")?.kubeconfig();
    let kubeconfig = format!("--kubeconfig={}", kubeconfig.display());
    let pods = "-o=jsonpath={.items[*].status.capacity.pods}";
    eventually("the server catches up with the backup's settings", || {
        let pods = cluster.on("h2", &["kubectl", &kubeconfig, "get", "nodes", pods])?;
        ensure!(pods == "77", "{pods}");
        Ok(())
    })
}

/// Installs `servers` and a worker, creates `objects` ConfigMaps, and restores the cluster on one more host.
fn lose_all_servers(cluster: &Cluster, servers: &[&str], objects: usize) -> Result<()> {
    let worker = &format!("h{}", servers.len() + 1);
    let new = &format!("h{}", servers.len() + 2);
    let key = path(cluster, "backup.key");
    let recipient = cluster.corten("h1", &["backup", "keygen", &key])?;
    let settings = path(cluster, "cluster.toml");
    std::fs::write(
        &settings,
        format!("backup.recipient = {:?}", recipient.trim()),
    )?;
    let vip = format!("--vip={}/24", vip::address(cluster));
    let networks = ["--pod-cidr=10.42.0.0/16", "--service-cidr=10.43.0.0/16"];
    cluster.init(
        "h1",
        &[&["--config", &settings, &vip][..], &networks].concat(),
    )?;
    for server in &servers[1..] {
        cluster.join(server, &cluster.token("h1", "server")?, &[])?;
    }
    cluster.join(worker, &cluster.token("h1", "node")?, &[])?;
    run_web(cluster, worker)?;
    let container = kubectl(cluster, CONTAINER)?;
    create_secret(cluster)?;
    create_config_maps(cluster, objects)?;
    cluster.corten("h1", &["encryption", "rotate"])?;
    // The copy has another name and no manifest.
    let file = path(cluster, "one-file");
    std::fs::copy(backup_now(cluster, "h1")?, &file)?;
    let restore = ["restore", &file, "--backup-key", &key];

    step("the backup is checked beside the running cluster");
    let checked = cluster.corten("h1", &[&restore[..], &["--check"]].concat())?;
    step(&checked);
    ensure!(checked.contains("would restore, on any host"), "{checked}");
    bad_backups_are_refused(cluster, new, &file, &key)?;
    refused(cluster.corten(new, &restore), "still running: h1 (")?;

    step("all servers are destroyed");
    for server in servers {
        cluster.lab().kill_host(server, None)?;
        let layout = cluster.layout(server)?;
        std::fs::remove_dir_all(layout.pki_dir())?;
        std::fs::remove_dir_all(layout.data_dir().join("store"))?;
    }
    let begin = Instant::now();
    if objects == 0 {
        kill_after(cluster, new, &restore, "", "only member")?;
    }
    step(&cluster.corten(new, &restore)?);
    let seconds = begin.elapsed().as_secs_f64();
    step(&format!(
        "with {objects} ConfigMaps, the restore took {seconds:.1} s"
    ));

    // kubectl still has the kubeconfig from before the loss, which names the virtual IP.
    has_secret(cluster)?;
    let nodes = kubectl(cluster, "get nodes -o jsonpath={.items[*].metadata.name}")?;
    ensure!(nodes == format!("{worker} {new}"), "{nodes}");
    ensure!(
        kubectl(cluster, "get configmaps -l bulk -o name")?
            .lines()
            .count()
            == objects
    );
    let service = kubectl(
        cluster,
        "create service clusterip new --tcp=80 --dry-run=server -o jsonpath={.spec.clusterIP}",
    )?;
    ensure!(service.starts_with("10.43."), "{service}");
    step("the worker finds the new server by itself, and keeps its pod");
    node_agent_is_connected(cluster, worker)?;
    kubectl(cluster, "exec web -- timeout 5 wget -qO- http://web:8080/")?;
    ensure!(kubectl(cluster, CONTAINER)? == container);
    backup_now(cluster, new).map(drop)
}

fn bad_backups_are_refused(cluster: &Cluster, host: &str, file: &str, key: &str) -> Result<()> {
    let other_key = path(cluster, "other.key");
    cluster.corten(host, &["backup", "keygen", &other_key])?;
    let short = path(cluster, "cut-short");
    let whole = std::fs::read(file)?;
    std::fs::write(&short, &whole[..whole.len() - 1])?;
    for (args, reason) in [
        (&[file][..], "give that with --backup-key"),
        (&[file, "--backup-key", &other_key], "wrong backup key"),
        (
            &[&short, "--backup-key", key],
            "cut short; copy the backup again",
        ),
    ] {
        refused(cluster.corten(host, &[&["restore"], args].concat()), reason)?;
    }
    let layout = cluster.layout(host)?;
    let written = [layout.host_file(), layout.pki_dir(), layout.restore_dir()];
    ensure!(!written.iter().any(|path| path.exists()));
    Ok(())
}

fn restore_in_place(cluster: &Cluster) -> Result<()> {
    cluster.init("h1", &[])?;
    cluster.join("h2", &cluster.token("h1", "server")?, &["--no-taint"])?;
    run_web(cluster, "h2")?;
    let container = kubectl(cluster, CONTAINER)?;
    create_secret(cluster)?;
    let file = a_lost_encryption_key_is_named(cluster)?;
    kubectl(cluster, "delete secret kept")?;

    refused(
        cluster.corten("h1", &["restore", &file]),
        "still running: h2 (",
    )?;
    cluster.corten("h2", &["host", "stop"])?;
    let output = cluster.corten("h1", &["restore", &file])?;
    step(&output);
    ensure!(output.contains("ssh h2 corten join"), "{output}");
    has_secret(cluster)?;
    step(&cluster.join("h2", &cluster.token("h1", "server")?, &[])?);
    voters_are(cluster, "h2", &["h1", "h2"])?;
    node_agent_is_connected(cluster, "h2")?;
    kubectl(cluster, "exec web -- true")?;
    ensure!(kubectl(cluster, CONTAINER)? == container);
    for host in ["h1", "h2"] {
        let store = cluster.layout(host)?.data_dir().join("store");
        let old = format!("test -s {}/before-restore-*/identity", store.display());
        cluster.on(host, &["sh", "-c", &old])?;
    }
    Ok(())
}

/// Saves the keys, rotates the encryption key, and takes a backup that holds no keys. Returns that backup's path.
fn a_lost_encryption_key_is_named(cluster: &Cluster) -> Result<String> {
    let layout = cluster.layout("h1")?;
    let saved = path(cluster, "saved");
    cluster.on(
        "h1",
        &["cp", "-a", &layout.pki_dir().to_string_lossy(), &saved],
    )?;
    let rotated = cluster.corten("h1", &["encryption", "rotate"])?;
    let line = rotated.lines().find(|line| line.starts_with("secrets"));
    let id = line
        .and_then(|line| line.split(' ').next_back())
        .context("no key")?;
    let file = backup_now(cluster, "h1")?;
    let needed = &format!("need the encryption key {id}");
    refused(cluster.corten("h3", &["restore", &file]), "with --keys")?;
    refused(
        cluster.corten("h3", &["restore", &file, "--keys", &saved]),
        needed,
    )?;
    let current = layout.pki_dir().display().to_string();
    cluster.corten("h3", &["restore", "--check", &file, "--keys", &current])?;

    let key_file = layout.pki_dir().join("encryption.key");
    let all_keys = std::fs::read(&key_file)?;
    let old_keys = std::fs::read(Path::new(&saved).join("encryption.key"))?;
    super::overwrite(&key_file, &old_keys)?;
    refused(cluster.corten("h1", &["backup", "verify"]), needed)?;
    refused(
        cluster.corten("h1", &["encryption", "status"]),
        &format!("lacks the key {id}"),
    )?;
    super::overwrite(&key_file, &all_keys)?;
    let verified = cluster.corten("h1", &["backup", "verify"])?;
    ensure!(
        verified.contains(id) && verified.contains("not encrypted"),
        "{verified}"
    );
    Ok(file)
}

/// Takes a backup on `host`, and returns the path of its file.
fn backup_now(cluster: &Cluster, host: &str) -> Result<String> {
    let output = cluster.corten(host, &["backup", "now"])?;
    Ok(output.lines().next().context("no output")?.to_owned())
}

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.dir().join(name).display().to_string()
}

fn create_secret(cluster: &Cluster) -> Result<()> {
    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: kept}, stringData: {key: value}}";
    eventually("a Secret", || cluster.apply(&format!("---\n{secret}"))).map(drop)
}

fn has_secret(cluster: &Cluster) -> Result<()> {
    ensure!(kubectl(cluster, "get secret kept -o jsonpath={.data.key}")? == "dmFsdWU=");
    Ok(())
}

/// Creates `count` ConfigMaps of a kilobyte, with the label `bulk`. `count` is a multiple of 1,000.
fn create_config_maps(cluster: &Cluster, count: usize) -> Result<()> {
    // The requests go to h1 itself, because the load can make the virtual IP move.
    let server = &format!("--server=https://{}:6443", cluster.lab().plan().hosts[0].ip);
    let create = |first: usize| {
        let items = (first..first + 1000).map(|number| {
            let metadata = json!({"name": format!("bulk-{number}"), "labels": {"bulk": ""}});
            let data = json!({"text": format!("{number:>10}").repeat(100)});
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
        });
        let list = json!({"apiVersion": "v1", "kind": "List", "items": Value::from_iter(items)});
        let args = [
            server,
            "apply",
            "--server-side",
            "--validate=false",
            "-f",
            "-",
        ];
        eventually("ConfigMaps", || {
            cluster.kubectl_with(&args, &list.to_string())
        })
        .map(drop)
    };
    std::thread::scope(|scope| {
        let firsts = (0..count).step_by(1000);
        let threads = Vec::from_iter(firsts.map(|first| scope.spawn(move || create(first))));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
    })
}

/// Waits until the agent of `node` has started a pod that only the restored cluster knows. An agent that has seen this
/// pod has also seen which of its older pods still exist.
fn node_agent_is_connected(cluster: &Cluster, node: &str) -> Result<()> {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "later"},
        "spec": {"nodeName": node, "containers": [{"name": "web", "image": "registry.test/web:1"}]},
    });
    eventually("a new pod", || cluster.apply(&pod.to_string()))?;
    kubectl(
        cluster,
        "wait --for=condition=Ready pod/later --timeout=10s",
    )
    .map(drop)
}
