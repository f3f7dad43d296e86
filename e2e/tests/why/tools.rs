//! Tests `corten why` on what tools add to a cluster: Helm releases, custom objects, webhooks and roles.

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::wait::has;
use serde_json::Value;

use super::{Shell, start, until_cause};

const DEPLOYMENT: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: '{{ .Values.image }}', imagePullPolicy: IfNotPresent}]
";

const DEFINITION: &str = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: databases.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: databases, kind: Database}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
";

const DATABASE: &str = "{apiVersion: example.com/v1, kind: Database, metadata: {name: orders}, spec: {secretRef: {name: login}}}";

const WEBHOOK: &str = "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: ingress-admission}
webhooks:
- name: validate.ingress.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: gone, name: admission}}
  rules: [{apiGroups: [networking.k8s.io], apiVersions: [v1], operations: [CREATE], resources: [ingresses]}]
";

#[test]
#[ignore = "takes minutes: make e2e SUITE=why"]
fn advice_suits_the_tool_that_manages_an_object() -> Result<()> {
    let cluster = start("whytools")?;
    // An object counts as unattended only after a while, so it is created first.
    let data = Shell::new(&cluster, "data")?;
    data.apply(DEFINITION)?;
    data.run("kubectl wait crd/databases.example.com --for condition=Established")?;
    data.apply(DATABASE)?;
    let shop = Shell::new(&cluster, "shop")?;
    helm(&shop)?;
    refused_replacement(&shop)?;
    applier_and_undo(&Shell::new(&cluster, "applied")?)?;
    webhook(&shop)?;
    custom_objects(&data)
}

/// Runs the command that `finding` suggests, with `values` in place of its placeholders.
fn follow(shell: &Shell<'_>, finding: &Value, values: &[(&str, &str)]) -> Result<()> {
    let command = finding["cause"]["next"]["command"]
        .as_str()
        .context("no command")?;
    let filled = values.iter().fold(command.to_owned(), |text, (from, to)| {
        text.replace(from, to)
    });
    shell.run(&filled).map(drop)
}

fn helm(shell: &Shell<'_>) -> Result<()> {
    step("a fix for an object of Helm goes through Helm, and the next upgrade works");
    std::fs::create_dir_all(shell.dir.join("chart/templates"))?;
    std::fs::write(
        shell.dir.join("chart/Chart.yaml"),
        "{apiVersion: v2, name: web, version: 1.0.0}",
    )?;
    std::fs::write(shell.dir.join("chart/templates/web.yaml"), DEPLOYMENT)?;
    shell.run("helm-4 install store ./chart --set image=corten/demo:1 --wait")?;
    shell.run("helm-4 upgrade store ./chart --set image=corten/Demo:1")?;
    let finding = until_cause(shell, "release/store", "InvalidImageName")?;
    step(&shell.expect(
        "corten why",
        1,
        &[
            "belongs to the Helm release store",
            "helm -n shop rollback store 1",
        ],
    )?);
    follow(
        shell,
        &finding,
        &[
            ("<CHART>", "./chart"),
            ("<KEY>=<VALUE>", "image=corten/demo:1"),
        ],
    )?;
    let upgrade = "helm-4 upgrade store ./chart --set image=docker.io/corten/demo:1";
    shell.run(&format!("{upgrade} --wait"))?;

    step("the rollback that the change's line offers works too");
    shell.run("helm-4 upgrade store ./chart --set image=corten/Demo:1")?;
    take_back(shell, "deployment/web", "")?;
    shell.run(&format!("{upgrade} --wait"))?;

    step("a Helm that was killed leaves a release that the suggested rollback frees");
    shell.run(
        "helm-4 upgrade store ./chart --set image=corten/Demo:1 --wait & pid=$!
         until kubectl get deployment web -o yaml | grep -q corten/Demo; do sleep 0.2; done; kill -9 $pid",
    )?;
    shell.expect(upgrade, 1, &["another operation"])?;
    let answer: Value =
        serde_json::from_str(&shell.expect("corten why release/store -o json", 1, &[])?)?;
    let mut findings = answer["findings"].as_array().into_iter().flatten();
    let pending = findings.find(|it| it["cause"]["reason"] == "ReleasePending");
    follow(shell, pending.with_context(|| answer.to_string())?, &[])?;
    shell.run(&format!("{upgrade} --wait"))?;
    shell.until("corten why", |code, text| {
        code == 0 && text.contains("1 Helm release")
    })?;
    shell
        .expect("corten why release/stor", 2, &["Did you mean store?"])
        .map(drop)
}

/// Runs the command that takes back the change which has given `deployment` an invalid image, with `flags` added.
fn take_back(shell: &Shell<'_>, deployment: &str, flags: &str) -> Result<String> {
    let finding = until_cause(shell, deployment, "InvalidImageName")?;
    let command = finding["change"]["command"].as_str();
    let command = command.with_context(|| finding.to_string())?;
    shell.run(&format!("{command} {flags}"))?;
    shell.run(&format!(
        "kubectl rollout status {deployment} --timeout 200s"
    ))?;
    Ok(command.to_owned())
}

