#!/usr/bin/env bash
# The unit tests and lints of the three tools and the test programs, and the examples in doc comments.
set -euo pipefail
source tests/suites/cargo.sh
check_lints build --bins --bench='*'
run_cargo_tests --bins
test_cargo test --doc
