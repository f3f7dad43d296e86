# shellcheck shell=bash
# Sourced by the scripts that build tools from Go modules: makes `go` be there, from Debian if it must.
# Go 1.21 and later fetch the newer toolchains that the modules ask for.
has_go() { command -v go >/dev/null && go version | awk '{ split(substr($3, 3), v, "."); exit !(v[1] > 1 || v[2] >= 21) }'; }
use_debians_go() { PATH="$(printf '%s\n' /usr/lib/go-1.2[1-9]/bin | tail -n 1):$PATH"; }
has_go || use_debians_go
if ! has_go; then
    step "installing Go from Debian"
    export DEBIAN_FRONTEND=noninteractive
    apt-get update -qq
    if ! apt-get install -y -qq --no-install-recommends golang-1.24-go >/dev/null 2>&1; then
        # Debian 12 has one only in its backports. They are used for this once, and not added to the host's sources.
        echo "deb http://deb.debian.org/debian bookworm-backports main" > "$CORTEN_CACHE/backports.list"
        backports=(-qq -o "Dir::Etc::SourceList=$CORTEN_CACHE/backports.list" -o Dir::Etc::SourceParts=- -o APT::Get::List-Cleanup=0)
        apt-get "${backports[@]}" update
        apt-get "${backports[@]}" install -y --no-install-recommends golang-1.23-go >/dev/null
    fi
    use_debians_go
fi
