//! The cluster's one configuration: changes roll through the hosts, a wrong one takes itself back, and no file on a host
//! changes what is fixed. The commands are those of docs/runbooks/configure.md.

use std::fs;

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten::host::units::{Children, Unit};
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use corten_e2e::wait::{eventually, has};

use crate::upgrade::load::Load;

const AUDIT_POLICY: &str =
    "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}";
/// A setting that every check before the change accepts, and with which no API server can start: no host has this address.
const WRONG_SETTING: &str = "roles.apiserver.bind_address=192.0.2.99";

#[test]
#[ignore = "takes minutes: make e2e SUITE=configuration"]
fn settings_reach_all_hosts_and_a_wrong_one_is_taken_back() {
    let cluster = Cluster::bare("config", 3).expect("hosts");
    install(&cluster).expect("init and join");
    refusals(&cluster).expect("refusals");
    edited_files_change_nothing(&cluster).expect("edited files");
    a_good_change(&cluster).expect("a good change");
    an_edited_policy_is_put_back(&cluster).expect("an edited policy");
    hosts_catch_up(&cluster).expect("catching up");
    the_only_api_server_comes_back(&cluster).expect("a wrong change");
    a_worker_without_servers_says_so(&cluster).expect("a worker that is cut off");
}

#[test]
#[ignore = "five hosts need both cores for minutes: make e2e SUITE=configuration"]
fn changes_lose_no_write_even_if_their_coordinators_are_killed() {
    let cluster = Cluster::install("config5", 3, 2, &[]).expect("cluster");
    under_load(&cluster).expect("changes");
}

fn under_load(cluster: &Cluster) -> Result<()> {
    let load = Load::start(cluster, 3)?;
    step("a good change, during which the daemons of all servers are killed");
    let good =
        "roles.apiserver.max_requests_inflight=321 roles.store.quota-backend-bytes=3000000000";
    config(
        cluster,
        &format!("set --no-wait {good} roles.node-agent.max_pods=77"),
    )?;
    has(
        &config_fails(cluster, "set backup.keep=3")?,
        &["another change is in progress"],
    )?;
    eventually("the second server has its step", || {
        has(&config(cluster, "status")?, &["applying on h2"])
    })?;
    for host in ["h1", "h2", "h3"] {
        let daemon = Children::new(&cluster.layout(host)?).running(Unit::Host);
        let daemon = daemon.context("a running daemon")?.to_string();
        cluster.on(host, &["sh", "-c", "kill -KILL $0", &daemon])?;
    }
    for host in ["h1", "h2", "h3"] {
        eventually("the daemon starts again", || {
            cluster.corten(host, &["host", "start", "host"])?;
            cluster.corten(host, &["host", "status"])
        })?;
    }
    step(&config(cluster, "status --wait")?);
    for host in ["h1", "h2", "h3", "h4", "h5"] {
        has_capacity(cluster, host, "77")?;
    }

    step("a change that keeps API servers from starting");
    let api_server = |host| cluster.lab().role_pid(host, Role::Apiserver);
    let before = [api_server("h2")?, api_server("h3")?];
    let output = config_fails(cluster, &format!("set {WRONG_SETTING}"))?;
    has(&output, &["taken back: on h1, apiserver fails"])?;
    ensure!(before == [api_server("h2")?, api_server("h3")?]);
    cluster.corten("h1", &["host", "status"])?;
    step(&format!("the longest write took {:?}", load.finish()?));

    step("a server that is down");
    cluster.lab().kill_host("h3", None)?;
    eventually("h3 is not Ready", || {
        has(&cluster.kubectl(&["get", "node", "h3"])?, &["NotReady"])
    })?;
    let change = "set roles.node-agent.max_pods=78";
    has(&config_fails(cluster, change)?, &["give --without h3"])?;
    config(cluster, &format!("{change} --without h3"))?;
    cluster.lab().start_host("h3", None)?;
    has_capacity(cluster, "h3", "78")
}

