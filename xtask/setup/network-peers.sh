#!/usr/bin/env bash
# Installs the peers of `make bench-network`: HAProxy from Debian, Traefik from conda-forge, CoreDNS from its Go module.
. "$(dirname "$0")/env.sh"
"$CORTEN_ROOT/xtask/setup/packages.sh" network
if [ ! -e "$CORTEN_CACHE/bin/traefik" ]; then
    command -v micromamba >/dev/null || { echo "install micromamba, or put Traefik 3.7 at $CORTEN_CACHE/bin/traefik" >&2; exit 1; }
    step "installing Traefik"
    micromamba create -q -y -p "$CORTEN_CACHE/traefik" -c conda-forge traefik=3.7.1
    ln -sf "$CORTEN_CACHE/traefik/bin/traefik" "$CORTEN_CACHE/bin/traefik"
fi
if [ ! -e "$CORTEN_CACHE/bin/coredns" ]; then
    . "$(dirname "$0")/go.sh"
    step "building CoreDNS (a few minutes, once)"
    CGO_ENABLED=0 go build -C "$CORTEN_ROOT/e2e/tools/coredns" -trimpath -ldflags "-s -w" -o "$CORTEN_CACHE/bin/coredns" .
fi
