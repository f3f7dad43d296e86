//! The cloud deletes the Node of a server. Upstream's cloud controller manager runs outside the cluster, over a fake cloud.

use anyhow::{Result, ensure};
use corten_e2e::background::Background;
use corten_e2e::cluster::{Cluster, step, tool};
use corten_e2e::wait::{eventually, has};

use super::fake::{Cloud, FLAGS};
use super::{initialized, ip, shows};

#[test]
#[ignore = "make e2e SUITE=clouds"]
fn a_server_stays_a_member_when_the_cloud_deletes_its_node() -> Result<()> {
    let cluster = Cluster::install("ccmsrv", 3, 0, &["--cloud-provider=external"])?;
    let cloud = Cloud::new(&cluster)?;
    let start = |host| cloud.start(host, &[("InternalIP", &ip(&cluster, host))]);
    ["h1", "h2", "h3"].into_iter().try_for_each(start)?;
    let mut command = cluster.lab().beside(&tool("fakecloud")?.to_string_lossy());
    command
        .args(FLAGS)
        .args([
            "--leader-elect=false",
            "--use-service-account-credentials=false",
            "--kubeconfig",
        ])
        .arg(cluster.lab().kubeconfig())
        .env("CLOUD_DIR", &cloud.dir)
        .env("no_proxy", "*");
    let _controller = Background::spawn(command, cluster.dir().join("controller.out"))?;
    initialized(&cluster, "h3")?;
    let lose = || {
        cluster.lab().kill_host("h3", None)?;
        cloud.delete("h3")?;
        cluster.kubectl(&["wait", "--for=delete", "node/h3", "--timeout=150s"])?;
        let status = cluster.corten("h1", &["status"])?;
        has(
            &status,
            &["3 members, 1 unreachable", "run `corten member remove h3`"],
        )
    };

    step("the cloud loses sight of a server, which then returns");
    lose()?;
    start("h3")?;
    cluster.lab().start_host("h3", None)?;
    ensure!(initialized(&cluster, "h3")?["spec"]["providerID"] == "fake://h3");
    shows(
        &cluster,
        "h3",
        "/metadata/labels",
        "node-role.kubernetes.io/control-plane",
    )?;
    eventually("the member answers", || {
        let members = cluster.corten("h1", &["member", "list"])?;
        ensure!(!members.contains("unreachable"), "{members}");
        Ok(())
    })?;

    step("the server is gone for good");
    lose()?;
    has(
        &cluster.corten("h1", &["member", "remove", "h3"])?,
        &["2 members"],
    )
}
