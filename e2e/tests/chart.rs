//! `helm/corten` with the shipped image and real Helm 3 and 4. Host h1 is the management cluster; h2 joins the hosted one.
//!
//! | what | file |
//! |---|---|
//! | rendering and refused values, without a cluster | `values` |
//! | install, join, test, upgrade, rollback, uninstall, tunnels (`make e2e SUITE=chart`) | `lifecycle` |
//! | the runbook: scaling, a bad image, a new address, reinstalling, restoring (`make e2e SUITE=chart`) | `runbook` |

mod lifecycle;
mod release;
mod runbook;
mod values;

/// The directory of the Helm chart. The relative path works because Cargo runs tests in their package's directory.
fn chart() -> std::io::Result<std::path::PathBuf> {
    std::fs::canonicalize("../helm/corten")
}
