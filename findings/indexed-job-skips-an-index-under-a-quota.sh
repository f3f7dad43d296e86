#!/usr/bin/env bash
# Under a quota of two pods, kube-controller-manager 1.34.3 does not always start an Indexed Job's two lowest indexes.
#
# It creates index 0 alone, and then 1 and 2 at the same time. These race for the last pod of the quota, and either can win. A
# comparison of two clusters cannot expect the same indexes, and a program cannot count on lower indexes running first.
#
# Seen, in 30 namespaces with the same Job: "indexes that ran: 0,1 0,2".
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
kube-controller-manager --kubeconfig "$KUBECONFIG" --controllers job-controller,resourcequota-controller --leader-elect=false \
  --secure-port 0 >manager.log 2>&1 &
uses() { [ "$(kubectl -n "$1" get quota two -o jsonpath='{.status.used.pods}')" = "$2" ]; }
indexes() {
  kubectl -n "$1" get pods -o jsonpath='{range .items[*]}{.metadata.labels.batch\.kubernetes\.io/job-completion-index}{"\n"}{end}' |
    sort | paste -sd,
}
has_two() { [[ "$(indexes "$1")" = *,* ]]; }
for namespace in try-{1..30}; do
  kubectl create namespace "$namespace" >/dev/null
  kubectl -n "$namespace" create quota two --hard pods=2 >/dev/null
  retry uses "$namespace" 0
  kubectl -n "$namespace" create -f - >/dev/null <<'YAML'
{apiVersion: batch/v1, kind: Job, metadata: {name: work}, spec: {completionMode: Indexed, parallelism: 3, completions: 3,
 template: {spec: {restartPolicy: Never, containers: [{name: c, image: app}]}}}}
YAML
  retry has_two "$namespace"
  indexes "$namespace" >> outcomes
done
sort outcomes | uniq -c >&2
got="indexes that ran: $(sort -u outcomes | paste -sd' ')"
echo "$got"
[ "$got" = "indexes that ran: 0,1 0,2" ] || { echo "this has changed" >&2; exit 1; }
