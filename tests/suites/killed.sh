#!/usr/bin/env bash
# etcd is killed with -9 under a mixed load, as one member and as three in turn, and the server is
# started with its command line: every acknowledged write is there, and hash and ids are those of
# etcd started on a copy.
#   killed.sh [ROUNDS [OPTION...]]   default 40, over etcd 3.4 to 3.7; options such as -seed 7
set -euo pipefail
source tests/suites/lib.sh
peers etcd
etcds=$PEERS_DIR/bin/etcd
for older in $(by_tier '' 'etcd-3.6 etcd-3.5 etcd-3.4'); do
    has_peers "$older" || { not_checked "$older, which is not available here"; continue; }
    etcds+=,$PEERS_DIR/$older/etcd
done
build_client
"$WORK/client" killed -server "$BIN" -etcd "$etcds" -port "${KILLED_PORT:-24640}" \
    -rounds "${1:-$(by_tier 2 40)}" "${@:2}"
