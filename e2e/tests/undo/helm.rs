//! One undo takes back an uninstall or an upgrade by the real Helm, or the deletion of a database's claim. The rows of
//! PostgreSQL are there afterwards, and Helm goes on working.

use anyhow::{Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::shell::{ROOT, Shell, start};

use crate::storage::database;

/// A script that prints what the release's objects hold.
const STATE: &str = "kubectl get deploy,sts,svc,cm,sa,rolebinding -o json |
        jq -cS '.items[] | [.kind, .metadata.name, .metadata.labels, .spec, .data, .subjects]'
    kubectl get clusterrole/store-web secret/login -o json | jq -cS '.items[] | [.rules, .data]'";
const ROLLED_OUT: &str = "kubectl rollout status deploy/web --timeout=200s; kubectl rollout status sts/db --timeout=200s";

#[test]
#[ignore = "takes minutes: make e2e SUITE=undo"]
fn one_undo_takes_back_an_operation_of_helm_4() -> Result<()> {
    run("undoh4", "helm-4")
}

#[test]
#[ignore = "needs Helm 3"]
fn one_undo_takes_back_an_operation_of_helm_3() -> Result<()> {
    run("undoh3", "helm-3")
}

/// The release `store` in the namespace `shop`.
struct Store<'a> {
    shell: Shell<'a>,
    /// The name of Helm's program.
    helm: &'a str,
}

fn run(name: &str, helm: &str) -> Result<()> {
    let cluster = start(name)?;
    cluster.push(&database::image()?, "postgres:1")?;
    let shell = Shell::new(&cluster, "shop")?;
    let store = Store { shell, helm };
    store.upgrade("--install")?;
    store.upgrade("--set greeting=moin")?;
    add_rows(&store.shell, "db-0")?;
    store.uninstall()?;
    store.bad_upgrade()?;
    store.failed_upgrade()?;
    store.deleted_claims()
}

/// Creates a table with two rows in the PostgreSQL of `pod`.
pub(crate) fn add_rows(shell: &Shell<'_>, pod: &str) -> Result<()> {
    let sql = "create table t (item text); insert into t values ('apples'), ('pears')";
    std::fs::write(shell.dir.join("rows.sql"), sql)?;
    let psql = "$BIN/psql -1 -v ON_ERROR_STOP=1 -h /tmp postgres";
    let script = format!("kubectl exec -i {pod} -- sh -c '{psql}' < rows.sql");
    shell.until(&script, |code, _| code == 0).map(drop)
}

/// Waits until the PostgreSQL of `pod` answers with the rows of [`add_rows`].
pub(crate) fn has_rows(shell: &Shell<'_>, pod: &str) -> Result<()> {
    let rows = shell.until(&query(pod), |_, text| text == "apples\npears\n");
    rows.map(drop)
}

