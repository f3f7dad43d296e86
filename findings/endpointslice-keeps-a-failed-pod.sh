#!/usr/bin/env bash
# kube-controller-manager 1.34.3 leaves a failed pod in its Service's EndpointSlice if the pod was not ready before.
#
# Finished pods do not belong in a slice, but a change of phase alone does not make the controller look at the Service. With
# `publishNotReadyAddresses`, as the headless Service of a StatefulSet or Job often has it, the dead address stays ready. It goes
# with the next change of the Service. A comparison of two clusters must therefore touch the Service first.
#
# Seen: "running: 192.0.2.7 true; failed: 192.0.2.7 true; Service touched: ". Needs micromamba and openssl.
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
  --disable-admission-plugins ServiceAccount >apiserver.log 2>&1 &
kubectl config set-cluster try --server https://127.0.0.1:32443 --insecure-skip-tls-verify >/dev/null
kubectl config set-credentials try --token secret >/dev/null
kubectl config set-context try --cluster try --user try >/dev/null
kubectl config use-context try >/dev/null
retry() { for _ in $(seq 120); do "$@" >/dev/null 2>&1 && return; sleep 1; done; echo "gave up on: $*" >&2; exit 1; }
retry kubectl get --raw /readyz
kube-controller-manager --kubeconfig "$KUBECONFIG" --controllers endpointslice-controller --leader-elect=false --secure-port 0 >manager.log 2>&1 &
kubectl create -f - >/dev/null <<'YAML'
{apiVersion: v1, kind: Node, metadata: {name: node}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: web}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {nodeName: node, restartPolicy: Never, containers: [{name: c, image: app}]}}
YAML
status() { kubectl patch pod web --subresource status --type merge -p "{\"status\": $1}" >/dev/null; }
endpoints() {
  kubectl get endpointslices -l kubernetes.io/service-name=web -o jsonpath='{range .items[*].endpoints[*]}{.addresses[0]} {.conditions.ready}{end}'
}
has_one() { [ -n "$(endpoints)" ]; }
status '{"phase": "Running", "podIP": "192.0.2.7", "podIPs": [{"ip": "192.0.2.7"}]}'
retry has_one
sleep 5
got="running: $(endpoints)"
status '{"phase": "Failed"}'
sleep 30
got="$got; failed: $(endpoints)"
kubectl annotate service web touched=yes >/dev/null
sleep 10
got="$got; Service touched: $(endpoints)"
echo "$got"
[ "$got" = "running: 192.0.2.7 true; failed: 192.0.2.7 true; Service touched: " ] || { echo "this has changed" >&2; exit 1; }
