//! KEDA with its operator, metrics server and webhooks, from its own manifests.

use anyhow::Result;
use corten_e2e::cluster::step;
use corten_e2e::image::web;

use super::{Ecosystem, contains};

const SCALED: &str = "apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: first}
spec:
  scaleTargetRef: {name: workers}
  pollingInterval: 2
  cooldownPeriod: 2
  triggers: [{type: kubernetes-workload, metadata: {podSelector: app=source, value: '1'}}]";

#[test]
#[ignore = "make e2e SUITE=keda"]
fn it_scales_from_zero_by_an_external_metric_and_back() {
    Ecosystem::test("keda", 1, scale);
}

fn scale(it: &Ecosystem) -> Result<()> {
    for (program, path, image) in [
        ("operator", "keda", "keda:1"),
        ("adapter", "keda-adapter", "keda-metrics-apiserver:1"),
        (
            "webhooks",
            "keda-admission-webhooks",
            "keda-admission-webhooks:1",
        ),
    ] {
        it.cluster.push(&it.recipe(program, path), image)?;
    }
    it.deploy(
        "",
        &it.kubectl(&format!("kustomize {}", it.path("keda/config/default")))?,
    )?;
    it.kubectl("-n keda wait deployment --all --for=condition=Available --timeout=5m")?;
    it.shows("get apiservice v1beta1.external.metrics.k8s.io", "True")?;
    it.cluster.push(&web("1"), "web:1")?;
    it.kubectl("create deployment workers --image=registry.test/web:1")?;
    it.cluster.apply(SCALED)?;
    it.shows("get deployment workers", " 0/0 ")?;

    step("KEDA starts one pod, and Corten's autoscaler the others");
    it.kubectl("create deployment source --image=registry.test/web:1 --replicas=3")?;
    it.shows("get deployment workers", " 3/3 ")?;
    contains("already managed", || {
        it.cluster.kubectl_fails(
            &["create", "--dry-run=server", "-f", "-"],
            &SCALED.replace("first", "second"),
        )
    })?;
    it.kubectl("delete deployment source")?;
    it.shows("get deployment workers", " 0/0 ")
}
