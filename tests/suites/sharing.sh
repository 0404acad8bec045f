#!/usr/bin/env bash
# A real control plane's objects, and its new pods alone, are stored in at most 15 % of their size.
# A restore or a conversion takes at most a quarter more. `ringbolt-tuning plan` and the objects of
# `ringbolt-bench kube` agree with the pods. Twelve deployments of 1 to 80 pods are rolled twice.
# The pods have a keyspace of their own, so that the metrics show them apart.
set -euo pipefail
source tests/suites/lib.sh
need openssl curl jq
peers kubernetes kwok etcd
source tests/suites/kube.sh
build_tools ringbolt-bench ringbolt-tuning

REPLICAS=(1 2 3 5 8 10 15 20 30 40 60 80)
STORED_SHARE_MAX=0.15
# By how much the benchmark's share may differ from the real one, in either direction.
FACTOR_MAX=1.5
COPY_FACTOR_MAX=1.25
PLAN_ERROR_MAX=0.25

container() { # container NAME PORT
    cat <<C
      - name: $1
        image: example.test/$1:1
        args: [--port=$2, --log-format=json, --config=/etc/$1/config.yaml]
        ports: [{name: $1, containerPort: $2}]
        env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
$(for n in $(seq 12); do echo "        - {name: SETTING_$n, value: $1-$RANDOM-$RANDOM}"; done)
        resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 500m, memory: 256Mi}}
        livenessProbe: {httpGet: {path: /livez, port: $2}}
        readinessProbe: {httpGet: {path: /readyz, port: $2}}
        securityContext: {runAsNonRoot: true, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: config, mountPath: /etc/$1}, {name: scratch, mountPath: /tmp}]
C
}

deployment() { # deployment NAME REPLICAS
    cat <<D
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: $1}
spec:
  replicas: $2
  selector: {matchLabels: {app: $1}}
  template:
    metadata:
      labels: {app: $1, team: team-$RANDOM, tier: backend}
      annotations: {prometheus.io/scrape: "true", checksum/config: "$(openssl rand -hex 32)"}
    spec:
      volumes: [{name: config, configMap: {name: $1}}, {name: scratch, emptyDir: {}}]
      containers:
$(container "$1" 8080)
$(container proxy 9090)
D
}

await_rollouts() {
    local count
    for count in "${REPLICAS[@]}"; do kube rollout status "deployment/web-$count" --timeout=240s >/dev/null; done
}

total() { # total METRIC SOCKET...
    local socket
    for socket in "${@:2}"; do curl -fsS --unix-socket "$socket" http://localhost/metrics; done |
        awk -v name="ringbolt_store_$1" '$1 == name { sum += $2 } END { printf "%.0f", sum }'
}

has_settled() { # has_settled SOCKET...: the background pass saves no more
    local before
    before=$(total stored_bytes "$@")
    sleep 3
    [ "$(total stored_bytes "$@")" -ge "$before" ]
}

share() { # share WHAT SOCKET...: sets SHARE
    local logical stored
    wait_for 60 "the stored size to settle" has_settled "${@:2}"
    logical=$(total logical_bytes "${@:2}") stored=$(total stored_bytes "${@:2}")
    [ "$logical" -gt 1000000 ] || fail "$1: only $logical bytes were written"
    SHARE=$(awk "BEGIN { printf \"%.3f\", $stored / $logical }")
    echo "$1: $stored of $logical bytes are stored: $SHARE"
}

holds() { awk "BEGIN { exit !($1) }"; }

compact() { # compact SOCKET
    local ctl=("$ETCDCTL" --endpoints="unix://$1")
    # Tombstones go only with a later revision.
    "${ctl[@]}" compact --physical "$("${ctl[@]}" put last '' -w json | jq .header.revision)" >/dev/null
}

declare -A SOURCE_BYTES
save() { # save NAME SOCKET
    "$ETCDCTL" --endpoints="unix://$2" snapshot save "$WORK/$1.db" >/dev/null 2>&1 || fail "saving $1"
    SOURCE_BYTES[$1]=$(total stored_bytes "$2")
}

