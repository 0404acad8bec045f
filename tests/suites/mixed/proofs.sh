#!/usr/bin/env bash
# Parts of the suite `mixed`: the comparison of the members' keys.
# shellcheck disable=SC2034 # KIND is read by members.sh

change_value() { # [WORD=other] change_value N...: in a stopped etcd's database, which has no checksums
    local n
    for n in "$@"; do
        perl -0777 -pi -e "s/the first value/the ${WORD:-other} value/g or die" \
            "$WORK/m$n/data/member/snap/db"
    done
}

expect_stop_for_difference() { # of m1; the etcd members go on
    wait_for "$PATIENCE" "m1 to stop" has_ended 1
    ! wait "${PIDS[1]}" || fail "m1 has exited with 0"
    expect_log 1 "differs from the majority's"
    await_writes_without 1
    expect_no_alarm 2
    expect_same_contents 2 3
}

part_difference() {
    start_etcd_cluster
    put 1 key 'the first value'
    expect_agreement
    stop_members 1
    change_value 1
    KIND[1]=ringbolt
    launch_as_kind 1
    expect_stop_for_difference
    launch_as_kind 1
    expect_stop_for_difference
    step "a difference is found at the start, and again at the next"

    replace 1 ringbolt
    expect_proof
    stop_members 2 3
    change_value 2 3
    start_members 2 3
    put 2 after change
    expect_stop_for_difference
    step "a difference is found by a running member"
}

damage() { stop_members "$1"; change_value "$1"; start_members "$1"; } # damage N

expect_odd() { # expect_odd N TEXT: a finish through that member is refused with this text
    wait_for "$PATIENCE" "m$1 to refuse to finish" says "$2" finish "$1"
    [ ! -e "$WORK/succeeded" ] || fail "m$1 has finished the move"
}

part_odd() { # the sound members stay, and the damaged one gets no further than its replacement
    local n
    start_etcd_cluster
    put 3 key 'the first value'
    damage 3
    for n in 1 2; do
        move_in_place $n ringbolt
        await_metric $n ringbolt_mixed_differing_members = 1
        expect_log $n 'keys of other members differ.*\(m3\)'
    done
    await_writes_without 3
    stop_members 3
    KIND[3]=ringbolt
    expect_refused_start 3 "differs from the majority's"
    expect_odd 1 '(m3)'
    replace 3 ringbolt
    await_metric 1 ringbolt_mixed_differing_members = 0
    expect_finish 1
    expect_agreement
}

part_undecided() { # all three differ, so none stops, and the move does not end, not even by itself
    local n
    start_etcd_cluster
    put 1 key 'the first value'
    expect_agreement
    damage 2
    WORD=third damage 3
    # A member that is behind at the conversion would get the leader's keys.
    for n in 1 2 3; do revision_of $n; done
    kill_members 1 2 3
    KIND=('' ringbolt ringbolt ringbolt)
    start_members 1 2 3
    for n in 1 2 3; do await_metric $n ringbolt_mixed_differing_members = 2; done
    expect_odd 1 'differ from those of member'
    put 1 still serving
}

part_revisions() { # on 3.6, the member that takes this transaction is the only one to skip it
    start_mixed 1
    make_leader 2 1 2 3
    txn 3 "$PUT_K"',{"request_range":{"key":"aw==","revision":9999}}'
    await_metric 1 ringbolt_mixed_differing_members = 1
    at 3 lease grant 600
    stop_members 3
    KIND[3]=ringbolt
    expect_refused_start 3 "differs from the majority's"
    await_writes_without 3
}

compact() { at "$1" compact "$(revision_of "$1")" "${@:2}" >/dev/null; } # compact N [flags]

part_idle() { # a store that is compacted up to its revision; then an empty one, while etcd removes
    FLAGS+=(--compaction-sleep-interval=1s --compaction-batch-limit=100)
    start_etcd_cluster
    compact 2 --physical
    move_in_place 1 ringbolt
    expect_proof "$(revision_of 1)"
    import 2 1000 1
    at 2 del '' --prefix
    compact 2
    move_in_place 1 ringbolt
    expect_proof "$(revision_of 1)"
    ! complaint 1 differ || fail "m1 has found a difference"
}

fresh_hashes() { metric "$1" etcd_mvcc_hash_rev_duration_seconds_count; }

compact_until() { put 2 next revision; compact 2 --physical; sleep 1; has_metric 1 "$@"; }

part_kept() { # the leader of a large store is never stalled, and its damage is still found
    FLAGS+=(--election-timeout=5000)
    start_etcd_cluster
    put 2 key 'the first value'
    import 2 30 100000
    damage 2
    make_leader 2 1 2 3
    move_in_place 1 ringbolt
    expect_proof
    move_in_place 1 ringbolt
    wait_for "$PATIENCE" "a kept hash to be equal" \
        compact_until ringbolt_mixed_equal_revision -gt "$(revision_of 1)"
    wait_for "$PATIENCE" "a kept hash to differ" compact_until ringbolt_mixed_differing_members = 1
    [ "$(fresh_hashes 2) $(fresh_hashes 3)" = '0 1' ] ||
        fail "the leader has hashed $(fresh_hashes 2) times, and the follower $(fresh_hashes 3)"

    move_in_place 1 ringbolt
    await_metric 1 ringbolt_mixed_differing_members = 1
    [ "$(fresh_hashes 2)" = 0 ] || fail "the leader has hashed for a start"

    stop_members 1
    convert 1 --to-etcd >/dev/null
    put 2 ahead 'of m1'
    kill_members 3
    start_members 1
    await_metric 1 ringbolt_mixed_differing_members = 1
}
