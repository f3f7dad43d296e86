//! `corten check` for an ordinary user: what this host lacks for `corten up --rootless`. Each finding ends with the
//! command that fixes it, on an indented line, if there is one.

use std::path::Path;

use anyhow::Result;
use nix::unistd::Uid;

use super::Finding;
use crate::dev::rootless::cgroup::Delegation;
use crate::dev::rootless::trial::{self, Need};
use crate::dev::rootless::{find_program, find_runtime, user};
use crate::host::Paths;

/// The programs that a rootless cluster runs, each with its Debian package.
const PROGRAMS: [(&str, &str); 6] = [
    ("newuidmap", "uidmap"),
    ("newgidmap", "uidmap"),
    ("pasta", "passt"),
    ("nft", "nftables"),
    ("ip", "iproute2"),
    ("mount", "mount"),
];
/// The sysctls that can forbid user namespaces, each with its forbidding value and a value that allows them.
const SYSCTLS: [(&str, &str, &str); 2] = [
    ("user.max_user_namespaces", "0", "15000"),
    ("kernel.unprivileged_userns_clone", "0", "1"),
];
/// The cgroup controllers with which the node agent limits pods.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// The options of `docker run` that lift its limits on what a rootless cluster needs.
const CONTAINER_OPTIONS: &str = "--security-opt seccomp=unconfined --security-opt apparmor=unconfined \
    --security-opt systempaths=unconfined --device /dev/net/tun";

/// Checks this host for a rootless cluster of the calling user in `paths`, with the cgroup that `delegation` has found.
/// For root, only what is the same for all users is checked.
pub fn all(paths: &Paths, delegation: &Delegation) -> Result<Vec<Finding>> {
    let mut problems = Vec::from_iter(programs());
    problems.extend(tun_device());
    problems.extend(bridge_filter());
    let mut warnings = Vec::new();
    if Uid::effective().is_root() {
        problems.extend(forbidding_sysctl());
        warnings.push(
            "namespaces, subordinate IDs and cgroups were not checked: run this as the cluster's user".to_owned(),
        );
    } else {
        let too_few_ids = subordinate_ids();
        let has_mappers = ["newuidmap", "newgidmap"]
            .map(find_program)
            .iter()
            .all(Option::is_some);
        let failures = trial::run(&paths.data_dir, has_mappers && too_few_ids.is_none())?;
        problems.extend(too_few_ids);
        problems.extend(failures.iter().map(|(need, error)| advice(*need, error)));
        warnings.extend(cgroups(delegation));
        warnings.extend(lingering(delegation));
    }
    let problems = problems.into_iter().map(Finding::Problem);
    Ok(problems
        .chain(warnings.into_iter().map(Finding::Warning))
        .collect())
}

fn programs() -> Option<String> {
    let mut missing = Vec::from(PROGRAMS);
    missing.retain(|(program, _)| find_program(program).is_none());
    missing.extend(find_runtime().is_none().then_some(("runc", "runc")));
    let (names, mut packages): (Vec<_>, Vec<_>) = missing.into_iter().unzip();
    packages.dedup();
    (!names.is_empty()).then(|| {
        format!(
            "these programs are missing: {}\n    sudo apt-get install {}",
            names.join(", "),
            packages.join(" ")
        )
    })
}

fn tun_device() -> Option<String> {
    let mut options = std::fs::File::options();
    let error = options.read(true).write(true).open("/dev/net/tun").err()?;
    let fix = match error.kind() {
        std::io::ErrorKind::PermissionDenied => "sudo chmod 666 /dev/net/tun".to_owned(),
        _ => load_modules("tun"),
    };
    Some(format!(
        "pasta cannot open /dev/net/tun, which a container gets by `--device /dev/net/tun`: {error}\n    {fix}"
    ))
}

/// Checks the one kernel module that the kernel does not load when a user needs it.
fn bridge_filter() -> Option<String> {
    (!Path::new("/proc/sys/net/bridge").exists()).then(|| {
        format!(
            "the kernel module br_netfilter is not loaded, and Services need it:\n    {}",
            load_modules("br_netfilter")
        )
    })
}

/// The command that loads kernel modules now and at each boot. `names` are separated by spaces.
fn load_modules(names: &str) -> String {
    format!(
        "sudo modprobe -a {names} && printf '%s\\n' {names} | sudo tee -a /etc/modules-load.d/corten-rootless.conf"
    )
}

fn subordinate_ids() -> Option<String> {
    let count = |file| -> u64 {
        let ranges = user::subordinate_ids(file);
        ranges.iter().map(|ids| ids.end - ids.start).sum()
    };
    let file = user::ID_FILES
        .into_iter()
        .find(|file| count(file) < user::IDS_MIN)?;
    let name = user::name();
    let unused = user::unused_ids();
    let range = format!("{}-{}", unused.start, unused.end - 1);
    Some(format!(
        "{name} has {} subordinate IDs in {file}, and needs {}:\n    \
         sudo usermod --add-subuids {range} --add-subgids {range} {name}",
        count(file),
        user::IDS_MIN
    ))
}

