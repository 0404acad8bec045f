#!/usr/bin/env bash
# A real control plane on the server: kube-apiserver, controller-manager, scheduler and fake nodes.
# For each mode: 50 nodes become Ready, a Deployment of 300 replicas runs, `kubectl get --watch`
# goes on over a clean restart and a kill -9, the apiserver compacts, and no component logs an error
# about the store but while it was down. In memory mode a stop or a kill loses everything, and a control
# plane that is started again begins from nothing and works.
#   controlplane.sh [CASE...]   CASE: safe-unix | safe-tcp | nofsync-unix | memory-unix
# SERVER=path runs another server (etcd itself), to check the check.
set -euo pipefail
source tests/suites/lib.sh
need openssl
peers kubernetes kwok etcd
BIN=${SERVER:-$BIN}
source tests/suites/kube.sh
DOWN=() # "from to" in seconds of the day, while the server was down on purpose

day_second() { date +'%H %M %S' | awk '{ print $1 * 3600 + $2 * 60 + $3 }'; }

deploy() { # deploy NAME REPLICAS
    kube create deployment "$1" --image=fake --replicas="$2" >/dev/null
    wait_for 120 "$2 pods of $1 to run" pods_running "$1" "$2"
}

pods_running() { [ "$(kube get pods -l app="$1" --no-headers 2>/dev/null | grep -cw Running)" = "$2" ]; }

restart_server() { # restart_server KIND NAME FLAGS...: "stop" cleanly or "kill", then start again
    local kind=$1 from
    shift
    from=$(day_second)
    if [ "$kind" = kill ]; then kill_server; else stop_server; fi
    sleep 1
    start_server "$@"
    wait_for 60 "the apiserver after a $kind" apiserver_ready
    sleep 3
    DOWN+=("$from $((from + (($(day_second) - from + 86400) % 86400) + 12))") # midnight may be between
}

# Klog lines look like `E1130 10:20:30.123456 …`; any at level W, E or F that names the store and
# was not written while the server was down is an error of the server.
store_errors() {
    grep -hE '^[WEF][0-9]{4} ' "$WORK"/kube/*.log | grep -iE 'etcdserver|etcd3|storage/|rpc error|retrywatcher|too large resource version|DetectCacheInconsistency' |
        while read -r line; do
            local at inside=no
            at=$(echo "$line" | awk '{ split($2, t, /[:.]/); print t[1] * 3600 + t[2] * 60 + t[3] }')
            for window in "${DOWN[@]:-0 0}"; do
                # shellcheck disable=SC2086
                set -- $window
                if [ $(((at - $1 + 86400) % 86400)) -le $(($2 - $1)) ]; then inside=yes; fi
            done
            [ $inside = yes ] || echo "$line"
        done
}

compacted() { { "$ETCDCTL" --endpoints="127.0.0.1:$CLIENT_PORT" get x --rev=2 2>&1 || true; } | grep "has been compacted" >/dev/null; }

follow_pods() {
    while true; do kube get pods -l app="$1" --watch --no-headers --request-timeout=0 2>/dev/null || sleep 0.3; done
}

run_case() { # run_case NAME SERVERS_KIND FLAGS...
    local name=$1 kind=$2 ending servers=http://127.0.0.1:$CLIENT_PORT
    shift 2
    local flags=(--watch-progress-notify-interval=5s "$@")
    DOWN=()
    rm -rf "$WORK/kube"
    write_kubeconfig
    start_server "$name" "${flags[@]}"
    [ "$kind" = tcp ] || servers=unix://$SOCKET
    start_apiserver "$servers"
    start_controllers
    make_nodes 50
    deploy web 300
    echo "$name: 50 nodes Ready, 300 pods Running"
    wait_for 60 "the apiserver's own compaction" compacted
    kube get pods -l app=web --watch --no-headers >"$WORK/watch.txt" 2>&1 &
    local watcher=$!
    sleep 2
    # An apiserver panics at its next compaction if its store was emptied, so it must restart with it.
    if [[ $name != memory* ]]; then
        restart_server stop "$name" "${flags[@]}"
        kube scale deployment web --replicas=310 >/dev/null
        wait_for 60 "310 pods" pods_running web 310
        restart_server kill "$name" "${flags[@]}"
        kube scale deployment web --replicas=320 >/dev/null
        wait_for 60 "320 pods" pods_running web 320
        sleep 13 # what is written about the store from now on is no longer excused by the restart
        kill -0 "$watcher" || fail "kubectl --watch has ended: $(tail -n 3 "$WORK/watch.txt")"
        local seen
        seen=$(awk '$3 == "Running" { print $1 }' "$WORK/watch.txt" | sort -u | wc -l)
        [ "$seen" -ge 320 ] || fail "the watch saw $seen of 320 pods run"
        echo "$name: the watch went on over a restart and a kill -9 and saw $seen pods"
    fi
    kill "$watcher" 2>/dev/null || true
    store_errors >"$WORK/errors.txt" || true # no line at all is what is hoped for
    [ ! -s "$WORK/errors.txt" ] || { head -n 20 "$WORK/errors.txt"; fail "$name: errors about the store"; }
    stop_components
    if [[ $name == memory* ]]; then
        for ending in stop kill; do begin_from_nothing $ending "$name" "$servers" "${flags[@]}"; done
    fi
    stop_server
}

begin_from_nothing() { # begin_from_nothing stop|kill NAME SERVERS FLAGS...: in memory mode
    local ending=$1 name=$2 servers=$3
    shift 3
    "${ending}_server"
    start_server "$name" "$@"
    start_apiserver "$servers"
    start_controllers
    [ "$(must kube get nodes --no-headers 2>/dev/null | wc -l)" = 0 ] || fail "memory mode kept nodes over a $ending"
    make_nodes 5
    deploy again 20
    echo "$name: after a $ending a new control plane began from nothing and works"
    stop_components
}

CASES=("$@")
[ ${#CASES[@]} -gt 0 ] || CASES=(safe-unix safe-tcp nofsync-unix memory-unix)
for case in "${CASES[@]}"; do
    case $case in
        safe-unix) run_case safe-unix unix ;;
        safe-tcp) run_case safe-tcp tcp ;;
        nofsync-unix) run_case nofsync-unix unix --unsafe-no-fsync ;;
        memory-unix) run_case memory-unix unix --fsync=memory ;;
        *) fail "no case $case" ;;
    esac
done
