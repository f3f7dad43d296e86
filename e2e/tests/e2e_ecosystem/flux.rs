//! Flux's source and kustomize controllers follow a Git repository that a pod serves.

use anyhow::Result;
use corten_e2e::cluster::step;
use corten_e2e::image::{Recipe, web};

use crate::{Ecosystem, LIMIT};

const SERVE: &str = "#!/bin/sh\ngit init -q -b main /tmp/app\nexec httpd -f -p 8080 -h /srv\n";
const BACKEND: &str =
    "#!/bin/sh\nGIT_PROJECT_ROOT=/tmp GIT_HTTP_EXPORT_ALL=1 exec git http-backend\n";
const COMMIT: &str =
    "git add -A && git -c user.name=test -c user.email=test@example.org commit -qm change";
const SYNC: &str = "---
{apiVersion: source.toolkit.fluxcd.io/v1, kind: GitRepository, metadata: {name: app},
 spec: {url: 'http://git.default.svc/cgi-bin/git/app/.git', interval: 2s, ref: {branch: main}}}
---
{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: app},
 spec: {sourceRef: {kind: GitRepository, name: app}, targetNamespace: default, interval: 5s, prune: true, wait: true}}";

pub(crate) fn syncs_a_repository(it: &Ecosystem) -> Result<()> {
    step("Flux and a Git server start");
    for (controller, namespace) in [
        ("source", "source-system"),
        ("kustomize", "kustomize-system"),
    ] {
        install(it, &format!("{controller}-controller"), namespace)?;
    }
    serve_git(it)?;
    it.cluster.push(&web("1"), "web:1")?;
    let manifest = |what| it.kubectl(&format!("create {what} --dry-run=client -o yaml"));
    let deployment = manifest("deployment web --image=registry.test/web:1")?;
    let settings = manifest("configmap settings --from-literal=colour=rust")?;
    let commit = |change: &str| {
        let script = format!("cd /tmp/app && {change} && {COMMIT}");
        it.cluster.shell("git", &script)
    };
    commit(&format!(
        "echo '{deployment}' > web.yaml && echo '{settings}' > settings.yaml"
    ))?;

    step("the first commit is applied, and healthy");
    it.cluster.apply(SYNC)?;
    it.shows("get kustomization app", "Applied revision: main@")?;
    it.shows("get deployment web", "1/1")?;

    step("drift is repaired");
    it.kubectl(r#"patch configmap settings -p {"data":{"colour":"blue"}}"#)?;
    it.shows("get configmap settings -o jsonpath={.data}", "rust")?;

    step("the second commit scales and prunes");
    commit("sed -i 's/replicas: 1/replicas: 2/' web.yaml && rm settings.yaml")?;
    it.shows("get deployment web", "2/2")?;
    it.kubectl("wait --for=delete configmap/settings")?;

    step("deleting the Kustomization deletes what it made");
    it.kubectl("delete kustomization app")?;
    it.kubectl("wait --for=delete deployment/web").map(drop)
}

/// As the module's `config/default`, which also names files on the internet.
fn install(it: &Ecosystem, program: &str, namespace: &str) -> Result<()> {
    let dir = it.cluster.dir().join(program);
    std::fs::create_dir_all(&dir)?;
    std::os::unix::fs::symlink(it.path(&format!("{program}/config")), dir.join("config"))?;
    let kustomization =
        format!("namespace: {namespace}\nresources: [config/crd, config/rbac, config/manager]\n");
    std::fs::write(dir.join("kustomization.yaml"), kustomization)?;
    it.kubectl(&format!("create namespace {namespace}"))?;
    let manifests = it.kubectl(&format!("kustomize {}", dir.display()))?;
    // Both modules give their ClusterRole the same name.
    it.deploy(program, &manifests.replace("manager-role", program))
}

fn serve_git(it: &Ecosystem) -> Result<()> {
    let files = [("bin/serve", SERVE), ("srv/cgi-bin/git", BACKEND)];
    let recipe = Recipe {
        files: files
            .map(|(path, text)| (path.to_owned(), text.to_owned()))
            .into(),
        programs: vec![
            "/usr/bin/git",
            "/usr/lib/git-core/git",
            "/usr/lib/git-core/git-http-backend",
        ],
        command: vec!["/bin/serve".to_owned()],
        ..Recipe::default()
    };
    it.cluster.push(&recipe, "git:1")?;
    it.kubectl("run git --image=registry.test/git:1")?;
    it.kubectl("expose pod git --port=80 --target-port=8080")?;
    it.cluster.ready(&["git"], LIMIT)
}
