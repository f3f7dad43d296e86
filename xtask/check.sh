#!/usr/bin/env bash
# `make check`: format, lints, rustdoc, Corten's own style rules, and dependencies. It writes nothing into the sources.
. "$(dirname "$0")/setup/env.sh"
cd "$CORTEN_ROOT"
xtask/setup/packages.sh check
xtask/setup/tools.sh cargo-deny cargo-machete
trap times EXIT

step "format and dependencies"
cargo fmt --all --check
git ls-files '*.sh' .ci/run | xargs shellcheck
cargo deny --locked --log-level error check bans licenses sources
cargo machete

# usage: with_clippy CARGO_COMMAND...; rustdoc reuses what clippy has checked only if both run under the same wrapper.
with_clippy() { RUSTC_WORKSPACE_WRAPPER=clippy-driver CARGO_BUILD_WARNINGS=deny cargo "$@" --workspace --locked; }
step clippy
with_clippy check --all-targets
step rustdoc
# Asking for examples makes Cargo choose the features that tests have, so no dependency is checked a second time.
RUSTDOCFLAGS="-D warnings" with_clippy doc -q --lib --examples --no-deps

step "style rules and layers"
# With these options xtask's dependencies are those of the tests' build, which `make test` then reuses.
cargo build -q --locked -p corten-features -p xtask --bins --tests
"$CARGO_TARGET_DIR/debug/xtask" tidy
"$CARGO_TARGET_DIR/debug/xtask" deps
