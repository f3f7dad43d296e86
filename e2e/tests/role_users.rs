//! The roles of the control plane run as users of their own, and a hardened cluster keeps their ports for them.
//!
//! The kernel is the judge: the tests read `/proc`, and try each access as the user in question.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten_base::pki::write_private;
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use corten_e2e::machine::sh;
use corten_e2e::wait::{has, until};

/// Each role with the ID of its user, and its capabilities as `/proc` shows them. Bit 23 is `CAP_SYS_NICE`.
const USERS: [(Role, u32, &str); 4] = [
    (Role::Store, 60901, "0000000000800000"),
    (Role::Apiserver, 60902, "0000000000000000"),
    (Role::Scheduler, 60903, "0000000000000000"),
    (Role::Controllers, 60904, "0000000000000000"),
];
const NOBODY: u32 = 65534;
const LIMIT: Duration = Duration::from_secs(90);
const AUDIT_POLICY: &str =
    "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}";

#[test]
fn each_role_of_the_control_plane_runs_as_its_user_and_reads_only_its_own_keys() -> Result<()> {
    let cluster = Cluster::install("users", 1, 0, &[])?;
    let layout = cluster.layout("h1")?;
    for (role, id, capabilities) in USERS {
        let expected = [
            format!("Uid:\t{id}\t{id}\t{id}\t{id}"),
            format!("Gid:\t{id}\t{id}\t{id}\t{id}"),
            format!("CapPrm:\t{capabilities}"),
            format!("CapBnd:\t{capabilities}"),
            "Groups:\t \n".to_owned(),
            "NoNewPrivs:\t1".to_owned(),
        ];
        has(
            &status(&cluster, role)?,
            &expected.each_ref().map(String::as_str),
        )?;
    }

    step("a key is readable only by the roles that use it");
    let may = |id: u32, access: &str, name: &str| {
        let path = layout.pki_dir().join(name);
        sh(&format!("{} test {access} {}", as_user(id), path.display())).is_ok()
    };
    let readers = |name: &str| {
        let ids = USERS.iter().map(|(_, id, _)| *id).chain([NOBODY]);
        Vec::from_iter(ids.filter(|id| may(*id, "-r", name)))
    };
    ensure!(readers("ca.key") == [60904] && readers("store-ca.key").is_empty());
    ensure!(readers("encryption.key") == [60902] && !may(60904, "-w", "ca.key"));
    ensure!(readers("service-account.key") == [60902, 60904]);

    let moved = layout.pki_dir().join("ca.key").display().to_string();
    ensure!(sh(&format!("{} mv {moved} {moved}.old", as_user(60902))).is_err());

    step("a key that an operator has replaced becomes readable again");
    let key = layout.pki_dir().join("encryption.key");
    sh(&format!(
        "install -m 600 {0} {0}.copy; mv {0}.copy {0}",
        key.display()
    ))?;
    until("the ACL", LIMIT, || {
        let is_readable = may(60902, "-r", "encryption.key");
        is_readable.then_some(()).ok_or("it is missing".to_owned())
    })?;

    step("the API server can replace its encryption keys");
    cluster.corten("h1", &["encryption", "rotate"])?;
    ensure!(std::fs::read_to_string(&key)?.lines().count() == 2);
    ensure!(readers("encryption.key") == [60902]);

    step("the store takes over data that root has written, as release 0.2 did");
    cluster.kubectl(&["create", "secret", "generic", "kept", "--from-literal=a=b"])?;
    cluster.corten("h1", &["host", "stop", "store"])?;
    sh(&format!("chown -R root: {}", layout.data_dir().display()))?;
    cluster.corten("h1", &["host", "start", "store"])?;
    cluster.corten("h1", &["host", "restart", "apiserver"])?;
    cluster.shows(&["get", "secret", "kept"], &["Opaque"])?;
    has(&status(&cluster, Role::Store)?, &["Uid:\t60901"])?;

    step(
        "a file of root elsewhere keeps its permissions, and the host says why its reader has root",
    );
    let policy = cluster.dir().join("policy.yaml");
    write_private(&policy, AUDIT_POLICY)?;
    let setting = format!("security.audit_policy_file = '{}'", policy.display());
    write_private(&layout.role_overrides(Role::Apiserver), &setting)?;
    cluster.corten("h1", &["host", "restart", "apiserver"])?;
    has(&status(&cluster, Role::Apiserver)?, &["Uid:\t0\t"])?;
    let reason = format!("it may not read {}", policy.display());
    has(&report(&cluster)?, &["apiserver runs as root", &reason])?;
    sh(&format!("chgrp 60902 {0}; chmod 640 {0}", policy.display()))?;
    cluster.corten("h1", &["host", "restart", "apiserver"])?;
    has(&status(&cluster, Role::Apiserver)?, &["Uid:\t60902"])?;
    ensure!(!report(&cluster)?.contains("as root"));
    Ok(())
}

