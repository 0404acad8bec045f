#!/usr/bin/env bash
# Scenarios of the suite `cluster`: how a cluster begins.
# shellcheck disable=SC2034 # FLAGS and PEERS_OVER are read by members.sh

identities() { answer 1 member list -w fields | grep -v '^"RaftTerm"'; }

# The same flags give the same cluster id, member ids and member list as on etcd. Every member
# serves, also after the leader is killed, and the leader catches up when it returns.
scenario_static_tcp() {
    local n others
    FLAGS=(--initial-cluster-token=static)
    BIN=$PEERS_DIR/bin/etcd start_cluster 1 2 3
    identities >"$WORK/etcd.members"
    kill_members 1 2 3
    rm -r "$WORK"/m?

    start_cluster 1 2 3
    identities | diff "$WORK/etcd.members" - || fail "the members are not those of etcd"
    for n in 1 2 3; do
        put $n "from$n" $n
        expect_value $((n % 3 + 1)) "from$n" $n
    done
    await_leader 1 2 3
    others=($((LEADER % 3 + 1)) $(((LEADER + 1) % 3 + 1)))
    kill_members "$LEADER"
    put "${others[0]}" without leader
    expect_value "${others[1]}" without leader
    restart "$LEADER"
    expect_same_contents 1 2 3
}

scenario_static_unix() {
    PEERS_OVER=unix
    scenario_static_tcp
}

# The last of three members becomes a cluster of its own, keeps the keys, and grows again.
scenario_force_new_cluster() {
    start_cluster 1 2 3
    put 1 kept yes
    # Its commit index is durable only with a later write.
    put 1 later yes
    kill_members 2 3
    stop_members 1
    launch 1 --initial-cluster="$(initial_cluster 1)" --force-new-cluster
    await_ready 1
    await_voters 1 m1
    expect_value 1 kept yes
    put 1 alone yes
    stop_members 1
    restart 1
    join_as_learner 4 1
    promote 1 4
    expect_value 4 alone yes
    expect_same_contents 1 4
}

# Two voters tolerate no more failures than one: they get a warning, and work.
scenario_even_voters() {
    start_cluster 1 2
    expect_log 1 '"level":"warn".*even number'
    put 1 key value
    expect_value 2 key value
}
