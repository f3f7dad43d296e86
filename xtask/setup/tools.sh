#!/usr/bin/env bash
# Installs other projects' programs into the cache's `bin`, from pinned public packages. One whose sources are unchanged is kept.
# usage: tools.sh NAME...
. "$(dirname "$0")/env.sh"
bin="$CORTEN_CACHE/bin"
tools="$CORTEN_ROOT/e2e/tools"

# usage: once STAMP COMMAND...; runs the command unless $name was installed with this stamp.
once() { install_once "$bin/$name" "$@"; }

# usage: go_tool MODULE_DIRECTORY PACKAGE [MODFILE]
go_tool() { once "$(go_digest "$tools/$1")" go_build "$@"; }
go_build() {
    . "$CORTEN_ROOT/xtask/setup/go.sh"
    local module="$tools/$1" modfile="${3:-go.mod}" flags="-s -w" version minor cgo=0 v=k8s.io/component-base/version command=(build)
    # Kubernetes' programs get their version from the linker. The module k8s.io/kubectl v0.37.2 is kubectl v1.37.2.
    version="$(sed -nE 's,.*k8s.io/(kubernetes|kubectl) v[01]\.([0-9.]+).*,\2,p' "$module/$modfile" | sed -n 1p)"
    minor="${version%%.*}"
    case "$name" in
        kubectl* | kubelet-* | kube-*) flags+=" -X $v.gitVersion=v1.$version -X $v.gitMajor=1 -X $v.gitMinor=$minor" ;;
        flanneld) cgo=1 ;;
        # Corten takes no checkpoints. The other tags are those of runc's own Makefile, without the optional libpathrs.
        runc-*) cgo=1 command=(build -buildmode=pie -tags "seccomp runc_nocriu urfave_cli_no_template godbus_no_tcp") ;;
        agent-sandbox-*tests | gateway-conformance | oracle-autoscaler) command=(test -c -vet=off) ;;
    esac
    # These pin other versions of client-go than the programs that are shipped or measured, so they share few compiled packages with those.
    case "$name" in
        aws-* | crictl | csi-* | flanneld | gateway-* | go-clients | helm-3 | kubectl-1.* | snapshot-controller) command+=("$go_quick_build") ;;
        frr-k8s-* | metallb-*) command+=("$go_quick_build") ;;
    esac
    (cd "$module" && CGO_ENABLED=$cgo GOFLAGS=-mod=readonly go "${command[@]}" -modfile="$modfile" -trimpath -ldflags "$flags" -o "$bin/$name" "$2")
}

# usage: runc_for CPU; its name has the architecture, so that it does not hide the host's runc.
runc_for() {
    "$CORTEN_ROOT/xtask/setup/packages.sh" runc
    if [ "$1" = "$(uname -m)" ]; then
        go_tool runc github.com/opencontainers/runc
        return
    fi
    GOARCH="${name#*-}" CC="$1-linux-gnu-gcc" PKG_CONFIG_LIBDIR="/usr/lib/$1-linux-gnu/pkgconfig" go_tool runc github.com/opencontainers/runc
}

# usage: go_file MODULE_DIRECTORY MODULE PATH; the tool is a file or directory of a module that a program is built from.
go_file() {
    . "$CORTEN_ROOT/xtask/setup/go.sh"
    local module
    module="$(go mod download -C "$tools/$1" -json "$2" | jq -r .Dir)"
    rm -rf "${bin:?}/$name"
    cp -r --no-preserve=mode "$module/$3" "$bin/$name"
}

# usage: conda_build VERSION [PACKAGE [PROGRAM]]; with the program `.`, the tool is the directory of all its programs.
conda_build() {
    command -v micromamba >/dev/null || { echo "install micromamba: $name comes from conda-forge" >&2; exit 1; }
    micromamba create -q -y -p "$CORTEN_CACHE/conda/$name" -c conda-forge "${2:-$name}=$1" >&2
    ln -sfn "$CORTEN_CACHE/conda/$name/bin/${3:-$name}" "$bin/$name"
}

