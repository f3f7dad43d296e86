//! A release that is staged on one server reaches the other hosts.

use std::fs;

use anyhow::{Result, ensure};
use corten::host::config::Installation;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::wait::eventually;

use super::releases::{self, Release};
use super::{HOSTS, QUICK, contains, install_servers, status, wait_for_status};

#[test]
#[ignore = "takes minutes: make e2e SUITE=upgrade"]
fn a_release_on_one_server_reaches_all_hosts_though_a_copy_is_refused_and_one_is_killed() {
    let cluster = Cluster::bare("upgcopy", 3).expect("hosts");
    hand_over(&cluster).unwrap_or_else(|error| panic!("{error:#}\n{}", status(&cluster)));
}

fn hand_over(cluster: &Cluster) -> Result<()> {
    let hosts = &HOSTS[..3];
    let (_, new) = install_servers(cluster, hosts, 2, true)?;
    new.stage_signed_script(cluster, "h2")?;
    only_hosts_are_served(cluster, &new)?;

    step("two hosts do not trust the key");
    for host in ["h1", "h3"] {
        fs::write(cluster.layout(host)?.release_keys_file(), "")?;
    }
    let said = cluster.corten_fails("h2", &["upgrade", &new.version, "--ready-timeout=5s"])?;
    for part in ["RolledBack", "did not reach h", "add its public key"] {
        contains(&said, part)?;
    }
    releases::trust_new_key(cluster, hosts)?;

    step("the worker's daemon is killed during its copy");
    let layout = cluster.layout("h3")?;
    let partial = layout.releases_dir().join(".incoming/share/large");
    // This firewall rule lets the first 6 MB of the release download through and drops the rest, so that the download
    // stalls partway.
    let stall = "add table inet stall; add chain inet stall in { type filter hook input priority 0; }; \
                 add rule inet stall in tcp sport 10265 quota over 6 mbytes drop";
    cluster.on("h3", &["nft", stall])?;
    let upgrade = [&["upgrade", &new.version], &QUICK[..]].concat();
    cluster.corten("h2", &[&upgrade[..], &["--no-wait"]].concat())?;
    eventually("a part has arrived", || {
        ensure!(partial.metadata()?.len() > 0, "it is empty");
        Ok(())
    })?;
    wait_for_status(cluster, "is being copied to h3")?;
    let witness = fs::File::open(&partial)?;
    releases::kill_daemon(cluster, "h3")?;
    cluster.on("h3", &["nft", "delete table inet stall"])?;
    cluster.lab().start_host("h3", None)?;
    contains(&cluster.corten("h2", &upgrade)?, "Soaking")?;
    let whole = layout.release_dir(&new.version).join("share/large");
    ensure!(
        witness.metadata()?.len() == whole.metadata()?.len(),
        "the copy began again"
    );
    for host in hosts {
        let verified = cluster.corten(host, &["release", "verify", &new.version])?;
        contains(&verified, "signed  by")?;
    }
    new.runs_on(cluster, hosts, 2)
}

fn only_hosts_are_served(cluster: &Cluster, new: &Release) -> Result<()> {
    let server = Installation::load(&cluster.layout("h2")?)?;
    let url = format!(
        "https://{}:10265/releases/{}/SHA256SUMS",
        server.host.ip, new.version
    );
    let pki = server.layout.pki_dir();
    let get = |certificate: &str| {
        let script = format!(
            "cd {}; curl -fsS --cacert ca.crt {certificate} {url}",
            pki.display()
        );
        cluster.on("h3", &["sh", "-c", &script])
    };
    eventually("a node is served", || {
        contains(&get("--cert node-client.pem")?, "bin/corten")
    })?;
    for certificate in ["", "--cert monitoring.pem"] {
        ensure!(get(certificate).is_err(), "served with {certificate:?}");
    }
    Ok(())
}
