#!/usr/bin/env bash
# Builds other projects' envtest suites for the suite `envtest`. e2e/tools/envtest/packages.tsv lists the projects and their packages.
# Each project gets a directory in $CORTEN_CACHE/envtest with its unmodified sources, its version in the file `.version`,
# and the program `suite.test` in each listed package.
# usage: envtest.sh PROJECT...
. "$(dirname "$0")/env.sh"
. "$(dirname "$0")/go.sh"
packages="$CORTEN_ROOT/e2e/tools/envtest/packages.tsv"
mkdir -p "$CORTEN_CACHE/envtest"

copy_sources() {
    local download
    # With -json, Go reports a failed download only in its output.
    download="$(go mod download -C "$tools" -json "$module")" || { jq -r .Error <<< "$download" >&2; return 1; }
    rm -rf "$out"
    cp -r --no-preserve=mode "$(jq -r .Dir <<< "$download")" "$out"
    jq -r .Version <<< "$download" > "$out/.version"
    if [ "$project" = kueue ]; then
        # Kueue's Makefile does this before its tests. It adds the conversion webhooks to the CRDs.
        "$CORTEN_ROOT/xtask/setup/tools.sh" kubectl
        mkdir "$out/config/components/crd/_output"
        kubectl kustomize "$out/config/components/crd" > "$out/config/components/crd/_output/crds-with-webhooks.yaml"
    fi
}

# usage: build_suite PACKAGE
build_suite() {
    local import="$module/$1"
    CGO_ENABLED=0 go test -C "$tools" -c -vet=off "${flags[@]}" -trimpath -ldflags "-s -w" -o "$out/$1/suite.test" "${import%/.}"
    if [ "$project" = cluster-api ]; then
        # These tests find their CRDs by the path of a source file, which -trimpath turns into a relative one: MODULE@VERSION/FILE.
        mkdir -p "$out/$1/${module%/*}"
        ln -sfrn "$out" "$out/$1/$module@$(cat "$out/.version")"
    fi
}

for project in "$@"; do
    out="$CORTEN_CACHE/envtest/$project"
    module="$(awk -v project="$project" '$1 == project { print $2; exit }' "$packages")"
    [ -n "$module" ] || { echo "unknown project: $project" >&2; exit 2; }
    # Most suites have the libraries and the flags of the tool kube-apiserver, and so share their compiled packages with it.
    tools="$CORTEN_ROOT/e2e/tools/envtest" flags=()
    [ "$project" != kueue ] || tools+=-kueue flags=("$go_quick_build")
    install_once "$out" "$(go_digest "$tools")" copy_sources
    awk -v project="$project" '$1 == project { print $3 }' "$packages" | while read -r package; do
        [ -e "$out/$package/suite.test" ] || { step "building $project/$package"; build_suite "$package"; }
    done
done
