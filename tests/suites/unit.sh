#!/usr/bin/env bash
# Formatting, and the unit, model and golden tests of every library, with short runs of the simulation.
set -euo pipefail
source tests/suites/cargo.sh
lacks rustfmt rustfmt || cargo fmt --all --check
lacks clippy clippy-driver || true
run_cargo_tests --lib
