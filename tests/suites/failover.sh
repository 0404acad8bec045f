#!/usr/bin/env bash
# Kills, pauses and partitions in a cluster under load: the calls are linearizable, no acknowledged
# write is lost, no watch has a gap, a renewed lease lives, and a minority refuses what it must.
#   failover.sh [FAULTS [OPTION...]]   default 100; options such as -members 5, -flags --unsafe-no-fsync
set -euo pipefail
source tests/suites/lib.sh
build_client
"$WORK/client" failover -server "$BIN" -port "${FAILOVER_PORT:-24500}" -rounds "${1:-$(by_tier 4 100)}" \
    -timed="$(by_tier false true)" "${@:2}"
