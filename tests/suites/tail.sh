#!/usr/bin/env bash
# `ringbolt-bench tail` runs every job on a real etcd and on this server. The client of a job uses
# only idle cores, and would starve beside other suites, so this one is in no lane.
set -euo pipefail
source tests/suites/lib.sh
source tests/suites/bench/lib.sh
need jq
peers etcd
[ -n "${BIN_DIR:-}" ] || build_tools ringbolt-bench

check_jobs() { # check_jobs PRODUCT: the jobs check the sizes of their responses themselves
    local tail=(--endpoints "$ENDPOINT" tail --scale 0.0001 --duration 30ms)
    start_server "$1"
    ctl put /ringbolt-bench0 mine >/dev/null
    bench 0 "${tail[@]}" --delay 30ms --jobs compact
    says 'needs --compact'
    ctl get none --rev=1 || fail "a run without --compact has compacted"

    bench 0 "${tail[@]}" --compact --details --plot "$WORK/$1.svg"
    holds '[.runs[0].figures[] | select(.name | test(": (duration|(put|get) (p99|max))$")) | .value > 0] | length == 12 * 5 and all'
    holds '[.runs[0].figures[] | select(.name | endswith(": elections")) | .value] | length == 12 and add == 0'
    [ "$1" = etcd ] || says 's | [0-9.]* of 10 x quiet' # the longest pass, and the target
    grep -q 'compact-one: ' "$WORK/$1.svg" || fail "the plot lacks a job"
    expect_cleanup
    kill_server
    echo "$1: twelve jobs, and their cleanup"
}

BIN=$PEERS_DIR/bin/etcd check_jobs etcd
check_jobs ringbolt
