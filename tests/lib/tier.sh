#!/usr/bin/env bash
# The two tiers of tests. Sourced. TIER=quick shortens the counts of a suite and leaves out the
# parts that judge timing or need root; any other value runs it at full length.

is_quick() { [ "${TIER:-full}" = quick ]; }

# by_tier QUICK FULL: prints the value for the current tier.
by_tier() {
    if is_quick; then echo "$1"; else echo "$2"; fi
}

TOOLS=target/$(by_tier debug release)
export TOOLS

# quick_cargo COMMAND ARGUMENT...: Cargo in the quick build, which `./x run` and the tests share.
# A first build gains nothing from incremental compilation, and pays for it. Huge pages in rustc's
# allocator save page faults, which are slow in a virtual machine.
quick_cargo() {
    local wrapper=tests/lib/rustc.sh
    # Cargo caches by the wrapper's path, so what was built without clippy never counts as linted.
    clippy-driver --version >/dev/null 2>&1 || wrapper=tests/../$wrapper
    CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} MALLOC_CONF=${MALLOC_CONF-thp:always,metadata_thp:always} \
        RUSTC_WORKSPACE_WRAPPER=$PWD/$wrapper cargo "$1" --locked --config quick.toml --workspace "${@:2}"
}

# The quick tier judges no timing, so it does not wait for an optimized benchmark.
test_cargo() { quick_cargo "$1" --config profile.dev.package.ringbolt-bench.opt-level=0 "${@:2}"; }

# build_tools NAME...: brings these programs in $TOOLS up to date.
build_tools() {
    if [ -n "${TOOLS_ARE_BUILT:-}" ]; then
        : # cargo would wait for the lock that a suite in another lane holds
    elif is_quick; then
        test_cargo build -q "${@/#/--bin=}"
    else
        cargo build -q --locked --release --workspace "${@/#/--bin=}"
    fi
}
