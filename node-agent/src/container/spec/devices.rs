//! Device nodes of a container, and the rules of its device cgroup. Pure.

use oci_spec::runtime::{LinuxDevice, LinuxDeviceCgroup, LinuxDeviceType};

use crate::host::Device;

/// The character devices that every container may use, by major and minor number: null, zero, full, random, urandom,
/// tty, console, ptmx, and all pseudo-terminals.
const STANDARD: [(i64, Option<i64>); 9] = [
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    (5, Some(0)),
    (5, Some(1)),
    (5, Some(2)),
    (136, None),
];

/// A device of the host as a node in the container, owned by root.
pub fn node(device: &Device) -> LinuxDevice {
    let mut node = LinuxDevice::default();
    node.set_path(device.path.clone().into())
        .set_typ(if device.kind == 'b' {
            LinuxDeviceType::B
        } else {
            LinuxDeviceType::C
        })
        .set_major(device.major.cast_signed())
        .set_minor(device.minor.cast_signed())
        .set_file_mode(Some(device.mode))
        .set_uid(Some(0))
        .set_gid(Some(0));
    node
}

/// The rule that allows the use of a node. `access` has the letters `r`, `w` and `m`, for mknod(2).
pub fn allow(node: &LinuxDevice, access: &str) -> LinuxDeviceCgroup {
    let mut rule = any_device(true, access);
    rule.set_typ(Some(node.typ()))
        .set_major(Some(node.major()))
        .set_minor(Some(node.minor()));
    rule
}

/// All rules of a container, in order; a later one overrides an earlier one.
pub fn rules(devices: &[Device], privileged: bool) -> Vec<LinuxDeviceCgroup> {
    let mut rules = vec![any_device(privileged, "rwm")];
    if !privileged {
        for (major, minor) in STANDARD {
            let mut rule = any_device(true, "rwm");
            rule.set_typ(Some(LinuxDeviceType::C))
                .set_major(Some(major))
                .set_minor(minor);
            rules.push(rule);
        }
        for device in devices {
            let access = if device.mode & 0o222 == 0 {
                "rm"
            } else {
                "rwm"
            };
            rules.push(allow(&node(device), access));
        }
    }
    rules
}

fn any_device(allow: bool, access: &str) -> LinuxDeviceCgroup {
    let mut rule = LinuxDeviceCgroup::default();
    rule.set_allow(allow).set_access(Some(access.to_owned()));
    rule
}
