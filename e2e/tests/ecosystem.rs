//! Tests that other projects' controllers and servers do their work in pods on Corten. Run with `make e2e
//! SUITE=ecosystem`, and see `docs/compatibility.md`.
//!
//! Programs and manifests come from the projects' Go modules, except that Argo CD's program comes from conda-forge.
//! Only the images are built by these tests.

mod advice;
mod argo_cd;
mod cert_manager;
mod cloudnative_pg;
mod flux;
mod gatekeeper;
mod git;
mod keda;
mod kube_state_metrics;
mod metrics_server;
mod prometheus_operator;
mod velero;
mod vlagent;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::Cluster;
use corten_e2e::image::Recipe;
use corten_e2e::wait::until;
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(120);
/// The HTTP error codes in the audit log that do not fail a test. Absent objects and conflicts are part of a
/// controller's normal work.
const EXPECTED_CODES: [u64; 2] = [404, 409];

#[test]
#[ignore = "make e2e SUITE=ecosystem"]
fn cert_manager_secures_an_ingress_and_the_webhooks_of_prometheus_operator() {
    Ecosystem::test("certs", 1, |ecosystem| {
        cert_manager::install(ecosystem)?;
        cert_manager::secures_an_ingress(ecosystem)?;
        prometheus_operator::converts_and_admits(ecosystem)
    });
}

#[test]
#[ignore = "make e2e SUITE=ecosystem"]
fn flux_applies_repairs_and_prunes_what_a_git_repository_holds() {
    Ecosystem::test("flux", 1, flux::syncs_a_repository);
}

#[test]
#[ignore = "make e2e SUITE=ecosystem"]
fn one_undo_brings_back_a_database_that_flux_has_pruned() {
    Ecosystem::test("fluxun", 1, flux::prunes_a_database);
}

#[test]
#[ignore = "make e2e SUITE=ecosystem"]
fn argo_cd_applies_repairs_and_prunes_what_a_git_repository_holds() {
    Ecosystem::test("argocd", 1, argo_cd::syncs_a_repository);
}

#[test]
#[ignore = "make e2e SUITE=ecosystem"]
fn gatekeeper_denies_mutates_and_audits() {
    Ecosystem::test("gatekp", 1, gatekeeper::enforces_its_constraints);
}

#[test]
#[ignore = "make e2e SUITE=ecosystem"]
fn metrics_server_is_served_by_every_api_server() {
    Ecosystem::test("metsrv", 3, metrics_server::replaces_the_built_in_api);
}

struct Ecosystem {
    cluster: Cluster,
    /// The directory with the projects' programs and manifests, which `xtask/setup/ecosystem.sh` has prepared.
    dir: PathBuf,
}

impl Ecosystem {
    fn test(name: &str, members: u8, scenario: fn(&Self) -> Result<()>) {
        Self::test_on(Cluster::start(name, members, members.max(2)), scenario);
    }

    fn test_on(cluster: Result<Cluster>, scenario: fn(&Self) -> Result<()>) {
        let dir = std::env::var_os("CORTEN_ECOSYSTEM").expect("run `make e2e SUITE=ecosystem`");
        let it = Self {
            cluster: cluster.expect("cluster"),
            dir: dir.into(),
        };
        scenario(&it)
            .and_then(|()| it.check_audit_log())
            .and_then(|()| it.check_for_false_alarms())
            .and_then(|()| it.check_that_no_change_has_no_effect())
            .unwrap_or_else(|error| panic!("{error:#}\n{}", it.logs()));
    }

    /// Runs kubectl with the arguments in `line`, which is split at spaces.
    fn kubectl(&self, line: &str) -> Result<String> {
        self.cluster.kubectl(&Vec::from_iter(line.split(' ')))
    }

    /// The full path of a file or directory in the projects' sources, given a path such as `cert-manager/deploy/crds`.
    fn path(&self, path: &str) -> String {
        self.dir.join(path).display().to_string()
    }

    fn read(&self, path: &str) -> Result<String> {
        std::fs::read_to_string(self.dir.join(path)).with_context(|| path.to_owned())
    }

    /// Pushes `registry.test/PROGRAM:1`, which runs the program as a user other than root.
    fn push(&self, program: &str) -> Result<()> {
        self.push_as(program, program)
    }

    /// Pushes the image `registry.test/PROGRAM:1`, with the program at `/NAME`.
    fn push_as(&self, program: &str, name: &str) -> Result<()> {
        self.cluster
            .push(&self.recipe(program, name), &format!("{program}:1"))
    }

    fn recipe(&self, program: &str, name: &str) -> Recipe {
        Recipe {
            binaries: vec![(name.to_owned(), self.dir.join("bin").join(program))],
            entrypoint: vec![format!("/{name}")],
            user: "65534:65534".to_owned(),
            ..Recipe::default()
        }
    }

