#!/usr/bin/env bash
# Figures beside etcd, interleaved, on this disk: reported, never judged here.
#   ROUNDS, SECONDS_EACH, KEYS, LEASES, REVISIONS: how long it takes (defaults are for continuous integration)
set -euo pipefail
source tests/suites/lib.sh
peers etcd
! is_quick || unset TOOLS_ARE_BUILT # the quick tier has no release build
TIER=full build_tools ringbolt-measures
mkdir -p target/results
target/release/ringbolt-measures compare --etcd "$PEERS_DIR/bin/etcd" --ringbolt "$BIN" --directory "$WORK" \
    --rounds "${ROUNDS:-1}" --seconds "${SECONDS_EACH:-2}" --keys "${KEYS:-1000000}" \
    --leases "${LEASES:-100000}" --revisions "${REVISIONS:-1000000}" --details --plot target/results/figures.svg "$@"
