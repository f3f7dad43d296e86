//! Hosts set up as an operator does it: `init`, `join`, a lost server replaced, `reset`. Each verb is killed in the middle
//! and run again, and bad input is refused with the next step.

mod certificates;
mod copies;
mod health;
mod manifests;
mod refusals;
mod restore;
mod rotation;
mod vip;
mod wrong_clock;

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::step;
use corten_e2e::wait::until;
use corten_e2e::{Cluster, image};

/// How long the installation tests wait for a condition. No wait takes this long unless something is broken.
const LIMIT: Duration = Duration::from_secs(120);
const JOIN: [&str; 3] = ["join", "--token-file", "-"];

#[test]
fn hosts_are_bootstrapped_joined_replaced_and_reset() {
    let cluster = Cluster::bare("install", 6).expect("hosts");
    bootstrap(&cluster).expect("init");
    refusals::of_tokens(&cluster).expect("bad tokens");
    join_workers(&cluster).expect("workers");
    join_servers(&cluster).expect("servers");
    run_web(&cluster, "h5").expect("a pod");
    restart_units(&cluster).expect("restarts");
    vip::follows_a_ready_server(&cluster).expect("virtual IP");
    replace_the_first_server(&cluster).expect("replacement");
    reset(&cluster).expect("reset");
}

#[test]
#[ignore = "five servers need both cores for over a minute: make e2e SUITE=install"]
fn five_servers_outlast_the_loss_of_two() -> Result<()> {
    let cluster = Cluster::install("five", 5, 0, &[])?;
    voters_are(&cluster, "h5", &["h1", "h2", "h3", "h4", "h5"])?;
    let h5 = format!("--server=https://{}:6443", cluster.lab().plan().hosts[4].ip);
    let label = |key| kubectl(&cluster, &format!("{h5} label node h5 {key}=1 --overwrite"));
    label("before")?;
    for host in ["h1", "h2"] {
        cluster.lab().kill_host(host, None)?;
    }
    label("after")?;
    ensure!(kubectl(&cluster, &format!("{h5} get nodes -l before,after -o name"))? == "node/h5\n");
    Ok(())
}

fn bootstrap(cluster: &Cluster) -> Result<()> {
    refusals::of_init(cluster)?;
    let vip = format!("--vip={}/24", vip::address(cluster));
    kill_after(cluster, "h1", &["init", &vip], "", "keys")?;
    kill_after(cluster, "h1", &["init", &vip], "", "1 member")?;
    step(&cluster.init("h1", &[&vip])?);
    refused(cluster.init("h1", &["--pod-cidr=10.42.0.0/16"]), "fixed")?;
    refused(cluster.corten("h1", &["reset"]), "last member")?;
    kubectl(
        cluster,
        "create secret generic kept --from-literal=key=value --dry-run=client -o json",
    )
    .and_then(|secret| eventually("a Secret", || cluster.apply(&secret)))?;
    let backups = format!("--to={}", cluster.layout("h1")?.backup_dir().display());
    eventually("a first backup", || {
        cluster.corten("h1", &["backup", &backups, "--verify=newest"])
    })?;
    // A backup by hand finds the server's store and certificates without flags.
    cluster.corten("h1", &["backup", &backups]).map(drop)
}

fn join_workers(cluster: &Cluster) -> Result<()> {
    let token = cluster.token("h1", "node")?;
    kill_after(cluster, "h5", &JOIN, &token, "keys")?;
    step(&cluster.join("h5", &token, &[])?);
    kubectl(cluster, "-n kube-node-lease get lease h5")?;
    refused(cluster.join("h6", &token, &["--name=h5"]), "is in use")?;
    let for_h5 = cluster.token_for("h1", "h5")?;
    refused(
        cluster.join("h6", &for_h5, &[]),
        "for the node name h5, not h6",
    )?;
    refused(
        cluster.join("h6", &for_h5, &["--name=h5"]),
        "stop that node",
    )?;
    step(&cluster.join("h6", &token, &[])?);
    let again = cluster.join("h6", &token, &["--node-label=a=b"])?;
    ensure!(again.contains("--node-label has no effect"), "{again}");
    refused(cluster.join("h1", &token, &[]), "token is for a worker")?;
    refused(cluster.init("h6", &[]), "already belongs to a cluster")?;
    let keys = cluster.on(
        "h6",
        &["ls", &cluster.layout("h6")?.pki_dir().to_string_lossy()],
    )?;
    ensure!(
        keys == "ca.crt\nnode-client.pem\nnode-serving.pem\n",
        "a worker has {keys}"
    );
    refused(
        cluster.corten("h6", &["token", "create", "server"]),
        "on a server",
    )
}

