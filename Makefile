# The verbs of the project. Logic lives in xtask and in `corten` itself; each verb installs what it needs.
# Root is needed where containers, namespaces or packages are touched: up, lab, e2e, test, bench, ci.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
ENV := . xtask/setup/env.sh
# When this run began: each long step is recorded, and `times` prints their durations at the end.
export CORTEN_BEGAN := $(or $(CORTEN_BEGAN),$(shell date +%s))
# Where the benchmarks write their TSV results and SVG plots.
OUT := docs/plots

.PHONY: help setup-build setup-run setup-test build dist package up down lab test unit fuzz sim check fix tidy e2e e2e-certificates e2e-chart e2e-upgrade e2e-runbooks e2e-upstream conformance bench bench-store bench-api bench-network bench-node bench-volume plots ci

help: ## Show the verbs
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{ printf "  %-12s %s\n", $$1, $$2 }'

setup-build:
	@xtask/setup/packages.sh build
	@xtask/setup/rocksdb.sh

setup-run:
	@xtask/setup/packages.sh run

setup-test: setup-build setup-run
	@xtask/setup/packages.sh test
	@xtask/setup/kubectl.sh
	@xtask/setup/gateway-api.sh >/dev/null
	@xtask/setup/etcdctl.sh
	@xtask/setup/etcd.sh
	@xtask/setup/clients.sh

# The tests' own build: it takes half as long as a release, and `make test` goes on from it. To install and to measure is `dist`.
# The one test target makes cargo choose the features that tests have; without it `make test` would build a fifth of all again.
build: setup-build ## Build Corten for a try
	@$(ENV); step "building Corten"; cargo build --locked --workspace --bin corten --test cli

dist: setup-build ## Build every binary as it is to be installed: smaller and faster, slow to build
	@$(ENV); step "building (dist)"; cargo build --profile dist --locked --workspace --bin corten \
	  $(addprefix --bin corten-,store apiserver scheduler controllers node-agent proxy)

package: dist ## Write the .deb, .tar.zst, OCI image and chart into dist/
	@$(ENV); step "packaging"; cargo run -q --locked -p corten-package -- --binaries "$$CARGO_TARGET_DIR/dist" \
	  --mtime "$${SOURCE_DATE_EPOCH:-$$(git log -1 --format=%ct)}"

up: build setup-run ## Start a one-machine cluster with the demo on it
	@$(ENV); xtask/setup/up.sh

down: ## Stop the one-machine cluster
	@$(ENV); "$$CARGO_TARGET_DIR/debug/corten" down

lab: build setup-run ## Start a cluster of 3 store members and 3 nodes on this machine
	@$(ENV); "$$CARGO_TARGET_DIR/debug/corten" lab start --members 3 --nodes 3

# Always the whole workspace, so that every step shares one set of features and nothing is built twice.
unit: setup-test ## Unit and component tests only
	@$(ENV); cargo test --workspace --locked --exclude corten-e2e

# Bounded runs from a fixed seed are part of the unit tests. FUZZ_SECONDS is the time per target and round.
fuzz: setup-build ## Feed changed bytes to every decoder of the store and the API server, without end
	@$(ENV); cargo test --workspace --locked --lib --no-run; seed=$$(date +%s); while :; do seed=$$((seed + 1000000000)); \
	  step "seed $$seed"; CORTEN_FUZZ_SEED=$$seed CORTEN_FUZZ_SECONDS=$${FUZZ_SECONDS:-60} cargo test --workspace --locked --lib fuzz:: ; done

e2e: setup-test ## Black-box tests over real processes, containers and kubectl
	@$(ENV); cargo test --workspace --locked --test cli --test 'e2e_*'

e2e-certificates: setup-test ## Four hosts with certificates of 60 seconds, for ten minutes
	@$(ENV); cargo test --workspace --locked --test cli --test e2e_install -- --ignored --nocapture ten_minutes

e2e-ipv6: setup-test ## A cluster on hosts that have only IPv6
	@$(ENV); cargo test --workspace --locked --test cli --test e2e_dual_stack -- --ignored --nocapture

