#!/usr/bin/env bash
# Parts of the suite `mixed`: the move to Ringbolt and back, under load.
# shellcheck disable=SC2153 # KIND and PROGRAM are set by members.sh

# The quick tier. A busy machine may elect any leader at any time, so a snapshot is only expected
# where both possible senders are of one kind.
part_short() {
    keep_few_entries
    start_etcd_cluster
    start_load
    move_in_place 1 ringbolt
    expect_proof
    force_snapshot 2 1
    kill_as_leader 1
    expect_agreement

    # etcd takes seven seconds to stop while it serves a watch.
    kill_members 2
    move_in_place 2 ringbolt
    kill_members 3
    replace 3 etcd --learner
    has_snapshot 3 || fail "m3 has joined without a snapshot"
    expect_finish_refused 1
    move_in_place 1 etcd
    await_load 1 2 3
    expect_agreement

    kill_members 1
    move_in_place 1 ringbolt
    kill_members 3
    replace 3 ringbolt
    expect_finish 1
    judge_load
}

disturb() { # each kind of leader is killed and paused, and each kind sends the other a snapshot
    local revision n etcd ringbolt
    etcd=$(first_of etcd) ringbolt=$(last_of ringbolt)
    if [ -n "$etcd" ] && [ -n "$ringbolt" ]; then
        for n in "$etcd" "$ringbolt"; do
            kill_as_leader "$n"
            pause_as_leader "$n"
        done
        force_snapshot "$etcd" "$ringbolt"
        force_snapshot "$ringbolt" "$etcd"
    else
        kill_as_leader 1
        pause_as_leader 2
    fi
    revision=$(revision_of 1)
    expect_agreement
    [ -z "$etcd" ] || await_comparison "$revision"
    expect_proof "$revision"
}

is_compared_or_large() { # is_compared_or_large N REVISION
    has_metric "$1" ringbolt_mixed_equal_revision -ge "$2" || [ "$(status_of "$1" DBSize)" -gt $((1 << 20)) ]
}

# Above 1 MiB, members compare after compactions, but the load's checker needs the whole history.
# They also compare at a start, unless they have a record of a recent comparison.
await_comparison() { # await_comparison REVISION
    local n
    for n in $(of_kind ringbolt); do
        wait_for "$PATIENCE" "m$n to compare revision $1" is_compared_or_large "$n" "$1"
        ! has_metric "$n" ringbolt_mixed_equal_revision -ge "$1" || continue
        stop_members "$n"
        rm -f "$WORK/m$n/data/member/keyspaces/default/members.compared"
        start_members "$n"
        await_load 1 2 3
    done
}

there_and_back() { # there_and_back MOVE: a command that takes a member and its next kind
    local n
    for n in 1 2 3; do
        "$1" $n ringbolt
        disturb
    done
    for n in 1 2 3; do
        "$1" $n etcd
        kill_as_leader $n
        expect_agreement
        expect_proof
    done
}

move_leader_in_place() { make_leader "$1" 1 2 3; move_in_place "$@"; }

# Each kind joins as a learner and as a voter, is promoted by the other, and is removed as leader.
replace_in_turn() {
    make_leader 2 1 2 3
    if [ "$1" = 2 ]; then replace "$@"; else replace "$@" --learner; fi
}

under_checker() { # under_checker MOVE
    keep_few_entries
    start_etcd_cluster
    start_load
    there_and_back "$1"
    judge_load
}

part_in_place() { under_checker move_leader_in_place; }

part_replaced() { under_checker replace_in_turn; }

# The apiserver has all three endpoints. A learner would end its watches, so members join as voters.
under_apiserver() { # under_apiserver MOVE
    has_peers kubernetes || { not_checked "kube-apiserver"; return; }
    source tests/suites/kube.sh
    source tests/lib/objects.sh
    source tests/lib/kubeadm.sh
    make_certificates
    start_etcd_cluster
    start_kubeadm_apiserver "$(endpoints 1 2 3)"
    start_objects
    there_and_back "$1"
    await_probes 1 2 3
    finish_objects 1 2 3
}

part_kube_in_place() { under_apiserver move_in_place; }

part_kube_replaced() { under_apiserver replace; }

