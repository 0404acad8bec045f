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
