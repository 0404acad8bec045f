#!/usr/bin/env bash
# Three members of the release without history ids are upgraded one at a time under load, with a
# second keyspace. The cluster gets its id only after the last, and loses no acknowledged write.
# Only then does the log hold updates as patches. A snapshot leads back to that release.
# The release is built from the git history, unless OLD_SERVER names its binary.
# shellcheck disable=SC2034 # FLAGS is read by members.sh
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24780}
source tests/suites/lib.sh
need curl
peers etcd
build_client
source tests/lib/members.sh
source tests/lib/traffic.sh
source tests/lib/releases.sh
source tests/cluster/recovery.sh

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

find_old_server 0ca2a47
FLAGS=(--max-request-bytes=9000000 "--keyspace=second,listen-client-urls=unix://$WORK/second.{n}")
BIN=$OLD_SERVER start_cluster 1 2 3
KEYSPACE=second put 1 key second
# shellcheck disable=SC2119 # no options
start_traffic
await_traffic 1 2 3

stop_under_load 1
restart 1
for leader in 2 1; do
    make_leader $leader 1 2 3
    expect_equal_hashes
done
expect_no_history 1
expect_no_patches 1
echo "m1 is upgraded, and works as a follower and as the leader"

stop_under_load 2
restart 2
stop_under_load 3
fill_wal 1 200
BIN=$OLD_SERVER restart 3
wait_for "$PATIENCE" "m3 to count a snapshot" has_received_snapshot 3
expect_equal_hashes
expect_no_history 1 2
expect_no_patches 1 2
echo "m2 is upgraded, and the old m3 catches up by a snapshot"

stop_under_load 3
restart 3
for n in 1 2 3; do wait_for "$PATIENCE" "m$n to have a history id" history_of $n; done
history_of 1 | grep 'origin="upgrade"'
[ "$(for n in 1 2 3; do history_of $n; done | uniq | wc -l)" = 1 ] || fail "the members have different ids"
for n in 1 2 3; do wait_for "$PATIENCE" "m$n to apply a patch" has_applied_patches $n; done
expect_equal_hashes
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
BIN=$OLD_SERVER launch 1 --initial-cluster="$(initial_cluster 1)"
await_exit 1 1
"$BIN" snapshot save --data-dir "$WORK/m1/data" "$WORK/back.db"
"$OLD_SERVER" snapshot restore "$WORK/back.db" --data-dir "$WORK/m4/data" --name m4 --bump-revision 100000000000 \
    --mark-compacted --initial-cluster "$(initial_cluster 4)" --initial-advertise-peer-urls "$(peer_url 4)"
BIN=$OLD_SERVER restart 4
answer 4 get "" --prefix | cmp "$WORK/upgraded" - || fail "the way back has changed the data"
kill_members 4
echo "the old release refuses the upgraded directory, and serves its snapshot"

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
