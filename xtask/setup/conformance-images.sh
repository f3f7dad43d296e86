#!/usr/bin/env bash
# Puts two more programs of the suite's images into the cache: Debian 13's etcd, and busybox's
# shell without Debian's patches, which drop environment variables with unusual names. No package is installed.
. "$(dirname "$0")/env.sh"
out="$CORTEN_CACHE/conformance"
mkdir -p "$out"
if [ ! -e "$out/ash" ] || [ ! -e "$out/etcd" ]; then
    step "unpacking etcd, building busybox's shell"
    work="$(mktemp -d)"
    trap 'rm -rf "$work"' EXIT
    # shellcheck disable=SC2016 # apt expands it
    mirror="$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)"
    for type in deb deb-src; do
        echo "$type [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main"
    done > "$work/sources.list"
    mkdir -p "$work/lists/partial"
    chmod 755 "$work"
    apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$work/lists"
        -o "Dir::Cache=$work")
    "${apt[@]}" update
    (
        cd "$work"
        "${apt[@]}" download etcd-server
        dpkg-deb --extract etcd-server_*.deb etcd
        cp etcd/usr/bin/etcd "$out/"
        "${apt[@]}" source --download-only busybox
        tar -xf busybox_*.orig.tar.bz2
        cd busybox-*/
        make allnoconfig >/dev/null
        options='STATIC|LFS|ASH|ASH_(INTERNAL_GLOB|BASH_COMPAT|JOB_CONTROL|RANDOM_SUPPORT|ECHO|PRINTF|TEST|CMDCMD|GETOPTS)'
        sed -Ei "s/^# (CONFIG_($options|FEATURE_(SH_MATH(_64)?|FANCY_ECHO|TEST_64))) is not set/\1=y/" .config
        make -j"$(nproc)" busybox >log 2>&1 </dev/null || { tail -n 20 log; exit 1; }
        cp busybox "$out/ash"
    )
fi
