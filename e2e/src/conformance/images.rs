//! Builds the images that upstream's e2e suite needs, from the suite's programs and Debian packages, and serves them
//! from a registry mirror.
//!
//! The images contain what the tests use, not upstream's exact bytes. Images that no recorded test needs, or that need
//! another platform, are missing, and tests that pull them fail.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

use crate::image::Recipe;

/// The image that most tests use.
const AGNHOST: &str = "e2e-test-images/agnhost:2.68.0";

/// The registry from which upstream's suite pulls its images.
pub(super) const UPSTREAM: &str = "registry.k8s.io";

/// Gives the recipe and the tag of each image of upstream's suite to `push_one`, which pushes it to a mirror of
/// [`UPSTREAM`]. `dir` is a directory for intermediate files.
pub(super) fn push(
    programs: &Path,
    dir: &Path,
    push_one: impl Fn(&Recipe, &str) -> Result<()>,
) -> Result<()> {
    let mut recipes = recipes(programs);
    let mut newest_agnhost = agnhost(programs);
    newest_agnhost.binaries.extend(private_image(dir)?);
    recipes.push((AGNHOST.to_owned(), newest_agnhost));
    for (tag, recipe) in recipes {
        push_one(&recipe, &tag).with_context(|| format!("image {tag}"))?;
    }
    Ok(())
}

/// The tags and recipes of all the suite's images except [`AGNHOST`]. The versions come from `e2e.test --list-images`,
/// or from the suite's manifests.
fn recipes(programs: &Path) -> Vec<(String, Recipe)> {
    let test = |name: &str| format!("e2e-test-images/{name}");
    let mut all = vec![(test("agnhost:2.55"), agnhost(programs))];
    all.push((
        test("sample-device-plugin:1.8.0"),
        Recipe {
            entrypoint: words(&["/plugin"]),
            binaries: vec![program(programs, "sample-device-plugin", "plugin")],
            ..Recipe::default()
        },
    ));
    all.push((test("busybox:1.38.0-1"), busybox(programs)));
    all.push((test("resource-consumer:1.15.0"), consumer(programs)));
    all.push((
        test("regression-issue-74839:1.5"),
        Recipe {
            entrypoint: words(&["/server"]),
            binaries: vec![program(programs, "regression-issue-74839", "server")],
            ..Recipe::default()
        },
    ));
    all.extend(aggregated_server(programs));
    all.extend(storage_drivers(programs));
    all.push((test("busybox:1.36.1-1"), busybox(programs)));
    all.push(("pause:3.10.2".to_owned(), pause()));
    for tag in ["nginx:1.27.0-2", "nginx:1.28.0-2"] {
        all.push((test(tag), nginx()));
    }
    all.push((test("kitten:1.10"), picture_server(programs, "kitten")));
    all.push((
        test("nautilus:1.10.0"),
        picture_server(programs, "nautilus"),
    ));
    let mut nobody = agnhost(programs);
    nobody.user = "1234".to_owned();
    all.push((test("nonroot:1.6.0"), nobody));
    all.push((
        test("nonewprivs:1.4"),
        Recipe {
            command: words(&["nnp"]),
            setuid: vec![program(programs, "nonewprivs", "usr/local/bin/nnp")],
            ..Recipe::default()
        },
    ));
    let mut names = shell();
    names.programs.extend([
        "/usr/bin/dig",
        "/usr/bin/curl",
        "/usr/bin/getent",
        "/usr/bin/dd",
    ]);
    names.files.push(hosts_first());
    names.command = words(&["sleep", "1000000"]);
    all.push((test("glibc-dns-testing:2.1.1"), names));
    all
}

