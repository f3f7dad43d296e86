# The targets of the project. Logic lives in xtask and in `corten` itself; each target installs what it needs.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.NOTPARALLEL:
ENV := . xtask/setup/env.sh
# When this run began: each long step is recorded, and `times` prints their durations at the end.
export CORTEN_BEGAN := $(or $(CORTEN_BEGAN),$(shell date +%s))

.PHONY: help up down lab package check check-client fix setup-test test-unit test test-system test-long e2e conformance sim fuzz soak judge-plan bench root setup-up setup-rust setup-build build docs reference

help:
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{ printf "  %-12s %s\n", $$1, $$2 }'

up: setup-up build ## Start a one-machine cluster with the demo on it; rootless for an ordinary user
	@xtask/up.sh

down: ## Stop the one-machine cluster
	@$(ENV); "$$CARGO_TARGET_DIR/debug/corten" down

lab: build ## Start a cluster of 3 store members and 3 nodes on this machine
	@xtask/setup/packages.sh run
	@$(ENV); cargo build --locked --workspace --test cli --bin=corten-{store,apiserver,scheduler,controllers,node-agent,proxy}
	@$(ENV); command -v kubectl >/dev/null || xtask/setup/tools.sh kubectl; examples/demo/image.sh "$$CORTEN_CACHE/demo-image.tar"; \
	  as_root corten image import "$$CORTEN_CACHE/demo-image.tar"; as_root corten lab start --members 3 --nodes 3

# The signing key is made at first use, outside the checkout and the cache.
package: KEY ?= $(or $(XDG_CONFIG_HOME),$(HOME)/.config)/corten/release-key
package: setup-build ## Write signed packages and an SBOM into dist/; ARCH="amd64 arm64", KEY=file or none, NEXT_KEY=file.pub
	@xtask/setup/release-key.sh "$(KEY)"
	@xtask/package.sh $(if $(filter none,$(KEY)),--unsigned,--key "$(KEY)") $(if $(NEXT_KEY),--next-key "$(NEXT_KEY)")

check: setup-build ## Format, lints, rustdoc, layers and dependencies; never writes
	@xtask/check.sh

check-client: setup-rust ## Type-check the client for macOS and Windows
	@xtask/check-client.sh

fix: setup-build ## Apply what rustfmt and clippy can fix by themselves
	@$(ENV); cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged; cargo fmt --all

docs: ## Build the manual as a site with search, in dist/manual
	@command -v python3 >/dev/null || xtask/setup/packages.sh python
	@command -v micromamba >/dev/null || { xtask/setup/packages.sh compiler; xtask/setup/rust.sh; }
	@xtask/setup/tools.sh mdbook
	@xtask/docs/build.sh

# The one test target makes cargo choose the features that tests have, so this reuses their build.
reference: setup-build ## Generate the pages of docs/reference from the sources
	@$(ENV); cargo build --locked --workspace --bin corten-reference --test cli; "$$CARGO_TARGET_DIR/debug/corten-reference"

setup-test: setup-build ## Install the programs that `make test-system` needs
	@xtask/setup/packages.sh run test
	@xtask/setup/tools.sh cargo-nextest kubectl helm-4 etcd-3.6 etcdctl-3.5 etcdctl-3.6 etcdutl-3.6 h2spec nginx java-clients minio
	@xtask/setup/gateway-api.sh >/dev/null
	@$(ENV); add_runc "$$CARGO_TARGET_DIR/debug"

# Otherwise make would expand the `$` of a regular expression.
override ONLY := $(value ONLY)
export ONLY
# Each stage of the tests installs what it needs when it begins.
test-unit: setup-rust ## The tests that need only Rust and a C compiler; ONLY=regex selects by name, CRATE=name by crate
	@xtask/test.sh unit

test: setup-rust ## Those of test-unit, the store, and a few tests of a real cluster with kubectl and containers
	@xtask/test.sh unit cluster

test-system: setup-build ## The other short tests: containers, the kernel's network, labs, real clients and the guides
	@xtask/test.sh system

test-long: root setup-test ## All tests that the three stages leave out: over two hours. Continues where it stopped; ONLY=regex runs a part
	@$(ENV); recorded "make test-long$${ONLY:+ ONLY=$${ONLY//|/ or }}" xtask/test.sh long

