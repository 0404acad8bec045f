#!/usr/bin/env bash
# Patroni with two PostgreSQL servers, on three members through the JSON gateway with mutual TLS and
# a password. It elects a primary and replicates a row. When the primary's node dies, its lease
# expires and the replica is promoted with the row. Patroni then accepts the members after a restore,
# which is the only part that fails with OURS set to etcd.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24740}
PATIENCE=${PATIENCE:-180}
source tests/suites/lib.sh
need openssl setpriv initdb python3
peers etcd
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/lib/secured.sh
source tests/lib/clients.sh
use_python patroni

NODES=$WORK/nodes
POSTGRES=$(postgres_bin)
PATRONI_PIDS=()
AS_USER=()

postgres_port() { echo $((CLIENT_PORT + 10 + 2 * $1)); }

write_settings() { # write_settings NODE
    local address api
    address=127.0.0.1:$(postgres_port "$1") api=127.0.0.1:$(($(postgres_port "$1") + 1))
    cat >"$NODES/$1.yaml" <<YAML
scope: demo
name: node$1
restapi: {listen: "$api", connect_address: "$api"}
etcd3:
  hosts: $(endpoints 1 2 3 | sed 's|https://||g')
  protocol: https
  cacert: $NODES/ca.crt
  cert: $NODES/gateway-client.crt
  key: $NODES/gateway-client.key
  username: app
  password: "$APP_PASSWORD"
bootstrap:
  dcs: {ttl: 30, loop_wait: 2, retry_timeout: 10}
  initdb: [no-sync, {locale: C}]
postgresql:
  listen: "$address"
  connect_address: "$address"
  bin_dir: $POSTGRES
  data_dir: $NODES/data$1
  pgpass: $NODES/pgpass$1
  authentication:
    superuser: {username: postgres, password: postgres-password}
    replication: {username: replicator, password: replicator-password}
  pg_hba: [host all all 127.0.0.1/32 md5, host replication replicator 127.0.0.1/32 md5]
  parameters: {unix_socket_directories: $NODES, shared_buffers: 16MB}
  basebackup: {checkpoint: fast}
watchdog: {mode: "off"}
YAML
}

prepare_nodes() {
    mkdir "$NODES"
    cp -a "$VENV" "$PKI"/{ca.crt,gateway-client.crt,gateway-client.key} "$NODES"
    write_settings 1
    write_settings 2
    # PostgreSQL does not run as root, and another user cannot reach root's cache.
    if [ "$(id -u)" = 0 ]; then
        chmod o+x "$WORK"
        chown -hR postgres: "$NODES"
        AS_USER=(setpriv --reuid=postgres --regid=postgres --clear-groups)
        "${AS_USER[@]}" "$NODES/venv/bin/python" --version >/dev/null ||
            skip "the user postgres cannot run $(python_program); put a Python from outside root's home first in PATH"
    fi
}

start_node() {
    env -C "$NODES" HOME="$NODES" PYTHONUTF8=1 "${AS_USER[@]}" venv/bin/python -m patroni "$1.yaml" >"$WORK/node$1.log" 2>&1 &
    PATRONI_PIDS[$1]=$!
}

# PostgreSQL is no child of this script. After SIGQUIT it ends its processes without a checkpoint.
kill_node() {
    local postmaster
    kill -9 "${PATRONI_PIDS[$1]}"
    wait "${PATRONI_PIDS[$1]}" 2>/dev/null || true
    unset "PATRONI_PIDS[$1]"
    postmaster=$(head -n 1 "$NODES/data$1/postmaster.pid") && kill -QUIT "$postmaster" &&
        timeout "$PATIENCE" tail -s 0.1 --pid="$postmaster" -f /dev/null
}

end_nodes() {
    local status=$? node
    for node in "${!PATRONI_PIDS[@]}"; do
        [ $status = 0 ] || { echo "-- node$node"; tail -n 15 "$WORK/node$node.log"; }
        kill_node "$node" 2>/dev/null || true
    done
    return $status
}
trap 'end_nodes && :; show_logs_and_clean_up' EXIT

sql() { # sql NODE STATEMENT
    PGPASSWORD=postgres-password "$POSTGRES/psql" -XAtq -h 127.0.0.1 -p "$(postgres_port "$1")" -U postgres -c "$2"
}

yields() { [ "$(sql "$1" "$2")" = "$3" ]; }

holds_leader_key() { [ "$(at 1 get /service/demo/leader --print-value-only)" = "node$1" ]; }

await_primary() {
    wait_for "$PATIENCE" "node$1 to hold the leader key" holds_leader_key "$1"
    wait_for "$PATIENCE" "node$1 to be the primary" yields "$1" 'SELECT pg_is_in_recovery()' f
}

await_rows() { wait_for "$PATIENCE" "the rows '$2' on node$1" yields "$1" "SELECT string_agg(word, ' ' ORDER BY id) FROM words" "$2"; }

use_mutual_tls
FLAGS+=(--election-timeout=3000)
start_cluster 1 2 3
enable_auth /service/
prepare_nodes

start_node 1
await_primary 1
start_node 2
sql 1 "CREATE TABLE words (id int, word text); INSERT INTO words VALUES (1, 'before')"
await_rows 2 before
yields 2 'SELECT pg_is_in_recovery()' t || fail "node2 is not a replica"
echo "node1 is the primary, and node2 has its row"

kill_node 1
await_primary 2
sql 2 "INSERT INTO words VALUES (2, 'after')"
await_rows 2 "before after"
echo "node1 was killed; node2 is the primary, has the row and takes writes"

# Patroni falls back to polling if its watch fails, which the failover alone would not show.
if grep -E 'watchprefix failed|Watch request canceled|KVCache.run' "$WORK"/node?.log; then fail "Patroni's watch failed"; fi

# Patroni refuses a member whose term is lower than one that it has seen under the same cluster id.
at 1 snapshot save "$WORK/saved.db" >/dev/null 2>&1
for n in 1 2 3; do make_leader $n 1 2 3; done
restore_cluster "$BIN" snapshot restore "$WORK/saved.db"
at 1 del /service/demo/members/node2 >/dev/null
is_registered() { [ -n "$(at 1 get /service/demo/members/node2 --print-value-only)" ]; }
wait_for "$PATIENCE" "node2 to register again" is_registered
await_primary 2
if grep 'Old known term' "$WORK/node2.log"; then fail "Patroni has refused a restored member"; fi
echo "the members were restored; node2 is the primary, without a restart"
