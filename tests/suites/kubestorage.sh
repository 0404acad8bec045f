#!/usr/bin/env bash
# Kubernetes 1.38's storage layer and watch cache never return a stale object after a write through
# another member: first on three etcd members, then on three of this server. The reads go to a
# follower. tests/suites/kubestorage has the scenario, and prints the latency of the gets without judging it.
# With TRACE_DIR, every message between the library and each store is saved there.
# FEATURE_GATES takes the place of kube-apiserver's flag, and ROUNDS is the number of gets per client.
set -euo pipefail
source tests/suites/lib.sh
peers etcd
source tests/lib/members.sh
need go

(cd tests/suites/kubestorage && go build -o "$WORK/kubestorage" .)

run_on() { # run_on NAME PROGRAM
    local BIN=$2 FAILURE_LOG=$WORK/kubestorage.log
    start_cluster 1 2 3
    make_leader 1 1 2 3
    echo "$1:"
    GRPC_BINARY_LOG_FILTER='*' "$WORK/kubestorage" -writer="$(client_url 2)" -reader="$(client_url 3)" \
        -trace="${TRACE_DIR:+$TRACE_DIR/$1.txt}" -rounds="${ROUNDS:-100}" -feature-gates="${FEATURE_GATES:-}" \
        2>"$FAILURE_LOG" || fail "the storage layer on $1"
    kill_members 1 2 3
    rm -r "$WORK"/m?
}

run_on etcd "$PEERS_DIR/bin/etcd"
run_on Ringbolt "$BIN"
