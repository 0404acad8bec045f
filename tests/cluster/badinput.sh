#!/usr/bin/env bash
# Scenarios of the suite `cluster`: an operator's mistakes get a clear line and harm nobody.

expect_unharmed() { # expect_unharmed VOTERS N...: they serve, and have what they had
    local voters=$1
    shift
    await_voters "$1" "$voters"
    expect_value "$2" key value
    put "$1" unharmed "$SECONDS"
    expect_same_contents "$@"
}

send_to_peer_port() { # send_to_peer_port N: standard input; the member may close at any byte
    local url
    url=$(peer_url "$1")
    cat 2>/dev/null >"/dev/tcp/127.0.0.1/${url##*:}" || true
}

# A member of another cluster, an etcd member and garbage arrive at the peer ports.
scenario_strangers() {
    start_cluster 1 2 3
    put 1 key value

    launch 4 --initial-cluster="$(initial_cluster 1 2 4)" --initial-cluster-token=another
    expect_log 4 'cluster ID mismatch.*initial-cluster'
    ! is_running 4 || kill_members 4
    rm -r "$WORK/m4"

    BIN=$PEERS_DIR/bin/etcd launch 4 --initial-cluster="$(initial_cluster 1 2 4)"
    expect_log 1 'rejected an etcd peer.*etcdctl'
    ! is_running 4 || kill_members 4

    seq 20000 | gzip | send_to_peer_port 3
    expect_log 3 'unknown protocol on the peer port'
    { printf 'RINGBOLT-PEER/1 default\r\n'; seq 20000 | gzip; } | send_to_peer_port 3
    expect_log 3 'rejected a peer connection'
    expect_unharmed "m1 m2 m3" 1 2 3
}

# A member without its data may have voted and acknowledged writes, so it cannot return under its
# old id, whichever state it claims. The advice that it gets works.
scenario_wiped_member() {
    local state
    start_cluster 1 2 3
    put 3 key value
    kill_members 3
    for state in new existing; do
        rm -rf "$WORK/m3/data"
        launch 3 --initial-cluster="$(initial_cluster 1 2 3)" --initial-cluster-state=$state
        await_exit 3 1
        expect_log 3 'member remove'
    done
    expect_unharmed "m1 m2 m3" 1 2
    remove 1 3
    rm -rf "$WORK/m3/data"
    join_as_learner 3 1 2
    promote 1 3
    expect_unharmed "m1 m2 m3" 1 3 2
}

refuse_start() { # refuse_start PATTERN FLAG...: of m4
    rm -rf "$WORK/m4"
    launch 4 "${@:2}"
    await_exit 4 1
    expect_log 4 "$1"
}

# A new member does not name itself, was not added, or claims to found the cluster: it is refused.
# One that only leaves out a peer is told the right list, and joins.
scenario_wrong_initial_cluster() {
    local existing=--initial-cluster-state=existing
    start_cluster 1 2 3
    put 1 key value
    refuse_start 'find local name.*--initial-cluster' --initial-cluster="$(initial_cluster 1 2 3)"
    refuse_start 'member add' $existing --initial-cluster="$(initial_cluster 1 2 3 4)"
    wait_for "$PATIENCE" "m4 to be added" try_add 1 4 --learner
    refuse_start "cluster ID mismatch.*$existing" --initial-cluster="$(initial_cluster 1 2 3 4)"
    launch 4 $existing --initial-cluster="$(initial_cluster 1 2 4)"
    expect_log 4 "initial-cluster differs.*$(initial_cluster 3)"
    await_ready 4
    expect_unharmed "m1 m2 m3 m4?" 1 2 3
}
