#!/usr/bin/env bash
# Three members are restored with default flags under an apiserver that stays up, first from a
# snapshot and then twice from backups. Each time, its watch cache must show the restored objects.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24600}
source tests/suites/lib.sh
need curl openssl jq
peers etcd
source tests/lib/members.sh
source tests/suites/kube.sh
source tests/lib/objects.sh
use_released_kubernetes

# A list with resourceVersion=0 comes from the watch cache, however old that is.
cache_shows() {
    local list
    list=$("${CURL[@]}" "https://127.0.0.1:$API/api/v1/namespaces/ha/configmaps?resourceVersion=0") &&
        [ "$(jq -r '.items[].metadata.name' <<<"$list" | xargs)" = "$1" ]
}

await_cache() { wait_for "$PATIENCE" "the cache to show only '$1'" cache_shows "$1"; }

lose_work_and_restore() { # lose_work_and_restore COMMAND...
    wait_for "$PATIENCE" "a new object" kube -n ha create configmap lost
    kube -n ha delete configmap saved >/dev/null
    await_cache lost
    restore_cluster "$@"
    await_cache saved
    echo "after $2 $3, the cache shows the restored objects at revision $(revision_of 1)"
}

API=$((CLIENT_PORT + 10))
start_cluster 1 2 3
write_kubeconfig
start_apiserver "$(endpoints 1 2 3)"
kube create namespace ha >/dev/null
kube -n ha create configmap saved >/dev/null
await_cache saved
put 1 barrier yes
at 1 snapshot save "$WORK/saved.db" >/dev/null 2>&1
"$ADMIN" backup run --once --endpoints="$(endpoints 1)" --to="$WORK/backups" 2>/dev/null

lose_work_and_restore "$BIN" snapshot restore "$WORK/saved.db"
lose_work_and_restore "$ADMIN" backup restore --from="$WORK/backups"
lose_work_and_restore "$ADMIN" backup restore --from="$WORK/backups"
