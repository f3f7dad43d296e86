#!/bin/sh
# Installs Corten from a copy of `dist/`, and then runs `corten` with the remaining arguments, if there are any.
# usage: install.sh [--key FILE_OR_TEXT | --allow-unsigned] [--version X.Y.Z] [--archive] DIRECTORY_OR_URL [init --no-taint]
# A first installation needs the builder's public key, and later ones use the keys that the host trusts. A key is never taken
# from where the packages are. This script cannot vouch for itself: get it from a place that you trust.
set -eu
# Nobody else may change a download between its check and its use.
umask go-w

fail() { echo "install.sh: $*" >&2; exit 1; }

fetch() {
    case "$source" in
        # At most 1 GiB, in blocks of 512 bytes: nothing is verified yet, and the store may share this disk.
        *://*) (ulimit -f 2097152 2> /dev/null; curl -fsSL --retry 3 -o "$work/$1" "$source/$1") ;;
        *) cp "$source/$1" "$work/" ;;
    esac || fail "cannot get $source/$1"
}

# Prints the first file of the release whose name ends with this pattern.
listed() { sed -n "s|^[0-9a-f]*  \([^/ ]*$1\)\$|\1|p" "$work/SHA256SUMS" | head -n 1; }

trusted_keys() {
    case "$key" in
        '') cat /etc/corten/release-keys 2> /dev/null || cat /opt/corten/run/host/share/release-keys 2> /dev/null ;;
        ssh-*) echo "$key" ;;
        *) cat "$key" ;;
    esac
}

verify_sums() {
    if [ -n "$unsigned" ]; then
        echo "install.sh: WARNING: the signature is not checked; whoever wrote $source gets root on this host" >&2
        return
    fi
    trusted_keys | sed -n 's/^[[:space:]]*ssh-ed25519 /corten &/p' > "$work/signers"
    [ -s "$work/signers" ] || fail "no key is trusted: give the builder's public key with --key, or --allow-unsigned for a development build"
    command -v ssh-keygen > /dev/null || fail "checking the signature needs ssh-keygen: install openssh-client"
    fetch SHA256SUMS.sig
    ssh-keygen -Y verify -f "$work/signers" -I corten -n corten-packages -s "$work/SHA256SUMS.sig" < "$work/SHA256SUMS" ||
        fail "no trusted key has signed $source/SHA256SUMS: get the packages and the key again from their builder"
}

# Signatures do not expire, so whoever serves the packages could offer an older release with its valid signature.
check_version() {
    offered="$(echo "$package" | sed 's/^corten-\([0-9.]*\).*/\1/')"
    [ "${version:-$offered}" = "$offered" ] || fail "$source has release $offered, not $version"
    newest="$({ echo "$offered"; printf '%s\n' /opt/corten/*/bin/corten | sed -n 's|.*/\([0-9.]*\)/bin/corten$|\1|p'; } | sort -V | tail -n 1)"
    [ "$newest" = "$offered" ] || fail "$source has release $offered, and this host has $newest: to add an older one, use 'corten stage'"
}

# `corten stage` checks that the release runs here, and never overwrites one.
install_archive() {
    tar --zstd -xf "$1" -C "$work" --exclude='*/bin/corten-*' || fail "cannot unpack $package; it needs zstd"
    launcher="$(cd "$work" && echo opt/corten/*/bin/corten)"
    "$work/$launcher" stage ${unsigned:+--allow-unsigned} "$1"
    # From then on, `corten stage` keeps the link on the newest release.
    [ -e /usr/local/bin/corten ] || ln -sf "/$launcher" /usr/local/bin/corten
    PATH="$PATH:/usr/local/bin"
    command -v kubectl > /dev/null || ln -sf corten /usr/local/bin/kubectl
}

# All is in functions, so that a script which was cut off in transit does nothing.
main() {
    key='' version='' unsigned='' archive=''
    while :; do
        case "${1:-}" in
            --key) key="${2:?--key needs a file or a public key}"; shift ;;
            --version) version="${2:?--version needs a release number}"; shift ;;
            --allow-unsigned) unsigned=yes ;;
            --archive) archive=yes ;;
            *) break ;;
        esac
        shift
    done
    [ $# -gt 0 ] || fail "give the directory or URL that has SHA256SUMS and the packages"
    [ "$(id -u)" = 0 ] || fail "this must be run as root: try it with sudo"
    # /tmp is often mounted noexec.
    source="${1%/}" work="$(mktemp -d /opt/.corten.XXXXXX)" package=
    trap 'rm -rf "$work"' EXIT
    shift
    architecture="$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')"
    fetch SHA256SUMS
    verify_sums
    if [ -z "$archive" ] && command -v apt-get > /dev/null; then package="$(listed "_$architecture.deb")"; fi
    package="${package:-$(listed "-$architecture-glibc[0-9.]*tar.zst")}"
    [ -n "$package" ] || fail "$source has no package for $architecture: build it with 'make package ARCH=$architecture'"
    check_version
    fetch "$package"
    (cd "$work" && grep -F "  $package" SHA256SUMS | sha256sum --status -c) || fail "$package is damaged: its checksum differs"
    # apt reads the package as another user. Until here, a link in the source could have led to a copy of a private file.
    chmod 755 "$work"
    case "$package" in
        # A new host may have no package lists, or old ones.
        *.deb) { apt-get install -y "$work/$package" || { apt-get update; apt-get install -y "$work/$package"; }; } < /dev/null ;;
        *) install_archive "$work/$package" ;;
    esac
    [ $# = 0 ] || corten "$@"
}

main "$@"
