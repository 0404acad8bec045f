#!/usr/bin/env bash
# Vault holds its lock for high availability, stores secrets and reads them back through killed leaders.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24720}
source tests/lib/kills.sh
need curl jq
from_conda vault vault vault=2.0.1

api() { http "/v1/$1" --fail -H "X-Vault-Token: $TOKEN" "${@:2}"; } # api PATH [OPTION...]

store() { wait_for "$PATIENCE" "Vault to store $1" api "secret/$1" -d "{\"word\": \"value of $1\"}"; }

serves() { [ "$(api "secret/$1" | jq -r .data.word)" = "value of $1" ]; }

# Prints the store's key of a secret, which has the UUID of its mount.
key_of() { answer "$1" get /vault/logical/ --prefix --keys-only | grep "/$2$"; } # key_of AT NAME

start_program() {
    local keys
    cat >"$PROGRAM_DIR/vault.hcl" <<CONFIG
storage "etcd" {
  address         = "$(endpoints 1 2 3)"
  ha_enabled      = "true"
  request_timeout = "30s"
}
listener "tcp" {
  address     = "$PROGRAM_ADDRESS"
  tls_disable = true
}
api_addr      = "http://$PROGRAM_ADDRESS"
disable_cache = true
disable_mlock = true
CONFIG
    # Without an address, one of Vault's libraries may start a D-Bus daemon that outlives it.
    in_background DBUS_SESSION_BUS_ADDRESS=/dev/null "$PEERS_DIR/vault/bin/vault" server -config=vault.hcl
    wait_for "$PATIENCE" "Vault to listen" has_status 501 /v1/sys/health
    keys=$(http /v1/sys/init --fail -d '{"secret_shares": 1, "secret_threshold": 1}') || fail "Vault's init"
    TOKEN=$(jq -r .root_token <<<"$keys")
    wait_for "$PATIENCE" "Vault to be unsealed" api sys/unseal -d "$(jq '{key: .keys[0]}' <<<"$keys")"
    wait_for "$PATIENCE" "Vault to be active" has_status 200 /v1/sys/health
    must api sys/mounts/secret -d '{"type": "kv"}'
    store item0
}

check_program() {
    local i key
    store "item$1"
    for i in $(seq 0 "$1"); do wait_for "$PATIENCE" "Vault to serve item$i" serves "item$i"; done

    # A secret that is deleted behind Vault's back is gone, so no cache has answered.
    store doomed
    wait_for "$PATIENCE" "Vault to serve the doomed secret" serves doomed
    key=$(key_of "$2" doomed) || fail "Vault's secret is not in the store"
    wait_for "$PATIENCE" "the deletion of $key" at "$2" del "$key"
    wait_for "$PATIENCE" "Vault to miss the deleted secret" has_status 404 /v1/secret/doomed -H "X-Vault-Token: $TOKEN"
}

run_on_both_servers