check_copy() { # check_copy NAME HOW PROGRAM: a server converts what etcdutl has restored
    local name=$1-$2 peer=http://127.0.0.1:$((CLIENT_PORT + 1)) stored
    mkdir "$WORK/$name"
    "$3" snapshot restore "$WORK/$1.db" --data-dir="$WORK/$name/data" --name="$name" --initial-cluster="$name=$peer" \
        --initial-advertise-peer-urls="$peer" --bump-revision=0 >"$WORK/output" 2>&1 || fail "$name: $(tail "$WORK/output")"
    start_server "$name"
    stored=$(total stored_bytes "$SOCKET")
    stop_server
    echo "$1, $2: $stored bytes are stored, and ${SOURCE_BYTES[$1]} in the source"
    holds "$stored > ${SOURCE_BYTES[$1]} / 2 && $stored <= $COPY_FACTOR_MAX * ${SOURCE_BYTES[$1]}" ||
        fail "$name is unlike its source"
}

check_plan() { # check_plan CHURN: compares with SHARE
    local planned
    planned=$("$TOOLS/ringbolt-tuning" plan --nodes=1 --pods=274 --pod-churn="$1" --json |
        jq '.expected.resources[] | select(.resource == "pods") | .stored_bytes / (.live_bytes + .history_bytes)')
    echo "planned: $planned"
    holds "($planned / $SHARE - 1) ^ 2 <= $PLAN_ERROR_MAX ^ 2" || fail "the plan has $planned for $SHARE"
}

start_server sharing --keyspace "pods,listen-client-urls=unix://$WORK/pods.sock" \
    --keyspace "bench,listen-client-urls=unix://$WORK/bench.sock"
write_kubeconfig
start_apiserver "unix://$SOCKET" --etcd-servers-overrides="/pods#unix://$WORK/pods.sock" --etcd-compaction-interval=0
start_controllers
make_nodes 20
for count in "${REPLICAS[@]}"; do deployment "web-$count" "$count"; done | kube apply -f - >/dev/null
await_rollouts
share "new pods" "$WORK/pods.sock"
holds "$SHARE <= $STORED_SHARE_MAX" || fail "more than $STORED_SHARE_MAX of new pods is stored"
save new-pods "$WORK/pods.sock"
for tag in 2 3; do
    kube set image deployment --all "proxy=example.test/proxy:$tag" >/dev/null
    await_rollouts
done
stop_components

share "the control plane" "$SOCKET" "$WORK/pods.sock"
whole=$SHARE
share "its pods" "$WORK/pods.sock"
# The plan's history is that of two intervals, in which this replaces each pod twice.
check_plan 0.913
save others "$SOCKET"
compact "$SOCKET"
compact "$WORK/pods.sock"
share "its pods without history" "$WORK/pods.sock"
real=$SHARE
check_plan 0
save compacted-pods "$WORK/pods.sock"
save compacted-others "$SOCKET"

# As above, 274 pods are replaced twice.
"$TOOLS/ringbolt-bench" kube --endpoints="unix://$WORK/bench.sock" --nodes 1 --pods 274 --events 0 --pod-churn 55 \
    --duration 10s --compaction-interval 0 --keep-keys >"$WORK/bench.txt" 2>&1 || fail "kube: $(tail "$WORK/bench.txt")"
"$ETCDCTL" --endpoints="unix://$WORK/bench.sock" get '' --prefix --keys-only >"$WORK/keys"
events=$(grep -m 1 -o '.*/events/' "$WORK/keys")
"$ETCDCTL" --endpoints="unix://$WORK/bench.sock" del "$events" --prefix >/dev/null
compact "$WORK/bench.sock"
share "the pods of ringbolt-bench kube without history" "$WORK/bench.sock"
holds "$whole <= $STORED_SHARE_MAX" || fail "more than $STORED_SHARE_MAX is stored"
holds "$SHARE * $FACTOR_MAX >= $real && $SHARE <= $real * $FACTOR_MAX" || fail "the benchmark's pods are unlike real ones"
stop_server

for name in "${!SOURCE_BYTES[@]}"; do
    check_copy "$name" restored "$BIN"
    check_copy "$name" converted "$PROGRAMS/etcdutl"
done
