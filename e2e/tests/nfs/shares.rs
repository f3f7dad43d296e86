//! A server that runs: what pods can do with its shares, and what they are told when it refuses them.

use anyhow::{Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::wait::has;
use serde_json::json;

use super::{NAS, NAS_IPV6, Site, TIMEOUT, address_of, claim, eventually, pod, uses};

#[test]
#[ignore = "needs QEMU: make e2e SUITE=nfs"]
fn pods_share_an_export_and_each_refusal_is_named() -> Result<()> {
    let site = Site::start("nfs")?;
    let stages = [
        two_nodes_write_one_file,
        root_squash_and_fs_group,
        refusals_are_named,
        a_missing_client_is_named,
        an_export_goes_and_returns,
        no_reclaim_policy_deletes_files,
    ];
    // The test goes on after a stage has failed, because the virtual machines take minutes to start.
    let errors = stages.iter().filter_map(|stage| stage(&site).err());
    let failures = errors.inspect(|error| step(&format!("failed: {error:#}")));
    ensure!(failures.count() == 0, "a stage has failed");
    Ok(())
}

fn two_nodes_write_one_file(site: &Site) -> Result<()> {
    step("two nodes write one file, with versions 3 and 4");
    let cluster = &site.cluster;
    site.create(&claim("three", site.share("data"), &["nfsvers=3", "hard"]))?;
    let by_name = json!({"nfs": {"server": "nas.test", "path": "/srv/data"}});
    let by_ipv6 = json!({"nfs": {"server": NAS_IPV6, "path": "/srv/data", "readOnly": true}});
    let volumes = [uses("three"), by_name, by_ipv6];
    site.create(&[pod("a", "h2", &volumes), pod("b", "h3", &volumes)])?;
    cluster.ready(&["a", "b"], TIMEOUT)?;
    let mounts = cluster.shell("a", "grep nfs /proc/mounts; touch /2/x 2>&1 || true")?;
    step(&mounts);
    let ipv6 = format!("[{NAS_IPV6}]:/srv/data /2 nfs4 ro");
    let expected = [
        "vers=3",
        "nas.test:/srv/data /1 nfs4 rw",
        &ipv6,
        "Read-only",
    ];
    has(&mounts, &expected)?;

    // Without locks that hold between the nodes, one append would overwrite another.
    let append = "for i in $(seq 20); do for v in 0 1; do \
        flock /$v/lock$v sh -c \"echo $(hostname) $i >> /$v/file$v\" || exit; done; done";
    std::thread::scope(|scope| {
        let other = scope.spawn(|| cluster.shell("b", append));
        cluster.shell("a", append)?;
        other.join().expect("no panic")
    })?;
    let lines = site.sh(
        NAS,
        "for v in 0 1; do sort -u /srv/data/file$v | wc -l; done",
    )?;
    ensure!(lines == "40\n40\n", "the files have {lines:?} lines");

    let size = site.sh(NAS, "df --output=size -B1M /srv/data | tail -n 1")?;
    let size: u64 = size.trim().parse()?;
    eventually("the claim's size is in the metrics", || {
        let metrics = cluster.curl("h2", "http://127.0.0.1:10248/metrics")?;
        let series = r#"kubelet_volume_stats_capacity_bytes{namespace="default",persistentvolumeclaim="three"} "#;
        let bytes = metrics.lines().find_map(|line| line.strip_prefix(series));
        let mebibytes = bytes.unwrap_or("0").parse::<u64>()?.div_ceil(1 << 20);
        ensure!(mebibytes == size, "{mebibytes} MiB instead of {size}");
        Ok(())
    })
}

fn root_squash_and_fs_group(site: &Site) -> Result<()> {
    step("a subPath with root_squash, and fsGroup");
    let [mut member, mut stranger] = ["member", "stranger"]
        .map(|name| pod(name, "h3", &[site.share("team"), site.share("data")]));
    member["spec"]["securityContext"] = json!({"runAsUser": 1000, "fsGroup": 2000});
    for pod in [&mut member, &mut stranger] {
        pod["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = json!("a/b");
    }
    site.create(&[member, stranger])?;
    site.cluster.ready(&["member"], TIMEOUT)?;
    site.cluster.shell("member", "touch /0/file")?;
    let owners = site.sh(NAS, "stat -c %u:%g /srv/team/a/b/file /srv/data/kept")?;
    ensure!(owners == "1000:2000\n0:0\n", "{owners}");
    site.event("stranger", "root_squash")?;
    site.delete("pod/member pod/stranger")
}

fn refusals_are_named(site: &Site) -> Result<()> {
    step("refusals");
    let at = |server: &str| json!({"nfs": {"server": server, "path": "/srv/data"}});
    let no_server = address_of(&site.cluster, "h1")?;
    site.create(&claim("private", site.share("private"), &["nfsvers=3"]))?;
    site.create(&claim("option", site.share("data"), &["nonsense"]))?;
    let cases = [
        ("denied", uses("private"), "denies h2 access"),
        ("absent", site.share("absent"), "or does not export it"),
        ("unknown", at("unknown.test"), "cannot resolve the name"),
        ("closed", at(&no_server), "refuses connections from h2"),
        ("option", uses("option"), "is not valid"),
    ];
    let pods = cases
        .iter()
        .map(|(name, volume, _)| pod(name, "h2", std::slice::from_ref(volume)));
    site.create(&Vec::from_iter(pods))?;
    for (name, _, cause) in &cases {
        site.why(name, &[cause])?;
    }
    site.delete("pod/denied pod/absent pod/unknown pod/closed pod/option")
}

fn a_missing_client_is_named(site: &Site) -> Result<()> {
    step("a node without mount.nfs");
    site.sh("h3", "mv /usr/sbin/mount.nfs /root/")?;
    site.create(&[pod("flaky", "h3", &[site.share("flaky")])])?;
    site.why("flaky", &["h3 has no NFS client", "nfs-common"])?;
    has(
        &site.cluster.corten_fails("h3", &["check"])?,
        &["apt-get install nfs-common"],
    )?;
    site.sh("h3", "mv /root/mount.nfs /usr/sbin/")?;
    site.cluster.ready(&["flaky"], TIMEOUT)
}

fn an_export_goes_and_returns(site: &Site) -> Result<()> {
    step("an export goes away and returns, and then its directory is deleted");
    site.sh(NAS, "exportfs -u '*:/srv/flaky'")?;
    site.why("flaky", &["is no longer exported to h3"])?;
    site.sh(NAS, "exportfs -r")?;
    site.event("flaky", "work again")?;
    site.cluster.shell("flaky", "touch /0/file")?;
    site.sh(
        NAS,
        "rm -r /srv/flaky; mkdir /srv/flaky; exportfs -r; exportfs -f",
    )?;
    site.why("flaky", &["was deleted"])?;
    site.delete("pod/flaky")?;
    site.create(&[pod("flaky", "h3", &[site.share("flaky")])])?;
    site.cluster.ready(&["flaky"], TIMEOUT)?;
    site.cluster.shell("flaky", "touch /0/file").map(drop)
}

fn no_reclaim_policy_deletes_files(site: &Site) -> Result<()> {
    step("pods and claims are deleted");
    for (volume, policy) in [("private", "Delete"), ("option", "Recycle")] {
        let patch = json!({"spec": {"persistentVolumeReclaimPolicy": policy}}).to_string();
        site.cluster
            .kubectl(&["patch", "pv", volume, "-p", &patch])?;
    }
    site.delete("pods,pvc --all")?;
    site.event("private", "VolumeFailedDelete")?;
    site.event("option", "Recycle is not supported")?;
    site.cluster.shows(&["get", "pv", "three"], &["Released"])?;
    for worker in ["h2", "h3"] {
        site.sh(worker, "if grep /srv/ /proc/mounts; then exit 1; fi")?;
    }
    let files = site.sh(NAS, "cd /srv; cat data/kept; ls team/a/b/file data/file0")?;
    has(&files, &["precious"])
}
