#!/usr/bin/env bash
# Kills, pauses and partitions in a cluster under load: the calls are linearizable, no acknowledged
# write is lost, no watch has a gap, a renewed lease lives, and a minority refuses what it must.
#   failover.sh [FAULTS [OPTION...]]   options such as -members 5, -flags --unsafe-no-fsync
# With -delay 20ms, each direction of each link gets its own delay up to that before each fault.
# The default is 50 faults without delays and 50 with them.
set -euo pipefail
source tests/suites/lib.sh
build_client

run_faults() { # run_faults FAULTS OPTION...
    "$WORK/client" failover -server "$BIN" -port "${FAILOVER_PORT:-24500}" \
        -timed="$(by_tier false true)" -rounds "$@"
}

run_faults "${1:-$(by_tier 4 50)}" "${@:2}"
[ $# != 0 ] || is_quick || run_faults 50 -delay 20ms
