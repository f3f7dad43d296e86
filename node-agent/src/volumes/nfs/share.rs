//! Turns an NFS volume of the API into the arguments of `mount.nfs`, and that program's errors into causes. Pure.

use std::net::Ipv6Addr;

use corten_api::messages::nfs::NfsFault;
use corten_api::quote::quote;
use k8s_openapi::api::core::v1::NFSVolumeSource;

use crate::traits::SetupError;

/// Parts of the errors that nfs-utils prints in the C locale, and what each means. The first that occurs counts.
const ERRORS: [(&str, NfsFault); 15] = [
    // A failure to start `rpc.statd` is followed by a misleading complaint about the mount options.
    ("rpc.statd is not running", NfsFault::Other),
    ("Failed to resolve server", NfsFault::Unresolved),
    // This is all that `mount.nfs` says if no DNS server answers.
    ("Resource temporarily unavailable", NfsFault::Unresolved),
    // A server with version 3 gives this answer also for a path that it does not export.
    ("access denied by server", NfsFault::Denied),
    ("Operation not permitted", NfsFault::Denied),
    ("server: No such file or directory", NfsFault::NoExport),
    ("Stale file handle", NfsFault::Stale),
    ("Connection refused", NfsFault::Refused),
    ("timed out", NfsFault::NoAnswer),
    ("No route to host", NfsFault::NoAnswer),
    ("Network is unreachable", NfsFault::NoAnswer),
    ("No such device", NfsFault::NoModule),
    ("not supported", NfsFault::NoVersion),
    ("incorrect mount option", NfsFault::BadOption),
    ("' option", NfsFault::BadOption),
];

/// An NFS share, and how to mount it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Share {
    /// The server and the path, as in `nas.example.com:/media`.
    pub(super) source: String,
    /// The mount options, separated by commas.
    pub(super) options: String,
    pub(super) read_only: bool,
}

impl Share {
    /// Describes the share `volume`. Its field `readOnly` is not read, because the kubelet ignores that field in a
    /// PersistentVolume (`getVolumeSource` in `pkg/volume/nfs/nfs.go`).
    ///
    /// # Errors
    /// The volume's server is neither a host name nor an IP address. The API server accepts any text there.
    pub(crate) fn new(
        volume: &NFSVolumeSource,
        mount_options: &[String],
        read_only: bool,
    ) -> Result<Self, SetupError> {
        let server = host(&volume.server).ok_or_else(|| {
            SetupError::Invalid(format!(
                "the NFS server {} is neither a host name nor an IP address; a port belongs in the mount option port",
                quote(&volume.server)
            ))
        })?;
        Ok(Self {
            source: format!("{server}:{}", volume.path),
            options: options(mount_options, read_only),
            read_only,
        })
    }
}

/// The cause of a failed mount, from the error `output` of `mount.nfs`.
pub(super) fn fault_in(output: &str) -> NfsFault {
    let known = ERRORS.iter().find(|(text, _)| output.contains(text));
    known.map_or(NfsFault::Other, |(_, fault)| *fault)
}

/// The `server` as `mount.nfs` takes it, which is in brackets for an IPv6 address. `None` if it is no name or address.
fn host(server: &str) -> Option<String> {
    let bare = server.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let bare = bare.unwrap_or(server);
    let (address, zone) = bare.split_once('%').unwrap_or((bare, "any"));
    if address.parse::<Ipv6Addr>().is_ok() && is_name(zone) {
        return Some(format!("[{bare}]"));
    }
    is_name(server).then(|| server.to_owned())
}

/// Whether `text` can be a host name, an IPv4 address or an interface's name.
fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || ".-_".contains(it))
}

/// Joins the `mountOptions` of a PersistentVolume with those that the node agent needs.
fn options(wanted: &[String], read_only: bool) -> String {
    let mut options = Vec::new();
    for option in wanted.iter().flat_map(|it| it.split(',')).map(str::trim) {
        // `mount` keeps options that begin with `x-` from its helpers.
        let is_for_mount = option.starts_with("x-") || option.starts_with("X-");
        let is_replaced = matches!(option, "" | "bg" | "fg") || option.starts_with("retry=");
        // `mount.nfs` refuses a version that is given twice. The kubelet removes duplicates too.
        if !is_for_mount && !is_replaced && !options.contains(&option) {
            options.push(option);
        }
    }
    // The node agent repeats a failed mount itself, so that the pod gets each cause at once. With `bg`, the helper would
    // report success and mount later, perhaps after the pod has gone.
    options.extend(["fg", "retry=0"]);
    options.extend(read_only.then_some("ro"));
    options.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_a_name_or_an_address_and_ipv6_gets_brackets() {
        for (server, expected) in [
            ("nas.example.com.", Some("nas.example.com.")),
            ("192.0.2.1", Some("192.0.2.1")),
            ("2001:db8::1", Some("[2001:db8::1]")),
            ("[2001:db8::1]", Some("[2001:db8::1]")),
            ("fe80::1%eth0", Some("[fe80::1%eth0]")),
            ("nas:2049", None),
            ("nfs://nas", None),
            ("nas ", None),
            ("-", None),
            ("", None),
        ] {
            assert_eq!(host(server).as_deref(), expected, "{server}");
        }
    }

    /// The errors are those of Debian 13's `mount.nfs`, with shorter paths.
    #[test]
    fn the_errors_of_the_real_helper_have_causes() {
        for (output, expected) in [
            (
                "access denied by server while mounting n:/x",
                NfsFault::Denied,
            ),
            (
                "Resource temporarily unavailable for n:/x on /m",
                NfsFault::Unresolved,
            ),
            ("Connection refused for n:/x on /m", NfsFault::Refused),
            (
                "an incorrect mount option was specified for /m",
                NfsFault::BadOption,
            ),
            (
                "requested NFS version or transport protocol is not supported for /m",
                NfsFault::NoVersion,
            ),
        ] {
            assert_eq!(fault_in(&format!("mount.nfs: {output}")), expected);
        }
    }

    #[test]
    fn mount_options_keep_their_order_and_never_mount_in_the_background() {
        for (wanted, read_only, expected) in [
            (&[][..], false, "fg,retry=0"),
            (&["hard", "vers=3"], true, "hard,vers=3,fg,retry=0,ro"),
            (&["vers=4, soft", "vers=4"], false, "vers=4,soft,fg,retry=0"),
            (&["bg", "retry=9", "x-a.b", ""], false, "fg,retry=0"),
        ] {
            let wanted = Vec::from_iter(wanted.iter().map(ToString::to_string));
            assert_eq!(options(&wanted, read_only), expected);
        }
    }
}
