//! Tests `corten why` in the cases that the broken examples cannot show: a lost node, a user with few permissions,
//! hostile text, and bad input.

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::step;
use corten_e2e::wait::has;

use super::{ROOT, Shell, start, until_cause};

const DATABASE: &str = "apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers: [{name: db, image: corten/demo:1, volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}
";

/// The manifest of a pod that prints its password, and an escape sequence that would clear the terminal.
const LOUD: &str = r#"apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: correct-horse}
---
apiVersion: v1
kind: Pod
metadata: {name: loud}
spec:
  restartPolicy: Never
  containers:
  - name: loud
    image: corten/demo:1
    command: [sh, -c, 'printf "\033[2Jlogin with $PASSWORD failed\n"; exit 1']
    env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}]
"#;

#[test]
#[ignore = "takes minutes: make e2e SUITE=why"]
fn why_keeps_to_the_users_rights_and_follows_a_lost_node() -> Result<()> {
    let cluster = start("whylimit")?;
    let db = Shell::new(&cluster, "db")?;
    std::fs::write(db.dir.join("db.yaml"), DATABASE)?;
    db.run("kubectl cordon h1; kubectl apply -f db.yaml; kubectl rollout status statefulset/db; kubectl uncordon h1")?;
    cluster.lab().stop_host("h2", Some(Role::NodeAgent))?;

    let shop = Shell::new(&cluster, "shop")?;
    shop.until("kubectl get node h2", |_, text| text.contains("NotReady"))?;
    lost_node(&db)?;
    cluster.lab().start_host("h2", Some(Role::NodeAgent))?;
    db.run("kubectl rollout status statefulset/db")?;
    db.until("corten why -A", |code, _| code == 0)?;

    rights(&shop)?;
    same_answer_from_cortenctl(&shop)?;
    bad_input(&shop)
}

fn same_answer_from_cortenctl(shell: &Shell<'_>) -> Result<()> {
    step("cortenctl gives the same answer as corten, except for its own name in hints");
    // Retry the comparison until the two outputs match. They contain ages in seconds, so they can differ if the clock
    // ticks between the two commands.
    let script = "corten why pod/loud | sed 's/corten undo/cortenctl undo/' > expected
        cortenctl why pod/loud | diff expected -";
    shell.until(script, |code, _| code == 0)?;
    shell.expect("cortenctl why pod/loud", 1, &["exits with code 1"])?;
    Ok(())
}

fn lost_node(shell: &Shell<'_>) -> Result<()> {
    step("a lost node is the cause for its pods, their deletion, and their replacements");
    has(
        &until_cause(shell, "node/h2", "NodeSilent")?.to_string(),
        &["last renewed its Lease"],
    )?;
    until_cause(shell, "statefulset/db", "NodeSilent")?;
    let all = until_cause(shell, "-A", "NodeSilent")?;
    has(&all.to_string(), &["\"db-0\"", "StatefulSet"])?;
    shell.run("kubectl delete pod db-0 --wait=false")?;
    let stuck = until_cause(shell, "pod/db-0", "NodeLost")?;
    shell.run(
        stuck["cause"]["next"]["command"]
            .as_str()
            .unwrap_or("false"),
    )?;
    let pinned = until_cause(shell, "statefulset/db", "VolumeOnLostNode")?;
    ensure!(pinned["cause"]["object"]["name"] == "h2", "{pinned}");
    Ok(())
}

fn rights(shell: &Shell<'_>) -> Result<()> {
    step("no Secret's value and no control character is printed");
    std::fs::write(shell.dir.join("loud.yaml"), LOUD)?;
    shell.run(&format!(
        "kubectl apply -f loud.yaml -f {ROOT}/examples/broken/pending-cpu.yaml"
    ))?;
    until_cause(shell, "pod/loud", "ExitCode")?;
    has(
        &shell.output("corten why pod/loud")?.1,
        &[r"| \u001b[2Jlogin with [secret] failed"],
    )?;

    step("what a user may not read is named, and the scheduler's verdict needs no right to nodes");
    shell.run("kubectl create rolebinding viewer --clusterrole=view --user=viewer")?;
    let text = shell.until("corten why --as viewer", |code, text| {
        code == 1 && text.contains("comes closest")
    })?;
    step(&text);
    has(
        &text,
        &[
            "exits with code 1",
            "could not check: get secrets in namespace shop: forbidden",
            "kubectl --as=viewer -n shop set",
        ],
    )?;
    ensure!(
        !text.contains("login with") && !text.contains("correct-horse"),
        "{text}"
    );
    fails(
        shell,
        "--as viewer -n db pod/db-0",
        "cannot get pods in namespace db: forbidden",
    )?;
    fails(shell, "--as viewer -A", "cannot list pods: forbidden")?;
    let hidden = fails(
        shell,
        "--as viewer pod/db-0",
        "does not exist in namespace shop",
    )?;
    ensure!(!hidden.contains("namespace db"), "{hidden}");
    Ok(())
}

fn bad_input(shell: &Shell<'_>) -> Result<()> {
    step("an unknown object gets the nearest names");
    for (arguments, expected) in [
        (
            "deploy/wep",
            "deployment/wep does not exist in namespace shop. Did you mean web?",
        ),
        ("pod db-0", "There is one in namespace db."),
        ("deploymnet/web", "Did you mean deployment?"),
        (
            "-n shoop",
            "namespace/shoop does not exist. Did you mean shop?",
        ),
        ("wep", "is called wep in namespace shop. Did you mean web?"),
        ("pods", "write KIND/NAME"),
        ("pod/../secrets", "write KIND/NAME"),
        (
            "deployment/web --from loud",
            "--from works only with a Service",
        ),
        ("--context nowhere", "nowhere"),
        ("--kubeconfig /nonexistent", "/nonexistent"),
    ] {
        fails(shell, arguments, expected)?;
    }
    shell.expect("corten why web", 1, &["deployment/web: 0 of"])?;
    step("the environment's proxy is used unless NO_PROXY names the server");
    let proxied = "export https_proxy=http://127.0.0.1:9; unset no_proxy NO_PROXY;";
    has(
        &shell.output(&format!("{proxied} corten why node/h1"))?.1,
        &["no answer from https://"],
    )?;
    let server = shell.cluster.lab().plan().hosts[0].ip;
    shell
        .run(&format!("{proxied} NO_PROXY={server} corten why node/h1"))
        .map(drop)
}

/// Runs `corten why` with `arguments`, and expects exit code 2 and a message that contains `expected`. Returns the
/// output.
fn fails(shell: &Shell<'_>, arguments: &str, expected: &str) -> Result<String> {
    let (code, text) = shell.output(&format!("corten why {arguments}"))?;
    ensure!(
        code == 2 && text.contains(expected),
        "{arguments}: exit code {code}: {text}"
    );
    Ok(text)
}
