#!/usr/bin/env bash
# With --node-eviction-rate=1, kube-controller-manager 1.34.3 does not resume evictions in a zone that was unhealthy once.
#
# A zone that has stopped evicting has a rate limiter that never admits anything, but reports a rate of 1. A limiter is replaced
# only if the new rate differs from the reported one (SwapLimiter in pkg/controller/nodelifecycle/scheduler).
#
# Guess: after the zone has recovered, a node that fails gets its NoExecute taint with the rate 0.9, but not with the rate 1.
# Seen: "0.9=NoExecute 1=none".
# Needs micromamba and openssl.
set -euo pipefail
work="$(mktemp -d)"
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" -c conda-forge kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16 >/dev/null
export PATH="$work/env/bin:$PATH" KUBECONFIG="$work/kubeconfig"
openssl genrsa -out accounts.key 2048 2>/dev/null
echo 'secret,admin,admin,system:masters' > tokens.csv
etcd --listen-client-urls http://127.0.0.1:33379 --advertise-client-urls http://127.0.0.1:33379 \
  --listen-peer-urls http://127.0.0.1:33380 >etcd.log 2>&1 &
kube-apiserver --etcd-servers http://127.0.0.1:33379 --bind-address 127.0.0.1 --advertise-address 192.0.2.1 --secure-port 33443 \
  --cert-dir certs --token-auth-file tokens.csv --service-account-issuer https://issuer.test --service-account-key-file accounts.key \
  --service-account-signing-key-file accounts.key --service-cluster-ip-range 10.96.0.0/16 \
  --disable-admission-plugins ServiceAccount >apiserver.log 2>&1 &
kubectl config set-cluster try --server https://127.0.0.1:33443 --insecure-skip-tls-verify >/dev/null
kubectl config set-credentials try --token secret >/dev/null
kubectl config set-context try --cluster try --user try >/dev/null
kubectl config use-context try >/dev/null
retry() { for _ in $(seq 120); do "$@" >/dev/null 2>&1 && return; sleep 1; done; echo "gave up on: $*" >&2; exit 1; }
retry kubectl get --raw /readyz
for node in a b c d; do
  echo "{\"metadata\": {\"name\": \"$node\"}}" | kubectl create --raw /api/v1/nodes -f - >/dev/null
done
# usage: report True|False NODE...
report() {
  kubectl patch node "${@:2}" --subresource status -p "{\"status\": {\"conditions\": [{\"type\": \"Ready\", \"status\": \"$1\"}]}}" >/dev/null
}
got=""
for rate in 0.9 1; do
  report True d
  report False a b c
  kube-controller-manager --kubeconfig "$KUBECONFIG" --controllers node-lifecycle-controller --leader-elect=false --secure-port 0 \
    --node-monitor-period 1s --node-monitor-grace-period 1h --node-eviction-rate "$rate" >"$rate.log" 2>&1 &
  retry grep PartialDisruption "$rate.log"
  report True a b c
  retry grep 'newState="Normal"' "$rate.log"
  report False d
  sleep 15
  got+="${got:+ }$rate=$(kubectl get node d -o jsonpath='{.spec.taints[*].effect}' | grep -o NoExecute || echo none)"
  kill $!
done
echo "$got"
[ "$got" = "0.9=NoExecute 1=none" ] || { echo "this has changed" >&2; exit 1; }
