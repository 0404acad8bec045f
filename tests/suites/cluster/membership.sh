#!/usr/bin/env bash
# Scenarios of the suite `cluster`: members come and go.
# shellcheck disable=SC2034 # FLAGS is read by members.sh

FIXTURE=tests/compat/fixtures/layout1-stopped
SECOND_KEYSPACE="--keyspace=second,listen-client-urls=unix://$WORK/second.{n}"

keys_of() { answer "$1" get "" --prefix -w json | grep -oE '\{"key":[^}]*\}'; }

grow_fixture() { # from one member to three, as kubeadm's join does
    mkdir "$WORK/m1"
    tar -C "$WORK/m1" --no-same-owner -xJf $FIXTURE/root.tar.xz
    restart 1
    # The fixture was recorded under a peer URL that leads nowhere.
    wait_for "$PATIENCE" "a new peer URL" \
        at 1 member update "$(answer 1 member list | cut -d, -f1)" --peer-urls="$(peer_url 1)"
    join_as_learner 2 1
    promote 1 2
    join_as_learner 3 1 2
    promote 2 3
    await_voters 3 "m1 m2 m3"
}

# kubeadm's join, upgrade and reset, on data that a release without clusters wrote.
scenario_kubeadm() {
    local others n
    FLAGS=("$SECOND_KEYSPACE")
    grow_fixture
    keys_of 3 | diff <(grep '^{"key"' $FIXTURE/expected/default.present) - || fail "m3 lacks recorded keys"
    KEYSPACE=second keys_of 3 | diff <(grep '^{"key"' $FIXTURE/expected/second.present) - ||
        fail "m3 lacks recorded keys of the second keyspace"

    for n in 1 2 3; do
        stop_members $n
        put $((n % 3 + 1)) "without$n" yes
        restart $n
        await_voters $n "m1 m2 m3"
    done
    expect_same_contents 1 2 3

    await_leader 1 2 3
    mapfile -t others < <(others "$LEADER")
    remove "${others[0]}" "$LEADER"
    await_exit "$LEADER" 0
    await_voters "${others[1]}" "m${others[0]} m${others[1]}"
    put "${others[0]}" after removal
    expect_same_contents "${others[@]}"
}

# A learner that has caught up becomes a voter without a call, and then counts for the quorum.
scenario_auto_promote() {
    FLAGS+=(--auto-promote-learners)
    start_cluster 1
    put 1 early yes
    join_as_learner 2 1
    await_voters 1 "m1 m2"
    join_as_learner 3 1 2
    await_voters 3 "m1 m2 m3"
    kill_members 1
    put 2 late yes
    expect_value 3 early yes
    expect_value 3 late yes
}

# A second keyspace follows the members of the default one. In the end it has a quorum only if it
# followed both the addition and the removal.
scenario_keyspaces() {
    FLAGS=("$SECOND_KEYSPACE")
    start_cluster 1 2 3
    put 1 key default
    KEYSPACE=second put 2 key second
    remove 2 1
    await_exit 1 0
    KEYSPACE=second await_voters 2 "m2 m3"
    join_as_learner 4 2 3
    promote 2 4
    KEYSPACE=second await_voters 4 "m2 m3 m4"
    kill_members 2
    put 3 later default
    KEYSPACE=second put 3 later second
    expect_value 4 key default
    KEYSPACE=second expect_value 4 key second
    expect_same_contents 3 4
    KEYSPACE=second expect_same_contents 3 4
}
