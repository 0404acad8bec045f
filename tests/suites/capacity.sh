#!/usr/bin/env bash
# Measures one large store of pods: memory, disk, a list, a snapshot, a restart and a new member.
# It judges no time. With OURS it measures another server, also etcd; BENCH names a ringbolt-bench.
#   capacity.sh [GB [similar|random [STEP...]]]   30 and similar by default. STEP: list save restart join
set -euo pipefail
source tests/suites/lib.sh
need jq
peers etcd
PATIENCE=${PATIENCE:-600}
source tests/lib/members.sh
[ -n "${BENCH:-}" ] || build_tools ringbolt-bench
BENCH=${BENCH:-$TOOLS/ringbolt-bench}

GIGABYTES=${1:-30} VALUES=${2:-similar} STEPS=("${@:3}")
[ ${#STEPS[@]} -gt 0 ] || STEPS=(list restart join)
POD_BYTES=15000
FLAGS=(--quota-backend-bytes=$((100 << 30)))

milliseconds() { echo $((${EPOCHREALTIME/[.,]/} / 1000)); }

timed() { # timed WHAT COMMAND...
    local start
    start=$(milliseconds)
    "${@:2}"
    echo "$1: $(($(milliseconds) - start)) ms"
}

status_field() { at "$1" endpoint status -w fields | field "$2"; }

show_memory() { # show_memory N WHEN
    awk -v what="m$1 $2" '/^VmHWM/ { peak = $2 } /^VmRSS/ { now = $2 }
        END { printf "%s: RSS %.2f GB, at most %.2f GB\n", what, now * 1024e-9, peak * 1024e-9 }' "/proc/${PIDS[$1]}/status"
}

has_caught_up() { [ "$(status_field "$1" Revision)" = "$REVISION" ]; }

keys_count() { at "$1" get /registry/ --prefix --consistency=s --count-only -w fields | field Count; }

step_list() {
    local pods
    pods=$(at 1 get /registry/ --limit=1 --prefix --keys-only | sed -n '1s|\(/registry/[^/]*/\).*|\1pods/|p')
    "$BENCH" range "$pods" "${pods%/}0" --limit 10000 --total 20 --endpoints="$(client_url 1)" \
        --json - 2>/dev/null >"$WORK/list.json" || fail "the list"
    echo "a list of 10 000 pods, median: $(jq '.latency_us.p50 / 1000' "$WORK/list.json") ms"
}

save() { "$ETCDCTL" --endpoints="$(client_url 1)" snapshot save "$WORK/snapshot" >/dev/null 2>&1; }

step_save() {
    timed "snapshot save" save
    rm "$WORK/snapshot"
}

step_restart() {
    kill_members 1
    timed "restart after kill -9" restart 1
    [ "$(keys_count 1)" = "$KEYS" ] || fail "the restart has changed the keys"
    show_memory 1 "after the restart"
}

join() {
    join_as_learner 2 1
    wait_for "$PATIENCE" "m2 to catch up" has_caught_up 2
}

step_join() {
    timed "a new member joins" join
    [ "$(keys_count 2)" = "$KEYS" ] || fail "the new member has other keys"
    show_memory 1 "after the join"
    show_memory 2 "after the join"
}

start_cluster 1
timed fill "$BENCH" kube --endpoints="$(client_url 1)" --prefix /registry/ --keep-keys --events 0 \
    --nodes 100 --pods $((GIGABYTES * 1000000000 / POD_BYTES)) --values "$VALUES" --duration 1s \
    --compaction-interval 0 >"$WORK/fill.txt" 2>&1 || fail "the fill: $(tail "$WORK/fill.txt")"
grep '^Requests/sec:' "$WORK/fill.txt"
REVISION=$(status_field 1 Revision) KEYS=$(keys_count 1)
echo "$KEYS keys, dbSize $(status_field 1 DBSize), directory $(du -sB1 "$WORK/m1/data" | cut -f1) bytes"
show_memory 1 "after the fill"
for step in "${STEPS[@]}"; do "step_$step"; done
