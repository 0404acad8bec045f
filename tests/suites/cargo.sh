#!/usr/bin/env bash
# What the suites of Cargo's tests share. Sourced. Each takes one kind of target, so none is left out.
source tests/suites/tier.sh

mapfile -t SLOW_TESTS < <(grep '^[^#]' tests/suites/slow-tests.txt)

lacks() { # lacks COMPONENT COMMAND: of rustup; reports it as a test would
    ! "$2" --version >/dev/null 2>&1 || return 1
    echo "not checked: $1, which is missing: rustup component add $1"
    [ "${SKIPS:-}" != fail ] || exit 1
}

# Each release of Rust has new lints: they are errors in the one that the tree names.
check_lints() { # check_lints COMMAND TARGETS...: Cargo repeats the warnings of what is already built
    local least output
    least=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    output=$(test_cargo "$@" --color=never 2>&1) || { echo "$output" >&2; exit 1; }
    if [[ $(rustc --version) != "rustc $least."* ]]; then
        echo "not checked: that the lints of Rust $least are silent"
    elif grep -q '^warning: .* generated [0-9]* warning' <<<"$output"; then
        echo "$output" >&2
        exit 1
    fi
}

run_cargo_tests() { # run_cargo_tests TARGETS
    local skips=()
    [ "$1" = --bins ] || skips=("${SLOW_TESTS[@]/#/--skip=}")
    test_cargo test --no-fail-fast "$1" -- "${skips[@]}"
    check_lints test --no-run "$1"
    ! is_quick || return 0
    # Again with io_uring refused, as in many containers. The tests that need it have run above.
    SKIPS='' perl tests/suites/without-io-uring.pl \
        bash -c "source tests/suites/tier.sh; test_cargo test --no-fail-fast ${1@Q}" 2>&1 |
        grep -v '^not checked: .*io_uring'
}
