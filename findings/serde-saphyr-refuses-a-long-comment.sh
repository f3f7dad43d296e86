#!/usr/bin/env bash
# The Rust crate serde-saphyr 2.1.1 refuses valid YAML that has over 32 lines of comments in a row, but only in some places.
#
# So commenting out the first items of a list can make a manifest unreadable, also for a type that keeps no comments.
# With the option `emit_comments = false` it is read.
#
# Seen, as the most lines that are read, of 200 tried:
# "top: 200; first key: 32; first item: 32; later item: 200; after a dash: 32; with the option: 200".
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "try"
version = "0.0.0"
edition = "2021"
[workspace]
[dependencies]
serde-saphyr = "=2.1.1"
granit-parser = "=2.1.0"
serde = "1"
[profile.dev]
debug = false
TOML
cat > src/main.rs <<'RS'
fn main() {
    let most = [
        ("top", "@rules: []\n", true),
        ("first key", "spec:\n@  a: b\n", true),
        ("first item", "rules:\n@- a\n", true),
        ("later item", "rules:\n- a\n@- b\n", true),
        ("after a dash", "rules:\n-\n@  a: b\n", true),
        ("with the option", "rules:\n@-\n@  a: b\n", false),
    ]
    .map(|(place, text, emit_comments)| {
        let is_read = |lines: &usize| {
            let mut options = serde_saphyr::Options::default();
            options.emit_comments &= emit_comments;
            let text = text.replace('@', &"# note\n".repeat(*lines));
            serde_saphyr::from_str_with_options::<serde::de::IgnoredAny>(&text, options).is_ok()
        };
        format!("{place}: {}", (1..=200).take_while(is_read).count())
    });
    println!("{}", most.join("; "));
}
RS
got="$(CARGO_TARGET_DIR="$work/target" cargo run -q)"
echo "$got"
[ "$got" = "top: 200; first key: 32; first item: 32; later item: 200; after a dash: 32; with the option: 200" ] || { echo "this has changed" >&2; exit 1; }