# usage: cargo_build VERSION; conda-forge's build takes seconds to install, and compiling takes minutes.
cargo_build() {
    if command -v micromamba >/dev/null; then
        conda_build "$1"
    else
        cargo install -q --locked --debug --force --root "$CORTEN_CACHE" --version "$1" "$name"
    fi
}

# Installing the package would start a server on port 80, which the ingress needs.
unpack_nginx() {
    local dir
    dir="$(mktemp -d)"
    if can_install; then
        chown _apt "$dir"
        apt-get update -qq
    fi
    (cd "$dir" && apt-get download -qq nginx && dpkg-deb -x nginx_*.deb files && install files/usr/sbin/nginx "$bin/")
    rm -r "$dir"
}

# usage: python_environment DIRECTORY; the tool is a virtual environment with the packages of its requirements.txt.
python_environment() {
    "$CORTEN_ROOT/xtask/setup/packages.sh" python
    python3 -m venv --clear "$bin/$name"
    "$bin/$name/bin/pip" install -q --disable-pip-version-check -r "$tools/$1/requirements.txt"
}

javascript_clients() {
    "$CORTEN_ROOT/xtask/setup/packages.sh" javascript
    install -D -m 644 -t "$bin/$name" "$tools/javascript/"{package.json,package-lock.json,clients.mjs}
    (cd "$bin/$name" && npm ci --no-audit --no-fund --loglevel=error)
}

# usage: maven_download GOAL ARGUMENT...; runs a goal of Maven's dependency plugin that fills the tool's directory.
maven_download() {
    "$CORTEN_ROOT/xtask/setup/packages.sh" java
    rm -rf "${bin:?}/$name"
    mvn -q -B "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:$1" -DoutputDirectory="$bin/$name" "${@:2}" >&2
}

# usage: java_build DIRECTORY; the tool is a directory with the libraries of its pom.xml and its compiled classes.
java_build() {
    maven_download copy-dependencies -f "$tools/$1/pom.xml"
    javac --release 25 -proc:none -cp "$bin/$name/*" -d "$bin/$name" "$tools/$1/"*.java
}

# usage: unpack_keycloak VERSION
unpack_keycloak() {
    maven_download copy -Dartifact="org.keycloak:keycloak-quarkus-dist:$1:tar.gz"
    tar -xf "$bin/$name/"*.tar.gz -C "$bin/$name" --strip-components=1
    rm "$bin/$name/"*.tar.gz
}

# usage: install_spark VERSION; the Python package has all of Spark.
install_spark() {
    "$CORTEN_ROOT/xtask/setup/packages.sh" java
    "$CORTEN_ROOT/xtask/setup/packages.sh" python
    python3 -m venv --clear "$bin/$name"
    "$bin/$name/bin/pip" install -q --disable-pip-version-check --no-compile --no-deps --target "$bin/$name/packages" "pyspark==$1"
}

# `make test-system` must work without micromamba, and Debian has no MinIO.
optional_minio() {
    if command -v micromamba >/dev/null; then
        once "$1" conda_build "$1" minio-server
    else
        echo "without micromamba there is no MinIO: the test of backups uses a directory instead" >&2
    fi
}

snapshot_manifests() {
    . "$CORTEN_ROOT/xtask/setup/go.sh"
    module() { go mod download -C "$tools/snapshot-controller" -json "$csi/external-snapshotter/$1" | jq -r .Dir; }
    install -D -m 644 -t "$bin/$name" "$(module client/v8)"/config/crd/snapshot.*.yaml "$(module v8)"/deploy/kubernetes/snapshot-controller/{rbac,setup}-*.yaml
}