# The faults of the suite `failover`, with its partitions. A member that is killed returns as the
# other kind, so each conversion finds the directory as a crash has left it.
part_partitions() {
    build_client
    cat >"$WORK/either" <<SCRIPT
#!/bin/sh
if [ -e is-etcd ]; then
    rm is-etcd
    exec "${PROGRAM[ringbolt]}" "\$@"
fi
[ ! -e data ] || "${PROGRAM[ringbolt]}" convert --to-etcd --rejoin --data-dir "\$PWD/data" || exit
touch is-etcd
exec "${PROGRAM[etcd]}" "\$@"
SCRIPT
    chmod +x "$WORK/either"
    "$WORK/client" failover -server "$WORK/either" -port "$CLIENT_PORT" -rounds 42 -timed=false \
        -lease-ttl="$LONG_TTL" -flags '--snapshot-count=200 --snapshot-catchup-entries=300'
}

lacks() { [ "$(at "$1" get "$2" -w fields | field Count)" = 0 ]; } # lacks N KEY

await_expiry() { # await_expiry N: of a lease that is granted now
    put "$1" expiring value --lease="$(answer "$1" lease grant 5 | cut -d' ' -f2)"
    wait_for "$PATIENCE" "a lease to expire" lacks "$1" expiring
}

pause_beyond_ttl() { # the leader m1 wakes, and must not revoke what its successor has renewed
    kill -STOP "${PIDS[1]}"
    await_leader 2 3
    await_expiry 2
    kill -CONT "${PIDS[1]}"
    await_expiry 1
    expect_value 1 renewed/2 value
    make_leader 1 1 2 3
}

# Under each kind of leader, a lease that is renewed through only one member outlives two that were
# granted after it, one after the other. Then it expires too.
part_leases() {
    local leader n lease renewers
    start_mixed 1 2
    for leader in 1 3; do
        make_leader $leader 1 2 3
        renewers=()
        for n in 1 2 3; do
            lease=$(answer $n lease grant 5 | cut -d' ' -f2)
            put $n "renewed/$n" value --lease="$lease"
            "$ETCDCTL" --endpoints="$(client_url $n)" lease keep-alive "$lease" >/dev/null &
            renewers+=($!)
        done
        for n in 2 3; do await_expiry $n; done
        for n in 1 2 3; do expect_value $n "renewed/$n" value; done
        [ "${KIND[leader]}" = etcd ] || pause_beyond_ttl
        kill "${renewers[@]}" 2>/dev/null || true # that of a paused member has ended
        for n in 1 2 3; do wait_for "$PATIENCE" "m$n's lease to expire" lacks $n "renewed/$n"; done
        for n in 1 2 3; do
            [[ $(answer $n lease timetolive "$lease") == *'already expired'* ]] ||
                fail "m$n still knows an expired lease"
            fails_with 'requested lease not found' at $n lease keep-alive --once "$lease"
        done
        expect_agreement
        step "leases live and expire under m$leader"
    done
}

# ---- figures, which are printed and not judged

part_pause() { # the move without faults, at the default election timeout; each moves as the leader
    local kind n
    start_etcd_cluster
    start_load -pauses
    for kind in ringbolt etcd; do
        for n in 1 2 3; do
            move_leader_in_place $n $kind
            await_load 1 2 3
        done
    done
    judge_load
}

measure() { # under each kind of leader, with clients on all members
    local leader bytes clients
    for leader in $(first_of etcd) $(first_of ringbolt); do
        make_leader "$leader" 1 2 3
        for bytes in 256 10240; do
            for clients in 3 48; do
                printf '%-22s %-8s leads %5s B %2s clients ' \
                    "${KIND[*]:1}" "${KIND[leader]}" $bytes $clients
                "${BENCH:-$TOOLS/ringbolt-bench}" put --endpoints="$(endpoints 1 2 3)" \
                    --conns=3 --clients=$clients --val-size=$bytes --key-space-size=10000 \
                    --duration=4s --compact | grep '^| put'
            done
        done
    done
}

part_speed() {
    local n
    [ -n "${BENCH:-}" ] || build_tools ringbolt-bench
    start_etcd_cluster
    echo "columns: count, rate, p50, p90, p99, p99.9, max, errors"
    measure
    for n in 1 2; do
        move_in_place $n ringbolt
        measure
    done
    expect_agreement
}
