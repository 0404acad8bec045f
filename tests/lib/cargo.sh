#!/usr/bin/env bash
# What the suites of Cargo's tests share. Sourced. Each takes one kind of target, so none is left out.
source tests/lib/tier.sh

mapfile -t SLOW_TESTS < <(grep '^[^#]' tests/suites/slow/tests.txt)

run_cargo_tests() { # run_cargo_tests TARGETS
    local skips=()
    [ "$1" = --bins ] || skips=("${SLOW_TESTS[@]/#/--skip=}")
    test_cargo test --no-fail-fast "$1" -- "${skips[@]}"
    ! is_quick || return 0
    # Again with io_uring refused, as in many containers. The tests that need it have run above.
    SKIPS='' perl tests/suites/without-io-uring.pl \
        bash -c "source tests/lib/tier.sh; test_cargo test --no-fail-fast ${1@Q}" 2>&1 |
        grep -v '^not checked: .*io_uring'
}
