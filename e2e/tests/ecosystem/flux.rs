//! Flux's source and kustomize controllers follow a Git repository, and `corten undo` takes back a prune.

use anyhow::Result;
use corten_e2e::cluster::step;

use super::{Ecosystem, advice, git};
use crate::storage::database;
use crate::undo::helm::{add_rows, has_rows};

/// PostgreSQL with a claim that is in the repository too, so that Flux prunes it.
const DATABASE: &str = "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: rows}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 200Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch}
      volumes: [{name: data, persistentVolumeClaim: {claimName: rows}}]
      containers: [{name: db, image: registry.test/postgres:1, volumeMounts: [{name: data, mountPath: /data}]}]
";

pub(crate) fn syncs_a_repository(it: &Ecosystem) -> Result<()> {
    start(it)?;
    advice::leads_to_the_repository(it, "Flux's Kustomization app", &["GitRepository", "app"])?;
    git::is_followed(it, "kustomization app")
}

pub(crate) fn prunes_a_database(it: &Ecosystem) -> Result<()> {
    start(it)?;
    it.cluster.push(&database::image()?, "postgres:1")?;
    let shell = advice::shell(it)?;
    git::commit(it, &format!("echo '{DATABASE}' > db.yaml"))?;
    add_rows(&shell, "deploy/db")?;

    step("a commit loses the database, and the listed command brings it back");
    shell.run("sleep 7")?;
    git::commit(it, "mv db.yaml /tmp")?;
    shell.until("corten history --deleted", |_, text| {
        text.contains("2 objects")
    })?;
    let undo =
        r"$(corten history --deleted | sed -n 's/.*(\(corten undo --action.*\))$/\1/p') --yes";
    let plan = [
        "with the data of pv/",
        "create deployment/db",
        "Flux manages this as app",
    ];
    shell.expect(undo, 0, &plan)?;
    has_rows(&shell, "deploy/db")?;

    step("Flux takes the restored objects over again, and changes them");
    git::commit(
        it,
        "sed 's/{name: db}/{name: db, labels: {is: back}}/' /tmp/db.yaml > db.yaml",
    )?;
    it.shows("get deployment -l is=back", "1/1")?;
    has_rows(&shell, "deploy/db")
}

/// Installs Flux, and waits until it has applied the repository's first commit.
fn start(it: &Ecosystem) -> Result<()> {
    step("Flux and a Git server start");
    install(it, "source-controller", "source-system")?;
    install(it, "kustomize-controller", "kustomize-system")?;
    git::serve(it)?;

    step("the first commit is applied, and healthy");
    let url = git::URL;
    it.cluster.apply(&format!(
        "---
{{apiVersion: source.toolkit.fluxcd.io/v1, kind: GitRepository, metadata: {{name: app}},
 spec: {{url: '{url}', interval: 2s, ref: {{branch: main}}}}}}
---
{{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {{name: app}},
 spec: {{sourceRef: {{kind: GitRepository, name: app}}, targetNamespace: default, interval: 5s, prune: true, wait: true}}}}"
    ))?;
    it.shows("get kustomization app", "Applied revision: main@")
}

/// Installs one Flux controller. It uses its own kustomization in place of the module's `config/default`, which also
/// refers to files on the internet.
fn install(it: &Ecosystem, program: &str, namespace: &str) -> Result<()> {
    let dir = it.cluster.dir().join(program);
    std::fs::create_dir_all(&dir)?;
    std::os::unix::fs::symlink(it.path(&format!("{program}/config")), dir.join("config"))?;
    let kustomization =
        format!("namespace: {namespace}\nresources: [config/crd, config/rbac, config/manager]\n");
    std::fs::write(dir.join("kustomization.yaml"), kustomization)?;
    it.kubectl(&format!("create namespace {namespace}"))?;
    let manifests = it.kubectl(&format!("kustomize {}", dir.display()))?;
    it.push(program)?;
    // Rename the ClusterRole, because both Flux controllers give theirs the same name.
    it.deploy(namespace, &manifests.replace("manager-role", program))
}
