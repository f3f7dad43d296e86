//! Turns built binaries into a `.deb`, an `.rpm`, a `.tar.zst`, an OCI image, the client's archive and a chart archive.
//! It compiles nothing.
//!
//! Packaging is a crate of its own, so that the chart's e2e test can run the image that is shipped. Invariant: the
//! output does not depend on the clock, the umask, the user or the paths of the inputs.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! deb, rpm          the packages for apt and for dnf
//! image, sbom       the OCI image; the bill of materials
//! needs, scripts    what a release may need from its host; the packages' shell scripts
//! elf, tree         the architecture and libraries of a binary; files in memory
//! release, signer   the inputs; signatures
//! manuals           man pages and shell completion
//! host              this machine's files and programs
//! ```

mod deb;
mod elf;
mod host;
mod image;
mod manuals;
mod needs;
mod release;
mod rpm;
mod sbom;
mod scripts;
mod signer;
mod tree;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use elf::Architecture;
use host::sha256;
pub use manuals::write_manuals;
use needs::GLIBC_MINOR;
pub use release::Release;
pub use signer::Signer;
use tree::Tree;

/// The names of Corten's executables: the launcher, the client and the six roles.
pub const BINARIES: [&str; 8] = [
    "corten",
    CLIENT,
    "corten-store",
    "corten-apiserver",
    "corten-scheduler",
    "corten-controllers",
    "corten-node-agent",
    "corten-proxy",
];

/// The name of the executable with the commands that need only a kubeconfig.
const CLIENT: &str = "cortenctl";

/// Other projects' programs, which are shipped unchanged.
const GO_PROGRAMS: [&str; 3] = ["helm", "kubectl", "runc"];

impl Release {
    /// Writes all packages and the signed `SHA256SUMS` into `out`. Returns file names with sizes in bytes.
    pub fn write_all(&self, signer: &Signer, out: &Path) -> Result<Vec<(String, usize)>> {
        let mut packages = BTreeMap::from([
            (format!("corten-{}.tgz", self.version), self.chart()?),
            (
                "install.sh".to_owned(),
                include_bytes!("../install.sh").into(),
            ),
        ]);
        for binaries in &self.binaries {
            for (name, bytes) in self.packages(binaries, signer)? {
                ensure!(!packages.contains_key(&name), "two builds would be {name}");
                packages.insert(name, bytes);
            }
        }
        std::fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
        let mut sums = String::new();
        for (name, bytes) in &packages {
            std::fs::write(out.join(name), bytes)
                .with_context(|| format!("cannot write {name}"))?;
            sums.push_str(&format!("{}  {name}\n", sha256(bytes)));
        }
        std::fs::write(out.join("SHA256SUMS"), &sums)?;
        for (name, text) in [
            ("SHA256SUMS.sig", signer.sign(signer::PACKAGES, &sums)?),
            ("release-keys", signer.public_keys()?),
        ] {
            match text {
                Some(text) => std::fs::write(out.join(name), text)?,
                // A signature file from an earlier run is removed, because it would make these unsigned packages look
                // signed.
                None if out.join(name).exists() => std::fs::remove_file(out.join(name))?,
                None => {}
            }
        }
        let sizes = packages
            .into_iter()
            .map(|(name, bytes)| (name, bytes.len()));
        Ok(sizes.collect())
    }

    /// Builds the container image as an OCI archive, tagged `corten:VERSION`. It needs only the launcher from the
    /// directory `binaries`.
    pub fn image(&self, binaries: &Path) -> Result<Vec<u8>> {
        image::build(self, &binaries.join("corten"))
    }

    /// Builds the release files for the architecture of `binaries`, each with its file name.
    fn packages(&self, binaries: &Path, signer: &Signer) -> Result<[(String, Vec<u8>); 7]> {
        let names = BINARIES.into_iter().chain(GO_PROGRAMS);
        let programs = Vec::from_iter(names.map(|name| binaries.join(name)));
        let architecture = Architecture::of(&programs[0])?;
        let version = &self.version;
        let arch = architecture.name;
        for program in &programs {
            let is_alike = Architecture::of(program)? == architecture;
            ensure!(is_alike, "{} is not for {arch}", program.display());
            needs::check(program)?;
        }
        needs::check_embedded(&binaries.join("corten-node-agent"))?;
        let sbom = sbom::build(self, &BINARIES, &programs[BINARIES.len()..], architecture)?;
        let files = self.host_files(binaries, signer, &sbom)?.tar(self.mtime)?;
        Ok([
            (
                format!("corten-{version}_{version}_{arch}.deb"),
                deb::build(self, &files, arch)?,
            ),
            (
                format!("corten-{version}-{version}-1.{}.rpm", architecture.cpu),
                rpm::build(self, &files, architecture)?,
            ),
            (
                format!("corten-{version}-linux-{arch}-glibc2.{GLIBC_MINOR}.tar.zst"),
                self.zstd(&files)?,
            ),
            (
                format!("corten-{version}-linux-{arch}.oci.tar"),
                self.image(binaries)?,
            ),
            (format!("corten-{version}-linux-{arch}.cdx.json"), sbom),
            (
                format!("{CLIENT}-{version}-linux-{arch}.tar.gz"),
                self.client(binaries)?,
            ),
            (
                format!("corten-demo-{version}-linux-{arch}.tar"),
                host::read(&binaries.join("demo.tar"))?,
            ),
        ])
    }

