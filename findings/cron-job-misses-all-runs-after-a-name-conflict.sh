#!/usr/bin/env bash
# kube-controller-manager 1.37.2 no longer schedules a CronJob after one run whose Job name was taken by a Job that is not its own.
#
# It skips that run and sets no timer for the next, so it also misses the later runs, whose names are free. It writes no event.
# Any change of the CronJob ends that. 1.34.3 goes on by itself. A second CronJob shows that the controller works meanwhile.
#
# Seen: "1.34.3: later runs yes, events yes, after a change yes; 1.37.2: later runs no, events no, after a change yes".
# Needs micromamba, openssl and Go. It compiles 1.37.2 from its Go modules, and then takes eight minutes.
set -euo pipefail
work="$(mktemp -d)"
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/1.34.3" -c conda-forge kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16 >/dev/null
export PATH="$work/1.34.3/bin:$PATH" KUBECONFIG="$work/kubeconfig"
printf 'module try\n\ngo 1.26.0\n\nrequire k8s.io/kubernetes v1.37.2\n' > go.mod
# Kubernetes' module names its own libraries by directory. They are published under the version 0.37.2.
sed -nE 's,^\s+(k8s.io/\S+) => \./staging/.*,replace \1 => \1 v0.37.2,p' "$(go list -mod=mod -m -f '{{.GoMod}}' k8s.io/kubernetes@v1.37.2)" >> go.mod
CGO_ENABLED=0 go build -mod=mod -trimpath -ldflags '-s -w -X k8s.io/component-base/version.gitVersion=v1.37.2' -o 1.37.2/bin/ \
  k8s.io/kubernetes/cmd/kube-{apiserver,controller-manager}
openssl genrsa -out accounts.key 2048 2>/dev/null
echo 'secret,admin,admin,system:masters' > tokens.csv
kubectl config set-cluster try --server https://127.0.0.1:34443 --insecure-skip-tls-verify >/dev/null
kubectl config set-credentials try --token secret >/dev/null
kubectl config set-context try --cluster try --user try >/dev/null
kubectl config use-context try >/dev/null
retry() { for _ in $(seq 240); do "$@" >/dev/null 2>&1 && return; sleep 1; done; echo "gave up on: $*" >&2; exit 1; }
any() { [ -n "$(cat)" ] && echo yes || echo no; }
later_runs() { kubectl get jobs -o name | sed -n "/report-$first/d; /report-/p" | any; }

got=""
for version in 1.34.3 1.37.2; do
  etcd --data-dir "$version/data" --listen-client-urls http://127.0.0.1:34379 --advertise-client-urls http://127.0.0.1:34379 \
    --listen-peer-urls http://127.0.0.1:34380 >etcd.log 2>&1 &
  "$version/bin/kube-apiserver" --etcd-servers http://127.0.0.1:34379 --bind-address 127.0.0.1 --advertise-address 192.0.2.1 \
    --secure-port 34443 --cert-dir certs --token-auth-file tokens.csv --service-account-issuer https://issuer.test \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --service-cluster-ip-range 10.96.0.0/16 >apiserver.log 2>&1 &
  retry kubectl get --raw /readyz
  "$version/bin/kube-controller-manager" --kubeconfig "$KUBECONFIG" --controllers cronjob-controller --leader-elect=false \
    --secure-port 0 >manager.log 2>&1 &
  # A run's Job is named after its minute since 1970. All three objects are created at the start of the minute before.
  sleep $((60 - $(date +%s) % 60))
  first=$(($(date +%s) / 60 + 1))
  kubectl create job "report-$first" --image app >/dev/null
  for name in report witness; do kubectl create cronjob "$name" --image app --schedule '* * * * *' >/dev/null; done
  retry kubectl get job "witness-$((first + 2))"
  sleep 5
  got+="${got:+; }$version: later runs $(later_runs)"
  got+=", events $(kubectl get events -o name --field-selector involvedObject.name=report | any)"
  kubectl annotate cronjob report changed=yes >/dev/null
  sleep 5
  got+=", after a change $(later_runs)"
  # shellcheck disable=SC2046
  kill -KILL $(jobs -p)
  wait 2>/dev/null
done
echo "$got"
[ "$got" = "1.34.3: later runs yes, events yes, after a change yes; 1.37.2: later runs no, events no, after a change yes" ] ||
  { echo "this has changed" >&2; exit 1; }
