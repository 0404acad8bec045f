#!/usr/bin/env bash
# ringbolt-bench record and replay: a real control plane's replay is like the original, and a
# recording survives compactions and lost members, on this server and a real etcd.
#   replay.sh [plain]   plain: without the control plane
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-25460}
source tests/suites/lib.sh
source tests/suites/kube.sh
source tests/lib/manual.sh
need curl jq openssl
peers etcd kwok
use_released_kubernetes
build_client
[ -n "${BIN_DIR:-}" ] || build_tools ringbolt-bench
PATH=$(realpath "${BIN_DIR:-$TOOLS}"):$PATH
OUR_SERVER=$BIN
ENDPOINT=127.0.0.1:$CLIENT_PORT
FILE=$WORK/cluster.rec
FAILURE_LOG=$WORK/out

ctl() { "$ETCDCTL" --endpoints="$ENDPOINT" "$@"; }

revision() { ctl get none -w json "$@" | jq .header.revision; }

bench() { ringbolt-bench "$@" --json "$WORK/report" >"$WORK/out" 2>&1 || fail "ringbolt-bench $*"; }

holds() { jq -e "$1" "$WORK/report" >/dev/null || fail "not true: $1"; }

start_recording() { # start_recording FLAG...
    rm -f "$FILE" "$WORK/record"
    ringbolt-bench record --duration 20m --to "$FILE" "$@" >"$WORK/record" 2>&1 &
    RECORDER=$!
}

await_listing() { wait_for 120 "the listing" grep -q 'recording for' "$WORK/record"; }

has_lines() { [ "$(zcat "$FILE" 2>/dev/null | grep -c "$2")" -ge "$1" ]; } # has_lines COUNT PATTERN

stop_recording() { # stop_recording WRITES: once it has these, and no more
    wait_for 120 "$1 recorded writes" has_lines "$1" '"write":{"ms"'
    kill $RECORDER
    wait $RECORDER || true
    grep -q "^recorded $1 writes" "$WORK/record" || fail "not $1 writes: $(cat "$WORK/record")"
}

has_revision() { grep -q "\"mod_revision\":$1[,}].*}$" "$WORK/events"; }

