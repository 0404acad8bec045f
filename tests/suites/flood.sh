#!/usr/bin/env bash
# Under a real control plane, `top` shows a flood of ConfigMaps, and a limit refuses it while pods and
# leases go on. A deleted namespace is found with `backup log` and restored.
set -euo pipefail
source tests/suites/lib.sh
need openssl curl jq
peers kubernetes kwok etcd
source tests/suites/kube.sh

BACKUPS=file://$WORK/backups

flood() { # flood NAME: until a ConfigMap is refused
    local round
    for ((round = 0; ; round++)); do
        jq -n --arg name "$1-$round" '{apiVersion: "v1", kind: "List", items: [range(100) |
            {apiVersion: "v1", kind: "ConfigMap", metadata: {name: "\($name)-\(.)"}, data: {a: ("x" * 1000)}}]}' |
            kube create -n flood -f - >/dev/null || return
    done
}

is_first() {
    "$ADMIN" top --endpoints="unix://$SOCKET" --json | jq -e '.prefixes[0].prefix == "/registry/configmaps/"'
}

lease_time() { kube get -n kube-node-lease lease fake-1 -o 'jsonpath={.spec.renewTime}'; }

is_renewed() { local now; now=$(lease_time) && [ "$now" != "$1" ]; }

change_of_namespace() { # change_of_namespace OPERATION: the revision of the first
    "$ADMIN" backup log --from="$BACKUPS" --prefix=/registry/namespaces/shop --json |
        jq -es --arg operation "$1" 'map(select(.operation == $operation))[0].revision'
}

start_server flood --limit=/registry/configmaps/,keys=600,history-bytes=16MiB
"$ADMIN" backup run --endpoints="unix://$SOCKET" --to="$BACKUPS" --max-lag=1s 2>"$WORK/runner.log" &
runner=$!
write_kubeconfig
start_apiserver "unix://$SOCKET"
start_controllers
make_nodes 3
kube create namespace shop
kube create -n shop configmap prices --from-literal=tea=3
kube create namespace flood

start=$SECONDS
flood first 2>"$WORK/refusal" &
flooder=$!
wait_for 60 "the flood to be first in top" is_first
echo "the flood is first in top after $((SECONDS - start)) s"
wait $flooder || true
grep -m 1 'the limit /registry/configmaps/,keys=600 is reached' "$WORK/refusal" || fail "$(head "$WORK/refusal")"
renewed=$(lease_time)
kube create deployment web --image=example.test/web:1 --replicas=5
kube rollout status deployment/web --timeout=120s >/dev/null
wait_for 60 "a node's lease to be renewed" is_renewed "$renewed"
kube delete namespace flood --timeout=120s
kube create configmap admitted

kube delete namespace shop --timeout=120s
wait_for 60 "the deletion to be in the backup" change_of_namespace delete
stop_components
kill $runner
wait $runner
stop_server
"$ADMIN" backup log --from="$BACKUPS" --prefix=/registry/namespaces/shop
"$ADMIN" backup restore --from="$BACKUPS" --to-revision=$(($(change_of_namespace update) - 1)) \
    --data-dir="$WORK/restored/data"
start_server restored
start_apiserver "unix://$SOCKET"
[ "$(kube get namespace shop -o 'jsonpath={.status.phase}')" = Active ] || fail "the namespace is not back"
[ "$(kube get -n shop configmap prices -o 'jsonpath={.data.tea}')" = 3 ] || fail "its ConfigMap is not back"
kube get configmap admitted
stop_components
stop_server
