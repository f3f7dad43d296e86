#!/usr/bin/env bash
# With Go 1.27, gRPC for Go does not compile against golang.org/x/net v0.54.0, but does against v0.53.0 and v0.55.0.
#
# From Go 1.27 on, that version's package http2 is a wrapper around the standard library, and the wrapper lacks the constant
# TrailerPrefix. So a program that pins this version stops building when only the toolchain changes. Kubernetes' external-snapshotter
# is such a program. The build tag http2legacy brings the constant back.
#
# Seen, with Go 1.27: "v0.53.0=builds v0.54.0=undefined: http2.TrailerPrefix v0.55.0=builds legacy=builds".
# Needs Go 1.27.
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
go mod init try 2>/dev/null
printf 'package try\n\nimport _ "google.golang.org/grpc"\n' > try.go

# usage: try VERSION [FLAG...]; builds with this version of x/net, and prints the outcome.
try() {
    go get google.golang.org/grpc@v1.81.1 "golang.org/x/net@$1" 2>/dev/null
    if go build -mod=mod "${@:2}" . 2>errors; then
        echo builds
    else
        grep -o 'undefined: .*' errors
    fi
}

seen="v0.53.0=$(try v0.53.0) v0.54.0=$(try v0.54.0) v0.55.0=$(try v0.55.0) legacy=$(try v0.54.0 -tags http2legacy)"
echo "$seen"
expected="v0.53.0=builds v0.54.0=undefined: http2.TrailerPrefix v0.55.0=builds legacy=builds"
[ "$seen" = "$expected" ] || { echo "this has changed" >&2; exit 1; }