    /// Applies manifests with each image `REGISTRY/NAME:TAG` replaced by `registry.test/NAME:1`.
    fn deploy(&self, namespace: &str, manifests: &str) -> Result<()> {
        let ours = |line: &str| {
            let image = line
                .trim_start_matches([' ', '-'])
                .strip_prefix("image: ")?;
            let name = image.rsplit_once('/')?.1.split(':').next()?;
            Some(line.replace(image, &format!("registry.test/{name}:1")))
        };
        let lines = manifests.lines();
        let lines = lines.map(|line| ours(line).unwrap_or_else(|| line.to_owned()) + "\n");
        let apply = ["apply", "--server-side", "-n", namespace, "-f", "-"];
        let manifests: String = lines.collect();
        self.cluster.kubectl_with(&apply, &manifests).map(drop)
    }

    /// Waits until kubectl's output contains `part`.
    fn shows(&self, line: &str, part: &str) -> Result<()> {
        contains(part, || self.kubectl(line))
    }

    /// Fails if a service account got an unexpected error from the API, according to the first server's audit log.
    /// Controllers retry or fall back after errors, which would otherwise hide them.
    fn check_audit_log(&self) -> Result<()> {
        let log = self
            .cluster
            .layout("h1")?
            .data_dir()
            .join("audit/audit.log");
        let mut failures = BTreeMap::<_, usize>::new();
        for line in std::fs::read_to_string(log)?.lines() {
            // A line that does not parse is ignored, because the last line of the audit log may be incomplete.
            let event: Value = serde_json::from_str(line).unwrap_or_default();
            let code = event["responseStatus"]["code"].as_u64().unwrap_or_default();
            let user = event["user"]["username"].as_str().unwrap_or_default();
            let message = event["responseStatus"]["message"]
                .as_str()
                .unwrap_or_default();
            // A client that has left, as a pod that is being deleted does, has got no error.
            let failed = code >= 400
                && !EXPECTED_CODES.contains(&code)
                && !message.ends_with("context canceled");
            if failed && user.starts_with("system:serviceaccount:") {
                let request = format!(
                    "{code} for {user}: {} {}",
                    event["verb"], event["requestURI"]
                );
                *failures.entry(request).or_default() += 1;
            }
        }
        ensure!(failures.is_empty(), "requests failed: {failures:#?}");
        Ok(())
    }

    /// Fails if `corten why` keeps reporting a problem in the cluster, or in one of its namespaces. Only a check of a
    /// namespace reads the logs of ready pods.
    fn check_for_false_alarms(&self) -> Result<()> {
        let namespaces = self.kubectl("get namespaces -o jsonpath={.items[*].metadata.name}")?;
        let scopes = namespaces.split(' ').map(|it| format!("--namespace={it}"));
        for scope in scopes.chain(["--all-namespaces".to_owned()]) {
            let why = || self.cluster.corten("h1", &["why", &scope]);
            contains("no problem was found", why)?;
        }
        Ok(())
    }

    /// The report of `corten plan` for a shell script, whether it has problems or not.
    fn plan(&self, script: &str) -> Result<Value> {
        let arguments = ["plan", "-o", "json", "--", "sh", "-c", script];
        let output = self.cluster.corten_command("h1", &arguments)?.output()?;
        serde_json::from_slice(&output.stdout)
            .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Fails unless the plan is empty for a change that writes all workloads and Services as they are.
    fn check_that_no_change_has_no_effect(&self) -> Result<()> {
        // A pod that is still terminating would go in the copy too.
        until("no pod is terminating", LIMIT, || {
            match self.kubectl("get pods -A -o jsonpath={..deletionTimestamp}") {
                Ok(times) if times.is_empty() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
        let kinds = "deployments,statefulsets,daemonsets,services";
        let report = self.plan(&format!(
            "kubectl get {kinds} -A -o json | kubectl replace -f -"
        ))?;
        let is_empty = ["findings", "services", "writes"].map(|it| report[it] == json!([]));
        ensure!(is_empty == [true; 3], "{report:#}");
        // With these words a report says that the copy's controllers have not left the copied pods alone.
        ensure!(!report.to_string().contains("come and go"), "{report:#}");
        Ok(())
    }

    /// The last lines of every pod's log.
    fn logs(&self) -> String {
        let pods = self.kubectl("get pods -A --no-headers").unwrap_or_default();
        let log = |row: &str| {
            let name: Vec<&str> = row.split_whitespace().take(2).collect();
            let log = self.kubectl(&format!("logs --tail=20 -n {}", name.join(" ")));
            let previous = self.kubectl(&format!("logs --previous --tail=5 -n {}", name.join(" ")));
            format!(
                "--- {row}\n{}{}",
                previous.unwrap_or_default(),
                log.unwrap_or_default()
            )
        };
        pods.lines().map(log).collect()
    }
}

/// Waits until the text that `ask` returns contains `part`.
fn contains(part: &str, ask: impl Fn() -> Result<String>) -> Result<()> {
    until(part, LIMIT, || match ask() {
        Ok(text) if text.contains(part) => Ok(()),
        other => Err(format!("{other:?}")),
    })
}
