#!/usr/bin/env bash
# kube-apiserver 1.34.3 gives different reasons for the same SubjectAccessReview, while no RBAC object changes.
#
# If two bindings allow a request, `status.reason` names either. The default policy has such a pair for /version. The decision
# is always the same. A test that compares reasons must ask for what only one binding allows, such as /apis.
#
# Seen: "/version: system:discovery system:public-info-viewer; /apis: system:discovery". Needs micromamba and openssl.
set -euo pipefail
work="$(mktemp -d)"
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" -c conda-forge kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16 >/dev/null
export PATH="$work/env/bin:$PATH" KUBECONFIG="$work/kubeconfig"
openssl genrsa -out accounts.key 2048 2>/dev/null
echo 'secret,admin,admin,system:masters' > tokens.csv
etcd --listen-client-urls http://127.0.0.1:32379 --advertise-client-urls http://127.0.0.1:32379 \
  --listen-peer-urls http://127.0.0.1:32380 >etcd.log 2>&1 &
kube-apiserver --etcd-servers http://127.0.0.1:32379 --bind-address 127.0.0.1 --advertise-address 192.0.2.1 --secure-port 32443 \
  --cert-dir certs --token-auth-file tokens.csv --service-account-issuer https://issuer.test --service-account-key-file accounts.key \
  --service-account-signing-key-file accounts.key --service-cluster-ip-range 10.96.0.0/16 \
  --authorization-mode RBAC >apiserver.log 2>&1 &
kubectl config set-cluster try --server https://127.0.0.1:32443 --insecure-skip-tls-verify >/dev/null
kubectl config set-credentials try --token secret >/dev/null
kubectl config set-context try --cluster try --user try >/dev/null
kubectl config use-context try >/dev/null
retry() { for _ in $(seq 120); do "$@" >/dev/null 2>&1 && return; sleep 1; done; echo "gave up on: $*" >&2; exit 1; }
retry kubectl get --raw /readyz
bindings() {
  local spec='{"groups": ["system:authenticated"], "nonResourceAttributes": {"verb": "get", "path": "'"$1"'"}}'
  for _ in $(seq 200); do echo '{"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": '"$spec}"; done |
    kubectl create --validate=false -f - -o jsonpath='{.status.reason}{"\n"}' | cut -d'"' -f2 | sort -u | xargs
}
got="/version: $(bindings /version); /apis: $(bindings /apis)"
echo "$got"
[ "$got" = "/version: system:discovery system:public-info-viewer; /apis: system:discovery" ] || { echo "this has changed" >&2; exit 1; }
