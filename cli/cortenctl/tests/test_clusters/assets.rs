//! Tests of `corten test assets`, and of the directory that it prints.

mod etcd;

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::harness::{Outcome, PROGRAM, Sandbox};

/// Runs `cortenctl test assets FLAGS` with `path` in the variable `PATH`.
fn assets(sandbox: &Sandbox, flags: &[&str], path: &str) -> Outcome {
    let mut command = sandbox.command(&[&["test", "assets"], flags].concat());
    Outcome::of(command.env("PATH", path))
}

fn printed(outcome: Outcome) -> PathBuf {
    PathBuf::from(outcome.success().trim_end())
}

fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

#[test]
fn concurrent_runs_prepare_one_directory_and_later_runs_write_nothing() {
    let sandbox = Sandbox::new();
    let start = |_| {
        let mut command = sandbox.command(&["test", "assets"]);
        command.stdout(Stdio::piped()).spawn().unwrap()
    };
    let runs: Vec<_> = (0..8).map(start).collect();
    let outputs = Vec::from_iter(runs.into_iter().map(|run| run.wait_with_output().unwrap()));
    let directory = PathBuf::from(str::from_utf8(&outputs[0].stdout).unwrap().trim_end());
    for output in &outputs {
        assert!(output.status.success());
        assert_eq!(output.stdout, outputs[0].stdout);
    }
    assert!(directory.starts_with(sandbox.path()), "{directory:?}");
    assert_eq!(names_in(&directory), ["etcd", "kube-apiserver", "kubectl"]);
    for name in ["etcd", "kube-apiserver"] {
        let target = directory.join(name).canonicalize().unwrap();
        assert_eq!(target, Path::new(PROGRAM).canonicalize().unwrap());
    }
    let inode = || directory.join("etcd").symlink_metadata().unwrap().ino();
    let before = inode();
    assert_eq!(printed(sandbox.run(&["test", "assets"])), directory);
    assert_eq!(inode(), before);
}

#[test]
fn a_missing_kubectl_is_explained_and_is_linked_once_it_is_installed() {
    let sandbox = Sandbox::new();
    let kubectl = |directory: &Path| Outcome::of(&mut Command::new(directory.join("kubectl")));
    let first = assets(&sandbox, &["--dir", "k8s/1.38.0-linux-amd64"], "");
    assert!(first.stderr.contains("kubectl is not installed"));
    let directory = printed(first);
    assert!(directory.is_absolute() && directory.ends_with("k8s/1.38.0-linux-amd64"));
    let missing = kubectl(&directory);
    assert_eq!(missing.code, Some(127));
    assert!(missing.stderr.contains("kubectl is not installed"));

    // The stand-in and a link to our own program come first in PATH, and neither is a kubectl.
    for name in ["own", "real"] {
        fs::create_dir(sandbox.path().join(name)).unwrap();
    }
    symlink(PROGRAM, sandbox.path().join("own/kubectl")).unwrap();
    let real = sandbox.path().join("real/kubectl");
    fs::write(&real, "#!/bin/sh\necho real\n").unwrap();
    fs::set_permissions(&real, fs::Permissions::from_mode(0o755)).unwrap();
    let shown = directory.to_str().unwrap();
    assets(&sandbox, &["--dir", shown], &format!("{shown}:own:real")).success();
    assert_eq!(kubectl(&directory).success(), "real\n");
}

#[test]
fn a_real_program_in_the_directory_is_not_replaced() {
    let sandbox = Sandbox::new();
    let etcd = sandbox.path().join("etcd");
    fs::write(&etcd, "upstream's etcd").unwrap();
    let outcome = assets(&sandbox, &["--dir", "."], "");
    assert_eq!(outcome.code, Some(2));
    assert!(outcome.stderr.contains("etcd exists and is not a link"));
    assert_eq!(fs::read_to_string(etcd).unwrap(), "upstream's etcd");
}
