#!/usr/bin/env bash
# The loads from which guided.sh learns. The compiler treats code that never ran as cold, so they
# cover every common way to run the server. Fails if a call fails or a watcher misses an event.
# OURS names the server, and BENCH the benchmark.
#
# A server writes its counts when it gets SIGTERM. `ringbolt-bench compare` kills its servers, so this
# script starts and stops them itself.
set -euo pipefail
source tests/suites/lib.sh
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/lib/secured.sh
need openssl

BENCH=${BENCH:-$TOOLS/ringbolt-bench}

bench() { # bench ARGUMENT...: at $ENDPOINTS
    "$BENCH" "$@" --endpoints="$ENDPOINTS" --command-timeout="${PATIENCE}s" >"$WORK/output" 2>&1 ||
        fail "ringbolt-bench $*: $(tail -n 20 "$WORK/output")"
}

small_requests() {
    local workload
    for workload in put get update; do
        bench load --workload=$workload --seconds=1
        bench load --workload=$workload --seconds=1 --connections=8 --streams=16
    done
    bench lease-keepalive --conns=4 --clients=16 --duration=1s
    bench watch --streams=100 --watch-per-stream=2 --put-rate=200 --duration=1s
}

kubernetes() {
    local values
    for values in similar random; do
        bench load --workload=update --value-bytes=10240 --values=$values --connections=3 --streams=32 \
            --watchers=3 --compact-every=1 --total=10000
    done
    for values in similar random; do
        bench kube --values=$values --nodes=1000 --pods=1000 --events=1000 --pod-churn=20 --duration=3s \
            --full-list-interval=3s --compaction-interval=1s --compact
    done
}

begin() { # begin TITLE N...: a new cluster of these members
    echo "training: $1"
    rm -rf "$WORK"/m?
    start_cluster "${@:2}"
    ENDPOINTS=$(endpoints "${@:2}")
}

one_member() { # one_member TITLE FLAG...
    FLAGS=("${@:2}")
    begin "one member, $1" 1
    small_requests
    kubernetes
    bench tail --scale=0.02 --duration=1s --compact
    bench load --workload=create --connections=4 --streams=32 --total=100000
    stop_members 1
    restart 1 # loads a checkpoint, and replays the WAL
    stop_members 1
}

three_members() { # three_members TITLE
    begin "three members, $1" 1 2 3
    small_requests
    kubernetes
    stop_members 3
    ENDPOINTS=$(endpoints 1 2)
    bench load --workload=update --value-bytes=10240 --connections=2 --streams=16 --total=20000
    restart 3 # catches up
    ENDPOINTS=$(endpoints 3)
    bench load --workload=get --total=100
    stop_members 1 2 3
}

CONFINED=1 find_engines
[ "${ENGINES[0]}" = uring ] || skip "io_uring is refused here, so its code would be treated as cold"
one_member io_uring --io-engine=uring --shards=1
one_member "epoll and two shards" --io-engine=epoll --shards=2
FLAGS=(--shards=1)
three_members plaintext
FLAGS=(--shards=2)
use_mutual_tls
three_members "mutual TLS and two shards"
