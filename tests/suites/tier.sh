#!/usr/bin/env bash
# The two tiers of tests. Sourced. TIER=quick shortens the counts of a suite and leaves out the
# parts that judge timing or need root; any other value runs it at full length.

is_quick() { [ "${TIER:-full}" = quick ]; }

# by_tier QUICK FULL: prints the value for the current tier.
by_tier() {
    if is_quick; then echo "$1"; else echo "$2"; fi
}

# The server and the simulator are always optimized. The quick tier takes the other programs
# (ringbolt-admin, comparison, hostile clients, load generator) from the build of the unit tests.
TOOLS=target/$(by_tier debug release)
export TOOLS

# linted cargo ...: builds with clippy in place of rustc, which is what `cargo clippy` does for a
# check. A separate check would go through every library again, for a fifth of the quick tier's time.
linted() { RUSTC_WORKSPACE_WRAPPER=$(command -v clippy-driver || true) "$@"; }

# build_tools NAME...: brings these programs in $TOOLS up to date.
build_tools() {
    if [ -n "${TOOLS_ARE_BUILT:-}" ]; then
        : # cargo would wait for the lock that a suite in another lane holds
    elif is_quick; then
        linted cargo build --locked -q --workspace --bins --tests
    else
        cargo build -q --locked --release --workspace "${@/#/--bin=}"
    fi
}