measure_store() { # measure_store REVISION: prints the writes after it, their bytes, and the stored size
    : >"$WORK/events"
    "$ETCDCTL" --endpoints="$ENDPOINT" watch --prefix '' --rev $(($1 + 1)) -w json >"$WORK/events" &
    wait_for 60 "the history" has_revision "$(revision)"
    kill $!
    jq -sj '[.[].Events[].kv] | (map(.mod_revision) | unique | length), " ",
        (map(.key, .value // "" | rtrimstr("=") | rtrimstr("=") | length * 3 / 4 | floor) | add)' "$WORK/events"
    curl -fsS "http://$ENDPOINT/metrics" | awk '$1 == "ringbolt_store_stored_bytes" { printf " %d\n", $2 }'
}

within() { # within PERCENT WHAT ORIGINAL REPLAYED
    echo "$2: $3 in the original, $4 in the replay"
    (($3 > 0 && 100 * $4 >= (100 - $1) * $3 && 100 * $4 <= (100 + $1) * $3)) || fail "$2: not within $1 %"
}

roll() { # roll DEPLOYMENT ARGUMENT...: runs kubectl, and waits for the pods
    kube -n planted-space "${@:2}" >/dev/null
    kube -n planted-space rollout status "deployment/$1" --timeout=300s >/dev/null
}

record_control_plane() { # sets ORIGINAL
    local before
    start_server original
    write_kubeconfig
    start_apiserver "unix://$SOCKET" --advertise-address=192.0.2.1 --etcd-prefix=/planted/root \
        --etcd-compaction-interval=0 --event-ttl=20s
    start_controllers
    make_nodes 20
    kube create namespace planted-space >/dev/null
    kube create -f - >/dev/null <<C
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: planteds.planted.example}
spec:
  names: {kind: Planted, plural: planteds}
  group: planted.example
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
  scope: Namespaced
C
    roll planted-web create deployment planted-web --image=planted:1 --replicas=100
    start_recording --endpoints "$ENDPOINT" --etcd-prefix /planted/root
    await_listing
    kube -n planted-space create secret generic planted-name --from-literal=key=planted-secret >/dev/null
    echo '{"apiVersion": "planted.example/v1", "kind": "Planted", "metadata": {"name": "planted"}}' | kube create -f - >/dev/null
    roll planted-db create deployment planted-db --image=planted-db:1 --replicas=60
    roll planted-web expose deployment planted-web --port=80
    roll planted-web set image deployment/planted-web planted=planted:2
    roll planted-db scale deployment planted-db --replicas=10
    wait_for 120 "events to expire" has_lines 1 '"revokes".*},{"delete"'
    stop_components 2>/dev/null
    wait_for 120 "the last leases to expire" has_no_leases
    ctl put last-write "$(printf %54321s '')" >/dev/null
    wait_for 60 "the last write" has_lines 1 '"bytes":54321'
    stop_recording "$(zcat "$FILE" 2>/dev/null | grep -c '"write":{"ms"')"
    before=$(awk '/^recorded/ { print $(NF - 2) - 1 }' "$WORK/record")
    # A recording has no history from before its start.
    ctl compact --physical "$before" >/dev/null
    read -ra ORIGINAL <<<"$(measure_store "$before")"
    ctl get --prefix /planted/root/secrets/ >"$WORK/secrets"
    grep -aq planted-secret "$WORK/secrets" || fail "the secret was not stored"
    kill_server
}

has_no_leases() { [ "$(ctl lease list)" = "found 0 leases" ]; }

check_control_plane() {
    local replayed before
    record_control_plane
    [ "$(must zcat "$FILE" | grep -ci planted)" = 0 ] || fail "a name or a secret is in the file"
    (cd "$WORK" && bash -eo pipefail) <<<"$(manual_block ../tools/replay.md 'What the file reveals')" >"$WORK/words"
    grep -qx pods "$WORK/words" || fail "the pods were not recognized"
    ! grep -vx '[a-z]*\|ringbolt-recording' "$WORK/words" || fail "the file has other text than words"
    start_server replayed
    bench replay "$FILE" --endpoints "$ENDPOINT" --speed 4 --keep-keys
    before=$((1 + $(zcat "$FILE" | grep '"write"' | grep -vc '"ms"')))
    ctl compact --physical $before >/dev/null
    read -ra replayed <<<"$(measure_store $before)"
    within 0 writes "${ORIGINAL[0]}" "${replayed[0]}"
    within 5 "written bytes" "${ORIGINAL[1]}" "${replayed[1]}"
    within 30 "stored size" "${ORIGINAL[2]}" "${replayed[2]}"
    echo "the file has $(wc -c <"$FILE") bytes"
    kill_server
    bench compare --ringbolt "$OUR_SERVER" --etcd "$PEERS_DIR/bin/etcd" --directory "$WORK" --members 1,3 \
        --port $((CLIENT_PORT + 2)) --rounds 1 replay "$FILE" --speed 10 --compaction-interval 30s
    holds ".runs | length == 4 and all(.operations[0].requests == ${ORIGINAL[0]})"
}

check_interruptions() { # check_interruptions PRODUCT: as a user who may only read one prefix
    local root=(--user root:root) reader=(--user reader:reader --endpoints "unix://$WORK/absent,$ENDPOINT")
    local puts=(put --endpoints "$ENDPOINT" "${root[@]}" --prefix /app/ --keep-keys --sequential-keys --key-space-size 500)
    start_server "$1" --bcrypt-cost=4
    {
        ctl user add root:root && ctl user grant-role root root && ctl user add reader:reader
        ctl role add reader && ctl role grant-permission reader read /app/ --prefix
        ctl user grant-role reader reader && ctl auth enable
    } >/dev/null 2>&1
    bench "${puts[@]}" --total 500 --val-size 10000 --clients 10
    fails_with 'a --prefix that it may read' ringbolt-bench record "${reader[@]}" --duration 1s --to "$WORK/refused"
    [ ! -e "$WORK/refused" ] || fail "a refused recording has left a file"

    start_recording "${reader[@]}" --prefix /app/ --list-rate 1
    wait_for 30 "the first page" has_lines 1 put
    kill -STOP $RECORDER
    ctl "${root[@]}" put other 1 >/dev/null
    ctl "${root[@]}" compact --physical "$(revision "${root[@]}")" >/dev/null
    kill_server
    start_server "$1"
    kill -CONT $RECORDER
    await_listing
    bench "${puts[@]}" --total 20
    kill -STOP $RECORDER
    kill_server
    start_server "$1"
    bench "${puts[@]}" --total 30
    kill -CONT $RECORDER
    ctl "${root[@]}" del --prefix /app/ >/dev/null
    stop_recording 51
    bench replay "$FILE" --endpoints "$ENDPOINT" "${root[@]}" --speed 100 --keep-keys
    holds '.requests == 51 and .runs[0].figures[0].value == 500'
    holds '.warnings | any(contains("overtook the listing")) and any(contains("lost its connection"))'
    [ "$(ctl "${root[@]}" get --prefix '' --keys-only | xargs)" = other ] || fail "the range delete has left keys"
    kill_server
    echo "$1: a recording survives a compaction and two restarts"
}

has_sent() { # has_sent MB: to clients
    curl -fsS "http://$ENDPOINT/metrics" |
        awk -v mb="$1" '$1 == "etcd_network_client_grpc_sent_bytes_total" { has = $2 > mb * 1e6 } END { exit !has }'
}

check_guards() { # check_guards PRODUCT
    local puts=(put --endpoints "$ENDPOINT" --keep-keys --sequential-keys --key-space-size 1000) relay
    start_server "$1-guards" --quota-backend-bytes=70000000
    bench "${puts[@]}" --prefix /registry/leases/ --total 600
    bench "${puts[@]}" --prefix /registry/secrets/ --total 60 --val-size 500000
    start_recording --endpoints "$ENDPOINT" --list-rate 1
    wait_for 30 "the first large value" has_lines 1 '"bytes":500000'
    kill -9 $RECORDER
    ! has_sent 20 || fail "one page has read all large values"

    start_recording --endpoints "$ENDPOINT" --duration 3s
    await_listing
    kill -STOP $RECORDER
    bench "${puts[@]}" --total 30 --val-size 100000
    sleep 4
    kill -CONT $RECORDER
    wait $RECORDER || true
    grep -q '^recorded 30 writes' "$WORK/record" || fail "the last writes are missing: $(cat "$WORK/record")"

    fails_with 'it is a recording' ringbolt-bench replay "$FILE" --endpoints "$ENDPOINT" --json "$FILE"
    fails_with 'has other keys' ringbolt-bench replay "$FILE" --endpoints "$ENDPOINT"

    "$WORK/client" throttle -port $((CLIENT_PORT + 2)) -endpoint "$ENDPOINT" -rate 300000 -limit 0 &
    relay=$!
    wait_for 30 "the slow link" "$ETCDCTL" --endpoints=127.0.0.1:$((CLIENT_PORT + 2)) get none
    start_recording --endpoints 127.0.0.1:$((CLIENT_PORT + 2)) --prefix /slow/ --duration 3s --timeout 60s
    await_listing
    bench "${puts[@]}" --prefix /slow/ --total 6 --val-size 1000000
    wait $RECORDER || true
    kill $relay
    grep -q '^recorded 6 writes' "$WORK/record" || fail "a slow link loses writes: $(cat "$WORK/record")"
    kill_server
    echo "$1: pages stay small, the last writes are recorded, and a replay spares its file and the quota"
}

check_expiring_tokens() { # check_expiring_tokens PRODUCT
    local login=(--endpoints "$ENDPOINT" --user root:root)
    openssl rand -hex 32 >"$WORK/secret"
    start_server "$1-jwt" --bcrypt-cost=4 --auth-token="jwt,sign-method=HS256,priv-key=$WORK/secret,ttl=6s"
    { ctl user add root:root && ctl user grant-role root root && ctl auth enable; } >/dev/null 2>&1
    start_recording "${login[@]}"
    await_listing
    bench put "${login[@]}" --keep-keys --rate 100 --total 1300
    stop_recording 1300
    ! has_lines 1 '"flaw":"reconnected"' || fail "an expired token has ended the watch"
    bench replay "$FILE" "${login[@]}"
    holds '.requests == 1300 and .errors_by_status == {}'
    kill_server
    echo "$1: no call fails in a run that outlasts two JWTs"
}

[ "${1:-}" = plain ] || check_control_plane
for check in check_expiring_tokens check_guards check_interruptions; do
    $check ringbolt
    BIN=$PEERS_DIR/bin/etcd $check etcd
done