/// The files from which agnhost's `fake-registry-server` serves the image `pause:testing`, as (path in agnhost, file).
fn private_image(dir: &Path) -> Result<Vec<(String, PathBuf)>> {
    let archive = crate::image::build(&pause(), "pause:testing", dir)?;
    let unpacked = dir.join("private-image");
    let status = Command::new("skopeo")
        .args(["copy", "--quiet", "--insecure-policy", "--dest-compress"])
        .arg(format!("docker-archive:{}", archive.display()))
        .arg(format!("dir:{}", unpacked.display()))
        .status()?;
    ensure!(status.success(), "skopeo cannot unpack the private image");

    let mut files = Vec::new();
    for entry in std::fs::read_dir(&unpacked)? {
        let file = entry?.path();
        let digest = hex::encode(Sha256::digest(std::fs::read(&file)?));
        let mut kind = "blobs";
        if file.ends_with("manifest.json") {
            kind = "manifests";
            let tag = dir.join("private-image-tag");
            std::fs::write(&tag, format!("sha256:{digest}"))?;
            files.push(("var/registry/pause/manifests/testing".to_owned(), tag));
        }
        let shard = &digest[..2];
        let path = format!("var/registry/pause/{kind}/sha256/{shard}/{digest}/data");
        files.push((path, file));
    }
    Ok(files)
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn program(programs: &Path, name: &str, place: &str) -> (String, PathBuf) {
    (place.to_owned(), programs.join(name))
}

/// The symlink that makes bash an image's `/bin/sh`. The shell of Debian's busybox drops variables with unusual names,
/// and prefers its built-in nc and nslookup to the programs that the tests expect.
fn bash() -> (String, String) {
    ("bin/sh".to_owned(), "../usr/bin/bash".to_owned())
}

fn shell() -> Recipe {
    Recipe {
        command: words(&["sh"]),
        programs: vec!["/usr/bin/bash"],
        links: vec![bash()],
        ..Recipe::default()
    }
}

/// The pause image, whose command waits for a signal and then exits with 0.
fn pause() -> Recipe {
    let script = "#!/bin/sh\ntrap 'exit 0' INT TERM\nsleep 1000000 &\nwait\n";
    Recipe {
        entrypoint: words(&["/pause"]),
        files: vec![("pause".to_owned(), script.to_owned())],
        ..Recipe::default()
    }
}

/// The busybox image. It uses busybox's own shell, because one test compares that shell's error messages.
fn busybox(programs: &Path) -> Recipe {
    Recipe {
        binaries: vec![program(programs, "ash", "usr/bin/ash")],
        links: vec![("bin/sh".to_owned(), "../usr/bin/ash".to_owned())],
        // Tests expect `ls` to print group 1000 as a number.
        users: vec![("nobody".to_owned(), 65534)],
        ..shell()
    }
}

fn picture_server(programs: &Path, name: &str) -> Recipe {
    let mut recipe = agnhost(programs);
    recipe.command = words(&["test-webserver"]);
    recipe.files.extend([
        (
            "data.json".to_owned(),
            format!("{{\"image\": \"{name}.jpg\"}}\n"),
        ),
        // The image gets an `os-release` file like that of upstream's Alpine base image, because the test of image
        // volumes reads it.
        (
            "etc/os-release".to_owned(),
            "NAME=\"Alpine Linux\"\n".to_owned(),
        ),
    ]);
    recipe
}

/// The resource-consumer image, which uses CPU and memory on request for the autoscaler's tests.
fn consumer(programs: &Path) -> Recipe {
    Recipe {
        entrypoint: words(&["/consumer"]),
        binaries: vec![
            program(programs, "resource-consumer", "consumer"),
            program(programs, "consume-cpu", "consume-cpu/consume-cpu"),
        ],
        programs: vec!["/usr/bin/stress"],
        ..Recipe::default()
    }
}

/// The images of upstream's CSI sidecars, and of the stand-in for upstream's driver `hostpathplugin`. The tests of
/// dynamic resource allocation use the driver's image too.
fn storage_drivers(programs: &Path) -> [(String, Recipe); 6] {
    let versions = [
        ("csi-attacher", "v4.13.0"),
        ("csi-node-driver-registrar", "v2.18.0"),
        ("csi-provisioner", "v6.4.0"),
        ("csi-resizer", "v2.3.0"),
        ("csi-snapshotter", "v8.7.0"),
        ("hostpathplugin", "v1.19.0"),
    ];
    versions.map(|(name, version)| {
        let recipe = Recipe {
            entrypoint: vec![format!("/{name}")],
            binaries: vec![program(programs, name, name)],
            ..Recipe::default()
        };
        (format!("sig-storage/{name}:{version}"), recipe)
    })
}

/// The two images of the API aggregation test: the sample API server and etcd.
fn aggregated_server(programs: &Path) -> [(String, Recipe); 2] {
    let server = Recipe {
        entrypoint: words(&["/sample-apiserver"]),
        binaries: vec![program(programs, "sample-apiserver", "sample-apiserver")],
        ..Recipe::default()
    };
    // The image is based on the shell image, which brings the C library that etcd is linked to.
    let etcd = Recipe {
        binaries: vec![program(programs, "etcd", "usr/local/bin/etcd")],
        ..shell()
    };
    [
        ("e2e-test-images/sample-apiserver:1.33.8".to_owned(), server),
        ("etcd:3.7.3-0".to_owned(), etcd),
    ]
}

/// The path and content of an `nsswitch.conf` that looks names up in `/etc/hosts` before asking the cluster's DNS.
fn hosts_first() -> (String, String) {
    let text = "hosts: files dns\n".to_owned();
    ("etc/nsswitch.conf".to_owned(), text)
}

/// The agnhost image, with the tools that tests run in it.
fn agnhost(programs: &Path) -> Recipe {
    Recipe {
        entrypoint: words(&["/agnhost"]),
        command: words(&["pause"]),
        binaries: vec![
            program(programs, "agnhost", "agnhost"),
            program(programs, "coredns", "coredns"),
            program(programs, "localhost.crt", "localhost.crt"),
            program(programs, "localhost.key", "localhost.key"),
        ],
        // The `wgetrc` file turns off wget's retries, because upstream's tests expect busybox's wget, which tries only
        // once.
        files: vec![
            hosts_first(),
            ("var/tmp/.keep".to_owned(), String::new()),
            ("etc/wgetrc".to_owned(), "tries = 1\n".to_owned()),
            (
                "usr/local/bin/nsenter".to_owned(),
                super::hosts::NSENTER.to_owned(),
            ),
        ],
        programs: vec![
            "/usr/bin/curl",
            "/usr/bin/getent",
            "/usr/bin/dig",
            "/usr/bin/nslookup",
            "/usr/bin/bash",
            "/usr/sbin/ip",
            "/usr/bin/ss",
            "/usr/bin/nc.openbsd",
            "/usr/bin/wget",
            "/usr/bin/nsenter",
            "/usr/bin/printenv",
            "/usr/bin/iperf",
            "/usr/bin/socat",
        ],
        links: vec![
            ("usr/bin/nc".to_owned(), "nc.openbsd".to_owned()),
            ("agnhost-2".to_owned(), "agnhost".to_owned()),
            ("bin/bash".to_owned(), "../usr/bin/bash".to_owned()),
            bash(),
        ],
        users: vec![("user-defined-in-image".to_owned(), 1000)],
        groups: vec![(
            "group-defined-in-image".to_owned(),
            50000,
            "user-defined-in-image".to_owned(),
        )],
        ..Recipe::default()
    }
}

/// The stand-in for the nginx image: a web server on port 80 that serves nginx's welcome page.
fn nginx() -> Recipe {
    let page = "<html><head><title>Welcome to nginx!</title></head><body><h1>Welcome to nginx!</h1></body></html>\n";
    Recipe {
        files: vec![(
            "usr/share/nginx/html/index.html".to_owned(),
            page.to_owned(),
        )],
        command: words(&["httpd", "-f", "-p", "80", "-h", "/usr/share/nginx/html"]),
        ..Recipe::default()
    }
}
