#!/usr/bin/env bash
# The parts of the suite `convert` that take the step in a refusal, where that needs the real etcd.
# Each ends with Ringbolt serving the right data. Sourced by convert.sh.

FIRST_SEGMENT=member/wal/0000000000000000-0000000000000000.wal

move_away() { mv "$WORK/m$1/data" "$(mktemp -d -p "$WORK/m$1")"; } # move_away N

damage_log() { # damage_log FILE: in a write of `fill`
    flip "$1" "$(grep -abo replaced "$1" | sed -n '1s/:.*//p')"
}

add_again() { # add_again N MEMBER...: without its data, as a voter
    move_away "$1"
    wait_for "$PATIENCE" "m$1 to be added" try_add "$2" "$1"
    launch "$1" --initial-cluster-state=existing --initial-cluster="$(initial_cluster "$@")"
    await_ready "$1"
    expect_value "$1" last written
    expect_same_contents "$@"
}

part_damaged_member() { # beside etcd: with etcd's files, with its own, and after a repair of those
    local keyspace=$DATA/member/keyspaces/default cause
    three_of_etcd --strict-reconfig-check=false
    for cause in '0000\.wal' 'none is repaired in place' 'may have lost entries'; do
        kill_members 1
        if [ -d "$keyspace" ]; then rm "$keyspace/mark"; else damage_log "$DATA/$FIRST_SEGMENT"; fi
        [[ $cause != may* ]] || "$BIN" recover --accept-loss --directory="$keyspace"
        launch_1
        await_exit 1 1
        expect_log 1 "$cause.*etcdctl member remove.*etcdctl member add"
        remove 2 1
        add_again 1 2 3
    done
    kill_members 1
    launch_1 --fsync=memory
    await_exit 1 1
    expect_log 1 'start with --fsync=safe'
    restart 1
    expect_same_contents 1 2 3
    kill_members 1 2 3
}

part_damaged_quorum() {
    three_of_etcd --strict-reconfig-check=false
    expect_same_contents 1 2 3
    kill_members 1 2 3
    damage_log "$DATA/$FIRST_SEGMENT"
    damage_log "$WORK/m2/data/$FIRST_SEGMENT"
    expect_refusal 'start the one with the newest data with --force-new-cluster'
    launch 3 --initial-cluster="$(initial_cluster 3)" --force-new-cluster
    await_ready 3
    add_again 1 3
    add_again 2 3 1
    kill_members 1 2 3
}

expect_force_refused() { # expect_force_refused N PATTERN
    launch "$1" --initial-cluster="$(initial_cluster 1 2 3)" --force-new-cluster
    wait_for "$PATIENCE" "m$1 to start or to refuse" is_ready_or_gone "$1"
    ! ready_line "$WORK/m$1/log" || fail "m$1 starts with the flag"
    await_exit "$1" 1
    expect_log "$1" "$2"
}

part_leftover_force() { # beside etcd, beside both kinds, and beside Ringbolt
    local n
    three_of_etcd
    for n in 1 2 3; do
        expect_same_contents 1 2 3
        stop_members $n
        put $((n % 3 + 1)) missed "by m$n"
        expect_force_refused $n 'a quorum of it is running.*remove the flag'
        restart $n
        expect_value $n missed "by m$n"
    done
    expect_same_contents 1 2 3
    kill_members 1 2 3
}

part_emptied_quorum() { # etcd's members were founded again, and a supervisor repeats the refused force
    three_of_etcd
    kill_members 1 2 3
    move_away 2
    move_away 3
    BIN=$ETCD launch 2 --initial-cluster="$(initial_cluster 1 2 3)"
    BIN=$ETCD launch 3 --initial-cluster="$(initial_cluster 1 2 3)"
    await_ready 2 3
    expect_force_refused 1 'a quorum of it is running.*overwrite'
    expect_force_refused 1 'an earlier start had the flag'
    kill_members 2 3
    expect_force_refused 1 'stop them, delete the file .*members.forced'
    rm "$DATA/member/keyspaces/default/members.forced"
    FLAGS+=(--force-new-cluster)
    expect_converted
}

