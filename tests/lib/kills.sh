#!/usr/bin/env bash
# Takes a program through killed leaders, first on etcd and then on this server. A scenario sources
# this, defines two functions and calls `run_on_both_servers`:
#   start_program        starts it on the members 1 to 3, and stores the item "item0"
#   check_program N AT   after the kill of mN: "itemN" takes effect, and the earlier items are still
#                        served. The member AT is alive.

source tests/suites/lib.sh
source tests/lib/conda.sh
peers etcd
PATIENCE=${PATIENCE:-180}
source tests/lib/members.sh

# A program's first start is not repeated, so a busy machine should cause no election during it.
FLAGS+=(--election-timeout=3000)
PROGRAM_PORT=$((CLIENT_PORT + 10)) # it may also take the next one
PROGRAM_ADDRESS=127.0.0.1:$PROGRAM_PORT
PROGRAM_DIR=$WORK/program
FAILURE_LOG=$PROGRAM_DIR/log
PROGRAM_PIDS=()

in_background() { # in_background COMMAND...: until the end of the run on this server
    env -C "$PROGRAM_DIR" HOME="$PROGRAM_DIR" "$@" 2>>"$FAILURE_LOG" &
    PROGRAM_PIDS+=($!)
}

hosts() { endpoints 1 2 3 | sed 's|http://||g'; }

http() { curl -sS --noproxy '*' --max-time 60 "http://$PROGRAM_ADDRESS$1" "${@:2}"; } # http PATH [OPTION...]

has_status() { [ "$(http "${@:2}" -o /dev/null -w '%{http_code}')" = "$1" ]; } # has_status CODE PATH [OPTION...]

# Each member is killed once, so that one kill hits the member that carries the program's watch.
run_through_kills() { # run_through_kills TITLE: on $BIN
    local killed
    mkdir "$PROGRAM_DIR"
    start_cluster 1 2 3
    start_program >>"$FAILURE_LOG"
    for killed in 1 2 3; do
        make_leader $killed 1 2 3
        kill_members $killed
        check_program $killed $((killed % 3 + 1))
        [ $killed = 3 ] || restart $killed
    done
    kill -9 "${PROGRAM_PIDS[@]}" || fail "the program has ended on $1"
    wait "${PROGRAM_PIDS[@]}" 2>/dev/null || true
    PROGRAM_PIDS=()
    kill_members 1 2
    rm -r "$PROGRAM_DIR" "$WORK"/m?
    echo "$(basename "$0" .sh) on $1: passed"
}

run_on_both_servers() {
    BIN=$PEERS_DIR/bin/etcd run_through_kills etcd
    run_through_kills "this server"
}
