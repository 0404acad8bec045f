#!/usr/bin/env bash
# The unit, model and golden tests of every library, with short runs of the simulation.
set -euo pipefail
source tests/lib/cargo.sh
run_cargo_tests --lib
