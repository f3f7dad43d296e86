#!/usr/bin/env bash
# Builds the files of an image of FRR, which MetalLB's default mode runs on each node, as the cache's `bin/frr-image.tar`.
# It is Debian 13's FRR, with the paths and the user that MetalLB's manifest expects of FRR's own image.
. "$(dirname "$0")/env.sh"
"$CORTEN_ROOT/xtask/setup/packages.sh" bgp

build_image() {
    local work
    work="$(mktemp -d)"
    cat > "$work/docker-start" <<'SCRIPT'
#!/bin/sh
exec /usr/lib/frr/watchfrr zebra mgmtd bgpd staticd bfdd
SCRIPT
    chmod +x "$work/docker-start"
    # shellcheck disable=SC2016 # mmdebstrap runs the hooks with the image's root as $1
    mmdebstrap --quiet --variant=essential --include=frr,frr-pythontools,tini \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' --dpkgopt='path-exclude=/usr/share/man/*' \
        --essential-hook='echo frr:x:101: >> "$1/etc/group"; echo frr:x:100:101::/:/bin/false >> "$1/etc/passwd"' \
        --customize-hook="copy-in $work/docker-start /usr/lib/frr" --customize-hook='ln -s ../bin/tini "$1/usr/sbin/"' \
        --skip=output/dev trixie "$CORTEN_CACHE/bin/frr-image.tar"
    rm -r "$work"
}
install_once "$CORTEN_CACHE/bin/frr-image.tar" "$(sha256sum < "$0")" build_image