e2e-upgrade: setup-test ## Upgrade, roll back and upgrade six hosts under load, with short and with default gates
	@$(ENV); cargo test --workspace --locked --test cli --test e2e_upgrade -- --ignored --nocapture --test-threads 1 its_rollback time_targets cut_off

.PHONY: e2e-outage
e2e-outage: setup-test ## API servers away for 70 s and for 6 minutes, and one cut off from the store
	@$(ENV); cargo test --workspace --locked --test cli --test e2e_outage -- --ignored --nocapture

e2e-runbooks: setup-test ## Cause the faults that the runbooks describe, and run their commands
	@$(ENV); cargo test --workspace --locked --test cli --test e2e_runbooks -- --ignored --test-threads 1

# SEED= and COUNT= vary the random cases. The servers' logs stay in debug/upstream-logs/ of the target directory.
e2e-upstream: setup-test ## Compare responses, validation, apply and controllers with upstream's; run its kube-apiserver on the store
	@xtask/setup/oracle.sh oracle
	@xtask/setup/oracle.sh cel-oracle
	@xtask/setup/kube-apiserver.sh
	@xtask/setup/kube-apiserver.sh kube-controller-manager
	@$(ENV); cargo build --workspace --locked --bin corten-store --bin corten-apiserver --bin corten-controllers --test upstream; \
	  CORTEN_ORACLE_SEED="$(SEED)" CORTEN_ORACLE_COUNT="$(COUNT)" cargo test --workspace --locked --test upstream -- --ignored --nocapture --test-threads 1
	@$(ENV); cargo test --workspace --locked --test cluster -- --ignored upstream
	@$(ENV); CORTEN_ORACLE_SEED="$(SEED)" CORTEN_ORACLE_COUNT="$(COUNT)" cargo test --workspace --locked --lib -- --ignored --nocapture autoscaler

.PHONY: e2e-controllers
e2e-controllers: setup-test ## Only the controllers' part of e2e-upstream: COUNT= histories, from the seed SEED=
	@xtask/setup/kube-apiserver.sh
	@xtask/setup/kube-apiserver.sh kube-controller-manager
	@$(ENV); cargo build --workspace --locked --bin corten-store --bin corten-apiserver --bin corten-controllers --test upstream; \
	  CORTEN_ORACLE_SEED="$(SEED)" CORTEN_ORACLE_COUNT="$(COUNT)" cargo test --workspace --locked --test upstream -- --ignored --nocapture controllers_match

.PHONY: e2e-csi e2e-failover
e2e-csi: setup-test ## csi-sanity on the local driver, and upstream's CSI sidecars against a lab
	@xtask/setup/csi.sh
	@$(ENV); cargo test --workspace --locked --test cli --test e2e_storage -- --ignored --nocapture

e2e-failover: setup-test ## Fenced failover while API servers, store and controllers hang
	@$(ENV); cargo test --workspace --locked --test cli --test e2e_scale -- --ignored --nocapture

.PHONY: e2e-ecosystem
e2e-ecosystem: setup-test ## Other projects' definitions, examples and operators: cert-manager, Flux, metrics-server, ...
	@$(ENV); . xtask/setup/go.sh; cargo test --workspace --locked --test component -- --ignored --nocapture ecosystem
	@$(ENV); CORTEN_ECOSYSTEM="$$(xtask/setup/ecosystem.sh)"; export CORTEN_ECOSYSTEM; \
	  cargo test --workspace --locked --test cli --test e2e_ecosystem -- --ignored --nocapture --test-threads 1

e2e-chart: setup-test ## The Helm chart's tests, with Helm 3 and the procedures of its runbook
	@$(ENV); cargo test --workspace --locked --test cli --test e2e_chart -- --include-ignored --test-threads=1

conformance: setup-test ## Upstream's own suite against a lab: LABELS=, FOCUS=, SKIP=, CONTENT=json, PROCS=, LOOK=1
	@xtask/setup/packages.sh conformance
	@xtask/setup/conformance.sh
	@xtask/setup/run-conformance.sh

test: setup-test ## All tests: unit, component and e2e
	@$(ENV); step "building the tests"; cargo test --workspace --locked --no-run; step "running the tests"; \
	  cargo test --workspace --locked --no-fail-fast; times

