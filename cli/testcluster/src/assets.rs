//! `corten test assets`, which prepares a directory for `KUBEBUILDER_ASSETS`, and the programs in that directory. `etcd`
//! and `kube-apiserver` are links to this executable, which looks at the name by which it was started.
//!
//! Invariant: each entry of the directory is replaced atomically, so any number of runs can prepare and use it at once.

mod etcd;
mod kube_apiserver;

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use corten_base::{command, version};
use rustix::fs::{Access, access};

use crate::process::{self, Parent};

const ETCD: &str = "etcd";
const KUBE_APISERVER: &str = "kube-apiserver";
const KUBECTL: &str = "kubectl";

/// The script that stands in for a missing kubectl. Most suites never run kubectl, but some demand that the file exists.
const NO_KUBECTL: &str = "#!/bin/sh
echo 'kubectl is not installed. Install it, and run \"corten test assets\" again.' >&2
exit 127
";

/// Runs `etcd` or `kube-apiserver` if this process was started by that name, and returns the exit code.
pub fn run_as_asset() -> Option<ExitCode> {
    let parent = Parent::current();
    let main = match process::program_name().as_str() {
        ETCD => etcd::main,
        KUBE_APISERVER => kube_apiserver::main,
        _ => return None,
    };
    Some(main(std::env::args_os().skip(1).collect(), parent))
}

/// The arguments of `test assets`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The directory that gets the links `etcd`, `kube-apiserver` and `kubectl`. It is created if it is missing. Defaults
    /// to a directory below your cache directory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Options {
    /// Prepares the directory, and prints its absolute path.
    pub(crate) fn run(&self) -> Result<()> {
        let program = std::env::current_exe().and_then(fs::canonicalize);
        let program = program.context("cannot tell where this program is")?;
        let kubectl = find_kubectl(&program);
        let directory = match &self.dir {
            Some(directory) => std::path::absolute(directory)?,
            None => default_directory(&program, kubectl.as_deref())?,
        };
        fs::create_dir_all(&directory).with_context(|| {
            let shown = directory.display();
            format!("cannot create {shown} (--dir selects another directory)")
        })?;
        install(&directory.join(ETCD), Some(&program))?;
        install(&directory.join(KUBE_APISERVER), Some(&program))?;
        install(&directory.join(KUBECTL), kubectl.as_deref())?;
        if kubectl.is_none() {
            eprintln!("corten test: kubectl is not installed, so tests that run it will fail");
        }
        let line = [directory.as_os_str().as_bytes(), b"\n"].concat();
        let written = io::stdout().write_all(&line);
        written.context("cannot write to standard output")
    }
}

/// The kubectl of this release, or else the first in `PATH`, with all links resolved. A link to `program` does not count,
/// and neither does the stand-in of an earlier run.
fn find_kubectl(program: &Path) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let in_path = std::env::split_paths(&path).map(|directory| directory.join(KUBECTL));
    let candidates = command::packaged(KUBECTL).into_iter().chain(in_path);
    let mut files = candidates.filter_map(|candidate| candidate.canonicalize().ok());
    files.find(|file| {
        let is_executable = file.is_file() && access(file, Access::EXEC_OK).is_ok();
        is_executable && file != program && !is_stand_in(file)
    })
}

/// The directory in the user's cache for this release and these targets of the links. Two installations therefore never
/// change each other's links. Go's test cache, which looks at the variable's value, also notices a new release.
fn default_directory(program: &Path, kubectl: Option<&Path>) -> Result<PathBuf> {
    let variable = |name: &str| {
        let path = std::env::var_os(name).map(PathBuf::from);
        path.filter(|path| path.is_absolute())
    };
    let below_home = if cfg!(target_os = "macos") {
        "Library/Caches"
    } else {
        ".cache"
    };
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(below_home)));
    let cache =
        cache.context("neither XDG_CACHE_HOME nor HOME is set: name a directory with --dir")?;
    let identity = format!("{} {program:?} {kubectl:?}", version::long());
    let checksum = crc32c::crc32c(identity.as_bytes());
    let name = format!("{}-{checksum:08x}", version::version());
    Ok(cache.join("corten/test-assets").join(name))
}

/// Makes `entry` a link to `target`, or the stand-in for kubectl if there is no target. Writes nothing if the entry is
/// right already, and never replaces a real program.
fn install(entry: &Path, target: Option<&Path>) -> Result<()> {
    let is_right = match target {
        Some(target) => entry.canonicalize().is_ok_and(|file| file == target),
        None => is_stand_in(entry),
    };
    if is_right {
        return Ok(());
    }
    let shown = entry.display();
    let is_foreign = entry
        .symlink_metadata()
        .is_ok_and(|found| !found.is_symlink());
    ensure!(
        !is_foreign || is_stand_in(entry),
        "{shown} exists and is not a link: remove it, or name another directory with --dir"
    );
    let temporary = entry.with_extension(format!("{:016x}", rand::random::<u64>()));
    let created = match target {
        Some(target) => symlink(target, &temporary),
        None => write_stand_in(&temporary),
    };
    let installed = created.and_then(|()| fs::rename(&temporary, entry));
    if installed.is_err() {
        drop(fs::remove_file(&temporary));
    }
    installed.with_context(|| format!("cannot create {shown}"))
}

fn write_stand_in(path: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o755)
        .open(path)?;
    file.write_all(NO_KUBECTL.as_bytes())
}

fn is_stand_in(path: &Path) -> bool {
    let has_its_size = |found: fs::Metadata| found.len() == NO_KUBECTL.len() as u64;
    path.metadata().is_ok_and(has_its_size)
        && fs::read(path).is_ok_and(|content| content == NO_KUBECTL.as_bytes())
}
