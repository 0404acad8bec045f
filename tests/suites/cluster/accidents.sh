#!/usr/bin/env bash
# Scenarios of the suite `cluster`: an operator's accidents erase no data and split no cluster.
# shellcheck disable=SC2034 # FLAGS is read by members.sh

metrics_url() { echo "http://127.0.0.1:$((CLIENT_PORT + ($1 == 1 ? 0 : 1)))"; } # of m1 and m2

shows_metric() { curl -fsS -m 5 "$(metrics_url "$1")/metrics" | grep -E "^$2\$"; }

launch_listed() { # launch_listed N...: with the flags of a static cluster of three
    local n metrics
    for n in "$@"; do
        metrics=()
        [ "$n" = 3 ] || metrics=(--listen-metrics-urls="$(metrics_url "$n")")
        launch "$n" --initial-cluster="$(initial_cluster 1 2 3)" "${metrics[@]}"
    done
}

start_listed() {
    launch_listed "$@"
    await_ready "$@"
}

put_away() { local n; for n in "${@:2}"; do mv "$WORK/m$n/data" "$WORK/m$n/$1"; done; } # put_away AS N...

copy_as() { local n; for n in "${@:2}"; do cp -a "$WORK/m$n/data" "$WORK/m$n/$1"; done; }

bring_back() { local n; for n in "${@:2}"; do rm -rf "$WORK/m$n/data" && mv "$WORK/m$n/$1" "$WORK/m$n/data"; done; }

# m1 and m2 both report the other, and m1 does not answer from either history.
expect_conflict() {
    local n
    for n in 1 2; do
        expect_log $n 'belongs to another history.*--force-new-cluster'
        wait_for "$PATIENCE" "m$n to count a conflict" shows_metric $n 'ringbolt_history_conflicts [12]'
    done
    ! "$ETCDCTL" --endpoints="$(client_url 1)" --dial-timeout=1s --command-timeout=1s get precious 2>/dev/null ||
        fail "m1 answers a linearizable read without a quorum of its history"
}

# Two members boot without their volumes and found the cluster anew. The third has the only copy in
# use, and keeps it. With the volumes mounted again, all three have the data.
scenario_missing_volumes() {
    local n
    start_listed 1 2 3
    put 1 precious yes
    kill_members 1 2 3
    put_away volume 2 3
    start_listed 2 3
    put 2 other history
    launch_listed 1
    expect_conflict
    kill_members 1 2
    bring_back volume 2
    start_listed 1 2
    expect_log 3 'belongs to another history'
    kill_members 3
    bring_back volume 3
    start_listed 3
    for n in 1 2 3; do expect_value $n precious yes; done
    expect_value 3 other ""
    expect_same_contents 1 2 3
    is_quick || wait_for "$PATIENCE" "the conflict to end" shows_metric 1 'ringbolt_history_conflicts 0'
}

# Two members are restored while the third still runs. The advice keeps the third's data.
scenario_restore_beside_survivor() {
    local n
    start_listed 1 2 3
    put 1 precious old
    at 1 snapshot save "$WORK/saved.db" >/dev/null 2>&1
    put 1 precious yes
    stop_members 2 3
    for n in 2 3; do
        rm -r "$WORK/m$n/data"
        "$BIN" snapshot restore "$WORK/saved.db" --data-dir="$WORK/m$n/data" --name="m$n" \
            --initial-cluster="$(initial_cluster 1 2 3)" >/dev/null
    done
    start_listed 2 3
    expect_value 2 precious old
    expect_conflict
    kill_members 1 2 3
    launch 1 --initial-cluster="$(initial_cluster 1)" --force-new-cluster
    await_ready 1
    join_as_learner 4 1
    expect_value 1 precious yes
    promote 1 4
    expect_same_contents 1 4
}

# Copies of two directories, then a later write. The members are stopped afterwards.
write_after_copies() {
    start_listed 1 2 3
    put 1 precious old
    stop_members 1 2 3
    copy_as copy 2 3
    start_listed 1 2 3
    put 1 precious yes
    # A commit index is stored with the next write.
    put 1 later yes
    expect_same_contents 1 2 3
}

# Old copies of a quorum elect a leader and fork the history. The third member is not overwritten.
scenario_old_copies_fork() {
    write_after_copies
    kill_members 1 2 3
    put_away current 2 3
    bring_back copy 2 3
    start_listed 2 3
    for _ in 1 2 3 4 5 6 7 8; do put 2 forked yes; done
    launch_listed 1
    expect_conflict
    kill_members 1 2 3
    bring_back current 2
    start_listed 1 2
    expect_value 1 precious yes
    expect_value 1 forked ""
}

# The same copies start beside the third member, which knows what they had. They catch up.
scenario_old_copies_catch_up() {
    write_after_copies
    make_leader 1 1 2 3
    put 1 last yes
    expect_same_contents 1 2 3
    kill_members 2
    bring_back copy 2
    start_listed 2
    expect_log 2 'lacks entries that its cluster has committed'
    expect_value 2 precious yes
    kill_members 3
    bring_back copy 3
    start_listed 3
    expect_value 3 precious yes
    expect_vote 3 1
}

# A voter that has not started holds nothing, so the restart in memory mode is a loss.
scenario_blank_voter() {
    local before
    FLAGS=(--fsync=memory)
    start_cluster 1
    put 1 key value
    before=$(revision_at 1)
    at 1 member add m2 --peer-urls="$(peer_url 2)" >/dev/null
    wait_for "$PATIENCE" "m1 to dial m2" complaint 1 'cannot reach peer'
    kill_members 1
    launch 1 --initial-cluster="$(initial_cluster 1)"
    launch 2 --initial-cluster="$(initial_cluster 1 2)" --initial-cluster-state=existing
    await_ready 1 2
    [ "$(revision_at 2)" -gt "$before" ] || fail "no fence: the revision is not above $before"
}
