#!/usr/bin/env bash
# kill -9 under a mixed load, on a real disk: every acknowledged write is there at its revision,
# revisions never go back, a watcher that resumed each time has neither gap nor repeat.
#   crash.sh [ROUNDS]   kills per engine in safe mode (default 60); two fifths of them in unsafe-no-fsync
set -euo pipefail
source tests/suites/lib.sh
rounds=${1:-${CRASH_ROUNDS:-$(by_tier 5 60)}}
build_client
find_engines
for engine in "${ENGINES[@]}"; do
    echo "-- safe, $engine"
    "$WORK/client" crash -server "$BIN" -rounds "$rounds" -unix -flags "--io-engine=$engine"
    echo "-- unsafe-no-fsync, $engine"
    "$WORK/client" crash -server "$BIN" -rounds $((rounds * 2 / 5)) -unix -flags "--io-engine=$engine --unsafe-no-fsync"
done
