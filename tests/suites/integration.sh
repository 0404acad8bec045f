#!/usr/bin/env bash
# Cargo's integration tests: real servers and clusters through kills and accidents, and tests/tidy.
set -euo pipefail
source tests/lib/cargo.sh
# These tests mostly wait for servers.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-4}
run_cargo_tests --test='*'
