#!/usr/bin/env bash
# Stands in for the single server that `compare` starts, and runs a cluster of three instead. m1
# takes the requests, m2 leads and m3 is etcd; all begin as $ETCD. When `compare` kills this
# process, the members' states are compared by $CLIENT, and DIRECTORY/status gets the result.
#   front.sh DIRECTORY M1_BINARY M2_BINARY FLAG...
set -euo pipefail
DIRECTORY=$1
BINARIES=('' "$2" "$3" "$ETCD")
shift 3

start_member() { # start_member N BINARY: with URLs, and so ids, that all such clusters share
    local urls=unix://client:$1
    [ "$1" != 1 ] || [ ! -e "$WORK/prepared" ] || urls=$FRONT_URLS
    BIN=$2 launch "$1" --initial-cluster="$(initial_cluster 1 2 3)" \
        --listen-client-urls="$urls,$(client_url "$1")" --advertise-client-urls="${urls%%,*}"
}

prepare() {
    local n
    for n in 1 2 3; do start_member $n "$ETCD"; done
    await_ready 1 2 3
    wait_for "$PATIENCE" "the cluster version" grep -q 'set initial cluster version' "$WORK/m2/log"
    if [ "${BINARIES[2]}" != "$ETCD" ]; then
        stop_members 2
        start_member 2 "${BINARIES[2]}"
        await_ready 2
    fi
    make_leader 2 1 2 3
    stop_members 1
    touch "$WORK/prepared"
}

supervise() {
    # shellcheck source=tests/suites/lib.sh
    source tests/suites/lib.sh
    rmdir "$WORK"
    WORK=$DIRECTORY KEEP_WORK=1 ETCDCTL=$PEERS_DIR/bin/etcdctl
    # shellcheck source=tests/lib/members.sh
    source tests/lib/members.sh
    PEERS_OVER=unix
    while [ $# -gt 0 ]; do
        case $1 in
            --listen-client-urls) FRONT_URLS=$2; shift ;;
            --name | --data-dir | --*-urls | --initial-cluster) shift ;;
            --unsafe-no-fsync) ;; # refused beside etcd
            *) FLAGS+=("$1") ;;
        esac
        shift
    done
    if [ -e "$WORK/prepared" ]; then
        start_member 2 "${BINARIES[2]}"
        start_member 3 "$ETCD"
        await_ready 2 3
    else
        prepare
    fi
    start_member 1 "${BINARIES[1]}"
    trap 'stop_members 1 3 2; exit' TERM # for a restart
    while kill -0 $$ 2>/dev/null && [ -d "$WORK" ]; do sleep 0.05; done
    "$CLIENT" equal -endpoint "$(endpoints 1 2 3)"
}

rm -f "$DIRECTORY/status"
{
    supervise "$@" &
    trap 'kill $!; wait $!; exit' TERM
    status=0
    wait $! || status=$?
    echo $status >"$DIRECTORY/status"
} >>"$DIRECTORY/output" 2>&1 &
trap 'kill $!; wait $!; trap - TERM; kill $$' TERM
wait $!
