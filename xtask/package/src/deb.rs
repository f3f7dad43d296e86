//! Builds Corten's Debian package with `dpkg-deb`.
//!
//! The package's name contains the version, as a kernel package's does. Under a single name, `apt upgrade` would delete
//! the release that is running and that a rollback needs. The package has no systemd units, because `corten init` and
//! `corten join` write those.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::Result;

use crate::host::{output, read};
use crate::needs::GLIBC_MINOR;
use crate::release::Release;
use crate::scripts;
use crate::tree::Tree;

const SCRIPTS: [(&str, &str); 2] = [
    (
        "DEBIAN/postinst",
        include_str!("../scripts/deb-postinst.sh"),
    ),
    ("DEBIAN/prerm", include_str!("../scripts/deb-prerm.sh")),
];

/// Builds a `.deb` that installs the contents of the tar archive `files`, and returns its bytes.
pub(crate) fn build(release: &Release, files: &[u8], arch: &str) -> Result<Vec<u8>> {
    let version = &release.version;
    let mut debian = Tree::default();
    let kibibytes = files.len() / 1024;
    // The package suggests crun and runc, because containers that Corten 0.1 started still need the host's container
    // runtime. `Suggests` fits that need: apt does not install suggested packages, but `apt autoremove` keeps them.
    // Only NFS volumes need nfs-common, which would start rpcbind on every host.
    let control = format!(
        "Package: corten-{version}\n\
         Version: {version}\n\
         Architecture: {arch}\n\
         Maintainer: The Corten Authors\n\
         Installed-Size: {kibibytes}\n\
         Depends: libc6 (>= 2.{GLIBC_MINOR}), libgcc-s1, libseccomp2 (>= 2.5), ca-certificates, conntrack, e2fsprogs, iproute2, mount, nftables\n\
         Suggests: crun, nfs-common, runc\n\
         Provides: corten\n\
         Section: admin\n\
         Priority: optional\n\
         Description: Kubernetes-compatible control plane and node stack\n \
         Installs one release into /opt/corten, beside any others. It starts and\n \
         restarts nothing: use corten init, corten join or corten upgrade.\n"
    );
    debian.file("DEBIAN/control", control);
    for (path, body) in SCRIPTS {
        debian.executable(path, scripts::complete(body, version)?);
    }
    debian.directory("usr/bin");
    debian.file(
        &format!("usr/share/doc/corten-{version}/copyright"),
        release.licence()?,
    );

    let scratch = tempfile::tempdir()?;
    let root = scratch.path().join("root");
    let package = scratch.path().join("out.deb");
    for archive in [files, &debian.tar(release.mtime)?] {
        tar::Archive::new(archive).unpack(&root)?;
    }
    std::fs::set_permissions(&root, std::fs::Permissions::from_mode(0o755))?;
    // The binaries share most of their code. Level 9 has xz's largest dictionary, 64 MiB, which finds that code again
    // in the next binary.
    let compression = if release.fast {
        ["-Zzstd", "-z1"]
    } else {
        ["-Zxz", "-z9"]
    };
    output(
        Command::new("dpkg-deb")
            .env("SOURCE_DATE_EPOCH", release.mtime.to_string())
            .args(["--root-owner-group", "--threads-max=1"])
            .args(compression)
            .arg("--build")
            .args([&root, &package]),
    )?;
    read(&package)
}
