#!/usr/bin/env bash
# Implements `make up`: starts the cluster, gives it the demo's image, applies the demo, and says what to try next.
# An ordinary user gets a rootless cluster. Run again it changes nothing.
. "$(dirname "$0")/setup/env.sh"
corten="$CARGO_TARGET_DIR/debug/corten"
step "starting the cluster"
if [ "$(id -u)" = 0 ]; then
    "$corten" up --detach
    # Node ports answer on the node's addresses, as upstream's nftables mode has it; not on 127.0.0.1.
    demo="http://$(hostname -I | awk '{print $1}'):30080/"
else
    "$corten" up --detach --rootless
    demo="http://127.0.0.1:30080/"
fi
step "building and importing the demo's image"
archive="$CORTEN_CACHE/demo-image.tar"
"$CORTEN_ROOT/examples/demo/image.sh" "$archive"
"$corten" image import "$archive"
step "applying examples/demo/demo.yaml"
"$corten" apply -f "$CORTEN_ROOT/examples/demo/demo.yaml"
step "waiting for the demo"
for _ in $(seq 150); do
    answer="$(curl -fsS --noproxy '*' -m 2 "$demo" 2>/dev/null || true)"
    [ -n "$answer" ] && break
    sleep 0.2
done
[ -n "${answer:-}" ] || { echo "the demo does not answer; see: $corten status" >&2; exit 1; }
"$corten" status
times
kubeconfig="$("$corten" kubeconfig)"
get_kubectl=""
command -v kubectl >/dev/null || get_kubectl="  $CORTEN_ROOT/xtask/setup/tools.sh kubectl      # builds it from source: some minutes"$'\n'
cat <<TXT

The demo answers: $answer

Try next:
  export PATH=$CORTEN_CACHE/bin:\$PATH KUBECONFIG=$kubeconfig
  curl --noproxy '*' $demo
$get_kubectl  kubectl get all -o wide
  kubectl scale deployment demo --replicas=5
  kubectl set image deployment/demo web=corten/demo:2; sleep 5; corten why      # break it, and ask
  corten undo deployment/demo           # take that back
  corten console                        # prints a URL for your browser
  make lab                              # a cluster of three hosts on this machine
  make down                             # stop everything; state is kept
TXT
