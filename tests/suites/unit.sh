#!/usr/bin/env bash
# Unit, model, golden and tidy tests of every crate. Without optimization: building takes most of the
# time, and the other suites test an optimized build.
set -euo pipefail
source tests/suites/tier.sh
{ cargo fmt --version && cargo clippy --version; } >/dev/null ||
    { echo "rustfmt or clippy is missing: rustup component add rustfmt clippy" >&2; exit 1; }
cargo fmt --all --check
# Each release of Rust has new lints: they are errors in the one that the tree names.
least=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
# cargo repeats the warnings of what is already built. Without --bins, it would build the engine again.
output=$(linted cargo build --locked --workspace --bins --tests --color=never 2>&1 &&
    linted cargo build --locked --workspace --bins --test memory_limit --color=never 2>&1) || { echo "$output" >&2; exit 1; }
if [[ $(rustc --version) != "rustc $least."* ]]; then
    echo "not checked: that the lints of Rust $least are silent"
elif grep -q '^warning: .* generated [0-9]* warning' <<<"$output"; then
    echo "$output" >&2
    exit 1
fi
linted cargo test --locked --workspace --no-fail-fast
# Again with io_uring refused, as in many containers. The tests that need it have run above.
is_quick || SKIPS='' linted perl tests/suites/without-io-uring.pl cargo test --locked --workspace --no-fail-fast 2>&1 |
    grep -v '^not checked: .*io_uring'
