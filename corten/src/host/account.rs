//! The users as which the store, the API server, the scheduler and the controllers run.
//!
//! The launcher starts as root, gives the role's user what the role's settings name, and becomes that user before it
//! executes the role. `docs/decisions/0084-roles-without-root.md` has the design.
//!
//! Invariant: a role keeps root only if it could not work as its user, and the host then reports why.

mod credentials;
mod files;

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use corten_base::pki::write_private;
use corten_why::host::{HostProblem, ProblemKind};
use nix::unistd::{Uid, User};
use rustix::thread::CapabilitySet;

use self::files::Needs;
use super::config::Installation;
use super::layout::Layout;
use super::remove_path;
use crate::cluster::roles::Role;

/// The user of a role. Its group has the same name and ID.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Account {
    role: Role,
    /// The ID is fixed, so a host needs no entry in `/etc/passwd` for it.
    pub(crate) id: u32,
}

impl Account {
    /// The user of `role`. `None` for the node agent and the proxy, which need root.
    pub(crate) fn of(role: Role) -> Option<Self> {
        // Neither distributions nor systemd give out IDs from 60706 to 61183 (https://systemd.io/UIDS-GIDS).
        let id = match role {
            Role::Store => 60901,
            Role::Apiserver => 60902,
            Role::Scheduler => 60903,
            Role::Controllers => 60904,
            Role::NodeAgent | Role::Proxy => return None,
        };
        Some(Self { role, id })
    }

    /// The user's name, such as `corten-store`.
    pub(crate) fn name(self) -> String {
        format!("corten-{}", self.role.name())
    }

    /// The directories in which the role creates files. Empty if its settings are invalid, which the role reports itself.
    pub(crate) fn written_directories(self, installation: &Installation) -> Vec<PathBuf> {
        let text = super::render::render(installation, self.role).unwrap_or_default();
        let settings: toml::Table = text.parse().unwrap_or_default();
        Needs::of(installation, self.role, &settings).directories()
    }

    /// Gives the user the files that the role's `settings` name, and checks that it can use them.
    fn prepare(self, installation: &Installation, settings: &str) -> Result<()> {
        if let Ok(Some(other)) = User::from_uid(Uid::from_raw(self.id)) {
            ensure!(
                other.name == self.name(),
                "the user ID {} belongs to {}",
                self.id,
                other.name
            );
        }
        let needs = Needs::of(installation, self.role, &settings.parse()?);
        needs.grant_files(&installation.layout, self.id)?;
        needs.grant_directories(&installation.layout, self.id)?;
        let role = self.role;
        credentials::try_as(self.id, || {
            needs.check()?;
            check_nested_files(role, settings)
        })
    }

    /// The capabilities that the role keeps.
    fn capabilities(self) -> CapabilitySet {
        match self.role {
            // The store raises the priority of the threads that every write waits for.
            Role::Store => CapabilitySet::SYS_NICE,
            _ => CapabilitySet::empty(),
        }
    }
}

/// Makes the calling thread the user of `role`, if the role has one and can work as it. The thread must execute the role
/// next. `settings` is the text of the role's settings file.
///
/// # Errors
/// Fails in a hardened cluster if the role cannot work as its user. Elsewhere the role then keeps root.
pub(super) fn enter(installation: &Installation, role: Role, settings: &str) -> Result<()> {
    let Some(account) = Account::of(role).filter(|_| Uid::effective().is_root()) else {
        return Ok(());
    };
    let layout = &installation.layout;
    remove_path(&reason_file(layout, role))?;
    let Err(obstacle) = account.prepare(installation, settings) else {
        files::give_file(&layout.termination_log(role.into()), account.id)?;
        return credentials::switch_to(account.id, account.capabilities())
            .with_context(|| format!("cannot become the user {}", account.name()));
    };
    let reason = format!(
        "cannot run as the user {} ({}): {obstacle:#}",
        account.name(),
        account.id
    );
    if installation.cluster.hardened {
        bail!("{reason}. In a hardened cluster, this role does not run as root");
    }
    tracing::warn!("{} runs as root, because it {reason}", role.name());
    Ok(write_private(&reason_file(layout, role), &reason)?)
}

/// Lets each role's user read its files again. An operator who replaces one of them by hand, as after its loss, drops the
/// ACL. A failure is ignored, because the role itself reports a file that it cannot read.
pub(crate) fn renew_access(installation: &Installation) {
    let layout = &installation.layout;
    for account in installation
        .roles()
        .iter()
        .filter_map(|role| Account::of(*role))
    {
        let settings = std::fs::read_to_string(layout.role_config(account.role));
        let settings = settings.ok().and_then(|text| text.parse().ok());
        // The ID of a role that runs as root may be another user's.
        if let Some(settings) = settings.filter(|_| !reason_file(layout, account.role).exists()) {
            let _ =
                Needs::of(installation, account.role, &settings).grant_files(layout, account.id);
        }
    }
}

/// A problem for each role that has a user, but has last started as root.
pub(super) fn problems(installation: &Installation) -> Vec<HostProblem> {
    let problem = |role: &Role| {
        let reason = std::fs::read_to_string(reason_file(&installation.layout, *role)).ok()?;
        let message = format!("{} runs as root, because it {reason}", role.name());
        Some(HostProblem::new(ProblemKind::RunsAsRoot, message))
    };
    installation.roles().iter().filter_map(problem).collect()
}

/// The file that says why `role` runs as root. It does not exist otherwise.
fn reason_file(layout: &Layout, role: Role) -> PathBuf {
    layout.role_config(role).with_extension("as-root")
}

/// Reads the files that the role's files name in turn, such as the key in a webhook's kubeconfig.
fn check_nested_files(role: Role, settings: &str) -> Result<()> {
    if role != Role::Apiserver {
        return Ok(());
    }
    let config: corten_apiserver::Config = toml::from_str(settings)?;
    // Any other fault in these files is for the role to report, since root would meet it too.
    let denied = std::io::Error::from(nix::errno::Errno::EACCES).to_string();
    match config.check_files() {
        Err(error) if error.to_string().contains(&denied) => Err(error.into()),
        _ => Ok(()),
    }
}
