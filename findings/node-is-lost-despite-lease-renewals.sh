#!/usr/bin/env bash
# kube-controller-manager 1.34.3 ignores all renewals of a node's Lease if that had no renewTime when it first saw it.
#
# The field is optional, and the API server accepts the Lease. The node is marked Unknown although it renews every second. The
# kubelet always sets the field, so this meets only simulated and virtual nodes.
#
# Guess: the node whose Lease began with a renewTime stays ready, and the other does not.
# Seen: "with=True without=Unknown".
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
retry kubectl get namespace kube-node-lease
renew() {
  kubectl -n kube-node-lease patch lease "$1" --type merge -p "{\"spec\": {\"renewTime\": \"$(date -u +%FT%T.%6NZ)\"}}" >/dev/null
}
for node in with without; do
  kubectl create -f - >/dev/null <<YAML
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Node, metadata: {name: $node}, status: {conditions: [{type: Ready, status: "True"}]}}
- {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: $node, namespace: kube-node-lease}, spec: {holderIdentity: $node}}
YAML
done
renew with
kube-controller-manager --kubeconfig "$KUBECONFIG" --controllers node-lifecycle-controller --leader-elect=false --secure-port 0 \
  --node-monitor-period 1s --node-monitor-grace-period 15s >manager.log 2>&1 &
has_seen_nodes() { [ -n "$(kubectl get events -o name --field-selector reason=RegisteredNode)" ]; }
retry has_seen_nodes
sleep 2
for _ in $(seq 25); do renew with; renew without; sleep 1; done
ready() { kubectl get node "$1" -o jsonpath='{.status.conditions[?(@.type=="Ready")].status}'; }
got="with=$(ready with) without=$(ready without)"
echo "$got"
[ "$got" = "with=True without=Unknown" ] || { echo "this has changed" >&2; exit 1; }
