//! Tests the signed output of the packager with the real `corten stage` and dpkg. A small program stands in for the
//! next release.

use std::path::{Path, PathBuf};

use anyhow::Result;
use corten_e2e::cluster::binary;
use corten_e2e::shell::ROOT;
use corten_package::{BINARIES, Release, Signer};

use super::contains;
use super::releases::sh;

#[test]
fn a_host_trusts_the_keys_of_its_release_unless_the_operator_names_others() {
    // The directory is on the build's file system, because the built executables are too large to copy and are linked
    // instead.
    let name = format!("keys-{}", std::process::id());
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::create_dir_all(&dir).expect("a directory");
    let outcome = trust(&dir);
    std::fs::remove_dir_all(&dir).expect("removed");
    outcome.unwrap_or_else(|error| panic!("{error:#}"));
}

fn trust(dir: &Path) -> Result<()> {
    package(dir)?;
    let script = format!(
        "mkdir -p opt/corten/run opt/corten/0.8.0/bin opt/corten/0.8.0/share etc/corten var/lib/dpkg var/log
         ln {} opt/corten/0.8.0/bin/corten; ln -s ../0.8.0 opt/corten/run/host
         ssh-keygen -q -t ed25519 -N '' -f other; cp other.pub opt/corten/0.8.0/share/release-keys",
        binary()?.canonicalize()?.display()
    );
    sh(dir, &script)?;
    let corten = "CORTEN_ROOT=$PWD opt/corten/run/host/bin/corten";
    let dpkg = "PATH=$PATH:/usr/sbin:/sbin dpkg --root=$PWD --log=log --force-script-chrootless,depends,not-root";
    let refused = |command: &str| contains(&sh(dir, &format!("! {command} 2>&1"))?, "is not in");

    refused(&format!("{corten} stage *.tar.zst"))?;
    refused(&format!("{dpkg} -i *.deb"))?;
    sh(dir, "test ! -L usr/bin/corten")?;

    sh(
        dir,
        "cat release-keys >> opt/corten/0.8.0/share/release-keys",
    )?;
    sh(
        dir,
        &format!("{dpkg} --configure -a; test -L usr/bin/corten"),
    )?;
    sh(dir, &format!("{dpkg} -P corten-0.9.0"))?;
    contains(&sh(dir, &format!("{corten} stage *.tar.zst"))?, "signed")?;

    sh(dir, "cp other.pub etc/corten/release-keys")?;
    refused(&format!("{corten} release verify 0.9.0"))
}

fn package(dir: &Path) -> Result<()> {
    let script = format!(
        r#"echo 'int puts(const char *); int main(void) {{ puts("corten 0.9.0"); }}' | cc -x c -o program -
        for name in {}; do cp program $name; done
        for tool in helm-4 kubectl runc-$(dpkg --print-architecture); do
            objcopy --dump-section .go.buildinfo=info "$(command -v $tool)" ${{tool%-*}}
            objcopy --add-section .go.buildinfo=info program ${{tool%-*}}
        done
        touch runc-notice demo.tar
        for page in man/man1/corten.1 bash-completion/completions/corten zsh/site-functions/_corten fish/vendor_completions.d/corten.fish; do
            install -D /dev/null manuals/corten/$page
        done
        mkdir manuals/cortenctl
        ssh-keygen -q -t ed25519 -N '' -f key"#,
        BINARIES.join(" ")
    );
    sh(dir, &script)?;
    let release = Release {
        binaries: vec![dir.to_owned()],
        manuals: dir.join("manuals"),
        source: ROOT.into(),
        version: "0.9.0".to_owned(),
        mtime: 1_700_000_000,
        fast: true,
    };
    let signer = Signer {
        key: Some(dir.join("key")),
        next_key: None,
        unsigned: false,
    };
    release.write_all(&signer, dir).map(drop)
}