fn join_servers(cluster: &Cluster) -> Result<()> {
    let tokens = [
        cluster.token("h1", "server")?,
        cluster.token("h1", "server")?,
    ];
    refused(
        cluster.join("h2", &tokens[0], &["--replace=h1"]),
        "member h1 is running",
    )?;
    refused(cluster.join("h4", &tokens[0], &[]), "already used;")?;
    refusals::of_a_claimed_token(cluster, &tokens[0].parse()?)?;
    kill_after(cluster, "h2", &JOIN, &tokens[0], "added")?;
    // The store admits one learner at a time, so h3 has to wait for h2.
    std::thread::scope(|scope| {
        let third = scope.spawn(|| cluster.join("h3", &tokens[1], &[]));
        step(&cluster.join("h2", &tokens[0], &[])?);
        third.join().expect("no panic").map(|output| step(&output))
    })?;
    refused(cluster.join("h4", &tokens[0], &[]), "already used;")?;
    refused(
        cluster.corten("h2", &["member", "remove", "h3"]),
        "corten reset",
    )?;
    voters_are(cluster, "h3", &["h1", "h2", "h3"])?;
    let taints = kubectl(cluster, "get node h3 -o jsonpath={.spec.taints}")?;
    ensure!(taints.contains("control-plane"), "{taints}");
    Ok(())
}

fn run_web(cluster: &Cluster, node: &str) -> Result<()> {
    cluster.push(&image::web("1"), "web:1")?;
    let manifest = format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: web, labels: {{app: web}}}},
          spec: {{nodeSelector: {{kubernetes.io/hostname: {node}}}, containers: [{{name: web, image: 'registry.test/web:1'}}]}}}}
---
{{apiVersion: v1, kind: Service, metadata: {{name: web}}, spec: {{selector: {{app: web}}, ports: [{{port: 8080}}]}}}}"
    );
    eventually("the pod is created", || {
        cluster.apply(&format!("---\n{manifest}"))
    })?;
    // This one request tests three things: `kubectl exec` needs the node agent's serving certificate, and `wget` needs
    // cluster DNS and the Service proxy.
    kubectl(cluster, "exec web -- timeout 5 wget -qO- http://web:8080/").map(drop)
}

fn restart_units(cluster: &Cluster) -> Result<()> {
    step("a killed role is started again; a killed daemon's roles are adopted");
    let agent = || {
        cluster
            .lab()
            .role_pid("h5", Role::NodeAgent)?
            .context("no agent")
    };
    let daemon = || cluster.lab().daemon_pid("h5")?.context("no daemon");
    let first = agent()?;
    signal(cluster, "KILL", daemon()?)?;
    eventually("the daemon is back", || {
        cluster.corten("h5", &["host", "start"])?;
        cluster.corten("h5", &["host", "status"])
    })?;
    let before = daemon()?;
    cluster.corten("h5", &["host", "restart", "host"])?;
    ensure!(agent()? == first);
    signal(cluster, "KILL", first)?;
    eventually("the agent is back", || {
        ensure!(agent()? != first);
        cluster.corten("h5", &["host", "status"])
    })?;
    ensure!(daemon()? == before, "the daemon restarts in place");
    Ok(())
}

fn replace_the_first_server(cluster: &Cluster) -> Result<()> {
    step("h1 is lost, and h4 replaces it");
    cluster.lab().kill_host("h1", None)?;
    let token = eventually("a token", || cluster.token("h2", "server"))?;
    kill_after(
        cluster,
        "h4",
        &[&JOIN[..], &["--replace=h1"]].concat(),
        &token,
        "added",
    )?;
    step(&cluster.join("h4", &token, &["--replace=h1"])?);
    voters_are(cluster, "h4", &["h2", "h3", "h4"])?;
    let h4 = format!("--server=https://{}:6443", cluster.lab().plan().hosts[3].ip);
    ensure!(
        kubectl(
            cluster,
            &format!("{h4} get secret kept -o jsonpath={{.data.key}}")
        )? == "dmFsdWU="
    );
    ensure!(
        kubectl(cluster, "get nodes -o jsonpath={.items[*].metadata.name}")? == "h2 h3 h4 h5 h6"
    );
    kubectl(cluster, &format!("{h4} exec web -- true"))?;
    ensure!(
        kubectl(
            cluster,
            "get pod web -o jsonpath={.status.containerStatuses[0].restartCount}"
        )? == "0"
    );
    Ok(())
}

