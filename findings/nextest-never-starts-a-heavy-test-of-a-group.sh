#!/usr/bin/env bash
# cargo-nextest 0.9.132 can end a run without ever starting some tests, although none has failed.
#
# It takes a test group whose tests differ in `threads-required`. A test that waits for its group gets another chance only
# when a test of that group ends. If tests outside the group hold the threads at that moment, it never starts.
#
# Guess before the run: the heavy test is left out, and the exit code is not 0. The first try, with one thread less, ran all.
# Seen: "3/4 tests run: 3 passed", "1/4 tests were not run", and exit code 100. Needs micromamba and cargo.
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" -c conda-forge cargo-nextest=0.9.132 >/dev/null
mkdir src .config
printf '[package]\nname = "groups"\nversion = "0.0.0"\nedition = "2021"\n' >Cargo.toml
cat >src/lib.rs <<'RUST'
#[test]
fn a_grouped_light() { std::thread::sleep(std::time::Duration::from_secs(1)) }
#[test]
fn b_grouped_heavy() {}
#[test]
fn c_alone() { std::thread::sleep(std::time::Duration::from_secs(5)) }
#[test]
fn d_alone() { std::thread::sleep(std::time::Duration::from_secs(5)) }
RUST
cat >.config/nextest.toml <<'TOML'
[test-groups]
group = { max-threads = 2 }
[[profile.default.overrides]]
filter = "test(grouped)"
test-group = "group"
[[profile.default.overrides]]
filter = "test(heavy)"
threads-required = 2
TOML
status=0
output="$(CARGO_TARGET_DIR="$work/target" env/bin/cargo-nextest nextest run --test-threads 3 --color never 2>&1)" || status=$?
tail -n 4 <<<"$output"
echo "exit code $status"
grep -q '3/4 tests run: 3 passed' <<<"$output"
