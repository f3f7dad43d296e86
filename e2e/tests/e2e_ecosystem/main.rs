//! Other projects' controllers and servers in pods, doing their work: `make e2e-ecosystem`, docs/compatibility.md.
//!
//! Programs and manifests come from the projects' Go modules. Only the images are ours.

mod cert_manager;
mod flux;
mod metrics_server;
mod prometheus_operator;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_e2e::Cluster;
use corten_e2e::image::Recipe;
use corten_e2e::wait::until;

const LIMIT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "make e2e-ecosystem"]
fn cert_manager_secures_an_ingress_and_the_webhooks_of_prometheus_operator() {
    Ecosystem::test("certs", 1, |it| {
        cert_manager::install(it)?;
        cert_manager::secures_an_ingress(it)?;
        prometheus_operator::converts_and_admits(it)
    });
}

#[test]
#[ignore = "make e2e-ecosystem"]
fn flux_applies_repairs_and_prunes_what_a_git_repository_holds() {
    Ecosystem::test("flux", 1, flux::syncs_a_repository);
}

#[test]
#[ignore = "make e2e-ecosystem"]
fn metrics_server_is_served_by_every_api_server() {
    Ecosystem::test("metsrv", 3, metrics_server::replaces_the_built_in_api);
}

struct Ecosystem {
    cluster: Cluster,
    /// What `xtask/setup/ecosystem.sh` has made.
    dir: PathBuf,
}

impl Ecosystem {
    fn test(name: &str, members: u8, scenario: fn(&Self) -> Result<()>) {
        let dir = std::env::var_os("CORTEN_ECOSYSTEM").expect("run `make e2e-ecosystem`");
        let it = Self {
            cluster: Cluster::start(name, members, members.max(2)).expect("cluster"),
            dir: dir.into(),
        };
        scenario(&it).unwrap_or_else(|error| panic!("{error:#}\n{}", it.logs()));
    }

    /// `line` is split at spaces.
    fn kubectl(&self, line: &str) -> Result<String> {
        self.cluster.kubectl(&Vec::from_iter(line.split(' ')))
    }

    /// A path below the modules, such as `cert-manager/deploy/crds`.
    fn path(&self, path: &str) -> String {
        self.dir.join(path).display().to_string()
    }

    /// Pushes `registry.test/PROGRAM:1`, which runs the program as a user other than root.
    fn push(&self, program: &str) -> Result<()> {
        let recipe = Recipe {
            binaries: vec![(program.to_owned(), self.dir.join("bin").join(program))],
            entrypoint: vec![format!("/{program}")],
            user: "65534:65534".to_owned(),
            ..Recipe::default()
        };
        self.cluster.push(&recipe, &format!("{program}:1"))
    }

    /// Applies manifests with the image of their one container replaced by ours.
    fn deploy(&self, program: &str, manifests: &str) -> Result<()> {
        self.push(program)?;
        let mut lines = manifests.lines();
        let image = lines.find_map(|line| line.trim().strip_prefix("image: "));
        let ours = format!("registry.test/{program}:1");
        let manifests = manifests.replace(image.context("no image")?, &ours);
        let apply = ["apply", "--server-side", "-f", "-"];
        self.cluster.kubectl_with(&apply, &manifests).map(drop)
    }

    /// Waits until kubectl's output contains `part`.
    fn shows(&self, line: &str, part: &str) -> Result<()> {
        contains(part, || self.kubectl(line))
    }

    /// The last lines of every pod's log.
    fn logs(&self) -> String {
        let pods = self.kubectl("get pods -A --no-headers").unwrap_or_default();
        let log = |row: &str| {
            let name: Vec<&str> = row.split_whitespace().take(2).collect();
            let log = self.kubectl(&format!("logs --tail=20 -n {}", name.join(" ")));
            format!("--- {row}\n{}", log.unwrap_or_default())
        };
        pods.lines().map(log).collect()
    }
}

/// Waits until a text contains `part`.
fn contains(part: &str, ask: impl Fn() -> Result<String>) -> Result<()> {
    until(part, LIMIT, || match ask() {
        Ok(text) if text.contains(part) => Ok(()),
        other => Err(format!("{other:?}")),
    })
}