/// The finding for a need that the trial has found unmet, with this error.
fn advice(need: Need, error: &str) -> String {
    match need {
        Need::Namespaces => forbidding_sysctl()
            .or_else(apparmor_restriction)
            .or_else(|| restricted_process(error))
            .unwrap_or_else(|| format!("this user cannot have namespaces: {error}")),
        Need::KernelFileSystems => apparmor_restriction().unwrap_or_else(|| {
            format!("{error}. A container must show all of /proc and /sys: start it with {CONTAINER_OPTIONS}")
        }),
        Need::Overlay => format!(
            "{error}. That needs Linux 5.11, and a local file system other than an overlay: choose one with \
             XDG_DATA_HOME, or load the kernel module:\n    {}",
            load_modules("overlay")
        ),
        Need::Links => format!(
            "the node cannot have a bridge and veth pairs: {error}\n    {}",
            load_modules("bridge veth")
        ),
        Need::Nat => format!(
            "the node cannot have nftables rules for Services: {error}\n    {}",
            load_modules("nf_tables nft_chain_nat nft_nat nft_masq nft_ct nft_numgen nft_fib_ipv4")
        ),
    }
}

fn sysctl(name: &str) -> String {
    let path = Path::new("/proc/sys").join(name.replace('.', "/"));
    let value = std::fs::read_to_string(path).unwrap_or_default();
    value.trim().to_owned()
}

fn forbidding_sysctl() -> Option<String> {
    let mut sysctls = SYSCTLS.iter();
    let (name, _, value) = sysctls.find(|(name, forbidding, _)| sysctl(name) == *forbidding)?;
    Some(format!(
        "the sysctl {name} forbids user namespaces:\n    \
         echo {name}={value} | sudo tee -a /etc/sysctl.d/90-corten-rootless.conf && sudo sysctl -w {name}={value}"
    ))
}

/// Ubuntu gives capabilities in a user namespace only to programs whose AppArmor profile has the rule `userns`.
fn apparmor_restriction() -> Option<String> {
    let program = std::env::current_exe().ok()?;
    let file = "/etc/apparmor.d/corten-rootless";
    (sysctl("kernel.apparmor_restrict_unprivileged_userns") == "1").then(|| {
        format!(
            "AppArmor allows user namespaces only to programs with a profile:\n    \
             echo 'abi <abi/4.0>, profile corten-rootless \"{}\" flags=(unconfined) {{ userns, }}' \
             | sudo tee {file} && sudo apparmor_parser --replace {file}",
            program.display()
        )
    })
}

/// Looks for the restrictions that a container or a service's unit puts on its processes.
fn restricted_process(error: &str) -> Option<String> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let has = |line: &str| status.lines().any(|it| it == line);
    if error.contains("idmap") {
        return has("NoNewPrivs:\t1").then(|| {
            format!(
                "{error}. This process may not run set-user-ID programs: turn off `no-new-privileges` of its \
                 container, or `NoNewPrivileges` of its unit"
            )
        });
    }
    has("Seccomp:\t2").then(|| {
        format!("{error}. A seccomp filter is in force, as in most containers: start the container with {CONTAINER_OPTIONS}")
    })
}

fn cgroups(delegation: &Delegation) -> Option<String> {
    let controllers = match delegation {
        Delegation::NoV2 => {
            return Some(
                "pods run without limits and have no metrics, because only cgroup v2 can be delegated to a user: \
                 boot with systemd.unified_cgroup_hierarchy=1"
                    .to_owned(),
            );
        }
        Delegation::Shared => {
            return Some(
                "pods run without limits and have no metrics, because the cluster can use this process's cgroup only \
                 if it is alone in it: leave out --detach"
                    .to_owned(),
            );
        }
        Delegation::NoSystemd(cause) => {
            return Some(format!(
                "pods run without limits and have no metrics, because the user's systemd gives no cgroup ({cause}). \
                 Log in by SSH or on a console, not by su or sudo, after:\n    \
                 sudo apt-get install dbus-user-session libpam-systemd"
            ));
        }
        Delegation::Scope(controllers) | Delegation::Own(controllers) => controllers,
    };
    let mut missing = Vec::from(CONTROLLERS);
    missing.retain(|name| !controllers.iter().any(|it| it == name));
    let dir = "/etc/systemd/system/user@.service.d";
    (!missing.is_empty()).then(|| {
        format!(
            "pods run without limits for {}, which the user's cgroup lacks. Log in again after:\n    \
             sudo mkdir -p {dir} && printf '[Service]\\nDelegate={}\\n' | sudo tee {dir}/corten-rootless.conf \
             && sudo systemctl daemon-reload",
            missing.join(" and "),
            CONTROLLERS.join(" ")
        )
    })
}

/// The user's systemd stops with the user's last session, and kills the cluster's scope, unless the user lingers.
fn lingering(delegation: &Delegation) -> Option<String> {
    let name = user::name();
    let lingers = Path::new("/var/lib/systemd/linger").join(&name).exists();
    (matches!(delegation, Delegation::Scope(_)) && !lingers).then(|| {
        format!("the cluster ends when {name} logs out:\n    sudo loginctl enable-linger {name}")
    })
}
