//! `helm/corten` with the shipped image and real Helm 3 and 4. One host is the management cluster, and the others join
//! the hosted one.
//!
//! | what | file |
//! |---|---|
//! | rendering and refused values, without a cluster | `values` |
//! | install, join, test, upgrade, rollback, uninstall, tunnels (`make e2e SUITE=chart`) | `lifecycle` |
//! | the runbook: scaling, a bad image, a new address, reinstalling, restoring (`make e2e SUITE=chart`) | `runbook` |
//! | the life cycle in a management cluster of upstream's programs (`make e2e SUITE=chart`) | `upstream` |

mod lifecycle;
mod release;
mod runbook;
mod upstream;
mod values;

/// The directory of the Helm chart. The relative path works because Cargo runs tests in their package's directory.
fn chart() -> std::io::Result<std::path::PathBuf> {
    std::fs::canonicalize("../helm/corten")
}