    /// Builds the archive of the client alone. Its one directory has the layout of `/usr/local`.
    fn client(&self, binaries: &Path) -> Result<Vec<u8>> {
        let mut tree = Tree::default();
        let prefix = format!("{CLIENT}-{}", self.version);
        let program = elf::stripped(&binaries.join(CLIENT))?;
        tree.executable(&format!("{prefix}/bin/{CLIENT}"), program);
        tree.copy(&format!("{prefix}/share"), &self.manuals.join(CLIENT))?;
        let licence = format!("{prefix}/share/doc/{CLIENT}/LICENSE");
        tree.file(&licence, self.licence()?);
        self.gzip(&tree.tar(self.mtime)?)
    }

    /// The files that a release installs on a host. Every path contains the version, so releases install side by side.
    fn host_files(&self, binaries: &Path, signer: &Signer, sbom: &[u8]) -> Result<Tree> {
        let mut tree = Tree::default();
        let prefix = format!("opt/corten/{}", self.version);
        for name in BINARIES {
            tree.executable(
                &format!("{prefix}/bin/{name}"),
                elf::stripped(&binaries.join(name))?,
            );
        }
        for name in GO_PROGRAMS {
            tree.executable(
                &format!("{prefix}/bin/{name}"),
                host::read(&binaries.join(name))?,
            );
        }
        tree.file(
            &format!("{prefix}/share/NOTICE.runc"),
            host::read(&binaries.join("runc-notice"))?,
        );
        tree.file(&format!("{prefix}/share/LICENSE"), self.licence()?);
        for (to, from) in [
            ("monitoring", "helm/corten/files"),
            ("runbooks", "docs/runbooks"),
            ("guides", "docs/guides"),
            ("examples", "examples"),
        ] {
            tree.copy(&format!("{prefix}/share/{to}"), &self.source.join(from))?;
        }
        for program in ["corten", CLIENT] {
            tree.copy(&format!("{prefix}/share"), &self.manuals.join(program))?;
        }
        tree.file(&format!("{prefix}/share/sbom.cdx.json"), sbom);
        if let Some(keys) = signer.public_keys()? {
            tree.file(&format!("{prefix}/share/release-keys"), keys);
        }
        let sums = tree.sums("opt/corten")?;
        if let Some(signature) = signer.sign(signer::RELEASE, &sums)? {
            tree.file(&format!("{prefix}/SHA256SUMS.sig"), signature);
        }
        tree.file(&format!("{prefix}/SHA256SUMS"), sums);
        Ok(tree)
    }

    /// Builds the Helm chart archive. `helm package` is not used, because it records modification times.
    fn chart(&self) -> Result<Vec<u8>> {
        let mut tree = Tree::default();
        tree.copy("corten", &self.source.join("helm/corten"))?;
        tree.file("corten/LICENSE", self.licence()?);
        self.gzip(&tree.tar(self.mtime)?)
    }

    fn gzip(&self, bytes: &[u8]) -> Result<Vec<u8>> {
        let level = flate2::Compression::new(if self.fast { 0 } else { 9 });
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
        encoder.write_all(bytes)?;
        Ok(encoder.finish()?)
    }

    fn zstd(&self, bytes: &[u8]) -> Result<Vec<u8>> {
        let mut encoder = zstd::Encoder::new(Vec::new(), if self.fast { 1 } else { 19 })?;
        // Long-distance matching finds the code that the binaries share. Its window of 128 MiB is the largest that
        // decoders accept by default.
        encoder.long_distance_matching(true)?;
        encoder.include_checksum(true)?;
        encoder.write_all(bytes)?;
        Ok(encoder.finish()?)
    }
}
