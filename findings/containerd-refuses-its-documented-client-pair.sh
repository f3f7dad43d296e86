#!/usr/bin/env bash
# containerd 1.6.20 cannot use a form of `client` in hosts.toml that its own documentation shows: a pair whose second path is empty.
#
# The empty path is meant to say that the key is in the certificate's file. It is joined to the directory like any relative path,
# and the directory is then read as the key. The same file works when it is named by a plain string. Run it as root on Debian 12.
#
# Guess before the run: both forms get as far as the connection.
# Seen: "connection refused" for the string, and "is a directory" for the pair.
set -euo pipefail
[ $$ = 1 ] || exec unshare --mount --pid --fork --mount-proc "$0"
work="$(mktemp -d)"
trap 'rm -rf --one-file-system "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download 'containerd=1.6.20~*'
dpkg-deb -x containerd_*.deb .
mount -t tmpfs none /run
printf '%s\n' 'version = 2' "root = '$work/root'" "disabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt']" > config.toml
usr/bin/containerd --config config.toml --log-level fatal &
for _ in $(seq 300); do [ -S /run/containerd/containerd.sock ] || sleep 0.1; done
mkdir -p hosts/registry.test
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=node -keyout - > both.pem 2> /dev/null
try() {
    printf '%s\n' "server = 'https://127.0.0.1:1'" "[host.'https://127.0.0.1:1']" "client = $1" > hosts/registry.test/hosts.toml
    { usr/bin/ctr images pull --hosts-dir hosts registry.test/app:1 2>&1 || true; } | sed -n 's/^ctr: .*: //p'
}
got="$(try "'$work/both.pem'"; try "[['$work/both.pem', '']]")"
echo "$got"
[ "$got" = $'connection refused\nis a directory' ] || { echo "this has changed" >&2; exit 1; }
