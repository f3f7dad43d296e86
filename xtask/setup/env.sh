# shellcheck shell=bash
# Sourced by the other set-up scripts and by the Makefile's recipes: where things that are built once are kept.
# Nothing relies on the cache being there: each script makes what is missing.
set -euo pipefail
CORTEN_ROOT="$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)"
CORTEN_CACHE="${CORTEN_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/corten}"
mkdir -p "$CORTEN_CACHE/bin"
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
[ -x /usr/local/go/bin/go ] && PATH="/usr/local/go/bin:$PATH"
export PATH="$CORTEN_CACHE/bin:$PATH"
export CORTEN_ECOSYSTEM="$CORTEN_CACHE/ecosystem"
# This is Cargo's own default, so that plain `cargo` and an editor share the build of `make`.
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$CORTEN_ROOT/target}"
# Whether missing packages can be installed without asking.
can_install() { [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; }
# usage: as_root COMMAND...; runs the command as root with the caller's environment, through sudo for an ordinary user.
as_root() {
    if [ "$(id -u)" = 0 ]; then
        "$@"
    elif command -v sudo >/dev/null; then
        sudo --preserve-env env "PATH=$PATH:/usr/sbin:/sbin" "HOME=$HOME" "$@"
    else
        echo "${1##*/} needs root to make namespaces, mounts and firewall rules. Install sudo, or run this as root." >&2
        return 1
    fi
}
# Prints this machine's architecture as Debian, Go and images name it.
host_architecture() { uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/'; }
locked_version() { grep -A1 "^name = \"$1\"" "$CORTEN_ROOT/Cargo.lock" | sed -n 's/^version = "\(.*\)"/\1/p'; }
# usage: digest DIRECTORY [FIND_TEST...]; prints a hash of the contents of its files.
digest() { find "$1" -type f "${@:2}" -print0 | LC_ALL=C sort -z | xargs -0 cat | sha256sum | cut -d' ' -f1; }
# usage: go_digest DIRECTORY; only what Go compiles counts, so a new record of results beside a module rebuilds nothing.
go_digest() { digest "$1" \( -name '*.go' -o -name '*.mod' -o -name '*.sum' \); }
# usage: install_once PATH STAMP COMMAND...; runs the command unless it has already made PATH with this stamp.
install_once() {
    local stamp="${1%/*}/.${1##*/}.sources"
    [ -e "$1" ] && [ "$(cat "$stamp" 2>/dev/null)" = "$2" ] && return
    step "installing ${1##*/}"
    "${@:3}"
    echo "$2" > "$stamp"
}
# The version of the bindings decides which library fits them.
rocksdb_sys_version="$(locked_version librocksdb-sys)"
rocksdb_recipe=3
# usage: use_rocksdb LEVEL; chooses the library by its optimization level. 0 compiles in a quarter of the time of 3.
use_rocksdb() {
    export CORTEN_ROCKSDB_OPT_LEVEL="$1"
    export ROCKSDB_LIB_DIR="$CORTEN_CACHE/rocksdb-$rocksdb_sys_version-$rocksdb_recipe-O$1${CORTEN_TARGET:+-$CORTEN_TARGET}"
    export ROCKSDB_INCLUDE_DIR="$ROCKSDB_LIB_DIR/include"
    export ROCKSDB_STATIC=1
}
use_rocksdb "${CORTEN_ROCKSDB_OPT_LEVEL:-0}"
# Release builds call this first. The store does not compile for release against the other library.
optimize_rocksdb() {
    use_rocksdb 3
    "$CORTEN_ROOT/xtask/setup/rocksdb.sh"
}
# usage: use_architecture amd64|arm64; sets CORTEN_TARGET to Rust's target and installs a cross compiler, unless it is this machine's.
use_architecture() {
    local cpu
    case "$1" in
        amd64) cpu=x86_64 ;;
        arm64) cpu=aarch64 ;;
        *) echo "there are no packages for the architecture $1: choose amd64 or arm64" >&2; exit 2 ;;
    esac
    export CORTEN_TARGET=""
    [ "$cpu" != "$(uname -m)" ] || return 0
    CORTEN_TARGET="$cpu-unknown-linux-gnu"
    export "CARGO_TARGET_${cpu^^}_UNKNOWN_LINUX_GNU_LINKER=$cpu-linux-gnu-gcc"
    "$CORTEN_ROOT/xtask/setup/packages.sh" "cross-$1"
    (cd "$CORTEN_ROOT" && rustup -q target add "$CORTEN_TARGET")
}
# usage: add_runc DIRECTORY [ARCH]; puts the release's OCI runtime beside a build's binaries.
add_runc() {
    local tool="runc-${2:-$(host_architecture)}"
    "$CORTEN_ROOT/xtask/setup/tools.sh" "$tool"
    install -C -D "$CORTEN_CACHE/bin/$tool" "$1/runc"
}
# usage: build_optimized PROFILE BINARY...; packages, benchmarks, soak and conformance share one build through this.
build_optimized() (
    local profile="$1"
    shift
    optimize_rocksdb
    step "building ($profile${CORTEN_TARGET:+, $CORTEN_TARGET})"
    # A new value rebuilds every crate, so commits that cannot change the binaries do not count.
    local others=(':(exclude)'{'*.md','*/tests/*',docs,e2e,findings,xtask,Makefile,.config})
    export CORTEN_GIT_COMMIT="${CORTEN_GIT_COMMIT:-$(git log -1 --format=%h --abbrev=12 -- "${others[@]}")}"
    cargo build --profile "$profile" --locked --workspace ${CORTEN_TARGET:+--target "$CORTEN_TARGET"} "${@/#/--bin=}"
)
# usage: install_backports ARGUMENT...; Debian 12's backports are used for this once, and not added to the host's sources.
install_backports() {
    printf 'deb http://deb.debian.org/debian %s main\n' bookworm{,-backports} > "$CORTEN_CACHE/backports.list"
    local options=(-qq -o "Dir::Etc::SourceList=$CORTEN_CACHE/backports.list" -o Dir::Etc::SourceParts=- -o APT::Get::List-Cleanup=0)
    apt-get "${options[@]}" update
    DEBIAN_FRONTEND=noninteractive apt-get "${options[@]}" install -y --no-install-recommends "$@" >/dev/null
}
# Git's pathspecs for the sources that a run is recorded for. They leave out the files that runs write, so that one run does not
# outdate the record of another, and the pages that no test reads. Tests do run the guides and runbooks.
source_paths=(. ':(exclude,glob)'{'*.md','docs/*.md','e2e/conformance/'{results,rootless-results,not-run}.tsv} ':(exclude)'{docs/record,docs/plots,findings})
# usage: recorded NAME COMMAND...; runs the command, and adds its result to the record of runs under that name.
recorded() {
    local record=docs/record/runs.md began=$SECONDS status=0 result=passed commit
    commit="$(git -C "$CORTEN_ROOT" rev-parse --short=8 HEAD)"
    git -C "$CORTEN_ROOT" diff --quiet HEAD -- "${source_paths[@]}" || commit+=-dirty
    "${@:2}" || status=$?
    [ "$status" = 0 ] || result=failed
    # Status 2 is a usage error, and a status above 128 is a signal. Neither says anything about Corten.
    if [ "$status" != 2 ] && [ "$status" -le 128 ]; then
        echo "| $(date -u +%F) | $commit | \`${1% }\` | $result | $(((SECONDS - began + 59) / 60)) |" >> "$CORTEN_ROOT/$record"
    fi
    return "$status"
}
# Announces a long step. The Makefile sets CORTEN_BEGAN; `times` then prints the duration of each step.
step() {
    [ -z "${CORTEN_BEGAN:-}" ] || echo "$(date +%s) $*" >> "$CORTEN_CACHE/steps-$CORTEN_BEGAN"
    printf '\033[1m==> %s\033[0m\n' "$*" >&2
}
times() {
    local file="$CORTEN_CACHE/steps-${CORTEN_BEGAN:-none}"
    [ -f "$file" ] || return 0
    date +%s >> "$file"
    awk 'NR > 1 { printf "  %3d:%02d  %s\n", ($1 - at) / 60, ($1 - at) % 60, text } { at = $1; text = substr($0, length($1) + 2) }
        NR == 1 { first = $1 } END { printf "  %3d:%02d  in all\n", (at - first) / 60, (at - first) % 60 }' "$file" >&2
    # Also remove the files of earlier, failed runs.
    find "$CORTEN_CACHE" -maxdepth 1 -name 'steps-*' \( -path "$file" -o -mtime +1 \) -delete
}