fn install(cluster: &Cluster) -> Result<()> {
    step("init takes a document with its files, and both init and join can run again");
    let document = cluster.dir().join("source/cluster.toml");
    let text = "api_names = ['inner.test', 'outer.test']
        networks = { pods = '10.42.0.0/16', services = '10.43.0.0/16', dns = '10.43.0.10' }
        roles.apiserver.security.audit_policy_file = 'files/audit.yaml'
        roles.node-agent.max_pods = 50";
    corten_base::pki::write_public(&document, text)?;
    corten_base::pki::write_public(&document.with_file_name("files/audit.yaml"), AUDIT_POLICY)?;
    let flag = format!("--config={}", document.display());
    cluster.init("h1", &[&flag])?;
    let token = cluster.token("h1", "node")?;
    for host in ["h2", "h3"] {
        cluster.join(host, &token, &[])?;
    }
    let before = process_ids(cluster)?;
    has(&cluster.init("h1", &[&flag])?, &["has its cluster already"])?;
    cluster.join("h2", &token, &[])?;
    ensure!(process_ids(cluster)? == before);
    ensure!(cluster.field("node", "h2", "/status/capacity/pods")? == "50");
    for name in ["inner.test", "outer.test"] {
        cluster.kubectl(&["get", "nodes", "--tls-server-name", name])?;
    }

    step("a worker has no setting or file of a server, and cannot read them");
    let directory = cluster.layout("h2")?.config_dir();
    let found = cluster.on(
        "h2",
        &["grep", "-rl", "audit", &directory.to_string_lossy()],
    );
    ensure!(found.is_err(), "{found:?}");
    let revision = revision(cluster)?;
    let secret = format!("secret/corten-config-{revision}");
    let as_node = [
        "--as=system:node:h2",
        "--as-group=system:nodes",
        "-n=kube-system",
    ];
    let refusal = cluster.kubectl_fails(&[&as_node[..], &["get", &secret]].concat(), "")?;
    has(&refusal, &["Forbidden"])
}

/// The fault: `corten host status` said that all is ready on a worker that reached no server.
fn a_worker_without_servers_says_so(cluster: &Cluster) -> Result<()> {
    step("a worker that reaches no server is not ready, and names `corten join`");
    cluster.corten("h2", &["host", "status", "--wait"])?;
    cluster.corten("h1", &["host", "stop", "apiserver"])?;
    for command in [&["host", "status"][..], &["check"]] {
        let output = cluster.corten_fails("h2", command)?;
        has(&output, &["problem the API does not answer", "corten join"])?;
    }
    Ok(())
}

fn refusals(cluster: &Cluster) -> Result<()> {
    step("bad documents are refused, and change nothing");
    let before = revision(cluster)?;
    let broken = cluster.dir().join("broken.yaml");
    fs::write(&broken, "kind: [")?;
    for (line, reason) in [
        ("set adress=a", "adress"),
        ("set roles.node-agent.max_pod=7", "max_pod"),
        (
            "set networks.services=10.44.0.0/16",
            "fixed at `corten init`",
        ),
        ("set roles.proxy.cluster_dns=10.43.0.11", "was fixed"),
        ("set roles.store.data-dir=/srv", "belongs to one host"),
        ("set address=unknown.invalid", "DNS record"),
        ("set --unset files/audit.yaml", "not among the files"),
        (
            &format!("set --file files/audit.yaml={}", broken.display()),
            "audit.yaml",
        ),
        ("apply /dev/null", "the file is empty"),
    ] {
        has(&config_fails(cluster, line)?, &[reason])?;
    }
    has(
        &cluster.corten_fails("h2", &["config", "get"])?,
        &["on a server"],
    )?;
    ensure!(revision(cluster)? == before);
    Ok(())
}

fn edited_files_change_nothing(cluster: &Cluster) -> Result<()> {
    step("an emptied cluster.toml leaves the cluster its networks, and a typo stops no command");
    fs::write(cluster.layout("h1")?.cluster_file(), "")?;
    fs::write(cluster.layout("h2")?.cluster_file(), "address = ['a', 'b']")?;
    for host in ["h1", "h2"] {
        cluster.corten(host, &["host", "stop"])?;
        cluster.corten(host, &["host", "start"])?;
        let status = eventually("the host is up", || {
            cluster.corten(host, &["host", "status"])
        })?;
        has(&status, &["cluster.toml has changed and is not in force"])?;
    }
    cluster.kubectl(&["create", "service", "clusterip", "web", "--tcp=80"])?;
    ensure!(
        cluster
            .field("service", "web", "/spec/clusterIP")?
            .starts_with("10.43.")
    );
    cluster.kubectl(&["get", "nodes", "--tls-server-name=10.43.0.1"])?;
    eventually("the server names both hosts", || {
        let status = config(cluster, "status")?;
        ensure!(
            status.matches("cluster.toml has changed").count() == 2,
            "{status}"
        );
        Ok(())
    })
}