csi=github.com/kubernetes-csi
sandbox=sigs.k8s.io/agent-sandbox
for name in "$@"; do
    case "$name" in
        agent-sandbox-controller) go_tool agent-sandbox $sandbox/cmd/agent-sandbox-controller ;;
        agent-sandbox-extension-tests) go_tool agent-sandbox $sandbox/test/e2e/extensions ;;
        agent-sandbox-manifests) once "$(digest "$tools/agent-sandbox")" go_file agent-sandbox $sandbox k8s ;;
        agent-sandbox-tests) go_tool agent-sandbox $sandbox/test/e2e ;;
        aws-cloud-controller-manager) go_tool cloud-provider-aws k8s.io/cloud-provider-aws/cmd/aws-cloud-controller-manager ;;
        cargo-deny) once 0.19.0 cargo_build 0.19.0 ;;
        cargo-machete) once 0.9.1 cargo_build 0.9.1 ;;
        cargo-nextest) once 0.9.132 cargo_build 0.9.132 ;;
        cel-oracle | coredns | envtest-bench | kube-apiserver | kubectl | oracle) go_tool "$name" . ;;
        cilium)
            "$CORTEN_ROOT/xtask/setup/packages.sh" bpf
            once "$(go_digest "$tools/$name")" "$CORTEN_ROOT/xtask/setup/cilium.sh" "$bin/$name" ;;
        containerd-shim-runsc-v1) go_tool gvisor gvisor.dev/gvisor/shim ;;
        cpu-oracle) go_tool ../conformance ./cpu-oracle ;;
        crictl) go_tool crictl sigs.k8s.io/cri-tools/cmd/crictl ;;
        csi-attacher) go_tool csi $csi/external-attacher/v4/cmd/csi-attacher ;;
        csi-node-driver-registrar) go_tool csi $csi/node-driver-registrar/cmd/csi-node-driver-registrar ;;
        csi-provisioner) go_tool csi-provisioner $csi/external-provisioner/v6/cmd/csi-provisioner ;;
        csi-resizer) go_tool csi $csi/external-resizer/v2/cmd/csi-resizer ;;
        csi-sanity) go_tool csi $csi/csi-test/v5/cmd/csi-sanity ;;
        csi-snapshotter) go_tool snapshot-controller $csi/external-snapshotter/v8/cmd/csi-snapshotter ;;
        etcd-3.6) go_tool etcd . ;;
        etcdctl-3.[56]) go_tool "etcdctl/v${name#*-}" . ;;
        etcdutl-3.6) go_tool etcdutl go.etcd.io/etcd/etcdutl/v3 ;;
        fakecloud) go_tool ../conformance ./fakecloud ;;
        flanneld) go_tool flannel github.com/flannel-io/flannel ;;
        flannel-manifest) once "$(digest "$tools/flannel")" go_file flannel github.com/flannel-io/flannel Documentation/kube-flannel.yml ;;
        flannel-plugin) go_tool flannel-plugin github.com/containernetworking/plugins/plugins/meta/flannel ;;
        frr-k8s-controller) go_tool metallb github.com/metallb/frr-k8s/cmd/frr-k8s-controller ;;
        frr-k8s-metrics | frr-k8s-status | frr-k8s-statuscleaner) go_tool metallb "github.com/metallb/frr-k8s/cmd/${name##*-}" ;;
        frr-k8s-reloader) once "$(digest "$tools/metallb")" go_file metallb github.com/metallb/frr-k8s cmd/reloader/frr-reloader.sh ;;
        gatekeeper-chart) once "$(go_digest "$tools/ecosystem")" go_file ecosystem github.com/open-policy-agent/gatekeeper/v3 charts/gatekeeper ;;
        gateway-conformance) go_tool "$name" . ;;
        gateway-echo) go_tool gateway-conformance sigs.k8s.io/gateway-api/conformance/echo-basic ;;
        generic-device-plugin) go_tool "$name" "github.com/squat/$name" ;;
        generic-device-plugin-manifest) once "$(digest "$tools/${name%-*}")" go_file "${name%-*}" "github.com/squat/${name%-*}" "manifests/${name%-*}.yaml" ;;
        go-clients) go_tool clients . ;;
        h2spec) go_tool h2spec github.com/summerwind/h2spec/cmd/h2spec ;;
        helm-[34]) go_tool "$name" "helm.sh/helm/v${name#*-}/cmd/helm" ;;
        helm-4-amd64 | helm-4-arm64) GOARCH="${name##*-}" go_tool helm-4 helm.sh/helm/v4/cmd/helm ;;
        hostpathplugin) go_tool ../conformance ./hostpathplugin ;;
        java-clients) once "$(digest "$tools/java")" java_build java ;;
        javascript-clients) once "$(digest "$tools/javascript")" javascript_clients ;;
        k9s) once 0.50.18 conda_build 0.50.18 ;;
        keycloak) once 26.7.3 unpack_keycloak 26.7.3 ;;
        ko) once 0.18.1 conda_build 0.18.1 ;;
        kube-api-test) once "$(digest "$tools/$name")" java_build "$name" ;;
        kube-controller-manager) go_tool kube-apiserver ./controller-manager ;;
        kube-proxy) once 1.34.3 conda_build 1.34.3 kubernetes-node ;;
        kube-scheduler) go_tool ../conformance k8s.io/kubernetes/cmd/kube-scheduler ;;
        kubectl-amd64 | kubectl-arm64) GOARCH="${name#*-}" go_tool kubectl . ;;
        kubectl-1.*) go_tool kubectl . "go-${name#*-}.mod" ;;
        kubelet) once 1.34.3 conda_build 1.34.3 kubernetes-node ;;
        kubelet-1.38) go_tool ../conformance k8s.io/kubernetes/cmd/kubelet ;;
        kubernetes-server) once 1.34.3 conda_build 1.34.3 "$name" . ;;
        kustomize) go_tool kustomize sigs.k8s.io/kustomize/kustomize/v5 ;;
        local-path-provisioner) go_tool csi github.com/rancher/local-path-provisioner ;;
        mdbook) once 0.5.2 cargo_build 0.5.2 ;;
        metallb-controller | metallb-speaker) go_tool metallb "go.universe.tf/metallb/${name#*-}" ;;
        metallb-manifests) once "$(digest "$tools/metallb")" go_file metallb go.universe.tf/metallb config/manifests ;;
        metrics-server) go_tool metrics-server sigs.k8s.io/metrics-server/cmd/metrics-server ;;
        minio) optional_minio 2025.01.20.14.49.07 ;;
        moto) once "$(digest "$tools/cloud-provider-aws" -name requirements.txt)" python_environment cloud-provider-aws ;;
        nginx) once debian unpack_nginx ;;
        oauth2-proxy) once 7.15.1 conda_build 7.15.1 ;;
        oracle-autoscaler) go_tool oracle ./autoscaler ;;
        pod-printer) go_tool kube-apiserver ./pod-printer ;;
        prometheus-static) once 2.34.0 conda_build 2.34.0 prometheus prometheus ;;
        python-clients) once "$(digest "$tools/python")" python_environment python ;;
        rclone) once 1.73.3 conda_build 1.73.3 ;;
        runc-amd64) runc_for x86_64 ;;
        runc-arm64) runc_for aarch64 ;;
        runc-notice) once "$(digest "$tools/runc")" go_file runc github.com/opencontainers/runc NOTICE ;;
        runsc) go_tool gvisor gvisor.dev/gvisor/runsc ;;
        scheduler-oracle) go_tool kube-apiserver ./scheduler-oracle ;;
        snapshot-controller) go_tool "$name" $csi/external-snapshotter/v8/cmd/snapshot-controller ;;
        snapshot-manifests) once "$(digest "$tools/snapshot-controller")" snapshot_manifests ;;
        spark) once 4.3.0 install_spark 4.3.0 ;;
        traefik) once 3.7.1 conda_build 3.7.1 ;;
        weed) once 4.18 conda_build 4.18 seaweedfs ;;
        *) echo "unknown tool: $name" >&2; exit 2 ;;
    esac
done
