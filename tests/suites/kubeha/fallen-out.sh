#!/usr/bin/env bash
# The disk of a follower fills under two apiservers. The one that has three endpoints resumes its
# watches on the other members, without a new list. The one that has only this member fails /readyz,
# and recovers with it. Needs root.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24600}
source tests/suites/lib.sh
need curl openssl
peers etcd
source tests/lib/members.sh
source tests/suites/kube.sh
source tests/lib/objects.sh
source tests/suites/cluster/sick.sh
use_released_kubernetes

SINGLE=$((CLIENT_PORT + 11))
KINDS=(configmaps secrets serviceaccounts resourcequotas limitranges endpoints)

status_of() { curl -sk --noproxy '*' -m 20 -o /dev/null -w '%{http_code}' -H 'Authorization: Bearer checktoken' "$1"; }

is_ready() { [ "$(status_of "$1/readyz")" = 200 ]; }

is_unready() { [[ $(status_of "$1/readyz") == 50[03] ]]; }

lists_so_far() { kube get --raw /metrics | grep '^apiserver_watch_cache_initializations_total'; }

create() { "${CURL[@]}" -m 20 -o /dev/null -H 'Content-Type: application/json' -d '{"metadata":{"name":"late"}}' "$1"; }

# A list with resourceVersion=0 comes from the watch cache, however old that is.
is_cached() { "${CURL[@]}" "$1?resourceVersion=0" | grep -E '"name": ?"late"'; }

create_until_cached() { create "$1" || true; is_cached "$1"; }

mount_volume fill
FLAGS=(--watch-progress-notify-interval=5s)
start_cluster 1 2 3
make_leader 2 1 2 3
API=$SINGLE
write_kubeconfig
start_apiserver "$(endpoints 1)"
mv "$WORK/kube/apiserver.log" "$WORK/kube/single.log"
own_watchers=$(m1_shows_metric 'etcd_debugging_mvcc_watcher_total ' | cut -d' ' -f2)
API=$((CLIENT_PORT + 10))
write_kubeconfig
start_apiserver "$(endpoints 1 2 3)"
kube create namespace ha >/dev/null
watchers=$(($(m1_shows_metric 'etcd_debugging_mvcc_watcher_total ' | cut -d' ' -f2) - own_watchers))
((watchers > 0)) || fail "the apiserver with three endpoints watches nothing through m1"
lists_so_far >"$WORK/lists"

break_volume
for n in {1..100}; do
    head -c 500000 /dev/urandom | at 2 put "filler/$n" >/dev/null
done
expect_log 1 'has stopped applying'
wait_for "$PATIENCE" "m1 to end its watches" m1_shows_metric 'etcd_debugging_mvcc_watcher_total 0$'
is_unready "$(client_url 1)" || fail "m1 is ready"
[ "$(status_of "$(client_url 1)/livez")" = 200 ] || fail "m1 is not alive"
at 1 endpoint status | grep -F 'has stopped applying' >/dev/null || fail "the status of m1 does not tell"
at 1 snapshot save "$WORK/snapshot" >/dev/null 2>&1 || fail "m1 sends no snapshot"

for kind in "${KINDS[@]}"; do
    wait_for "$PATIENCE" "the cache of $kind" create_until_cached "https://127.0.0.1:$API/api/v1/namespaces/ha/$kind"
done
lists_so_far | diff "$WORK/lists" - || fail "the apiserver has listed again"
echo "$watchers watches have left m1, and none of $(wc -l <"$WORK/lists") caches has listed again"
wait_for "$PATIENCE" "the apiserver of m1 to fail /readyz" is_unready "https://127.0.0.1:$SINGLE"

mount -o remount,size=4g "$WORK/m1/data"
wait_for "$PATIENCE" "m1 to serve again" is_ready "$(client_url 1)"
wait_for "$PATIENCE" "the apiserver of m1 to be ready" is_ready "https://127.0.0.1:$SINGLE"
for kind in "${KINDS[@]}"; do
    wait_for "$PATIENCE" "its cache of $kind" is_cached "https://127.0.0.1:$SINGLE/api/v1/namespaces/ha/$kind"
done
echo "the apiserver that has only m1 failed /readyz, and has recovered"
