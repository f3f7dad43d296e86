//! Leads a user's program to a cluster that is not real: a test cluster, or the copy of a plan.
//!
//! Invariant: no variable that the program inherits, and no file that another user can make, leads it to another cluster.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rustix::process::geteuid;

/// The variables in which clients look for the path of their kubeconfig: kubectl's, Ansible's, and two of Terraform.
const KUBECONFIG_VARIABLES: [&str; 4] = [
    "KUBECONFIG",
    "K8S_AUTH_KUBECONFIG",
    "KUBE_CONFIG",
    "KUBE_CONFIG_PATH",
];
/// The beginnings of the variables with which a client would go past its kubeconfig, or Helm to a real database.
const VARIABLES_OF_OTHER_SERVER: [&str; 10] = [
    "HELM_DRIVER_SQL_",
    "HELM_KUBE",
    "K8S_AUTH_",
    "KUBERNETES_MASTER",
    "KUBERNETES_SERVICE_HOST",
    "KUBERNETES_SERVICE_PORT",
    "KUBE_CONFIG_PATHS",
    "KUBE_CTX",
    "KUBE_HOST",
    "KUBE_TOKEN",
];
/// The permission bits with which users other than its owner can change a directory.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// Sets the environment of `command`, so that its Kubernetes clients use only `kubeconfig`, and keep what they discover in
/// the directory `cache`. Their usual cache is keyed by the port, which a later cluster may get too, and is never cleaned.
pub fn point_at(command: &mut Command, kubeconfig: &Path, cache: &Path) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if VARIABLES_OF_OTHER_SERVER
            .iter()
            .any(|start| text.starts_with(start))
        {
            command.env_remove(&name);
        }
    }
    for name in KUBECONFIG_VARIABLES {
        command.env(name, kubeconfig);
    }
    command.env("KUBECACHEDIR", cache);
}

/// A temporary directory in which only this user can create files.
///
/// A shell keeps the path of a kubeconfig after the file is gone, and a kubeconfig can name a program for kubectl to run.
/// So in a shared directory, such as `/tmp`, the result is `corten-UID`, which is created once and never removed.
///
/// # Errors
/// The temporary directory cannot be used, or another user has taken that name.
pub fn own_temp_dir() -> Result<PathBuf> {
    let path = Some(std::env::temp_dir()).filter(|path| !path.as_os_str().is_empty());
    let path = path.unwrap_or_else(|| "/tmp".into());
    own_within(&path)
        .with_context(|| format!("cannot use the temporary directory {}", path.display()))
}

fn own_within(temporary: &Path) -> Result<PathBuf> {
    let temporary = fs::canonicalize(temporary)?;
    if fs::metadata(&temporary)?.mode() & WRITABLE_BY_OTHERS == 0 {
        return Ok(temporary);
    }
    let user = geteuid().as_raw();
    let own = temporary.join(format!("corten-{user}"));
    match DirBuilder::new().mode(0o700).create(&own) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error.into()),
        _ => {}
    }
    let found = fs::symlink_metadata(&own)?;
    ensure!(
        found.is_dir() && found.uid() == user && found.mode() & WRITABLE_BY_OTHERS == 0,
        "{} is not a directory of yours alone; set TMPDIR to one that is",
        own.display()
    );
    Ok(own)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_shared_temporary_directory_gets_a_private_one_that_is_checked_each_time() {
        let root = tempfile::tempdir().unwrap();
        let chmod =
            |path: &Path, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
        chmod(root.path(), 0o700);
        assert_eq!(
            own_within(root.path()).unwrap(),
            root.path().canonicalize().unwrap()
        );

        chmod(root.path(), 0o1777);
        let own = own_within(root.path()).unwrap();
        assert_eq!(fs::metadata(&own).unwrap().mode() & 0o777, 0o700);
        chmod(&own, 0o777);
        assert!(own_within(root.path()).is_err());
        fs::remove_dir(&own).unwrap();
        std::os::unix::fs::symlink(root.path(), &own).unwrap();
        assert!(own_within(root.path()).is_err());
    }
}
