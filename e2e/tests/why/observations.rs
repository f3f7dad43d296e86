//! What nodes observe at run time: who may read it, whose it is, and a connection followed across two nodes.

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::step;
use serde_json::Value;

use super::{Shell, start, until_cause};

const OBSERVED: &str = "/apis/observations.corten.dev/v1/namespaces/shop/pods";

/// A server on `h2`, and a client on `h1` that keeps looking up a name which is in one of its Secrets.
const SHOP: &str = r#"apiVersion: v1
kind: Secret
metadata: {name: peer}
stringData: {host: hidden-peer}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 5432, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeName: h1
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: corten/demo:1
    command: [sh, -c, 'while sleep 1; do nslookup $PEER; nslookup db; done > /dev/null 2>&1']
    env: [{name: PEER, valueFrom: {secretKeyRef: {name: peer, key: host}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: db, labels: {app: db}}
spec:
  nodeName: h2
  containers: [{name: db, image: corten/demo:1, readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db-clients}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]
"#;

const NO_EXEC: &str = r#"apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-exec}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CONNECT], resources: [pods/exec]}]
  validations: [{expression: "false", message: nobody may exec here}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-exec}
spec: {policyName: no-exec, validationActions: [Deny]}
"#;

#[test]
#[ignore = "takes minutes: make e2e SUITE=why"]
fn observations_keep_to_rights_and_a_connection_is_followed_to_its_end() -> Result<()> {
    let cluster = start("whyobs")?;
    let shop = Shell::new(&cluster, "shop")?;
    shop.apply(SHOP)?;
    shop.run("kubectl wait --for=condition=Ready pod --all --timeout=120s")?;
    names(&shop)?;
    connection(&shop)?;
    rights(&shop)?;

    step("a proxy that is down is named, and the node agent's own observations remain");
    cluster.lab().stop_host("h2", Some(Role::Proxy))?;
    let text = shop.until("corten why service/db", |_, text| {
        text.contains("could not check")
    })?;
    ensure!(
        text.contains("on h2: it has a proxy that does not answer"),
        "{text}"
    );
    shop.expect(
        &format!("kubectl get --raw {OBSERVED}/db"),
        0,
        &["[::]:8080"],
    )?;
    Ok(())
}

/// The names that the pod `web` has failed to resolve, according to its node.
fn failed_names(shell: &Shell<'_>) -> Result<Vec<String>> {
    let observed: Value =
        serde_json::from_str(&shell.run(&format!("kubectl get --raw {OBSERVED}/web"))?)?;
    let lookups = observed["pods"][0]["lookups"]
        .as_array()
        .into_iter()
        .flatten();
    Ok(lookups
        .filter_map(|it| Some(it["name"].as_str()?.to_owned()))
        .collect())
}

fn names(shell: &Shell<'_>) -> Result<()> {
    step("a name from a Secret is not printed, and a name that resolves is no failure");
    until_cause(shell, "pod/web", "UnknownHostName")?;
    let text = shell.expect(
        "corten why pod/web; corten why pod/web -o json",
        1,
        &["from one of its Secrets"],
    )?;
    ensure!(!text.contains("hidden-peer"), "{text}");

    step("the queries of corten why itself are not taken for the pod's");
    let parts = [
        "name        FAILS  seen",
        "has no Service dbb",
        "Did you mean db?",
    ];
    shell.expect("corten why dbb:5432 --from web", 1, &parts)?;
    let names = failed_names(shell)?;
    ensure!(names == ["hidden-peer"], "{names:?}");
    Ok(())
}

fn connection(shell: &Shell<'_>) -> Result<()> {
    step("a connection that works is followed through every step");
    let ask = "corten why postgres://ann:hunter2@db/shop --from pod/web";
    let text = shell.until(ask, |code, _| code == 0)?;
    step(&text);
    let parts = [
        "name        ok     seen      db is db.shop.svc.cluster.local, ",
        "goes to port 8080 of 1 ready pod",
        "allowed by db-clients, ingress rule 1",
        "listener    ok     seen      pod/db listens on 0.0.0.0:8080",
        "connection  ok     seen",
    ];
    ensure!(!shell.expect(ask, 0, &parts)?.contains("hunter2"));

    step("a firewall that no object shows is found by the real connection");
    let on_h2 = |rules: &str| {
        shell
            .cluster
            .lab()
            .on_host("h2", "nft")?
            .arg(rules)
            .status()
            .map_err(anyhow::Error::from)
    };
    let chain = "chain forward { type filter hook forward priority -10; tcp dport 8080 drop; }";
    ensure!(on_h2(&format!("table inet blocker {{ {chain}; }}"))?.success());
    shell.expect(
        ask,
        1,
        &[
            "listener    ok",
            "connection  FAILS  seen",
            "gets no answer",
        ],
    )?;
    ensure!(on_h2("delete table inet blocker")?.success());
    Ok(())
}

fn rights(shell: &Shell<'_>) -> Result<()> {
    step("observations need the right to read logs, in that namespace");
    shell.run(
        "kubectl create role lister --verb=get,list --resource=pods
        kubectl create rolebinding lister --role=lister --user=lister
        kubectl create rolebinding viewer --clusterrole=view --user=viewer",
    )?;
    shell.until(
        &format!("kubectl --as viewer get --raw {OBSERVED}"),
        |code, text| code == 0 && text.contains("8080"),
    )?;
    let denied = ["Forbidden", "pods/log"];
    shell.expect(
        &format!("kubectl --as lister get --raw {OBSERVED}/db"),
        1,
        &denied,
    )?;
    shell.expect(
        "kubectl --as viewer get --raw /apis/observations.corten.dev/v1/pods",
        1,
        &denied,
    )?;
    let other =
        shell.run("kubectl get --raw /apis/observations.corten.dev/v1/namespaces/default/pods")?;
    ensure!(!other.contains("shop"), "{other}");

    step("a real connection needs the right to exec, and passes admission as an exec");
    let parts = [
        "name        ok     computed",
        "listener    ok     seen",
        "could not check: create pods/exec",
    ];
    let text = shell.expect("corten why db:5432 --from web --as viewer", 0, &parts)?;
    ensure!(!text.contains("has connected"), "{text}");
    shell.apply(NO_EXEC)?;
    let connect =
        format!("kubectl create --raw '{OBSERVED}/web/connection?host=db&port=5432' -f /dev/null");
    shell.until(&connect, |code, text| {
        code == 1 && text.contains("nobody may exec here")
    })?;
    Ok(())
}
