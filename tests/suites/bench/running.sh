#!/usr/bin/env bash
# The checks of bench.sh that need two running servers, and those of `load`. Sourced by that suite.

OTHER=127.0.0.1:$((CLIENT_PORT + 4))

other_ctl() { "$ETCDCTL" --endpoints="$OTHER" "$@"; }

start_twins() { # an etcd at OTHER and this server at ENDPOINT, with the same cluster ID and member ID
    local ids='.header | [.cluster_id, .member_id]'
    BIN=$PEERS_DIR/bin/etcd start_server twin-etcd --listen-client-urls="http://$OTHER" \
        --listen-peer-urls="http://127.0.0.1:$((CLIENT_PORT + 5))" --quota-backend-bytes=$((8 << 20))
    OTHER_PID=$SERVER_PID
    BIN=$OUR_SERVER start_server twin
    [ "$(ctl get none -w json | jq -c "$ids")" = "$(other_ctl get none -w json | jq -c "$ids")" ] ||
        fail "the two servers have different IDs"
}

check_two_clusters_are_not_merged() {
    local both=(--endpoints "$OTHER,$ENDPOINT,unix://$SOCKET")
    bench 1 "${both[@]}" put --rate 100 --total 20
    says "compare --server '\?A=$OTHER'\? --server '\?B=$ENDPOINT,unix://$SOCKET'\? put --rate 100"
    [ "$(revision)" = 1 ] || fail "a refused run has written"
    [ "$(other_ctl lease list)" = "found 0 leases" ] || fail "the check has left its lease"
    PATH=$(dirname "$BENCH"):$PATH bash -c "$(tail -n 1 "$WORK/out")" >"$WORK/advice" 2>&1 ||
        fail "the advice fails: $(cat "$WORK/advice")"
    holds '[.runs[].server] == ["A", "B", "B", "A", "A", "B"]'
    bench 1 "${both[@]}" load --workload get
    says 'nearest benchmark .* compare --server .* range '
    ctl put mine kept >/dev/null # so that the revisions differ, which is all that `record` can see
    fails_with 'different clusters' "$BENCH" record "${both[@]}" --duration 1s --to "$WORK/merged.rec"
    bench 0 --endpoints "$ENDPOINT,127.0.0.1:$((CLIENT_PORT + 6))" put --total 5 # a member is down
}

check_running_servers() {
    local tool two=(--server "old=$OTHER" --server "new=$ENDPOINT" --rounds 2)
    other_ctl put mine kept >/dev/null
    bench 0 compare "${two[@]}" kube --nodes 100 --pods 20 --events 20 --duration 300ms
    holds '[.runs[] | [.server, .baseline]] | unique == [["new", "old"], ["old", null]]'
    holds '[.probes[].name] == ["paced TCP echo"]'
    for tool in ctl other_ctl; do
        [ "$($tool get --prefix '' --keys-only | xargs)" = mine ] || fail "keys are left, or lost"
        [ "$($tool lease list)" = "found 0 leases" ] || fail "leases are left"
        $tool get none --rev=1 || fail "a running server was compacted"
    done
    bench 0 compare --server "a=$ENDPOINT" --server "b=unix://$SOCKET" --ringbolt "$OUR_SERVER" \
        --directory "$WORK" --port $((CLIENT_PORT + 2)) --rounds 1 put --total 5
    holds '[.runs[].baseline] == [null, "a", "a"] and any(.warnings[]; . == "a and b are the same cluster")'
    # Only etcd's quota is small. Its guard must stop that run, and no other.
    bench 1 compare "${two[@]}" --rounds 1 put --val-size 100KB --clients 20 --total 200
    holds '.runs | (.[0].error | contains("fills the quota")) and .[1].error == null'
    other_ctl put mine again >/dev/null || fail "compare has filled a store with other keys"
    bench 1 compare --server "new=$ENDPOINT" --server "gone=127.0.0.1:$((CLIENT_PORT + 6))"
    says 'gone: cannot connect.* check --server'
}

check_names() {
    bench 1 compare --server "etcd-3.7=$ENDPOINT" --server "new=$ENDPOINT"
    says "$ENDPOINT is Ringbolt, not etcd"
    bench 1 compare --server "etcd=$OTHER" --server "Ringbolt=$OTHER"
    says "$OTHER is not Ringbolt"
}

check_gate() { # no machine is slow or fast enough to change these results
    local one=(compare --server "Ringbolt=$ENDPOINT")
    bench 0 "${one[@]}" --max-p50 100s put --total 20
    holds '.gate.result == "passed" and (.runs | length == 8)'
    bench 1 "${one[@]}" --max-p50 1us put --total 20
    holds '.gate.result == "failed" and (.runs | length == 16)'
    says 'where at most 1 us is allowed'
    bench 4 "${one[@]}" --max-p99 100s --rounds 1 put --total 100
    says 'needs 1000 samples.* --rounds 60'
    bench 0 "${one[@]}" --max-p99 100s --rounds 1 put --total 100 --rounds 60
    holds '.runs | length == 10'
    bench 1 "${one[@]}" --strict
    says 'nothing to judge'
    is_quick || check_slowed_server
}

check_slowed_server() { # it is frozen for nine tenths of the time
    local freezer
    while kill -STOP "$SERVER_PID"; do
        sleep 0.09
        kill -CONT "$SERVER_PID"
        sleep 0.01
    done 2>/dev/null &
    freezer=$!
    bench 1 compare --strict --server "old=$OTHER" --server "new=$ENDPOINT" put --rate 200 --total 100
    kill $freezer
    wait $freezer || true
    kill -CONT "$SERVER_PID"
    holds 'any(.gate.checks[]; .baseline == "old" and .result == "failed")'
}

check_load() {
    bench 0 load --endpoints "$ENDPOINT" --workload get --duration 100ms
    holds 'any(.warnings[]; contains("measures misses")) and (.verdict | contains("found no key"))'
    says '^Server version: Ringbolt '
    bench 0 load --endpoints "$ENDPOINT" --conns 2 --clients 100 --val-size 8 --total 10000
    holds '.requests == 10000 and .runs[0].parameters["val-size"] == "8"'
    bench 0 load --endpoints "$ENDPOINT" --workload get --connections 2 --total 5 --seconds 20
    holds '.requests == 5 and all(.warnings[]; contains("misses") | not)'
    says 'should take up to about 20 seconds'
    bench 2 load --endpoints "$ENDPOINT" --workload get --total 1 --duration 5M
    says 'minutes or months? Write 5m or 5months'
}

check_two_running_servers() {
    start_twins
    check_two_clusters_are_not_merged
    check_running_servers
    check_names
    check_gate
    check_load
    kill_server
    SERVER_PID=$OTHER_PID kill_server
}