e2e: export CORTEN_ORACLE_SEED = $(SEED)
e2e: export CORTEN_ORACLE_COUNT = $(COUNT)
e2e: root setup-test ## One suite's short and long tests: SUITE=upgrade, chart, upstream, ...; SEED= and COUNT= vary random cases
	@$(ENV); recorded "make e2e $(filter-out ONLY=%,$(MAKEOVERRIDES))$${ONLY:+ ONLY=$${ONLY//|/ or }}" xtask/test.sh suite "$(SUITE)"

conformance: root setup-test ## Upstream's own suite against a lab, or with ROOTLESS=1 a rootless cluster: LABELS=, FOCUS=, SKIP=, CONTENT=json, PROCS=, NAT=1, CILIUM=, LOOK=1
	@xtask/setup/packages.sh conformance
	@xtask/setup/conformance.sh
	@xtask/conformance.sh

# The cluster has an optimized build of its own, which pays off after about fifty seeds. PROFILE=dev takes the tests' build instead.
sim: setup-build ## Simulate clusters under faults: SEEDS=n of them, or without end; SEED=n replays one; SUITE=store
	@$(ENV); CORTEN_SIM_SEED="$(SEED)" CORTEN_SIM_SEEDS="$(SEEDS)" CORTEN_SIM_FROM="$(FROM)" \
	  cargo test $(if $(filter dev store,$(PROFILE) $(SUITE)),--workspace,--profile sim -p corten-sim) --locked --lib -- \
	  --exact --ignored --nocapture $(if $(filter store,$(SUITE)),sim::)runs::more_seeds_hold

# Bounded runs from a fixed seed are part of the unit tests. FUZZ_SECONDS is the time per target and round.
fuzz: setup-build ## Feed mutated input to every decoder of the store and the API server, without end
	@$(ENV); cargo test --workspace --locked --lib --no-run; seed=$$(date +%s); while :; do seed=$$((seed + 1000000000)); \
	  step "seed $$seed"; CORTEN_FUZZ_SEED=$$seed CORTEN_FUZZ_SECONDS=$${FUZZ_SECONDS:-60} cargo test --workspace --locked --lib fuzz:: ; done

soak: root setup-build ## Two hours of load and random faults on six hosts; fails if a role grows. MINUTES=, SEED=
	@xtask/setup/packages.sh run python; xtask/setup/tools.sh kubectl
	@$(ENV); build_optimized dist corten{,-{store,apiserver,scheduler,controllers,node-agent,proxy}}; add_runc "$$CARGO_TARGET_DIR/dist"; \
	  examples/demo/image.sh "$$CORTEN_CACHE/demo.tar"; step "running the soak"; \
	  recorded "make soak $(MAKEOVERRIDES)" python3 -B e2e/soak/soak.py --corten "$$CARGO_TARGET_DIR/dist/corten" --image "$$CORTEN_CACHE/demo.tar" \
	  --out "$$CARGO_TARGET_DIR/dist/soak" --minutes "$(or $(MINUTES),120)" --seed "$(or $(SEED),1)"

judge-plan: root setup-build ## Make changes for real, and compare them with their plans: ON=lab, upstream, random, random-upstream, revision, post-mortems or speed
	@$(ENV); recorded "make judge-plan ON=$(or $(ON),lab)" e2e/plan/run.sh "$(or $(ON),lab)" $(ARGS)

bench: root setup-test ## Measure Corten beside its peers: SUITE=machine, store, api, ...; ARGS=--help
	@e2e/bench/run.sh "$(or $(SUITE),machine)" $(ARGS)

# Steps that the targets above share.

root:
	@[ "$$(id -u)" = 0 ] || { echo "run this as root: clusters make namespaces, mounts and firewall rules" >&2; exit 1; }

# It comes before the build, so that a user learns of a missing package at once.
setup-up:
	@xtask/setup/packages.sh "$$([ "$$(id -u)" = 0 ] && echo run || echo rootless)"

setup-rust:
	@xtask/setup/packages.sh compiler
	@xtask/setup/rust.sh

setup-build: setup-rust
	@xtask/setup/rocksdb.sh

# The tests' own build, so `make test` continues from it. The one test target makes cargo choose the features that tests have.
build: setup-build
	@$(ENV); add_runc "$$CARGO_TARGET_DIR/debug"; step "building Corten"; cargo build --locked --workspace --bin corten --test cli; \
	  ln -sf "$$CARGO_TARGET_DIR/debug/corten" "$$CORTEN_CACHE/bin/corten"
