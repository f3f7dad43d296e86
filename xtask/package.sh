#!/usr/bin/env bash
# `make package`: builds the binaries, helm, kubectl, runc and the demo's image for each architecture in ARCH, and hands them, the man
# pages and its arguments to the packager.
. "$(dirname "$0")/setup/env.sh"
cd "$CORTEN_ROOT"
xtask/setup/packages.sh package

scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT

# usage: demo_image ARCH OUTPUT; busybox-static is only unpacked, because its packages for two architectures conflict.
demo_image() {
    local busybox="$scratch/busybox-$1"
    mkdir "$busybox"
    local download=(env -C "$busybox" apt-get -qq -o APT::Sandbox::User=root download "busybox-static:$1")
    # The machine may have no package lists, or old ones.
    "${download[@]}" >&2 || { apt-get update -qq && "${download[@]}"; } >&2
    dpkg-deb -x "$busybox"/*.deb "$busybox"
    examples/demo/image.sh "$2" "$1" "$busybox"
}

# usage: build ARCH; prints the directory of the binaries. The subshell keeps its variables from the packager's own build.
build() (
    use_architecture "$1"
    build_optimized dist corten{,ctl,-{store,apiserver,scheduler,controllers,node-agent,proxy}}
    local out="$CARGO_TARGET_DIR/${CORTEN_TARGET:+$CORTEN_TARGET/}dist" kubectl="kubectl${CORTEN_TARGET:+-$1}"
    local helm="helm-4${CORTEN_TARGET:+-$1}"
    xtask/setup/tools.sh "$helm" "$kubectl" runc-notice
    cp "$CORTEN_CACHE/bin/$helm" "$out/helm"
    cp "$CORTEN_CACHE/bin/$kubectl" "$out/kubectl"
    cp "$CORTEN_CACHE/bin/runc-notice" "$out/"
    add_runc "$out" "$1"
    demo_image "$1" "$out/demo.tar"
    echo "$out"
)

shopt -s inherit_errexit
binaries=()
for arch in ${ARCH:-$(dpkg --print-architecture)}; do
    directory="$(build "$arch")"
    binaries+=(--binaries "$directory")
done
step "generating man pages and completion"
# The one test target makes cargo choose the features that tests have, so this reuses their build.
"$CORTEN_ROOT/xtask/setup/rocksdb.sh"
cargo build --locked --workspace --bin corten-reference --test cli
"$CARGO_TARGET_DIR/debug/corten-reference" --manuals "$scratch/manuals"
step "packaging"
cargo run -q --locked -p corten-package -- "${binaries[@]}" --manuals "$scratch/manuals" \
    --mtime "${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}" "$@"
times