fn reset(cluster: &Cluster) -> Result<()> {
    ensure!(
        leftovers(cluster, "h5")?.len() == 6,
        "a running node has all kinds of state"
    );
    kill_after(cluster, "h5", &["reset"], "", "stopped")?;
    step(&cluster.corten("h5", &["reset"])?);
    let left = leftovers(cluster, "h5")?;
    ensure!(left.is_empty(), "{left:?}");
    step("the name is free again at once, for a token that is bound to it");
    refused(
        cluster.join("h5", &cluster.token("h2", "node")?, &[]),
        "--name h5",
    )?;
    cluster.join("h5", &cluster.token_for("h2", "h5")?, &[])?;

    cluster.lab().kill_host("h4", None)?;
    let removed = cluster.corten("h2", &["member", "remove", "h4"])?;
    ensure!(removed.contains("add a third"), "{removed}");
    kill_after(cluster, "h3", &["reset"], "", "left")?;
    step(&cluster.corten("h3", &["reset"])?);
    voters_are(cluster, "h2", &["h2"])?;
    ensure!(kubectl(cluster, "get nodes -o jsonpath={.items[*].metadata.name}")? == "h2 h5 h6");
    step(&cluster.corten("h2", &["reset", "--force"])?);
    let left = leftovers(cluster, "h2")?;
    ensure!(left.is_empty(), "{left:?}");
    Ok(())
}

/// Names the kinds of state that Corten has left behind on `host`.
fn leftovers(cluster: &Cluster, host: &str) -> Result<Vec<&'static str>> {
    let layout = cluster.layout(host)?;
    let run = layout.run_dir();
    let cgroup = layout.paths().cgroup_prefix();
    let finds = |script: &str| cluster.on(host, &["sh", "-c", script]).is_ok();
    let kinds = [
        (
            "files",
            [
                layout.pki_dir(),
                layout.host_file(),
                layout.data_dir().join("store"),
            ]
            .iter()
            .any(|path| path.exists()),
        ),
        ("listeners", finds("ss -Hltn | grep .")),
        (
            "containers",
            // Count only the processes in Corten's cgroups that have a command line. This skips zombies, which stay in
            // their cgroup until init reaps them.
            finds(&format!(
                "grep -ls {cgroup}/ /proc/[0-9]*/cgroup | sed s/cgroup/cmdline/ | xargs -r cat | grep -q ."
            )),
        ),
        (
            "mounts",
            finds(&format!("grep {} /proc/self/mounts", run.display())),
        ),
        ("rules", finds("nft list tables | grep .")),
        (
            "addresses",
            finds("(ip address; ip route) | grep -E '10\\.(244|96)\\.'"),
        ),
    ];
    Ok(kinds
        .into_iter()
        .filter_map(|(kind, found)| found.then_some(kind))
        .collect())
}

/// Starts a `corten` command on a host, and kills it as soon as it prints a line that contains `marker`.
fn kill_after(
    cluster: &Cluster,
    host: &str,
    args: &[&str],
    input: &str,
    marker: &str,
) -> Result<()> {
    let mut child = cluster
        .corten_command(host, args)?
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    child
        .stdin
        .take()
        .context("stdin")?
        .write_all(input.as_bytes())?;
    let mut lines = BufReader::new(child.stdout.take().context("stdout")?).lines();
    let found = lines.any(|line| line.is_ok_and(|line| line.contains(marker)));
    child.kill()?;
    child.wait()?;
    ensure!(found, "{args:?} on {host} never printed {marker:?}");
    Ok(())
}

fn voters_are(cluster: &Cluster, host: &str, expected: &[&str]) -> Result<()> {
    eventually("the member list", || {
        let table = cluster.corten(host, &["member", "list"])?;
        let rows = table.lines().filter(|line| line.contains("https://"));
        let names: Vec<&str> = rows.filter_map(|row| row.split(' ').next()).collect();
        ensure!(names == expected && !table.contains("learner"), "{table}");
        Ok(())
    })
}

fn refused(outcome: Result<String>, reason: &str) -> Result<()> {
    ensure!(
        outcome
            .as_ref()
            .is_err_and(|error| error.to_string().contains(reason)),
        "expected {reason:?}: {outcome:?}"
    );
    Ok(())
}

fn signal(cluster: &Cluster, name: &str, pid: i32) -> Result<()> {
    cluster
        .on("h1", &["sh", "-c", &format!("kill -{name} {pid}")])
        .map(drop)
}

/// Replaces the content of an existing file. With `fs.protected_regular=2`, even root cannot use `fs::write` on the API
/// server's `encryption.key`, because that opens it with `O_CREAT` in a sticky directory.
fn overwrite(path: &std::path::Path, bytes: &[u8]) -> Result<()> {
    let mut options = std::fs::File::options();
    let mut file = options.write(true).truncate(true).open(path)?;
    Ok(std::io::Write::write_all(&mut file, bytes)?)
}

/// Runs kubectl and retries until it succeeds, because the API's virtual IP may be moving to another server.
fn kubectl(cluster: &Cluster, line: &str) -> Result<String> {
    let args: Vec<&str> = ["--request-timeout=10s"]
        .into_iter()
        .chain(line.split(' '))
        .collect();
    eventually(line, || cluster.kubectl(&args))
}

fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    until(what, LIMIT, || {
        attempt().map_err(|error| format!("{error:#}"))
    })
}
