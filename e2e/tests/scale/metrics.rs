//! `kubectl top`, and scraping a node agent with a service account's token.

use anyhow::{Context, Result, ensure};
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use corten_e2e::machine::output;

use super::{busy, eventually, kubectl, shows};

pub(crate) fn run(cluster: &Cluster) -> Result<()> {
    cluster.apply(&busy("top").to_string())?;
    eventually("kubectl top shows a pod near its limit of 30m", || {
        let row = kubectl(cluster, "top pods -l app=top --no-headers")?;
        let cpu = row.split_whitespace().nth(1).context("no row")?;
        let millicores: u32 = cpu.trim_end_matches('m').parse()?;
        ensure!(
            row.lines().count() == 1 && (15..=45).contains(&millicores),
            "{row}"
        );
        Ok(())
    })?;
    step(&shows(cluster, "top node h1 --no-headers", "%")?);
    shows(cluster, "get podmetrics -l app=top", "WINDOW")?;
    let denied = cluster.kubectl_fails(&["top", "pods", "--as=viewer"], "")?;
    ensure!(denied.contains("forbidden"), "{denied}");
    kubectl(
        cluster,
        "create rolebinding viewer --clusterrole=view --user=viewer",
    )?;
    shows(
        cluster,
        "top pods -l app=top --containers --as=viewer",
        "main",
    )?;
    a_token_opens_what_its_role_allows(cluster)
}

fn a_token_opens_what_its_role_allows(cluster: &Cluster) -> Result<()> {
    kubectl(cluster, "create serviceaccount scraper")?;
    let token = kubectl(cluster, "create token scraper")?;
    let ca = cluster.layout("h1")?.pki_dir().join("node-ca.crt");
    let expect = |code: &str, token: &str, path: &str| {
        let mut curl = cluster.lab().beside("curl");
        curl.args([
            "-sS",
            "--noproxy",
            "*",
            "-m",
            "30",
            "-w",
            "%{http_code}",
            "--cacert",
        ])
        .arg(&ca);
        curl.args(["-H", &format!("Authorization: Bearer {}", token.trim())]);
        curl.arg(format!(
            "https://{}:10250{path}",
            cluster.lab().plan().hosts[0].ip
        ));
        let response = output(&mut curl)?;
        ensure!(response.trim_end().ends_with(code), "{path}: {response}");
        Ok(response)
    };
    expect("401", "", "/metrics")?;
    expect("401", "unknown", "/metrics")?;
    expect("403", &token, "/metrics")?;
    kubectl(
        cluster,
        "create clusterrolebinding scraper --clusterrole=system:monitoring --serviceaccount=default:scraper",
    )?;
    for (path, series) in [
        (
            "/metrics/resource",
            "container_cpu_usage_seconds_total{container=\"main\"",
        ),
        (
            "/metrics/cadvisor",
            "container_cpu_cfs_throttled_periods_total{container=\"main\"",
        ),
    ] {
        let page = eventually(path, || expect("200", &token, path))?;
        ensure!(page.contains(series), "{page}");
    }
    expect("403", &token, "/stats/summary")?;
    expect("403", &token, "/pods").map(drop)
}
