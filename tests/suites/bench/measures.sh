#!/usr/bin/env bash
# The checks of bench.sh for ringbolt-measures. Sourced by that suite.

MEASURES=${BIN_DIR:-$TOOLS}/ringbolt-measures

measure() { # measure ARGUMENT...: at the smallest sizes
    "$MEASURES" compare --ringbolt "$OUR_SERVER" --etcd "$PEERS_DIR/bin/etcd" --directory "$WORK" --port "$CLIENT_PORT" \
        --rounds 1 --seconds 1 --keys 20000 --leases 1000 --revisions 20000 --connections 100 --store-megabytes 1 \
        "$@" --json >"$REPORT" 2>"$WORK/out" || ended 0 $?
}

check_soak_directory() { # a soak deletes its own directory after Ctrl-C, and nothing else
    local directory=$WORK/soak
    mkdir -p "$directory/ringbolt-bench.soak.0/other"
    env --default-signal=INT "$MEASURES" soak --ringbolt "$OUR_SERVER" --directory "$directory" --port "$CLIENT_PORT" \
        >"$WORK/out" 2>&1 &
    LOAD_PID=$!
    wait_for 30 "the server of the soak" curl -sf "http://$ENDPOINT/readyz"
    kill -INT $LOAD_PID
    await_load 130
    [ "$(must find "$directory" -mindepth 1 -printf '%f ')" = 'ringbolt-bench.soak.0 other ' ] ||
        fail "the soak has left its files, or deleted others"
}

check_soak() { # on a slow machine it may fall behind, and so fail, but no call may go wrong
    "$MEASURES" soak --ringbolt "$OUR_SERVER" --directory "$WORK" --port "$CLIENT_PORT" --minutes 1 --percent 20 \
        --capacity-seconds 2 --compact-seconds 10 --plot "$WORK/soak.svg" >"$WORK/out" 2>&1 || says 'the soak test failed'
    says '^passed: 0 errors'
    grep -q '<svg' "$WORK/soak.svg" || fail "the soak has no plot"
}

check_measures() {
    check_soak_directory
    measure --only "get, 1 client"
    holds '(.runs | length == 2) and [.targets[].measure] == ["get, 1 client, Unix: p50"]'
    holds '.command[0] == "ringbolt-measures"'
    says '^Server version: etcd 3.*; Ringbolt '
    ! is_quick || return 0
    measure --only '' # every name contains the empty text
    # Some file systems have no block device.
    holds '[.targets[] | select(.result == "not measured").measure | select(test("whole device|device writes") | not)] == []'
    check_soak
}