/// The fault: `corten config apply` put the file back, but the API server went on with the edited policy.
fn an_edited_policy_is_put_back(cluster: &Cluster) -> Result<()> {
    step(
        "a change puts an edited file back, keeps the edit, and restarts the role that has loaded it",
    );
    let directory = cluster.layout("h1")?.config_dir();
    let file = directory.join("files/audit.yaml");
    let edited = AUDIT_POLICY.replace("Metadata", "None");
    fs::write(&file, &edited)?;
    cluster.corten("h1", &["host", "restart", "apiserver"])?;
    eventually("the API server has loaded the edit", || {
        let status = cluster.corten("h1", &["host", "status"])?;
        has(&status, &["apiserver runs with an edited file"])
    })?;
    let before = cluster.lab().role_pid("h1", Role::Apiserver)?;
    let output = config(cluster, "apply")?;
    has(&output, &["on h1: files/audit.yaml differs"])?;
    ensure!(cluster.lab().role_pid("h1", Role::Apiserver)? != before);
    ensure!(fs::read_to_string(file)? == AUDIT_POLICY);
    let copy = fs::read_dir(directory.join("overwritten/files"))?.next();
    ensure!(fs::read_to_string(copy.context("a copy")??.path())? == edited);
    let status = cluster.corten("h1", &["host", "status"])?;
    ensure!(!status.contains("apiserver runs"), "{status}");
    Ok(())
}

fn a_good_change(cluster: &Cluster) -> Result<()> {
    step("a change restarts only what it affects, and passes over a worker that is down");
    cluster.lab().stop_host("h3", None)?;
    let before = process_ids(cluster)?;
    let output = config(cluster, "set roles.node-agent.max_pods=60 backup.keep=5")?;
    let expected = [
        "~ roles.node-agent.max_pods = 50 -> 60",
        "restarts host, node-agent on h1",
        "restarts node-agent on h2, h3",
        "passed over: 1",
    ];
    has(&output, &expected)?;
    for ((role, old), (_, new)) in before.into_iter().zip(process_ids(cluster)?) {
        ensure!((old != new) == (role == Role::NodeAgent), "{role:?}");
    }
    for host in ["h1", "h2"] {
        has_capacity(cluster, host, "60")?;
    }
    let status = config(cluster, "status")?;
    has(&status, &["lacks the latest configuration"])?;
    ensure!(!status.contains("cluster.toml has changed"), "{status}");
    Ok(())
}

fn hosts_catch_up(cluster: &Cluster) -> Result<()> {
    step("a worker catches up when it is back, and when it gets a label");
    cluster.lab().start_host("h3", None)?;
    has_capacity(cluster, "h3", "60")?;
    config(
        cluster,
        "set --for size=large roles.node-agent.max_pods=250",
    )?;
    cluster.kubectl(&["label", "node", "h2", "size=large"])?;
    has_capacity(cluster, "h2", "250")?;
    has_capacity(cluster, "h3", "60")
}

fn the_only_api_server_comes_back(cluster: &Cluster) -> Result<()> {
    step("a setting that keeps the only API server from starting takes itself back");
    let before = revision(cluster)?;
    let output = config_fails(cluster, &format!("set {WRONG_SETTING}"))?;
    has(
        &output,
        &["taken back: on h1, apiserver fails", "192.0.2.99"],
    )?;
    cluster.corten("h1", &["host", "status"])?;

    step("so does a destination to which no backup can be written");
    let output = config_fails(cluster, "set backup.to=/proc/backups")?;
    has(&output, &["taken back: on h1, host fails", "/proc/backups"])?;
    ensure!(revision(cluster)? == before);
    Ok(())
}

/// Runs `corten config` on the first server, with the arguments in `line`.
fn config(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.corten(
        "h1",
        &Vec::from_iter(["config"].into_iter().chain(line.split(' '))),
    )
}

fn config_fails(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.corten_fails(
        "h1",
        &Vec::from_iter(["config"].into_iter().chain(line.split(' '))),
    )
}

/// The revision that is in force.
fn revision(cluster: &Cluster) -> Result<String> {
    let status: serde_json::Value = serde_json::from_str(&config(cluster, "status -o json")?)?;
    Ok(status["current"].as_str().context("a revision")?.to_owned())
}

/// Waits until the Node of `host` has room for this number of `pods`.
fn has_capacity(cluster: &Cluster, host: &str, pods: &str) -> Result<()> {
    eventually("the node agent has the setting", || {
        let found = cluster.field("node", host, "/status/capacity/pods")?;
        ensure!(found == pods, "{host} has room for {found} pods");
        Ok(())
    })
}

/// The roles of the server and of the first worker, with their process IDs.
fn process_ids(cluster: &Cluster) -> Result<Vec<(Role, Option<i32>)>> {
    let of_server = Role::ALL.map(|role| ("h1", role));
    let of_worker = [("h2", Role::NodeAgent), ("h2", Role::Proxy)];
    let units = of_server.into_iter().chain(of_worker);
    units
        .map(|(host, role)| Ok((role, cluster.lab().role_pid(host, role)?)))
        .collect()
}
