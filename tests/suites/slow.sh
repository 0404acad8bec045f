#!/usr/bin/env bash
# The tests of slow/tests.txt, which `./x test` leaves out.
set -euo pipefail
source tests/lib/cargo.sh
names=$(test_cargo test --lib --test='*' -- --list)
for name in "${SLOW_TESTS[@]}"; do
    [[ $names == *"$name"* ]] || { echo "no test matches $name; correct tests/suites/slow/tests.txt" >&2; exit 1; }
done
test_cargo test --no-fail-fast --lib --test='*' -- "${SLOW_TESTS[@]}"
