//! Tests an upgrade while root on a worker writes false upgrade reports with the node's own certificate.

use anyhow::{Context, Result, ensure};
use corten::host::config::Installation;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::wait::{eventually, has};
use serde_json::{Value, json};

use super::{HOSTS, QUICK, contains, install_servers, releases, status};

#[test]
#[ignore = "takes minutes: make e2e SUITE=upgrade"]
fn a_worker_that_lies_is_left_out_and_catches_up_later() {
    let cluster = Cluster::bare("upglie", 2).expect("hosts");
    lie(&cluster).unwrap_or_else(|error| panic!("{error:#}\n{}", status(&cluster)));
}

fn lie(cluster: &Cluster) -> Result<()> {
    let hosts = &HOSTS[..2];
    let (old, new) = install_servers(cluster, hosts, 1, true)?;
    new.install(cluster, hosts)?;
    releases::kill_daemon(cluster, "h2")?;
    let label = json!({"labels": {"node-role.kubernetes.io/control-plane": ""}});
    let refusal = patch_own_node(cluster, &label).err();
    contains(&refusal.context("it became a server")?.to_string(), "403")?;

    step("the worker claims a broken store member, and then that its step failed");
    let mut report = json!({
        "staged": [old.version, new.version], "unready": ["store"],
        "units": {"host": old.version, "store": "0.0.1"},
    });
    let publish = |report: &Value| {
        let annotations = json!({"corten.dev/host-report": report.to_string()});
        patch_own_node(cluster, &json!({"annotations": annotations}))
    };
    publish(&report)?;
    let upgrade = [&["upgrade", &new.version], &QUICK[..]].concat();
    cluster.corten("h1", &[&upgrade[..], &["--no-wait"]].concat())?;
    let id = eventually("the worker has a step", || {
        let get = [
            "get",
            "-n=kube-system",
            "cm/corten-upgrade",
            "-o=jsonpath={.data.status}",
        ];
        let status: Value = serde_json::from_str(&cluster.kubectl(&get)?)?;
        ensure!(status["step"]["hosts"] == json!(["h2"]), "{status}");
        Ok(status["step"]["id"].clone())
    })?;
    report["outcome"] = json!({"step": id, "error": "a false alarm"});
    publish(&report)?;
    add_latest_time(cluster)?;
    let said = cluster.corten("h1", &upgrade)?;
    has(&said, &["Soaking", "h2 is left out", "a false alarm"])?;
    contains(&cluster.corten("h1", &["upgrade", "finalize"])?, "Complete")?;
    new.runs_on(cluster, &hosts[..1], 1)?;

    step("the worker is repaired");
    let reset = r#"-p={"metadata":{"managedFields":[{}]}}"#;
    cluster.kubectl(&["patch", "node/h2", "--type=merge", reset])?;
    cluster.lab().start_host("h2", None)?;
    eventually("its own report is back", || {
        let row = format!("{0}|{0}|", old.version);
        let status = status(cluster);
        ensure!(
            super::with_bars(&status).contains(&row) && !status.contains("problem"),
            "{status}"
        );
        Ok(())
    })?;
    cluster.corten("h1", &upgrade)?;
    new.runs_on(cluster, hosts, 1)
}

/// Makes the worker write a `managedFields` time to its own Node that the API accepts but a `Timestamp` cannot hold.
/// Afterwards, the node itself cannot write its Node.
fn add_latest_time(cluster: &Cluster) -> Result<()> {
    let entry = json!({"manager": "late", "operation": "Update", "apiVersion": "v1", "time": "9999-12-31T23:59:59Z",
        "fieldsType": "FieldsV1", "fieldsV1": {"f:metadata": {"f:labels": {"f:kubernetes.io/os": {}}}}});
    contains(
        &patch_own_node(cluster, &json!({"managedFields": [entry]}))?,
        "9999-12-31",
    )
}

fn patch_own_node(cluster: &Cluster, metadata: &Value) -> Result<String> {
    let worker = Installation::load(&cluster.layout("h2")?)?;
    let script = format!(
        "cd {}; curl -fsS --cacert ca.crt --cert node-client.pem -X PATCH -H 'Content-Type: application/merge-patch+json' \
         -d '{}' {}/api/v1/nodes/h2",
        worker.layout.pki_dir().display(),
        json!({"metadata": metadata}),
        worker.servers()[0]
    );
    cluster.on("h2", &["sh", "-c", &script])
}