fn query(pod: &str) -> String {
    format!(r#"kubectl exec {pod} -- sh -c '$BIN/psql -At -h /tmp postgres -c "table t"'"#)
}

impl Store<'_> {
    fn command(&self, flags: &str) -> String {
        let chart = format!("{ROOT}/e2e/tests/undo/chart");
        format!("{} upgrade store {chart} {flags}", self.helm)
    }

    fn upgrade(&self, flags: &str) -> Result<()> {
        let script = format!("{}; {ROLLED_OUT}", self.command(flags));
        self.shell.run(&script).map(drop)
    }

    /// Checks that the release is deployed in this revision, with the objects of `state` and with the rows.
    fn is_back(&self, revision: u32, state: &str) -> Result<()> {
        let status = format!("{} status store", self.helm);
        let revision = format!("REVISION: {revision}\n");
        self.shell
            .expect(&status, 0, &["STATUS: deployed", &revision])?;
        self.shell.run(ROLLED_OUT)?;
        let now = self.shell.run(STATE)?;
        ensure!(now == state, "before:\n{state}after:\n{now}");
        has_rows(&self.shell, "db-0")
    }

    fn uninstall(&self) -> Result<()> {
        step("an uninstall is one row, and one undo");
        let shell = &self.shell;
        let before = shell.run(STATE)?;
        shell.run(&format!("{} uninstall store", self.helm))?;
        shell.run("kubectl wait --for=delete pvc/data-db-0 --timeout=100s")?;
        for list in ["corten history", "corten history --deleted -A"] {
            let text = shell.expect(list, 0, &["release/store", "helm uninstall: deleted"])?;
            ensure!(!text.contains("sh.helm.release"), "{text}");
        }
        let plan = [
            "helm uninstall",
            "with the data of pv/",
            "create clusterrole/store-web",
        ];
        let text = shell.expect("corten undo --yes", 0, &plan)?;
        ensure!(!text.contains("its source will win"), "{text}");
        self.is_back(2, &before)?;
        let next = ["Nothing is left", "further back: corten undo --action"];
        shell.expect("corten undo release/store --yes", 1, &next)?;
        self.upgrade("--set greeting=servus --set image=docker.io/corten/demo:1")?;

        step("an undo that follows the uninstall at once is killed, and run again");
        let before = shell.run(STATE)?;
        shell.run(&format!(
            "{} uninstall store; corten undo release/store --yes &
            until kubectl get cm settings; do :; done; kill -9 $! || true; wait",
            self.helm
        ))?;
        shell.expect("corten undo release/store --yes", 0, &["Done."])?;
        self.is_back(3, &before)
    }

    fn bad_upgrade(&self) -> Result<()> {
        step("an upgrade with a slow hook changes, deletes and creates objects");
        let shell = &self.shell;
        let before = shell.run(STATE)?;
        let values = "image=corten/gone:1,greeting=bad,extra=second,debug=false,migrate=true";
        shell.run(&self.command(&format!("--set {values}")))?;
        let hint = ["`corten undo release/store -n shop` or `helm rollback`"];
        shell.expect("corten undo deploy/web --dry-run", 0, &hint)?;
        let plan = [
            "helm upgrade",
            "update deployment/web",
            "update configmap/settings",
            "create configmap/first",
            "delete configmap/second",
        ];
        shell.expect("corten undo release/store --yes", 0, &plan)?;
        self.is_back(3, &before)?;

        step("the next upgrade changes and removes the fields that the undo has written");
        self.upgrade("--set greeting=hej,debug=false")?;
        let text = shell.run("kubectl get deploy/web cm/settings -o yaml")?;
        ensure!(
            text.contains("GREETING: hej") && !text.contains("DEBUG"),
            "{text}"
        );
        Ok(())
    }

    fn failed_upgrade(&self) -> Result<()> {
        step("an upgrade fails after a wait, and the namespace returns to a time within it");
        let shell = &self.shell;
        let before = shell.run(STATE)?;
        let upgrade = self.command("--set image=corten/gone:1 --wait --timeout 10s");
        shell.run(&format!(
            "! {upgrade} &
            until kubectl get secret sh.helm.release.v1.store.v5; do :; done
            sleep 2; date -u +%FT%TZ > time; wait $!; kubectl delete service db"
        ))?;
        let plan = [
            "update deployment/web",
            "create service/db",
            "delete secret/sh.helm",
        ];
        shell.expect("corten undo --to-time $(cat time) --yes", 0, &plan)?;
        self.is_back(4, &before)?;
        let again = "corten undo --to-time $(cat time) --yes";
        shell.expect(again, 0, &["Nothing is left"])?;
        self.upgrade("--set greeting=ciao")
    }

    fn deleted_claims(&self) -> Result<()> {
        step("the claims are deleted while the database runs");
        let shell = &self.shell;
        let before = shell.run(STATE)?;
        shell.run("kubectl delete pvc --all --wait=false")?;
        let plan = ["stop pod/db-0", "with the data of pv/", "start the pods"];
        shell.expect("corten undo --yes", 0, &plan)?;
        self.is_back(5, &before)?;
        let volumes = "kubectl get pv -o custom-columns=:status.phase,:spec.persistentVolumeReclaimPolicy --no-headers | sort | xargs";
        ensure!(
            shell.run(volumes)? == "Bound Delete\n",
            "there was no empty volume"
        );

        step("the database has restarted on an empty volume");
        shell.run("kubectl delete pvc --all --wait=false; kubectl delete pod db-0")?;
        shell.until(&query("db-0"), |_, text| {
            text.contains(r#""t" does not exist"#)
        })?;
        let listed = ["its name was used again", "data kept for 23h"];
        shell.expect("corten history --deleted", 0, &listed)?;
        let plan = [
            "delete the present persistentvolumeclaim/data-db-0",
            "in the trash",
        ];
        shell.expect("corten undo --yes", 0, &plan)?;
        self.is_back(5, &before)?;
        shell.until(volumes, |_, text| text == "Bound Delete Released Delete\n")?;
        self.upgrade("--set greeting=bye")?;
        has_rows(shell, "db-0")
    }
}
