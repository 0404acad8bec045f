#!/usr/bin/env bash
# Three members of a release are upgraded one at a time under load, with a second keyspace, and lose
# no acknowledged write. A snapshot leads back to that release.
#   rolling.sh [RELEASE...]   default: all
#   0ca2a47   0.1.0: the cluster gets a history id, and its log patches, only after the last upgrade
#   5cf7235   0.2.0: it keeps its id, and old and new members apply each other's patches;
#             the members also go back one at a time, on the same directories
#   adc0632   0.3.0: as 0.2.0
#   0016f2f   0.4.0: as 0.2.0, and its members refuse an upgraded one that has another fsync mode
#   bc0564b   0.5.0: as 0.2.0
# A release is built from the git history, unless OLD_SERVER names the binary of the one RELEASE.
# shellcheck disable=SC2034 # FLAGS is read by members.sh
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24780}
source tests/suites/lib.sh
need curl
peers etcd
if [ $# != 1 ]; then
    [ -z "${OLD_SERVER:-}" ] || fail "name the release of OLD_SERVER, as in: bash $0 5cf7235"
    [ $# != 0 ] || set -- 0ca2a47 5cf7235 adc0632 0016f2f bc0564b
    for release in "$@"; do
        echo "== from $release"
        bash "$0" "$release"
    done
    exit
fi
case $1 in
    0ca2a47) HAS_HISTORY=false ;;
    5cf7235 | adc0632 | 0016f2f | bc0564b) HAS_HISTORY=true ;;
    *) fail "no release $1; there are: 0ca2a47 5cf7235 adc0632 0016f2f bc0564b" ;;
esac
build_client
source tests/lib/members.sh
source tests/lib/traffic.sh
source tests/lib/releases.sh
source tests/suites/cluster/recovery.sh

history_of() { must curl -fsS "$(client_url "$1")/metrics" | grep '^ringbolt_history_info'; }

expect_no_history() { # expect_no_history N...
    local n
    for n in "$@"; do ! history_of "$n" || fail "m$n has a history id while a member is old"; done
}

patched_entries() { curl -fsS "$(client_url "$1")/metrics" | sed -n 's/^ringbolt_patched_entries_total //p'; }

has_applied_patches() { [ "$(patched_entries "$1")" -gt 0 ]; }

expect_no_patches() { # expect_no_patches N...
    local n
    for n in "$@"; do [ "$(patched_entries "$n")" = 0 ] || fail "m$n has applied a patch while a member is old"; done
}

expect_features_of_release() { # expect_features_of_release N...: on these upgraded members
    local n
    $HAS_HISTORY || { expect_no_history "$@"; expect_no_patches "$@"; return; }
    for n in 1 2 3; do
        [ "$(history_of $n)" = "$HISTORY" ] || fail "m$n has another history id than before"
        wait_for "$PATIENCE" "m$n to apply a patch" has_applied_patches $n
    done
}

expect_other_mode_refused() { # m1 is stopped, and the others run the old release
    launch 1 --initial-cluster="$(initial_cluster 1)" --unsafe-no-fsync
    expect_log 1 'runs release 0.4.0 or earlier'
    expect_log 2 'runs release 0.4.0 or earlier'
    ! grep -q 'peer became active' "$WORK/m1/log" || fail "m1 has linked to a member that refuses its mode"
    await_traffic 2 3
    stop_members 1
}

go_back_in_place() {
    local n
    for n in 1 2 3; do
        if [ $n = 2 ]; then kill_members $n; else stop_under_load $n; fi
        BIN=$OLD_SERVER restart $n
        ! complaint $n 'damage|repair|fenc' || fail "the old release has not opened the directory of m$n whole"
        expect_equal_hashes
    done
    expect_features_of_release 1 2 3
    echo "all members are back on the old release, m2 after a kill"
}

restore_by_old_release() { # restore_by_old_release KEYSPACE DIRECTORY: from m1, for m4
    "$BIN" snapshot save --data-dir "$WORK/m1/data" --keyspace "$1" "$WORK/$1.db"
    "$OLD_SERVER" snapshot restore "$WORK/$1.db" --data-dir "$2" --name m4 --bump-revision 100000000000 \
        --mark-compacted --initial-cluster "$(initial_cluster 4)" --initial-advertise-peer-urls "$(peer_url 4)"
}

find_old_server "$1"
FLAGS=(--max-request-bytes=9000000 "--keyspace=second,listen-client-urls=unix://$WORK/second.{n}")
BIN=$OLD_SERVER start_cluster 1 2 3
KEYSPACE=second put 1 key second
HISTORY='origin="upgrade"'
! $HAS_HISTORY || HISTORY=$(history_of 1)
# shellcheck disable=SC2119 # no options
start_traffic
await_traffic 1 2 3

stop_under_load 1
[ "$1" != 0016f2f ] || expect_other_mode_refused
restart 1
for leader in 2 1; do
    make_leader $leader 1 2 3
    expect_equal_hashes
done
expect_features_of_release 1
echo "m1 is upgraded, and works as a follower and as the leader"

stop_under_load 2
restart 2
stop_under_load 3
fill_wal 1 200
BIN=$OLD_SERVER restart 3
wait_for "$PATIENCE" "m3 to count a snapshot" has_received_snapshot 3
expect_equal_hashes
expect_features_of_release 1 2
echo "m2 is upgraded, and the old m3 catches up by a snapshot"

stop_under_load 3
restart 3
for n in 1 2 3; do wait_for "$PATIENCE" "m$n to have a history id" history_of $n; done
history_of 1 | grep -F "$HISTORY"
[ "$(for n in 1 2 3; do history_of $n; done | uniq | wc -l)" = 1 ] || fail "the members have different ids"
for n in 1 2 3; do wait_for "$PATIENCE" "m$n to apply a patch" has_applied_patches $n; done
expect_equal_hashes
[ "$1" = 0ca2a47 ] || go_back_in_place
for n in 1 2 3; do
    stop_under_load $n
    restart $n
    KEYSPACE=second expect_value $n key second
done
stop_traffic
expect_traffic_stored 1 2 3
echo "m3 is upgraded; $(wc -l <"$WORK/acknowledged") acknowledged writes are on every member"

answer 1 get "" --prefix >"$WORK/upgraded"
stop_members 1 2 3
if ! $HAS_HISTORY; then
    BIN=$OLD_SERVER launch 1 --initial-cluster="$(initial_cluster 1)"
    await_exit 1 1
    echo "the old release refuses the upgraded directory"
fi
restore_by_old_release default "$WORK/m4/data"
restore_by_old_release second "$WORK/restored"
if $HAS_HISTORY; then keyspaces=member/keyspaces; else keyspaces=keyspaces; fi
mv -T "$WORK/restored/$keyspaces/default" "$WORK/m4/data/$keyspaces/second"
BIN=$OLD_SERVER restart 4
answer 4 get "" --prefix | cmp "$WORK/upgraded" - || fail "the way back has changed the data"
KEYSPACE=second expect_value 4 key second
kill_members 4
echo "the old release serves a snapshot of the upgraded directory"

# The id now protects the cluster.
restart 1 2 3
kill_members 1 2 3
rm -r "$WORK"/m[23]/data
for n in 2 3; do launch $n --initial-cluster="$(initial_cluster 1 2 3)"; done
await_ready 2 3
# It is founded after `default`, and m1 would still prevent that.
for n in 2 3; do KEYSPACE=second put $n key other; done
launch 1 --initial-cluster="$(initial_cluster 1 2 3)"
expect_log 1 'belongs to another history'
