#!/usr/bin/env bash
# Builds Cilium from its Go module. The directory that it writes has `image`, with Cilium's own files of its container image, and `chart`.
# usage: cilium.sh DIRECTORY
. "$(dirname "$0")/env.sh"
. "$(dirname "$0")/go.sh"
out="$1"
cd "$CORTEN_ROOT/e2e/tools/cilium"
sources="$(go mod download -json github.com/cilium/cilium | jq -r .Dir)"
rm -rf "$out"
mkdir -p "$out/image/var/lib/cilium"
# The first tag selects the operator for clusters without a cloud.
CGO_ENABLED=0 go build "$go_quick_build" -tags ipam_provider_operator,osusergo -trimpath -o "$out/built/" \
    -ldflags "-s -w -X github.com/cilium/cilium/pkg/version.ciliumVersion=$(cat "$sources/VERSION")" tool
install -D "$out/built/daemon" "$out/image/usr/bin/cilium-agent"
install -D "$out/built/operator" "$out/image/usr/bin/cilium-operator-generic"
install -D "$out/built/responder" "$out/image/usr/bin/cilium-health-responder"
install -D "$out/built/cilium-dbg" "$out/image/usr/bin/cilium-dbg"
install -D "$out/built/cilium-cni" "$out/image/opt/cni/bin/cilium-cni"
rm -r "$out/built"
install -t "$out/image" "$sources"/{images/cilium/init-container.sh,plugins/cilium-cni/{install-plugin,cni-uninstall}.sh}
# The agent compiles its BPF programs on each node.
cp -r --no-preserve=mode "$sources/bpf" "$out/image/var/lib/cilium/"
rm -r "$out/image/var/lib/cilium/bpf/"{tests,complexity-tests}
cp -r --no-preserve=mode "$sources/install/kubernetes/cilium" "$out/chart"
