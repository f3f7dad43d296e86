//! Argo CD's core installation follows a Git repository. It lists and watches every kind, and builds its diffs from OpenAPI.

use anyhow::{Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::image::Recipe;
use serde_json::json;

use super::{Ecosystem, advice, git};

pub(crate) fn syncs_a_repository(it: &Ecosystem) -> Result<()> {
    step("Argo CD and a Git server start");
    push_images(it)?;
    it.kubectl("create namespace argocd")?;
    it.deploy("argocd", &it.read("argo-cd/manifests/core-install.yaml")?)?;
    // Make Argo CD poll the repository every 5 s. Its default is three minutes.
    let polling =
        json!({"data": {"timeout.reconciliation": "5s", "timeout.reconciliation.jitter": "0s"}});
    it.kubectl(&format!("-n argocd patch configmap argocd-cm -p {polling}"))?;
    it.kubectl("-n argocd delete pods --all --now")?;
    git::serve(it)?;

    step("the first commit is applied, and healthy");
    let project = json!({"apiVersion": "argoproj.io/v1alpha1", "kind": "AppProject", "metadata": {"name": "default", "namespace": "argocd"},
        "spec": {"sourceRepos": ["*"], "destinations": [{"server": "*", "namespace": "*"}]}});
    let application = json!({"apiVersion": "argoproj.io/v1alpha1", "kind": "Application",
        "metadata": {"name": "app", "namespace": "argocd", "finalizers": ["resources-finalizer.argocd.argoproj.io"],
            "annotations": {"argocd.argoproj.io/compare-options": "ServerSideDiff=true"}},
        "spec": {"project": "default", "source": {"repoURL": git::URL, "targetRevision": "main", "path": "."},
            "destination": {"server": "https://kubernetes.default.svc", "namespace": "default"},
            "syncPolicy": {"automated": {"prune": true, "selfHeal": true}, "syncOptions": ["ServerSideApply=true"]}}});
    it.cluster.apply(&format!("{project}\n{application}"))?;
    it.shows("-n argocd get application app", "Synced        Healthy")?;
    advice::leads_to_the_repository(it, "Argo CD's Application app", &[git::URL])?;
    git::is_followed(it, "-n argocd application app")?;

    let log = it.kubectl("-n argocd logs argocd-application-controller-0")?;
    let failed = log.lines().find(|line| line.contains("Failed to watch"));
    ensure!(failed.is_none(), "{failed:?}");
    Ok(())
}

/// Pushes the images of Argo CD and Redis. Each has a single binary, with symlinks for the names of its other programs.
fn push_images(it: &Ecosystem) -> Result<()> {
    let link = |name| (format!("usr/local/bin/argocd-{name}"), "argocd".to_owned());
    let names = [
        "application-controller",
        "applicationset-controller",
        "repo-server",
    ];
    let argocd = Recipe {
        binaries: vec![("usr/local/bin/argocd".to_owned(), it.dir.join("bin/argocd"))],
        links: names.map(link).into(),
        programs: vec![
            "/usr/bin/git",
            "/usr/lib/git-core/git",
            "/usr/lib/git-core/git-remote-http",
        ],
        env: vec![
            "ARGOCD_GPG_ENABLED=false".to_owned(),
            "GRPC_ENABLE_TXT_SERVICE_CONFIG=false".to_owned(),
        ],
        user: "1000".to_owned(),
        ..Recipe::default()
    };
    it.cluster.push(&argocd, "argocd:1")?;
    let redis = Recipe {
        programs: vec!["/usr/bin/redis-check-rdb"],
        links: vec![(
            "usr/bin/redis-server".to_owned(),
            "redis-check-rdb".to_owned(),
        )],
        entrypoint: vec!["redis-server".to_owned()],
        ..Recipe::default()
    };
    it.cluster.push(&redis, "redis:1")
}
