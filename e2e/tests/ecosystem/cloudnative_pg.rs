//! CloudNativePG runs Debian's PostgreSQL on volumes of the class `local`.

use anyhow::{Context, Result};
use corten_e2e::cluster::step;

use super::{Ecosystem, advice, contains};

const VERSION: &str = "1.30.2";
const PROGRAMS: &str = "bin/pg_ctl bin/pg_controldata bin/pg_basebackup bin/pg_rewind bin/pg_isready bin/pg_config lib/libpqwalreceiver.so";

#[test]
#[ignore = "make e2e SUITE=cloudnative_pg"]
fn a_replica_takes_over_with_the_rows_of_its_primary() {
    Ecosystem::test("cnpg", 1, fail_over);
}

fn fail_over(it: &Ecosystem) -> Result<()> {
    let image = install(it)?;
    step("a primary and its replica");
    let database = format!(
        "---
{{apiVersion: postgresql.cnpg.io/v1, kind: Cluster, metadata: {{name: db}},
 spec: {{instances: 2, imageName: '{image}', smartShutdownTimeout: 5, storage: {{size: 1Gi}}}}}}"
    );
    contains("created", || it.cluster.apply(&database))?;
    it.kubectl("wait cluster/db --for=jsonpath={.status.readyInstances}=2 --timeout=5m")?;
    let sql = |pod, statement| it.cluster.exec(pod, &["psql", "-Atc", statement]);
    sql("db-1", "create table t as select 41 as n")?;
    contains("41", || sql("db-2", "select n from t"))?;

    step("the primary's pod is deleted, and comes back as a replica");
    it.kubectl("delete pod db-1")?;
    it.shows(
        "get cluster db -o jsonpath={.status.currentPrimary}",
        "db-2",
    )?;
    contains("UPDATE 1", || sql("db-2", "update t set n = n + 1"))?;
    contains("42", || sql("db-1", "select n from t"))?;
    follow_advice(it)?;
    contains("42", || sql("db-1", "select n from t"))
}

/// Asks for more CPUs than a node has. The operator replaces the replica first, whose new pod stays Pending.
fn follow_advice(it: &Ecosystem) -> Result<()> {
    step("the advice for an operator's pod changes the operator's object");
    let shell = advice::shell(it)?;
    it.shows("get cluster db", "Cluster in healthy state")?;
    it.kubectl(
        r#"patch cluster db --type merge -p {"spec":{"resources":{"requests":{"cpu":"99"}}}}"#,
    )?;
    let manager = "edit cluster.postgresql.cnpg.io/db";
    let next = advice::next_step(&shell, "pod/db-1", "InsufficientResources", manager)?;
    let editor = r#"sed -i 's/cpu: \"99\"/cpu: 10m/'"#;
    shell.run(&format!(
        "KUBE_EDITOR=\"{editor}\" {}",
        advice::text(&next["command"])?
    ))?;
    it.shows(
        "get pod db-1 -o jsonpath={.spec.containers[0].resources}",
        "10m",
    )?;
    it.shows("get cluster db", "Cluster in healthy state")
}

/// Installs the CloudNativePG operator, and returns the name of the PostgreSQL image.
fn install(it: &Ecosystem) -> Result<String> {
    let mut operator = it.recipe("manager", "operator/manager_amd64");
    operator.links = vec![("manager".to_owned(), "operator/manager_amd64".to_owned())];
    it.cluster
        .lab()
        .add_registry("ghcr.io", &it.cluster.registry().url())?;
    it.cluster.push(
        &operator,
        &format!("cloudnative-pg/cloudnative-pg:{VERSION}"),
    )?;
    it.kubectl(&format!(
        "apply --server-side -f {}",
        it.path(&format!("cloudnative-pg/releases/cnpg-{VERSION}.yaml"))
    ))?;

    let mut postgres = crate::storage::database::image()?;
    let home = postgres.programs[0]
        .split_once("/bin/")
        .context("a program")?
        .0;
    postgres.programs.extend(
        PROGRAMS
            .split(' ')
            .map(|it| &*format!("{home}/{it}").leak()),
    );
    postgres.env = vec![format!("PATH={home}/bin:/bin")];
    postgres.users = vec![("postgres".to_owned(), 26)];
    let tag = format!(
        "postgresql:{}",
        home.rsplit('/').next().context("a version")?
    );
    it.cluster.push(&postgres, &tag)?;
    Ok(format!("registry.test/{tag}"))
}
