//! Tests a Helm release of Corten's chart from installation to removal. The store is on emptyDir, so each rollout also
//! replaces every store member.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::wait::{self, has};

use super::release::{Release, eventually};

#[test]
#[ignore = "a second lab doubles the time on two cores: make e2e SUITE=chart"]
fn data_and_containers_survive_upgrade_and_rollback_with_helm_3() {
    Release::test("chart3", "helm-3", lifecycle);
}

#[test]
#[ignore = "packs and unpacks an image of the debug build: make e2e SUITE=chart"]
fn data_and_containers_survive_upgrade_and_rollback_with_helm_4() {
    Release::test("chart4", "helm-4", lifecycle);
}

#[test]
#[ignore = "another lab: make e2e SUITE=chart"]
fn with_claims_and_a_load_balancer_the_cluster_survives_a_reinstallation() {
    Release::test("chartlb", "helm-4", |release| {
        let [a, b, c] = release.cluster.lab().plan().subnet;
        let pool = format!("--from-literal=default={a}.{b}.{c}.200-{a}.{b}.{c}.200");
        release.cluster.kubectl(&[
            "-n",
            "kube-system",
            "create",
            "configmap",
            "load-balancer-pools",
            &pool,
        ])?;
        let defaults = "--set address=,service.type=LoadBalancer,store.persistence.type=claim,store.persistence.size=2Gi";
        release.install(defaults)?;
        eventually("ok", || {
            release.fetch_kubeconfig()?;
            release.hosted("get --raw /readyz")
        })?;
        release.join_and_deploy()?;
        release.helm("test", "")?;
        release.uninstall("secret/a-pki secret/a-state")?;
        release.install(defaults)?;
        release.scale_web(2)
    });
}

#[test]
#[ignore = "another lab: make e2e SUITE=chart"]
fn logs_exec_webhooks_and_aggregated_apis_reach_a_node_that_takes_no_connections() {
    Release::test("chartnat", "helm-4", |release| {
        release.cluster.on("h2", &["nft", crate::nat::FIREWALL])?;
        release.install("")?;
        release.join_and_deploy()?;
        let manifest = crate::admission::extensions(&release.cluster)?;
        std::fs::write(release.cluster.dir().join("tea.json"), manifest)?;
        release.hosted("apply -f tea.json")?;
        let reaches_node = || {
            has(&release.hosted("logs deployment/web")?, &["serving 1"])?;
            has(
                &release.hosted("exec deployment/web -- echo hello")?,
                &["hello"],
            )?;
            has(&release.hosted("top node h2")?, &["Mi"])?;
            has(
                &release.hosted("get cups -o name")?,
                &["cup.tea.example.org/"],
            )?;
            let denied = release.hosted("create quota q --dry-run=server").err();
            has(&format!("{denied:?}"), &["denied the request: no tea"])
        };
        wait::eventually("the node is reached", reaches_node)?;

        step(
            "both API servers have a tunnel through the one address, also after they are replaced",
        );
        release.management("rollout restart deployment/a-apiserver")?;
        release.management("rollout status deployment/a-apiserver --timeout=300s")?;
        // The Service picks an API server at random, so eight rounds in a row all but certainly use both.
        wait::eventually("each API server reaches the node", || {
            (0..8).try_for_each(|_| reaches_node())
        })
    });
}

pub(super) fn lifecycle(release: &Release) -> Result<()> {
    release.management("label namespace team pod-security.kubernetes.io/enforce=restricted")?;
    release.install("")?;
    release.join_and_deploy()?;
    release.advertises_node_port()?;
    eventually("serving 1", || release.hosted("logs deployment/web"))?;
    release.helm("test", "")?;
    let containers =
        || release.hosted("get pods -o jsonpath={..state.running.startedAt}{..containerID}");
    let before = containers()?;

    let stop = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_until(release, &stop));
        let rolled = upgrade_and_roll_back(release);
        stop.store(true, Ordering::Relaxed);
        rolled.map(|()| writer.join().expect("the writer"))
    })?;
    eventually(&before, containers)?;
    let stored = release.hosted("get secrets -o name")?;
    ensure!(!acknowledged.is_empty(), "no write succeeded");
    for name in &acknowledged {
        ensure!(stored.contains(name), "{name} is lost");
    }
    release.scale_web(2)?;
    release.uninstall("secret/a-pki")
}

fn upgrade_and_roll_back(release: &Release) -> Result<()> {
    // This check does not poll, because Helm's `--wait` must already cover the store's rollout.
    let store_runs = |tag: &str| {
        let images = release.management(
            "get pods -l app.kubernetes.io/component=store -o jsonpath={..containers[0].image}",
        )?;
        ensure!(images.matches(tag).count() == 3, "{images}");
        Ok(())
    };
    release.upgrade("image.tag=next")?;
    store_runs("next")?;
    release.helm("rollback", "--wait")?;
    store_runs(env!("CARGO_PKG_VERSION"))
}

/// Creates about one Secret a second; returns the acknowledged names, each with a newline.
fn write_until(release: &Release, stop: &AtomicBool) -> Vec<String> {
    let mut acknowledged = Vec::new();
    let mut attempts = 0;
    while !stop.load(Ordering::Relaxed) {
        attempts += 1;
        match release.hosted(&format!(
            "create secret generic w{attempts} --from-literal=k=v -o name"
        )) {
            Ok(name) => acknowledged.push(name),
            Err(error) => step(&error.to_string()),
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    step(&format!(
        "{} of {attempts} writes acknowledged",
        acknowledged.len()
    ));
    acknowledged
}
