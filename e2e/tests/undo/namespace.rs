//! A deleted namespace comes back with its database, also if the undo is killed or a part of it is refused.

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::shell::{ROOT, Shell, start};

use crate::storage::database;

pub(super) const WIDGETS: &str = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
";

const NO_CLAIMS: &str = "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-claims}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [persistentvolumeclaims]}]}
  validations: [{expression: 'false', message: no claims today}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-claims}
spec: {policyName: no-claims, validationActions: [Deny]}
";

/// A script that prints the parts of the namespace's objects that must be the same after the undo, including the field
/// managers of the Deployment.
const STATE: &str = r#"
    for it in svc/db svc/outside ing/web deploy/web sts/db pvc/data-db-0 sa/web sa/default rolebinding/web quota/quota widget/blue ep/outside secret/login; do
        kubectl get $it -o json --show-managed-fields 2>/dev/null | jq -cS '[.kind, .spec, .data, .subsets, .subjects, .imagePullSecrets,
            (select(.kind == "Deployment") | .metadata.managedFields[] | select(.subresource == null) | [.manager, .operation])]'
    done"#;

#[test]
#[ignore = "takes minutes: make e2e SUITE=undo"]
fn a_deleted_namespace_comes_back_with_the_rows_of_its_database() -> Result<()> {
    let cluster = start("undons")?;
    let shop = Shell::new(&cluster, "shop")?;
    install(&cluster, &shop)?;
    let before = shop.run(STATE)?;

    step(
        "the namespace and a definition are deleted, another Service takes a port, and the control plane restarts",
    );
    shop.run(
        "kubectl delete namespace shop --timeout=200s; kubectl delete crd widgets.example.com",
    )?;
    shop.run("kubectl -n default create service nodeport other --tcp=80 --node-port=30111")?;
    for role in [Role::Store, Role::Apiserver, Role::Controllers] {
        cluster.lab().kill_host("h1", Some(role))?;
        cluster.lab().start_host("h1", Some(role))?;
    }
    shop.until("corten history --deleted -A", |_, text| {
        text.contains("namespace/shop") && !text.contains("secret/login")
    })?;
    shop.until("corten history --deleted", |_, text| {
        text.contains("data kept for 23h")
    })?;
    let plan = [
        "create customresourcedefinition/widgets",
        "with the data of pv/",
        "missing: node port 30111",
        "job/migrate had finished",
        "new token",
    ];
    shop.expect("corten undo namespace/shop --dry-run", 1, &plan)?;
    shop.expect(
        "corten undo namespace/shop </dev/null",
        1,
        &["Nothing was changed"],
    )?;
    shop.expect(
        "corten undo secret/login --yes",
        1,
        &["its namespace is gone"],
    )?;
    shop.expect("kubectl get namespace shop", 1, &["NotFound"])?;

    interrupted(&shop)?;
    completed(&shop, &before)
}

fn completed(shop: &Shell<'_>, before: &str) -> Result<()> {
    step("the rest comes back");
    shop.expect(
        "corten undo namespace/shop --yes",
        1,
        &["create statefulset/db", "node port 30111"],
    )?;
    serves_rows(shop)?;
    let after = shop.run(STATE)?;
    ensure!(
        before == after && before.lines().count() == 13,
        "before:\n{before}after:\n{after}"
    );
    let owner = "kubectl get cm owned -o jsonpath='{.metadata.ownerReferences[0].uid} '; kubectl get widget blue -o jsonpath='{.metadata.uid}'";
    ensure!(
        shop.run(owner)?
            .split_once(' ')
            .is_some_and(|(a, b)| a == b)
    );
    shop.run(
        "kubectl wait --for=condition=Ready pod/bare --timeout=100s; ! kubectl get job migrate",
    )?;
    shop.run(r#"token=$(kubectl get secret token -o jsonpath='{.data.token}' | base64 -d); cp kubeconfig web
        kubectl --kubeconfig web config set-credentials web --token "$token"; kubectl --kubeconfig web --user web get pods"#)?;
    shop.expect(
        "corten undo namespace/shop --yes",
        0,
        &["nothing left to bring back"],
    )?;
    shop.expect(
        "corten undo namespace/shop --yes --rerun-jobs",
        0,
        &["create job/migrate"],
    )?;
    shop.run("kubectl wait --for=condition=Complete job/migrate --timeout=100s")
        .map(drop)
}

fn install(cluster: &Cluster, shop: &Shell<'_>) -> Result<()> {
    step("PostgreSQL behind a Service and an Ingress");
    cluster.push(&database::image()?, "postgres:1")?;
    shop.apply(WIDGETS)?;
    shop.run("kubectl wait --for=condition=Established crd/widgets.example.com")?;
    shop.apply(database::MANIFEST)?;
    shop.run(&format!("kubectl rollout status sts/db --timeout=200s; kubectl apply --server-side -f {ROOT}/e2e/tests/undo/shop.yaml"))?;
    shop.run(r#"kubectl create configmap owned; uid=$(kubectl get widget blue -o jsonpath='{.metadata.uid}')
        kubectl patch cm owned -p '{"metadata":{"ownerReferences":[{"apiVersion":"example.com/v1","kind":"Widget","name":"blue","uid":"'$uid'"}]}}'"#)?;
    let sql = r#"create role shop superuser login password 'correct-horse'; create table t (item text); insert into t values ('apples'), ('pears')"#;
    std::fs::write(shop.dir.join("rows.sql"), sql)?;
    shop.until("kubectl exec -i db-0 -- sh -c '$BIN/psql -1 -v ON_ERROR_STOP=1 -h /tmp postgres' < rows.sql", |code, _| code == 0)?;
    shop.run("kubectl wait --for=condition=Complete job/migrate --timeout=100s")?;
    serves_rows(shop)
}

fn serves_rows(shop: &Shell<'_>) -> Result<()> {
    let request = "curl -sm 5 -H 'Host: shop.test' http://$(kubectl get node h1 -o jsonpath='{.status.addresses[0].address}')/";
    shop.until(request, |_, text| text == "apples\npears\n")
        .map(drop)
}

fn interrupted(shop: &Shell<'_>) -> Result<()> {
    step("admission refuses the claim, and an undo is killed");
    shop.apply(NO_CLAIMS)?;
    let claim = "kubectl -n default create --dry-run=server -f - <<E\n{\"apiVersion\": \"v1\", \"kind\": \"PersistentVolumeClaim\", \"metadata\": {\"name\": \"c\"}, \
        \"spec\": {\"accessModes\": [\"ReadWriteOnce\"], \"resources\": {\"requests\": {\"storage\": \"1\"}}}}\nE";
    shop.until(claim, |_, text| text.contains("no claims today"))?;
    shop.run("corten undo namespace/shop --yes & until kubectl get namespace shop; do :; done; kill -9 $! || true; wait")?;
    shop.expect(
        "corten undo namespace/shop --yes",
        1,
        &["no claims today", "stopped before any workload"],
    )?;
    shop.expect(
        "kubectl get sts; kubectl get pv",
        0,
        &["No resources found", "Released"],
    )?;
    shop.run("kubectl delete -f manifest.yaml")?;
    shop.until(claim, |code, _| code == 0).map(drop)
}
