#!/usr/bin/env bash
# etcd's grpc-proxy passes reads, writes, a lease and one watch through killed leaders. It caches
# only serializable reads, and these are linearizable.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24860}
source tests/lib/kills.sh

EVENTS=$PROGRAM_DIR/events

proxied() { "$ETCDCTL" --endpoints="$PROGRAM_ADDRESS" --dial-timeout=20s --command-timeout=20s "$@"; }

store() { wait_for "$PATIENCE" "a write through the proxy" proxied put "$1" "value of $1" --lease="$LEASE"; }

serves() { [ "$(proxied get "$1" --print-value-only)" = "value of $1" ]; }

grant_lease() { LEASE=$(proxied lease grant 3600 | cut -d' ' -f2); }

renews_lease() { [[ $(proxied lease keep-alive --once "$LEASE") == *'TTL(3600)' ]]; }

# A put that was repeated may have two events.
has_events_up_to() { [ "$(grep '^item' "$EVENTS" | uniq)" = "$(seq -f 'item%g' 0 "$1")" ]; }

await_events() { wait_for "$PATIENCE" "the events up to item$1, in order" has_events_up_to "$1"; }

start_program() {
    in_background "$PEERS_DIR/bin/etcd" grpc-proxy start --endpoints="$(hosts)" \
        --listen-addr="$PROGRAM_ADDRESS" --advertise-client-url="$PROGRAM_ADDRESS"
    wait_for "$PATIENCE" "a lease through the proxy" grant_lease
    store item0
    in_background "$ETCDCTL" --endpoints="$PROGRAM_ADDRESS" --dial-timeout=20s watch item --prefix --rev=1 >"$EVENTS"
    await_events 0
}

check_program() {
    local i
    store "item$1"
    expect_value "$2" "item$1" "value of item$1"
    await_events "$1"
    for i in $(seq 0 "$1"); do wait_for "$PATIENCE" "the proxy to serve item$i" serves "item$i"; done
    wait_for "$PATIENCE" "the proxy to renew the lease" renews_lease
}

run_on_both_servers