part_not_a_member() { # m1 has removed itself; later, it joins while there is no leader
    local joining=(--initial-cluster-state=existing --initial-cluster="$(initial_cluster 1 2 3)") step
    three_of_etcd --strict-reconfig-check=false
    make_leader 1 1 2 3
    remove 2 1
    await_exit 1 0
    expect_refusal 'was removed from its cluster.*etcdctl member add'
    add_again 1 2 3
    for step in catch_up join; do
        kill_members 1
        remove 2 1
        move_away 1
        wait_for "$PATIENCE" "m1 to be added" try_add 2 1 --learner
        stop_members 2
        kill_members 3
        BIN=$ETCD launch 2 --initial-cluster="$(initial_cluster 2)"
        wait_for "$PATIENCE" "m2 to listen" responds 200 "$(peer_url 2)/members"
        BIN=$ETCD launch 1 "${joining[@]}"
        wait_for "$PATIENCE" "m1 to listen" responds 200 "$(peer_url 1)/members"
        kill_members 1
        BIN=$ETCD restart 3
        expect_refusal 'catch up under etcd first, or .* --initial-cluster-state=existing'
        if [ $step = join ]; then
            move_away 1
        else
            BIN=$ETCD launch 1 "${joining[@]}"
            await_ready 1
            stop_members 1
        fi
        launch 1 "${joining[@]}"
        await_ready 1
        promote 2 1
        expect_same_contents 1 2 3
    done
    kill_members 1 2 3
}

part_unfinished_restore() { # the restore tool sets the database's index last
    local restore=("$RESTORER" snapshot restore "$WORK/saved" --skip-hash-check --data-dir="$DATA")
    seed
    cp "$DATA/member/snap/db" "$WORK/saved"
    move_away 1
    "${restore[@]}" 2>/dev/null
    cp "$WORK/saved" "$DATA/member/snap/db"
    expect_refusal 'move the data directory away and restore the snapshot again'
    move_away 1
    "${restore[@]}" 2>/dev/null
    expect_converted
}

expect_converted() {
    start_cluster 1
    expect_value 1 last written
    kill_members 1
}

settle_under_etcd() {
    start_etcd 1
    put 1 any key
    picture 1 >"$WORK/picture"
    stop_members 1
    start_cluster 1
    expect_value 1 last written
    expect_picture 1 "$WORK/picture"
    kill_members 1
}

part_undecidable() { # before 3.7: a transaction with a failed range that is only in the log
    seed
    BIN=$ETCD launch_1 --backend-batch-interval=1h
    await_ready 1
    expect_failure 'future revision' at 1 txn <<<$'\nput unsure value\nget last --rev=9999\n\n'
    kill_members 1
    expect_refusal 'cannot be converted.*start etcd again, stop its clients, write any key'
    settle_under_etcd
}

part_short_log() { # 3.4 can apply an entry before it has stored it
    seed
    start_etcd 1
    put 1 stored value
    cp --sparse=always "$DATA/$FIRST_SEGMENT" "$WORK/segment"
    put 1 applied value
    stop_members 1
    mv "$WORK/segment" "$DATA/$FIRST_SEGMENT"
    expect_refusal 'the log ends before entry.*start etcd again, write any key'
    settle_under_etcd
}

part_history() { # a store whose history does not fit in memory
    unshare --mount true 2>/dev/null || { not_checked "too little memory, which needs root"; return; }
    seed
    start_etcd 1
    for _ in $(seq 200); do head -c 1000000 /dev/urandom | at 1 put large >/dev/null; done
    stop_members 1
    limit_memory 163840
    BIN=$WORK/limited expect_refusal 'compact the store in etcd first"'
    start_etcd 1
    at 1 compact "$(revision_of 1)"
    stop_members 1
    BIN=$WORK/limited expect_converted
}
