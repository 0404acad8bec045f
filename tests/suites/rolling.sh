#!/usr/bin/env bash
# Upgrades of three members with a second keyspace, under load. No acknowledged write is lost.
#   rolling.sh [PART]   default: both
#   upgrade    from 0.5.0 one member at a time, and back to 0.5.0 on the same directories
#   outdated   members of 0.4.0 get no link, and their directories open whole afterwards
# The part's release is built from the git history, unless OLD_SERVER names its binary.
# shellcheck disable=SC2034 # FLAGS is read by members.sh
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24780}
source tests/suites/lib.sh
need curl
peers etcd
if [ $# = 0 ]; then
    [ -z "${OLD_SERVER:-}" ] || fail "name the part for OLD_SERVER, as in: bash $0 upgrade"
    bash "$0" upgrade
    bash "$0" outdated
    exit
fi
case $1 in
    upgrade) RELEASE=0.5.0 ;;
    outdated) RELEASE=0.4.0 ;;
    *) fail "no part $1; there are: upgrade outdated" ;;
esac
build_client
source tests/lib/members.sh
source tests/lib/traffic.sh
source tests/lib/releases.sh
source tests/suites/cluster/recovery.sh

REFUSAL='runs a release before 0.5.0; upgrade every member to 0.5.0 first'

history_of() { must curl -fsS "$(client_url "$1")/metrics" | grep '^ringbolt_history_info'; }

has_applied_patches() { curl -fsS "$(client_url "$1")/metrics" | grep '^ringbolt_patched_entries_total [1-9]'; }

expect_equal_hashes() { # under load, so at one revision
    local revision n
    revision=$(answer 1 get traffic -w fields | field Revision)
    await_traffic 1 2 3
    for n in 1 2 3; do answer $n endpoint hashkv --rev="$revision" -w fields | field Hash; done >"$WORK/hashes"
    [ "$(uniq -c "$WORK/hashes" | awk '{ print $1 }')" = 3 ] || fail "HashKV differs: $(xargs <"$WORK/hashes")"
}

expect_one_cluster() { # with the history id of the start, whose members apply each other's patches
    local n
    expect_equal_hashes
    for n in 1 2 3; do
        [ "$(history_of $n)" = "$HISTORY" ] || fail "m$n has another history id than before"
        wait_for "$PATIENCE" "m$n to apply a patch" has_applied_patches $n
    done
}

expect_data_untouched() { # expect_data_untouched N: since its start, which it has survived
    is_running "$1" || fail "m$1 has ended"
    ! complaint "$1" 'damage|repair|fenc|lacks entries|another history|is a copy|cluster ID mismatch' ||
        fail "m$1 doubts its data"
    ! has_received_snapshot "$1" || fail "m$1 has replaced its data"
}

check_upgrade() {
    local leader n
    stop_under_load 1
    fill_wal 2 200
    restart 1
    wait_for "$PATIENCE" "m1 to count a snapshot" has_received_snapshot 1
    for leader in 2 1; do
        make_leader $leader 1 2 3
        expect_one_cluster
    done
    echo "m1 is upgraded, catches up by a snapshot of 0.5.0, and works as a follower and as the leader"

    stop_under_load 2
    restart 2
    stop_under_load 3
    fill_wal 1 200
    BIN=$OLD_SERVER restart 3
    wait_for "$PATIENCE" "m3 to count a snapshot" has_received_snapshot 3
    expect_one_cluster
    echo "m2 is upgraded, and the old m3 catches up by a snapshot"

    stop_under_load 3
    restart 3
    expect_one_cluster
    echo "m3 is upgraded"

    for n in 1 2 3; do
        if [ $n = 2 ]; then kill_members $n; else stop_under_load $n; fi
        BIN=$OLD_SERVER restart $n
        ! complaint $n 'damage|repair|fenc' || fail "0.5.0 has not opened the directory of m$n whole"
        expect_one_cluster
    done
    echo "the upgrade is abandoned: all members are back on 0.5.0, m2 after a kill"

    for n in 1 2 3; do
        stop_under_load $n
        restart $n
    done
    echo "all members are upgraded again"
}

expect_refusal() { # expect_refusal UPGRADED OLD: whichever of the two dials
    expect_log "$1" "cannot reach peer.*$(peer_url "$2").*$REFUSAL"
    expect_log "$1" "rejected a peer connection.*$REFUSAL"
    expect_log "$2" "cannot reach peer.*$(peer_url "$1").*$REFUSAL"
}

check_outdated() {
    local n
    stop_under_load 1
    mv "$WORK/m1/data" "$WORK/m1/volume"
    # A founder on the loopback address does not wait for objections, so keep the traffic away from it.
    launch 1 --initial-cluster="$(initial_cluster 1)" --listen-client-urls="$(client_url 4)"
    await_exit 1 1
    expect_log 1 'counts it as a member.*mount it'
    rm -r "$WORK/m1/data"
    mv "$WORK/m1/volume" "$WORK/m1/data"
    echo "an upgraded member that lacks its volume does not stay a cluster of its own"

    launch 1 --initial-cluster="$(initial_cluster 1)"
    for n in 2 3; do expect_refusal 1 $n; done
    await_traffic 2 3
    ! grep 'peer became active' "$WORK/m1/log" || fail "m1 has linked to a member of 0.4.0"
    for n in 2 3; do expect_data_untouched $n; done
    echo "the upgraded m1 gets no link, and the members of 0.4.0 go on"

    stop_members 2
    restart 2
    await_ready 1
    await_traffic 1 2
    expect_refusal 2 3
    for n in 1 2 3; do expect_data_untouched $n; done
    echo "the upgraded m1 and m2 go on, and refuse m3"

    stop_under_load 3
    restart 3
    expect_one_cluster
    expect_data_untouched 3
    echo "the directory of m3 opens whole with this release"
}

find_old_server "${COMMIT_OF[$RELEASE]}"
FLAGS=(--max-request-bytes=9000000 "--keyspace=second,listen-client-urls=unix://$WORK/second.{n}")
BIN=$OLD_SERVER start_cluster 1 2 3
KEYSPACE=second put 1 key second
HISTORY=$(history_of 1)
# shellcheck disable=SC2119 # no options
start_traffic
await_traffic 1 2 3
"check_$1"
stop_traffic
expect_traffic_stored 1 2 3
for n in 1 2 3; do KEYSPACE=second expect_value $n key second; done
echo "$(wc -l <"$WORK/acknowledged") acknowledged writes are on every member"
