#!/usr/bin/env bash
# Traefik follows the routers in the store by its watch, through killed leaders.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24720}
source tests/lib/kills.sh
need curl
from_conda traefik traefik traefik=3.7.1

add_router() { # add_router AT NAME: for the path /NAME, to a service that needs no backend
    put "$1" "traefik/http/routers/$2/service" ping@internal
    put "$1" "traefik/http/routers/$2/rule" "Path(\`/$2\`)"
}

await_route() { wait_for "$PATIENCE" "Traefik to route /$1" has_status 200 "/$1"; }

start_program() {
    add_router 1 item0
    in_background "$PEERS_DIR/traefik/bin/traefik" --providers.etcd.endpoints="$(hosts)" \
        --entrypoints.web.address="$PROGRAM_ADDRESS" --ping.entrypoint=web --ping.manualrouting \
        --global.checknewversion=false --global.sendanonymoususage=false
    await_route item0
}

# At each event Traefik reads all its keys again. Once it has the new router, the earlier ones
# therefore come from the store too.
check_program() {
    local i
    has_status 404 "/item$1" || fail "Traefik has no 404 for /item$1 before its router exists"
    add_router "$2" "item$1"
    for i in $(seq "$1" -1 0); do await_route "item$i"; done
}

run_on_both_servers