#[test]
fn a_hardened_host_keeps_the_ports_of_stopped_roles_and_starts_none_as_root() -> Result<()> {
    let cluster = Cluster::install("ports", 1, 0, &["--hardened"])?;
    // Returns whether a user without privileges can listen on `port` for a second.
    let can_listen = |port: u16| {
        let listen = format!("timeout 1 socat TCP-LISTEN:{port},reuseaddr,reuseport /dev/null");
        let script = format!("{} {listen} 2>&1; echo exit $?", as_user(NOBODY));
        let output = cluster.on("h1", &["sh", "-c", &script])?;
        ensure!(
            output.contains("exit 124") || output.contains("in use"),
            "{output}"
        );
        Ok(output.contains("exit 124"))
    };
    ensure!(can_listen(10300)?);
    for (role, port) in [("store", 2380), ("apiserver", 6443), ("node-agent", 10250)] {
        cluster.corten("h1", &["host", "stop", role])?;
        ensure!(!can_listen(port)?, "another user has got the port {port}");
        cluster.corten("h1", &["host", "start", role])?;
    }
    cluster.shows(&["get", "nodes"], &[" Ready"])?;

    step("a role that would need root does not start");
    let policy = cluster.dir().join("policy.yaml");
    write_private(&policy, AUDIT_POLICY)?;
    let setting = format!("security.audit_policy_file = '{}'", policy.display());
    write_private(
        &cluster.layout("h1")?.role_overrides(Role::Apiserver),
        &setting,
    )?;
    cluster.lab().kill_host("h1", Some(Role::Apiserver))?;
    cluster.lab().start_host("h1", Some(Role::Apiserver)).ok();
    until("the error", LIMIT, || {
        let log = cluster
            .corten("h1", &["host", "logs", "apiserver"])
            .unwrap_or_default();
        log.contains("this role does not run as root")
            .then_some(())
            .ok_or(log)
    })
}

/// The text of `/proc/PID/status` of a role on the host `h1`, once the launcher has executed that role.
fn status(cluster: &Cluster, role: Role) -> Result<String> {
    let read = || {
        let pid = cluster.lab().role_pid("h1", role)?;
        let pid = pid.context("the role does not run")?;
        let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
        ensure!(command.contains("--config"), "the launcher still runs");
        Ok(std::fs::read_to_string(format!("/proc/{pid}/status"))?)
    };
    until("the role's process", LIMIT, || {
        read().map_err(|error| error.to_string())
    })
}

/// What `corten host status` prints on the host `h1`, whether or not all roles are ready.
fn report(cluster: &Cluster) -> Result<String> {
    let output = cluster
        .corten_command("h1", &["host", "status"])?
        .output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The start of a shell command that runs as the user and group `id`.
fn as_user(id: u32) -> String {
    format!("setpriv --reuid {id} --regid {id} --clear-groups")
}