fn applier_and_undo(shell: &Shell<'_>) -> Result<()> {
    step(
        "the fix for an object of server-side apply works, and so does the next apply with the same change",
    );
    let apply = |image: &str| {
        std::fs::write(
            shell.dir.join("web.yaml"),
            DEPLOYMENT.replace("{{ .Values.image }}", image),
        )?;
        shell.run("kubectl apply --server-side --field-manager pipeline -f web.yaml")
    };
    apply("corten/Demo:1")?;
    let finding = until_cause(shell, "deployment/web", "InvalidImageName")?;
    has(
        &finding.to_string(),
        &["belongs to the field manager pipeline"],
    )?;
    follow(shell, &finding, &[("<IMAGE>", "corten/demo:1")])?;
    shell.run("kubectl rollout status deployment/web --timeout 200s")?;
    apply("corten/demo:1")?;

    step("the offered undo takes back the change that is to blame, and not a later one");
    shell.run("sleep 7; kubectl set image deployment/web web=corten/Demo:2")?;
    take_back(shell, "deployment/web", "--yes")?;
    shell.run("sleep 7; kubectl set image deployment/web web=corten/Demo:3")?;
    shell.run("sleep 7; kubectl scale deployment/web --replicas 2")?;
    has(&take_back(shell, "deployment/web", "--yes")?, &["--change"])?;
    shell
        .expect("kubectl get deployment web", 0, &["2/2"])
        .map(drop)
}

fn refused_replacement(shell: &Shell<'_>) -> Result<()> {
    step("no restart is suggested while admission would refuse the new pods");
    shell.run(
        "kubectl create configmap settings --from-literal COLOR=red
         kubectl create deployment api --image corten/demo:1 --replicas 0
         kubectl set env deployment/api --from configmap/settings
         kubectl scale deployment/api --replicas 1; kubectl rollout status deployment/api; sleep 2
         kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted
         kubectl patch configmap settings -p '{\"data\": {\"COLOR\": \"blue\"}}'",
    )?;
    let finding = until_cause(shell, "deployment/api", "StaleConfiguration")?;
    has(
        &finding.to_string(),
        &["New pods would be refused", "Pod Security"],
    )?;
    ensure!(
        !finding.to_string().contains("rollout restart"),
        "{finding}"
    );
    follow(shell, &finding, &[])?;
    shell.until("kubectl exec deployment/api -- env", |_, text| {
        text.contains("COLOR=blue")
    })?;

    step("an annotation silences one reason on one object");
    shell.run("kubectl create service clusterip replicas --tcp 80; kubectl create service clusterip other --tcp 80")?;
    shell.run("kubectl annotate service replicas corten.dev/why-ignore=SelectorMatchesNothing")?;
    shell.run("kubectl annotate service other corten.dev/why-ignore=WrongTargetPort")?;
    shell.expect(
        "corten why",
        1,
        &["service/other: has no pods", "silenced: service/replicas"],
    )?;
    shell.expect("corten why service/replicas", 0, &["silenced: no pod"])?;
    shell.run("kubectl delete service other").map(drop)
}

fn webhook(shell: &Shell<'_>) -> Result<()> {
    step("a webhook without a server is found before any object shows it");
    let create = "kubectl create ingress web --rule 'web.test/=web:80' --dry-run=server";
    shell.apply(WEBHOOK)?;
    shell.until(create, |code, _| code != 0)?;
    until_cause(
        shell,
        "validatingwebhookconfiguration/ingress-admission",
        "WebhookUnreachable",
    )?;
    let finding = until_cause(shell, "", "WebhookUnreachable")?;
    follow(shell, &finding, &[])?;
    shell.until(create, |code, _| code == 0).map(drop)
}

fn custom_objects(shell: &Shell<'_>) -> Result<()> {
    step("an object without a status leads to its operator");
    follow(shell, &until_cause(shell, "", "OperatorAbsent")?, &[])?;
    shell.run(
        "kubectl create serviceaccount operator
         kubectl create clusterrole operator --verb watch --resource databases.example.com
         kubectl create clusterrolebinding operator --clusterrole operator --serviceaccount data:operator
         kubectl create deployment operator --image corten/demo:1 --replicas 0
         kubectl set serviceaccount deployment/operator operator",
    )?;
    follow(
        shell,
        &until_cause(shell, "database/orders", "ScaledToZero")?,
        &[],
    )?;
    shell.until("corten why database/orders", |code, text| {
        code == 0 && text.contains("no rules for the kind Database")
    })?;

    step(
        "a condition that is false is a problem of the namespace, and leads to the object that it names",
    );
    let report = |message: &str| {
        let condition = serde_json::json!({"type": "Ready", "status": "False", "reason": "Failed", "message": message});
        shell.run(&format!("kubectl patch database orders --subresource status --type merge -p '{{\"status\": {{\"conditions\": [{condition}]}}}}'"))
    };
    report("the disk is too small")?;
    follow(shell, &until_cause(shell, "", "ConditionFalse")?, &[])?;
    report("cannot read login")?;
    until_cause(shell, "-A", "MissingReference").map(drop)
}
