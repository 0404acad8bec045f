#!/usr/bin/env bash
# Times the commands of ringbolt-admin on made-up stores, and their counterparts on etcd. It judges no time.
#   admin-speed.sh [MEGABYTES [SHAPE...]]   100 and all by default. SHAPE: json protobuf random small
# OURS and ADMIN name programs that are already built. SERVERS=ringbolt leaves out etcd.
set -euo pipefail
source tests/suites/lib.sh
need python3
peers etcd
source tests/lib/members.sh

MEGABYTES=${1:-100} SHAPES=("${@:2}")
[ ${#SHAPES[@]} -gt 0 ] || SHAPES=(json protobuf random small)
RINGBOLT=$BIN
FAILURE_LOG=$WORK/output
FLAGS=(--quota-backend-bytes=$((8 << 30)))
FILES=$WORK/files
ENDPOINT=--endpoints=$(client_url 1)
REVERT=("$ADMIN" revert "$ENDPOINT" --prefix=/ --overwrite)
ROW='%-9s %-9s %-32s %8s %9s %11s\n'

server_cpu() { # in seconds; 0 while no server runs
    [ -n "${PIDS[1]:-}" ] || { echo 0; return; }
    awk -v ticks="$(getconf CLK_TCK)" '{ print ($14 + $15) / ticks }' "/proc/${PIDS[1]}/stat"
}

timed() { # timed JOB COMMAND...: prints one row
    local TIMEFORMAT='%R %U %S' before
    before=$(server_cpu)
    { time "${@:2}" >"$WORK/output" 2>&1; } 2>"$WORK/time" || fail "$1"
    awk -v row="$ROW" -v shape="$shape" -v server="$server" -v job="$1" -v before="$before" -v after="$(server_cpu)" \
        'function s(n) { return sprintf("%.2f", n) } { printf row, shape, server, job, s($1), s($2 + $3), s(after - before) }' "$WORK/time"
}

discard_server() {
    kill_members 1
    unset 'PIDS[1]'
    rm -r "$WORK/m1"
}

time_kine() { # leaves the store in source.db
    mkdir "$WORK/m1"
    timed "import kine" "$ADMIN" import kine --from="$FILES/kine.db" --data-dir="$WORK/m1/data" --name=m1 \
        --initial-cluster="$(initial_cluster 1)"
    timed "export kine" "$ADMIN" export kine --data-dir="$WORK/m1/data" --to="$FILES/exported.db"
    rm "$FILES"/{kine,exported}.db
    restart 1
    "$ETCDCTL" "$ENDPOINT" snapshot save "$FILES/source.db" >"$WORK/output" 2>&1 || fail "saving the source"
    discard_server
}

time_backups() { # time_backups NOTE FLAG_TO_WRITE FLAG_TO_READ
    local backups=$FILES/backups$1
    timed "full backup$1" "$ADMIN" backup run "$ENDPOINT" --once --to="$backups" ${2:+"$2"}
    timed "backup verify$1" "$ADMIN" backup verify --from="$backups" ${3:+"$3"}
    timed "backup restore$1" "$ADMIN" backup restore --from="$backups" --data-dir="$FILES/restored" ${3:+"$3"}
    rm -r "$FILES/restored"
}

time_server() { # two reverts give each server the same keys and versions
    local source=(--from="$FILES/source.db" --allow-other-cluster --apply) created
    start_cluster 1
    timed "revert --from --apply, creating" "${REVERT[@]}" "${source[@]}" --to-revision="$CREATED"
    created=$(revision_of 1)
    timed "revert --from --apply, resetting" "${REVERT[@]}" "${source[@]}"
    timed changes "$ADMIN" changes "$ENDPOINT" --prefix=/
    timed "snapshot save" "$ETCDCTL" "$ENDPOINT" snapshot save "$FILES/saved.db"
    if [ "$server" = etcd ]; then
        timed "snapshot restore" "$PEERS_DIR/bin/etcdutl" snapshot restore "$FILES/saved.db" --data-dir="$FILES/restored"
        rm -r "$FILES/restored"
    else
        [ ! -e "$WORK/key" ] || time_backups ", encrypted" --recipient="$(age-keygen -y "$WORK/key")" --identity="$WORK/key"
        time_backups ""
    fi
    timed "revert, the plan" "${REVERT[@]}" --to-revision="$created"
    timed "revert --apply" "${REVERT[@]}" --to-revision="$created" --apply
    if [ "$server" = ringbolt ]; then
        timed "its log and a full backup" "$ADMIN" backup run "$ENDPOINT" --once --to="$FILES/backups"
        timed "backup verify --all" "$ADMIN" backup verify --all --from="$FILES/backups"
    fi
    discard_server
}

if has_needs age; then age-keygen -o "$WORK/key" 2>/dev/null; else not_checked "encryption; $MISSING"; fi
# shellcheck disable=SC2059 # the rows have the same format
printf "$ROW" shape server job seconds "tool CPU" "server CPU"
for shape in "${SHAPES[@]}"; do
    mkdir "$FILES"
    CREATED=$(python3 tests/suites/admin-speed/table.py "$FILES/kine.db" "$shape" "$MEGABYTES")
    server=ringbolt BIN=$RINGBOLT
    time_kine
    for server in ${SERVERS:-ringbolt etcd}; do
        if [ "$server" = etcd ]; then BIN=$PEERS_DIR/bin/etcd; else BIN=$RINGBOLT; fi
        time_server
    done
    rm -r "$FILES"
done
