//! The unmodified cloud controller manager of AWS, against moto, an emulator of AWS's API. Both run beside the lab.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use corten_e2e::background::Background;
use corten_e2e::cluster::{Cluster, step, tool};
use corten_e2e::wait::{eventually, has};
use serde_json::Value;

use super::{initialized, ip, probe, shows};

const ACCOUNT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tools/cloud-provider-aws/account.py"
);

const SERVICE: &str = "apiVersion: v1
kind: Service
metadata: {name: web, annotations: {service.beta.kubernetes.io/aws-load-balancer-type: nlb}}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]}";

#[test]
#[ignore = "make e2e SUITE=clouds"]
fn the_controller_of_aws_initializes_balances_and_deletes_nodes() -> Result<()> {
    let cluster = Cluster::bare("aws", 3)?;
    let mut moto = with_aws(&cluster, "moto/bin/moto_server")?;
    // The lab's registry has moto's default port.
    moto.arg("--port=5555");
    let _moto = Background::spawn(moto, cluster.dir().join("moto.log"))?;
    // AWS reserves the first addresses of a subnet. The subnet is a /16, so those are not the hosts'.
    let [first, second, third] = ["h1", "h2", "h3"].map(|host| ip(&cluster, host));
    let created = eventually("moto", || {
        account(&cluster, &["create", &first, &second, &third])
    })?;
    let created: Value = serde_json::from_str(&created)?;
    let of = |index: usize, field: &str| {
        created["instances"][index][field]
            .as_str()
            .context("an instance")
    };
    let provider_id = |index| anyhow::Ok(format!("aws:///eu-west-1a/{}", of(index, "id")?));

    step("the server is named by its instance, and the workers by their private DNS names");
    let names = [of(0, "id")?, of(1, "name")?, of(2, "name")?];
    let flags = [
        "--cloud-provider=external",
        "--name",
        names[0],
        "--provider-id",
        &provider_id(0)?,
    ];
    cluster.init("h1", &flags)?;
    let token = cluster.token("h1", "node")?;
    cluster.join(
        "h2",
        &token,
        &["--name", names[1], "--provider-id", &provider_id(1)?],
    )?;
    cluster.join("h3", &token, &["--name", names[2]])?;
    let _controller = start_controller(&cluster, &created)?;
    for (index, name) in names.into_iter().enumerate() {
        let node = initialized(&cluster, name)?;
        ensure!(node["spec"]["providerID"] == provider_id(index)?, "{node}");
        has(
            &node["metadata"]["labels"].to_string(),
            &["m5.large", "eu-west-1a"],
        )?;
        shows(&cluster, name, "/status/addresses", "InternalDNS")?;
    }
    let stats = format!("/api/v1/nodes/{}/proxy/stats/summary", names[0]);
    cluster.shows(&["get", "--raw", &stats], &["nodeName"])?;

    step("a Service gets a network load balancer, whose health check the nodes pass");
    cluster.apply(SERVICE)?;
    cluster.shows(&["get", "service", "web"], &["elb.amazonaws.com"])?;
    let group: Value = serde_json::from_str(&account(&cluster, &["targets"])?)?;
    let targets = group["TargetHealthDescriptions"].to_string();
    has(&targets, &[of(1, "id")?, of(2, "id")?])?;
    let check = ["HealthCheckPort", "HealthCheckPath"].map(|field| group[field].as_str());
    let check: Option<String> = check.into_iter().collect();
    probe(&cluster, "h2", &check.context(group.to_string())?, 200)?;

    step("the Node of a terminated instance is deleted");
    cluster.lab().kill_host("h3", None)?;
    account(&cluster, &["terminate", of(2, "id")?])?;
    let node = format!("node/{}", names[2]);
    cluster.kubectl(&["wait", "--for=delete", &node, "--timeout=150s"])?;
    Ok(())
}

fn start_controller(cluster: &Cluster, created: &Value) -> Result<Background> {
    let config = cluster.dir().join("cloud.conf");
    std::fs::write(&config, created["config"].as_str().context("a config")?)?;
    let mut command = with_aws(cluster, "aws-cloud-controller-manager")?;
    command
        .args([
            "--cloud-provider=aws",
            "--configure-cloud-routes=false",
            "--secure-port=0",
            "-v=2",
        ])
        .arg(format!("--cloud-config={}", config.display()))
        .arg(format!(
            "--kubeconfig={}",
            cluster.lab().kubeconfig().display()
        ));
    Background::spawn(
        command,
        cluster.layout("h1")?.root.join("var/log/corten/aws.log"),
    )
}

/// A command that runs the tool `program` beside the lab's hosts, and takes moto there for AWS.
fn with_aws(cluster: &Cluster, program: &str) -> Result<Command> {
    let mut command = cluster.lab().beside(&tool(program)?.to_string_lossy());
    command.envs([
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:5555"),
        ("AWS_DEFAULT_REGION", "eu-west-1"),
        ("AWS_ACCESS_KEY_ID", "test"),
        ("AWS_SECRET_ACCESS_KEY", "test"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("no_proxy", "*"),
        ("NO_PROXY", "*"),
    ]);
    Ok(command)
}

fn account(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let output = with_aws(cluster, "moto/bin/python")?
        .arg(ACCOUNT)
        .args(args)
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}
