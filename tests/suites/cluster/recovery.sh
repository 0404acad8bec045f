#!/usr/bin/env bash
# Scenarios of the suite `cluster`: a member gets back from its peers what it missed or lost.
# shellcheck disable=SC2034 # FLAGS is read by members.sh

files_of() { echo "$WORK/m$1/data/member/keyspaces/default"; }

has_received_snapshot() {
    curl -fsS "$(client_url "$1")/metrics" | grep -E '^etcd_network_snapshot_receive_success\{.*\} [1-9]'
}

fill_wal() { # fill_wal N MEGABYTES: the branch of a transaction that is not taken fills only the WAL
    { printf '\n\nput filler '; head -c 8000000 /dev/zero | tr '\0' x; printf '\n\n'; } >"$WORK/filler"
    for _ in $(seq $(($2 / 8))); do wait_for "$PATIENCE" "a large transaction" send_filler "$1"; done
}

send_filler() { at "$1" --max-request-bytes=9000000 txn <"$WORK/filler"; }

damage() { # damage TEXT FILE...: changes one byte of that text, in the first file that has it
    local place
    place=$(grep -HaboF -m1 "$@" | sed -n 1p) || fail "no file holds '$1'"
    IFS=: read -r DAMAGED place _ <<<"$place"
    printf '#' | dd of="$DAMAGED" bs=1 seek="$place" conv=notrunc status=none
}

expect_vote() { # expect_vote N GONE: without the member GONE, a write needs N
    kill_members "$2"
    put "$1" without "m$2"
}

# A member that was away for more than the retained WAL gets a snapshot.
scenario_long_absence() {
    local key
    FLAGS=(--max-request-bytes=9000000)
    start_cluster 1 2 3
    stop_members 3
    put 1 missed yes
    for key in base patch; do put 1 "similar/$key" "$key$(seq -s, 500)"; done
    fill_wal 1 200
    put 2 last yes
    restart 3
    expect_value 3 missed yes
    wait_for "$PATIENCE" "m3 to count a snapshot" has_received_snapshot 3
    expect_same_contents 1 2 3
    expect_vote 3 1
}

# The fixture's WAL no longer has its first entries, so a new member catches up by a snapshot. That
# becomes its checkpoint, which its peers replace when it is damaged.
scenario_snapshot() {
    grow_fixture
    wait_for "$PATIENCE" "m3 to count a snapshot" has_received_snapshot 3
    curl -fsS "$(client_url 3)/metrics" | grep '^etcd_snap_db_fsync_duration_seconds_count [1-9]' ||
        fail "m3 did not time the sync of its snapshot"
    curl -fsS "$(client_url 3)/metrics" | grep '^etcd_network_snapshot_receive_total_duration_seconds_count{From=' ||
        fail "m3 did not time its snapshot"
    expect_same_contents 1 2 3
    stop_members 3
    damage layout1-stopped "$(files_of 3)"/*.checkpoint
    put 1 meanwhile yes
    restart 3
    expect_log 3 "repairing it from its peers.*$(basename "$DAMAGED")"
    expect_value 3 last layout1-stopped
    expect_same_contents 1 2 3
    expect_vote 3 1
}

# A member with a damaged WAL changes no file while its peers are away, and is repaired by them.
scenario_damaged_wal() {
    local before probes=http://127.0.0.1:$CLIENT_PORT
    start_cluster 1 2 3
    put 3 early text-in-the-wal
    put 3 late yes
    stop_members 3 2 1
    damage text-in-the-wal "$(files_of 3)"/*.wal
    before=$(cksum <"$DAMAGED")
    launch 3 --initial-cluster="$(initial_cluster 1 2 3)" --listen-metrics-urls="$probes"
    expect_log 3 "start the other members.*$(basename "$DAMAGED")"
    [ "$(curl -fsS -m "$PATIENCE" "$probes/livez")" = ok ] || fail "m3 is not alive while it waits"
    [[ $(curl -sS -w '%{http_code}' "$probes/readyz") == *503 ]] || fail "m3 is ready while it waits"
    [ "$(cksum <"$DAMAGED")" = "$before" ] || fail "m3 changed its WAL before a peer answered"
    restart 1 2
    await_ready 3
    wait_for "$PATIENCE" "the metrics port of m3 to be ready" curl -fsS "$probes/readyz"
    expect_value 3 early text-in-the-wal
    expect_value 3 late yes
    expect_log 3 "files are set aside; they are deleted once"
    wait_for "$PATIENCE" "m3 to delete the damaged files" test ! -e "$(files_of 3)/set-aside-1"
    expect_same_contents 1 2 3
    expect_vote 3 1
}

revision_at() { answer "$1" get any -w fields | field Revision; }

# In memory mode, members that restart one by one lose nothing. If all restart, the keys are gone
# and a fence tells clients so: revisions jump ahead, and the earlier ones are compacted.
scenario_memory() {
    local n before refusal
    FLAGS=(--fsync=memory)
    start_cluster 1 2 3
    put 1 key value
    before=$(revision_at 1)
    for n in 1 2 3; do
        kill_members $n
        restart $n
        expect_value $n key value
    done
    [ "$(revision_at 1)" = "$before" ] || fail "single restarts moved the revision from $before"

    kill_members 1 2 3
    restart 1 2 3
    expect_value 2 key ""
    [ "$(revision_at 2)" -gt "$before" ] || fail "no fence: the revision is not above $before"
    refusal=$(at 3 get key --rev="$before" --consistency=s 2>&1) && fail "revision $before is still served"
    [[ $refusal == *"has been compacted"* ]] || fail "revision $before is not compacted: $refusal"
    put 3 key again
    expect_same_contents 1 2 3
}
