//! Tests that `corten undo` takes back whole commands of kubectl, creations, and all that happened since some time.
//! Also tests the restore of claims whose names are in use.

use anyhow::{Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::shell::{Shell, start};

use super::namespace::WIDGETS;
use super::objects::{DATA, STATEFUL_SET, WEB};

/// A command that outlasts the pause which ends an action.
const PAUSE: &str = "sleep 7";

#[test]
#[ignore = "takes minutes: make e2e SUITE=undo"]
fn a_command_is_taken_back_as_a_whole() -> Result<()> {
    let cluster = start("undoact")?;
    let shell = Shell::new(&cluster, "shop")?;
    for part in [
        deleted_file,
        two_steps,
        creation,
        point_in_time,
        status,
        few_rights,
        bad_input,
    ] {
        part(&shell)?;
    }
    Ok(())
}

#[test]
#[ignore = "takes minutes: make e2e SUITE=undo"]
fn a_claim_comes_back_while_its_name_is_in_use() -> Result<()> {
    let cluster = start("undopvc")?;
    let shell = Shell::new(&cluster, "shop")?;
    applied_again(&shell)?;
    killed(&shell)?;
    pending(&shell)
}

fn deleted_file(shell: &Shell<'_>) -> Result<()> {
    step("scaling to 0 and deleting a manifest are one row, and one undo");
    shell.apply(WEB)?;
    // Both programs start at once, so that a busy machine adds no pause between their writes.
    shell.run(
        "(kubectl scale deploy/web --replicas 0 >&2; cat manifest.yaml) | kubectl delete -f -",
    )?;
    let row = [
        "3 objects",
        "changed deployment/web; deleted configmap/settings, secret/login and 1 more",
    ];
    shell.expect("corten history", 0, &row)?;
    shell.expect("corten history --deleted --expand", 0, &["  secret/login"])?;
    shell.expect(
        "corten undo deploy/web --dry-run",
        0,
        &["prepared its deletion"],
    )?;
    let steps = r#"corten undo --dry-run -o json | jq -r '.steps[] | .verb + " " + .name' | xargs"#;
    shell.expect(steps, 0, &["create settings create login create web"])?;
    let listed = r"$(corten history --deleted | sed -n 's/.*(\(corten undo --action.*\))$/\1/p')";
    let undo = format!("{listed} --yes -o json | jq -c '[.stepsDone, .problems]'");
    shell.expect(&undo, 0, &["[3,[]]"])?;
    shell.until("kubectl exec deploy/web -- env", |_, text| {
        text.contains("GREETING=hello")
    })?;
    let empty = ["No deletion is kept in namespace shop. The history reaches back 24h."];
    shell.expect("corten history --deleted", 0, &empty)?;

    step("a Secret that exists again is still listed");
    shell.run("kubectl delete secret login; kubectl create secret generic login")?;
    let listed = r"$(corten history --deleted | sed -n 's/.*used again (\(.*\))$/\1/p')";
    shell.expect(
        &format!("{listed} --yes"),
        1,
        &["would change nothing", "--force"],
    )?;
    shell
        .expect(&format!("{listed} --yes --force"), 0, &["Done."])
        .map(drop)
}

fn two_steps(shell: &Shell<'_>) -> Result<()> {
    let template = "kubectl get deploy web -o jsonpath={.spec.template}";
    for object in ["deploy/web", ""] {
        step("a second undo changes nothing, and prints the command that goes further back");
        let before = shell.run(template)?;
        shell.run(&format!(
            "kubectl set image deploy/web web=corten/gone:1; {PAUSE}; kubectl set env deploy/web MODE=wrong"
        ))?;
        shell.expect(&format!("corten undo {object} --yes"), 0, &["MODE"])?;
        let text = shell.expect(&format!("corten undo {object} --yes"), 1, &["further back"])?;
        shell.expect(template, 0, &["corten/gone:1"])?;
        let (_, next) = text
            .trim()
            .rsplit_once("further back: ")
            .unwrap_or_default();
        shell.run(&format!("{next} --yes"))?;
        ensure!(shell.run(template)? == before);
    }
    Ok(())
}

fn creation(shell: &Shell<'_>) -> Result<()> {
    step("a harmful quota is taken back, once");
    shell.run("kubectl create quota none --hard pods=0")?;
    shell.expect(
        "corten undo quota/none --yes",
        0,
        &["delete resourcequota/none"],
    )?;
    shell.expect("corten undo quota/none --yes", 0, &["undone already"])?;
    shell.expect("kubectl get quota none", 1, &["NotFound"])?;

    step("a creation that somebody has built on needs --force, and a namespace stays");
    shell.run(
        "kubectl create cm shared; kubectl --as bob --as-group system:masters label cm shared a=b",
    )?;
    shell.expect(
        "corten undo --yes",
        1,
        &["configmap/shared has changed again"],
    )?;
    shell.expect("corten undo --yes --force", 0, &["delete configmap/shared"])?;
    shell.run("kubectl create namespace other")?;
    shell.expect("corten undo --dry-run", 1, &["namespace/other stays"])?;
    shell
        .expect(
            "corten undo namespace/other --yes",
            2,
            &["kubectl delete namespace/other"],
        )
        .map(drop)
}

fn point_in_time(shell: &Shell<'_>) -> Result<()> {
    step("a namespace returns to an earlier time, although a new quota is in the way");
    let state = "kubectl get deploy,cm,secret,quota -o json | jq -cS '.items[] | [.metadata.name, .spec, .data]'";
    let before = shell.run(state)?;
    shell.run(
        r#"sleep 1; date -u +%FT%TZ > time
        kubectl patch cm settings -p '{"data":{"GREETING":"one"}}'; kubectl delete cm settings
        corten undo cm/settings --yes --to $(corten history cm/settings -o json | jq -r '.[-1].metadata.name')
        kubectl patch cm settings -p '{"data":{"MORE":"two"}}'
        kubectl delete secret login; kubectl create quota none --hard secrets=0
        kubectl create cm brief; kubectl delete cm brief; kubectl scale deploy/web --replicas 2"#,
    )?;
    let all = ["delete deployment/web", "missing: namespace/shop stays"];
    shell.expect("corten undo --to-time 1h --dry-run", 1, &all)?;
    shell.expect(
        "corten undo --to-time 30h --dry-run",
        1,
        &["is complete only since"],
    )?;
    shell.expect("corten undo --to-time $(cat time) --yes", 0, &["Done."])?;
    let after = shell.run(state)?;
    ensure!(before == after, "before:\n{before}after:\n{after}");

    step("it does so also after its own deletion");
    shell.run("kubectl scale deploy/web --replicas 3; kubectl create cm late; kubectl delete namespace shop --timeout=200s")?;
    shell.expect(
        "corten undo --to-time $(cat time) --yes",
        0,
        &["create namespace/shop"],
    )?;
    shell.until(state, |_, text| text == before)?;
    shell
        .expect(
            "corten undo --to-time $(cat time) --yes",
            0,
            &["Nothing is left"],
        )
        .map(drop)
}

fn status(shell: &Shell<'_>) -> Result<()> {
    step("a custom object gets its status back, or the plan says that it will not");
    shell.apply(&WIDGETS.replace("served: true", "served: true, subresources: {status: {}}"))?;
    shell.run("kubectl wait --for=condition=Established crd/widgets.example.com")?;
    shell.apply(
        "{apiVersion: example.com/v1, kind: Widget, metadata: {name: blue}, spec: {size: 3}}",
    )?;
    shell.run(r#"kubectl patch widget blue --subresource status --type merge -p '{"status":{"instanceID":"i-7"}}'
        kubectl delete crd widgets.example.com"#)?;
    shell.expect(
        "corten undo crd/widgets.example.com --yes",
        0,
        &["create widget", "with its status"],
    )?;
    shell.expect("kubectl get widget blue -o yaml", 0, &["instanceID: i-7"])?;
    shell.run(
        "kubectl create role widgets --verb get,list,create,patch --resource widgets.example.com
        kubectl create rolebinding widgets --role widgets --user ann
        kubectl create rolebinding ann --clusterrole edit --user ann; kubectl delete widget blue",
    )?;
    let undo = "corten undo widget/blue --dry-run --as ann";
    shell
        .until(undo, |code, text| {
            code == 1 && text.contains("missing: the status of widget")
        })
        .map(drop)
}

fn few_rights(shell: &Shell<'_>) -> Result<()> {
    step(
        "a user of one namespace takes back their own action, and not a later one of another user",
    );
    shell.run("kubectl create cm a; kubectl create cm b; kubectl create cm c; kubectl --as ann delete cm a b; kubectl delete cm c")?;
    let plan = [
        "create configmap/a",
        "create configmap/b",
        "covers only namespace shop",
    ];
    shell.expect("corten undo --as ann --yes", 0, &plan)?;
    shell.expect("kubectl get cm c", 1, &["NotFound"]).map(drop)
}

fn bad_input(shell: &Shell<'_>) -> Result<()> {
    step("bad input");
    for (line, message) in [
        ("release/none", "no operation of Helm on a release none"),
        ("release/none --to 1", "--action"),
        (
            "--action 1",
            "no action with the revision 1. The history reaches back",
        ),
        (
            "-n empty",
            "no action of kubernetes-admin in namespace empty",
        ),
        ("--to-time yesterday", "such as 10m"),
        ("--to-time 2999-01-01T00:00:00Z", "in the future"),
        ("--to 1", "OBJECT"),
        ("-o json", "--dry-run or --yes"),
    ] {
        shell.expect(&format!("corten undo {line}"), 2, &[message])?;
    }
    Ok(())
}

fn applied_again(shell: &Shell<'_>) -> Result<()> {
    step("a claim that was applied again is exchanged under a pod without a controller");
    let ready = "kubectl wait --for=condition=Ready pod/writer --timeout=100s";
    shell.apply(DATA)?;
    shell.run(&format!(
        "{ready}; kubectl exec writer -- touch /data/old; kubectl delete -f manifest.yaml"
    ))?;
    shell.run(&format!(
        "kubectl apply -f manifest.yaml; {ready}; kubectl exec writer -- touch /data/new"
    ))?;
    let files = format!("{ready} >/dev/null; kubectl exec writer -- ls /data");
    shell.expect(
        "corten undo pvc/data --yes",
        0,
        &["stop pod/writer", "in the trash"],
    )?;
    ensure!(!shell.expect(&files, 0, &["old"])?.contains("new"));
    shell.expect("corten undo pvc/data --yes", 0, &["nothing left"])?;

    step("the newer data is listed, and can be had back");
    let listed = r"$(corten history --deleted | sed -n 's/.*used again (\(.*volumeclaim.*\)); data kept.*/\1/p')";
    shell.expect(&format!("{listed} --yes"), 0, &["Done."])?;
    ensure!(!shell.expect(&files, 0, &["new"])?.contains("old"));
    shell
        .run("kubectl delete pod/writer pvc/data; kubectl delete pv --all --timeout=100s")
        .map(drop)
}

fn killed(shell: &Shell<'_>) -> Result<()> {
    step("an undo is killed while it stops a pod, on a class without a trash");
    let class = "kubectl get storageclass local -o json | jq '.metadata = {name: \"at-once\"} | .parameters.keepDeleted = \"0\"'";
    shell.run(&format!("{class} | kubectl create -f -"))?;
    // The hook makes the pod stop slowly enough for the kill.
    let set = STATEFUL_SET
        .replace(
            "spec: {accessModes",
            "spec: {storageClassName: at-once, accessModes",
        )
        .replace("Seconds: 1", "Seconds: 20")
        .replace(
            "volumeMounts:",
            "lifecycle: {preStop: {sleep: {seconds: 10}}}, volumeMounts:",
        );
    shell.apply(&set)?;
    shell.run(
        "kubectl rollout status sts/db --timeout=100s; kubectl exec db-0 -- touch /data/kept
        kubectl delete pvc --all --wait=false; corten undo --yes &
        until kubectl get pod db-0 -o yaml | grep -q deletionTimestamp; do :; done; kill -9 $!; wait",
    )?;
    let held = "kubectl get pod db-0 -o jsonpath='{.metadata.deletionGracePeriodSeconds} {.metadata.finalizers}'";
    shell.until(held, |_, text| text == r#"0 ["corten.dev/undo-hold"]"#)?;
    shell.expect(
        "corten undo --dry-run",
        0,
        &["let the deletion of", "start the pods"],
    )?;

    step("it can also continue after its next write, with which the claim is gone");
    shell.run(r#"kubectl patch pvc data-db-0 -p '{"metadata":{"finalizers":null}}'"#)?;
    shell.until("kubectl get pv", |_, text| {
        text.contains("Retain") && text.contains("Released")
    })?;
    shell.expect("kubectl get pvc", 0, &["No resources found"])?;
    shell.expect("corten undo --yes", 0, &["start the pods", "Done."])?;
    shell.until("kubectl exec db-0 -- ls /data/kept", |code, _| code == 0)?;
    let volumes = shell.expect("kubectl get pv --no-headers", 0, &["Delete", "Bound"])?;
    ensure!(volumes.lines().count() == 1, "{volumes}");
    shell.run("kubectl delete sts/db pvc/data-db-0").map(drop)
}

fn pending(shell: &Shell<'_>) -> Result<()> {
    step("the pod of a replaced claim has no node, so its StatefulSet keeps creating the claim");
    shell.apply(&STATEFUL_SET.replace("{name: db}", "{name: log}"))?;
    shell.run(
        "kubectl rollout status sts/log --timeout=100s; kubectl exec log-0 -- touch /data/kept
        kubectl cordon h1 h2; kubectl delete pvc data-log-0 --wait=false; kubectl delete pod log-0",
    )?;
    shell.until("kubectl get pvc data-log-0", |_, text| {
        text.contains("Pending")
    })?;
    shell.until("kubectl get pod log-0", |_, text| text.contains("Pending"))?;
    shell.expect(
        "corten undo pvc/data-log-0 --yes",
        0,
        &["stop pod/log-0", "Done."],
    )?;
    shell.run("kubectl uncordon h1 h2")?;
    shell
        .until("kubectl exec log-0 -- ls /data/kept", |code, _| code == 0)
        .map(drop)
}
