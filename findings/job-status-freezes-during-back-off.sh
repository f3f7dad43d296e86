#!/usr/bin/env bash
# kube-controller-manager 1.34.3 cannot write a Job's status while the Job waits to replace a failed pod and another pod is ready.
#
# During the back-off the controller counts no pod as active, and its own API server refuses a status with more ready pods than
# active ones. So the failure shows only when the back-off is over: after 10 s at first, and after up to 10 minutes later on. Until
# then the failed pod counts as ready. A comparison of two clusters must wait for that long.
#
# Seen: "before: 2 active, 2 ready, 0 failed; back-off: 2 active, 2 ready, 0 failed; refused: yes; after: 2 active, 1 ready, 1 failed".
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
kube-controller-manager --kubeconfig "$KUBECONFIG" --controllers job-controller --leader-elect=false --secure-port 0 >manager.log 2>&1 &
kubectl create -f - >/dev/null <<'YAML'
{apiVersion: batch/v1, kind: Job, metadata: {name: work},
 spec: {parallelism: 2, completions: 2, template: {spec: {restartPolicy: Never, containers: [{name: c, image: app}]}}}}
YAML
status() { kubectl patch "$1" --subresource status --type merge -p "{\"status\": $2}" >/dev/null; }
counts() {
  kubectl get job work -o go-template='{{or .status.active 0}} active, {{or .status.ready 0}} ready, {{or .status.failed 0}} failed'
}
counts_are() { [ "$(counts)" = "$1" ]; }
retry counts_are "2 active, 0 ready, 0 failed"
for pod in $(kubectl get pods -o name); do
  status "$pod" '{"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}'
done
retry counts_are "2 active, 2 ready, 0 failed"
got="before: $(counts)"
# The back-off counts from this time.
now="$(date -u +%FT%TZ)"
status "$pod" "{\"phase\": \"Failed\", \"conditions\": [{\"type\": \"Ready\", \"status\": \"False\", \"lastTransitionTime\": \"$now\"}]}"
sleep 6
got="$got; back-off: $(counts)"
got="$got; refused: $(grep -q 'more ready pods than active' manager.log && echo yes || echo no)"
retry counts_are "2 active, 1 ready, 1 failed"
got="$got; after: $(counts)"
echo "$got"
[ "$got" = "before: 2 active, 2 ready, 0 failed; back-off: 2 active, 2 ready, 0 failed; refused: yes; after: 2 active, 1 ready, 1 failed" ] ||
  { echo "this has changed" >&2; exit 1; }
