//! The AppArmor profile of containers that ask for no other. It restricts what containerd's default does: mounts, tracing
//! and signalling the host's processes, and writes to the kernel's settings.

use corten_base::command::run;

use crate::supervisor::user_namespace;

/// The name of Corten's default AppArmor profile for containers.
pub const DEFAULT: &str = "corten-default";

/// The rules of the default AppArmor profile for containers.
///
/// The `peer` patterns also match stacked profile names, because under `no_new_privs` the kernel stacks this profile
/// with the OCI runtime's own.
///
/// In AppArmor a `deny` rule overrides every allow rule. The paths that must stay writable, the `kernel/shm*` sysctls
/// and the cgroups, are therefore left out of the deny patterns with negated character classes.
const RULES: &str = "
  file, capability, network, unix, umount,
  signal (receive),
  signal (send) peer={corten-default,crun,runc}{,//&*},
  ptrace (tracedby, readby),
  ptrace (trace, read) peer={corten-default,crun,runc}{,//&*},
  deny mount,
  deny /proc/{kcore,kmem,mem,sysrq-trigger} rwlkx,
  deny /proc/{*,[^0-9s]*/**,scsi/**} w,
  deny /proc/sys/{[^k]**,kernel/[^s]**,kernel/s[^h]**} w,
  deny /sys/{[^f]*,fs/[^c]*,fs/c[^g]*}/** wlkx,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rwlkx,
";

/// Whether AppArmor can confine this node's containers. A rootless node can neither load profiles nor list them.
pub fn is_enabled() -> bool {
    !user_namespace::is_entered()
        && std::fs::read_to_string("/sys/module/apparmor/parameters/enabled")
            .is_ok_and(|it| it.starts_with('Y'))
}

/// Whether an AppArmor profile of exactly this name is loaded. The check is needed because the kernel also accepts
/// names that mean no profile at all.
pub fn is_loaded(name: &str) -> bool {
    crate::supervisor::text::read("/sys/kernel/security/apparmor/profiles")
        .is_ok_and(|profiles| is_listed(&profiles, name))
}

fn is_listed(profiles: &str, name: &str) -> bool {
    let mut names = profiles.lines().filter_map(|line| line.rsplit_once(" ("));
    names.any(|(it, _)| it == name)
}

/// Loads or replaces Corten's default AppArmor profile. Returns whether containers can use it.
pub async fn load_default() -> bool {
    let profile =
        format!("profile {DEFAULT} flags=(attach_disconnected, mediate_deleted) {{{RULES}}}\n");
    is_enabled()
        && run("apparmor_parser", &["--replace", "--skip-cache"], &profile)
            .await
            .inspect_err(
                |error| tracing::warn!(%error, "containers get no default AppArmor profile"),
            )
            .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_name_of_a_profile_counts_as_loaded() {
        let profiles = "web (enforce)\nmy app (v2) (complain)\n";
        for name in ["web", "my app (v2)"] {
            assert!(is_listed(profiles, name), "{name}");
        }
        for name in ["", "we", "web2", "my app", "web (enforce)"] {
            assert!(!is_listed(profiles, name), "{name}");
        }
    }
}
