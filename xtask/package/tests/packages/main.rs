//! Tests of the release packages with the real dpkg, rpm and skopeo. A small executable stands in for the binaries.
//! `e2e::chart` runs the real image.

mod fixture;
mod installer;
mod manuals;
mod needs;
mod rpm;

use fixture::{SOURCE, binaries, package, refusal, sh};

#[test]
fn packages_do_not_depend_on_clock_umask_or_paths() {
    let tool = env!("CARGO_BIN_EXE_corten-package");
    let keys = binaries();
    let key = keys.path().join("key");
    let key = key.display();
    // Archives record times in whole seconds, so the second run sleeps to start in a later second.
    let sums = ["umask 022", "umask 077; sleep 1"].map(|setup| {
        let run = format!(
            "'{tool}' --binaries . --manuals manuals --source '{SOURCE}' --mtime 1700000000 --fast --key '{key}' >&2"
        );
        let script =
            format!("{setup}; {run}; cd dist; sha256sum --quiet -c SHA256SUMS; cat SHA256SUMS");
        sh(binaries().path(), &script)
    });
    assert_eq!(sums[0].lines().count(), 9);
    assert_eq!(sums[0], sums[1]);
}

#[test]
fn dpkg_neither_replaces_nor_removes_the_release_in_use() {
    let dir = binaries();
    let sh = |script: &str| sh(dir.path(), script);
    package(dir.path(), "0.9.0");
    package(dir.path(), "0.10.0");
    let dpkg = "PATH=$PATH:/usr/sbin:/sbin dpkg --root=$PWD/root --log=log --force-script-chrootless,depends,not-root";
    sh("mkdir -p root/var/lib/dpkg root/var/log root/opt/corten/run");
    sh(&format!(
        "{dpkg} -i corten-0.9.0_*.deb; ln -s ../0.9.0 root/opt/corten/run/store"
    ));
    let in_use = || sh("stat -L -c '%i %z' root/opt/corten/run/store/bin/corten-store");
    let before = in_use();

    sh("mkdir -p root/usr/local/bin; ln -s /opt/corten/0.9.5/bin/corten root/usr/local/bin");
    sh(&format!("{dpkg} -i corten-0.10.0_*.deb"));
    assert_eq!(
        sh("readlink root/usr/local/bin/corten"),
        "/opt/corten/0.10.0/bin/corten"
    );
    assert_eq!(
        sh("readlink root/etc/alternatives/corten"),
        "/opt/corten/0.10.0/bin/corten"
    );
    for link in [
        "man/man1/corten-token-create.1",
        "zsh/vendor-completions/_cortenctl",
    ] {
        let target = sh(&format!("readlink root$(readlink root/usr/share/{link})"));
        assert!(target.starts_with("/opt/corten/0.10.0/share/"), "{target}");
    }
    let said = sh(&format!("! {dpkg} -r corten-0.9.0 2>&1"));
    assert!(said.contains("store runs from Corten 0.9.0"), "{said}");
    assert_eq!(in_use(), before);

    sh(&format!(
        "ln -sfn ../0.10.0 root/opt/corten/run/store; {dpkg} -r corten-0.9.0"
    ));
    assert_eq!(sh("ls root/opt/corten"), "0.10.0\nrun");

    // A kubectl that the user installs later must survive the installation and removal of Corten's packages.
    assert_eq!(
        sh("readlink root/usr/bin/kubectl"),
        "/etc/alternatives/corten-kubectl"
    );
    sh("echo theirs > new; mv new root/usr/bin/kubectl; rm root/opt/corten/run/store");
    sh(&format!(
        "{dpkg} -i corten-0.9.0_*.deb; {dpkg} -P corten-0.10.0 corten-0.9.0"
    ));
    assert_eq!(sh("cat root/usr/bin/kubectl"), "theirs");
}

#[test]
fn ssh_keygen_and_sha256sum_verify_every_file_of_each_package() {
    let dir = binaries();
    package(dir.path(), "0.9.0");
    for unpack in [
        "dpkg-deb -x ../*.deb .",
        "rpm2archive - < $(ls ../*.rpm) | tar -xz",
        "tar --zstd -xf ../*.tar.zst",
    ] {
        let script = format!(
            "rm -rf root; mkdir root; cd root; {unpack}; sed 's/^/corten /' ../key.pub > signers; cd opt/corten
             ssh-keygen -Y verify -f ../../signers -I corten -n corten-release -s 0.9.0/SHA256SUMS.sig < 0.9.0/SHA256SUMS >&2
             sha256sum --quiet -c 0.9.0/SHA256SUMS
             cut -d' ' -f1,2 ../../../key.pub ../../../next.pub | cmp - 0.9.0/share/release-keys
             find 0.9.0 -type f | grep -vxF \"$(cut -c67- 0.9.0/SHA256SUMS)\" | sort"
        );
        let unlisted = sh(dir.path(), &script);
        assert_eq!(unlisted, "0.9.0/SHA256SUMS\n0.9.0/SHA256SUMS.sig");
    }
}