SEEDS_ENV = CORTEN_SIM_SEED="$(SEED)" CORTEN_SIM_SEEDS="$(SEEDS)" CORTEN_SIM_FROM="$(FROM)"
.PHONY: sim-store
# An optimized build of its own, which pays off after about fifty seeds. PROFILE=dev takes the tests' build instead.
sim: setup-build ## Simulate whole clusters under faults: SEEDS=n of them, or without end; SEED=n one again
	@$(ENV); $(SEEDS_ENV) cargo test $(if $(filter dev,$(PROFILE)),--workspace,--profile sim -p corten-sim) --locked --lib -- \
	  --exact --ignored --nocapture runs::more_seeds_hold

# The same features as every other step, so that nothing is built twice; only one crate has a test of this name.
sim-store: setup-build ## Simulate the store alone, with faults of its disks; the same variables
	@$(ENV); $(SEEDS_ENV) cargo test --workspace --locked --lib -- --exact --ignored --nocapture sim::runs::more_seeds_hold

check: setup-build ## Format, lints, rustdoc, tidy: never writes
	@$(ENV); step "format and lints"; cargo fmt --all --check; cargo clippy --workspace --all-targets --locked -- -D warnings; \
	  RUSTDOCFLAGS="-D warnings" cargo doc -q --workspace --lib --no-deps --locked; cargo run -q --locked -p xtask -- tidy; cargo run -q --locked -p xtask -- deps; times

fix: setup-build ## What check wants, written
	@$(ENV); cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged; cargo fmt --all

bench: setup-test ## Measure this machine and print the figures
	@$(ENV); xtask/setup/bench.sh

# Three runs: without TLS, with it, and on a million keys; or one, with what ARGS asks for.
bench-store: setup-test ## Measure the store beside etcd, load by load; ARGS="--members 3 --only put" for a part
	@$(ENV); if [ -n "$(if $(ARGS),yes)" ]; then xtask/setup/bench-store.sh --out "$(OUT)" $(ARGS); else xtask/setup/bench-store.sh --out "$(OUT)"; \
	  xtask/setup/bench-store.sh --out "$(OUT)" --tls; xtask/setup/bench-store.sh --keys 1000000 --members 1; fi

bench-api: setup-test ## Measure the API server beside upstream's kube-apiserver on etcd; ARGS="--percent 5 --turns 1" for less
	@$(ENV); xtask/setup/bench-api.sh --out "$(OUT)" $(ARGS)
	@$(if $(ARGS)$(SUITE),,$(ENV); SUITE=crds xtask/setup/bench-api.sh --out "$(OUT)")

bench-network: setup-test ## Measure the network beside its peers; ARGS="--parts ingress --percent 10 --turns 1" for less
	@$(ENV); xtask/setup/bench-network.sh --out "$(OUT)" $(ARGS)

bench-node: setup-test ## Measure what a node spends on each container, beside conmon and containerd's shim; ARGS="--containers 5"
	@xtask/setup/packages.sh node
	@$(ENV); bench/node.sh --out "$(OUT)" $(ARGS)

.PHONY: bench-scheduler bench-storage bench-top
bench-storage: setup-test ## Measure volumes beside their peers, then run bench-top; ARGS="--percent 10 --turns 1" for less
	@$(ENV); xtask/setup/bench-storage.sh --out "$(OUT)" $(ARGS); xtask/setup/bench-top.sh

bench-top: setup-build ## Measure `kubectl top nodes` beside metrics-server
	@$(ENV); xtask/setup/bench-top.sh $(ARGS)

bench-scheduler: setup-build ## Measure the scheduler beside kube-scheduler; ARGS="--percent 10 --turns 1" for less
	@$(ENV); xtask/setup/bench-scheduler.sh --out "$(OUT)" $(ARGS)

bench-volume: setup-test ## Latencies of the store while 20 GiB are loaded, compacted and snapshotted; ARGS="--gib 3 --live-gib 1" for less
	@$(ENV); xtask/setup/bench-volume.sh --out "$(OUT)" $(ARGS)

plots: setup-build ## Redraw the SVG plots from the TSV results in docs/plots
	@$(ENV); cargo run -q --locked -p corten-bench -- plot $(ARGS) "$(OUT)"/*.tsv

ci: check test ## What CI runs
