#!/usr/bin/env bash
# Load on members 1 to 3 while a suite operates on them (tests/go/traffic.go). Sourced after
# members.sh and `build_client`.

start_traffic() { # start_traffic [OPTION...]
    touch "$WORK/acknowledged"
    "$WORK/client" traffic -endpoint "$(endpoints 1 2 3)" -noted "$WORK/acknowledged" "$@" &
    TRAFFIC_PID=$!
}

has_progressed() { # has_progressed SINCE N...: each writer of these members, after that many lines
    kill -0 "$TRAFFIC_PID" || return 0
    awk -F/ -v since="$1" -v members="${*:2}" -v writers=$((2 * ($# - 1))) \
        'NR > since && index(members, $2) && ++writes[$2, $3] == 5 { ready++ } END { exit ready != writers }' \
        "$WORK/acknowledged"
}

await_traffic() { # await_traffic N...: every writer of these members makes five more writes
    wait_for "$PATIENCE" "traffic through members $*" has_progressed "$(wc -l <"$WORK/acknowledged")" "$@"
    kill -0 "$TRAFFIC_PID" 2>/dev/null || fail "the traffic has ended with the error above"
}

stop_under_load() { # stop_under_load N: the others go on
    local rest
    mapfile -t rest < <(others "$1")
    stop_members "$1"
    await_traffic "${rest[@]}"
}

stop_traffic() {
    kill -TERM "$TRAFFIC_PID"
    wait "$TRAFFIC_PID" || fail "the traffic has ended with the error above"
}

expect_traffic_stored() { # expect_traffic_stored N...: after stop_traffic
    local n
    for n in "$@"; do
        answer "$n" get traffic/ --prefix --keys-only | sort | comm -13 - <(sort "$WORK/acknowledged") >"$WORK/lost"
        [ ! -s "$WORK/lost" ] || fail "m$n lacks acknowledged writes: $(head -n 5 "$WORK/lost" | xargs)"
    done
    expect_same_contents "$@"
}