/// Checks that the release archive has only entries that Corten 0.2 accepts when it unpacks a newer release. The rules
/// are in `corten/src/host/release/stage.rs`.
#[test]
fn the_archive_has_only_what_earlier_releases_can_stage() {
    let dir = binaries();
    package(dir.path(), "0.9.0");
    let script = "tar --zstd -tvf *.tar.zst | grep -v '^d' | grep -Ev '^-.* opt/corten/0.9.0/[A-Za-z0-9._+/-]{1,200}$' || true";
    assert_eq!(sh(dir.path(), script), "");
}

#[test]
fn the_sbom_has_the_crates_c_libraries_and_go_modules_that_are_shipped() {
    let dir = binaries();
    package(dir.path(), "0.9.0");
    let jq = |filter: &str| sh(dir.path(), &format!("jq -r '{filter}' *.cdx.json"));
    let names = jq(r#".components[] | select(.version | test("^v?[0-9]")) | .name"#);
    let has = |name| names.lines().any(|line| line == name);
    let shipped = "corten-supervisor openraft rocksdb lz4 zstd jemalloc aws-lc helm helm.sh/helm/v4 kubectl k8s.io/client-go runc github.com/opencontainers/runc stdlib libc6 libstdcxx";
    for name in shipped.split(' ') {
        assert!(has(name), "{name}");
    }
    assert!(!has("proptest") && !has("corten-e2e"));
    let dangling = r#"[.dependencies[] | .ref, .dependsOn[]] - [(.metadata.component, .components[])["bom-ref"]] | length"#;
    assert_eq!(jq(dangling), "0");
    let unhashed =
        r#".components[] | select((.purl | startswith("pkg:cargo/")) and .hashes == null) | .name"#;
    assert_eq!(jq(unhashed), "");
}

#[test]
fn skopeo_verifies_the_image_and_its_user_is_not_root() {
    let dir = binaries();
    package(dir.path(), "0.9.0");
    let script = "skopeo copy -q --insecure-policy oci-archive:$(ls *.oci.tar) dir:copy; skopeo inspect --config dir:copy";
    let config: serde_json::Value = serde_json::from_str(&sh(dir.path(), script)).expect("JSON");
    assert_eq!(config["config"]["User"], "65532:65532");
}

#[test]
fn a_package_has_programs_of_one_architecture() {
    let dir = binaries();
    let kubectl = dir.path().join("kubectl");
    let mut program = std::fs::read(&kubectl).expect("kubectl");
    // This turns `e_machine` of amd64 into that of arm64, and the reverse.
    program[18] ^= 0x3e ^ 0xb7;
    std::fs::write(kubectl, program).expect("kubectl");
    let said = refusal(dir.path());
    assert!(said.contains("kubectl is not for"), "{said}");
}

#[test]
fn the_chart_has_the_version_of_the_workspace() {
    let version = env!("CARGO_PKG_VERSION");
    let chart = include_str!("../../../../helm/corten/Chart.yaml");
    assert!(
        chart.contains(&format!("version: {version}\nappVersion: \"{version}\"\n")),
        "{chart}"
    );
}

#[test]
fn every_package_has_the_text_of_the_licence() {
    let dir = binaries();
    package(dir.path(), "0.9.0");
    for unpack in [
        "dpkg-deb --fsys-tarfile *.deb | tar -xO --wildcards '*/copyright'",
        "tar --zstd -xOf *.tar.zst --wildcards '*/LICENSE'",
        "rpm2archive - < $(ls *.rpm) | tar -xOz --wildcards '*/LICENSE'",
        "tar -xOzf cortenctl-*.tar.gz --wildcards '*/LICENSE'",
        "tar -xOzf *.tgz corten/LICENSE",
        "skopeo copy -q --insecure-policy oci-archive:$(ls *.oci.tar) dir:copy; \
         for blob in copy/*; do tar -xOf $blob --wildcards '*corten/copyright' || true; done",
    ] {
        let text = sh(dir.path(), unpack);
        assert!(text.contains("END OF TERMS AND CONDITIONS"), "{unpack}");
    }
}
