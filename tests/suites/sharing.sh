#!/usr/bin/env bash
# A real control plane's objects are stored in at most 15 % of their size, and the objects of
# `ringbolt-bench kube` shrink about as much. Twelve deployments of 1 to 80 pods are rolled twice.
# The pods have a keyspace of their own, so that the metrics show them apart.
set -euo pipefail
source tests/suites/lib.sh
need openssl curl
peers kubernetes kwok etcd
source tests/suites/kube.sh
build_tools ringbolt-bench

REPLICAS=(1 2 3 5 8 10 15 20 30 40 60 80)
STORED_SHARE_MAX=0.15
# By how much the benchmark's share may differ from the real one, in either direction.
FACTOR_MAX=1.5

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

share() { # share WHAT SOCKET...: sets SHARE
    local logical stored
    logical=$(total logical_bytes "${@:2}") stored=$(total stored_bytes "${@:2}")
    [ "$logical" -gt 10000000 ] || fail "$1: only $logical bytes were written"
    SHARE=$(awk "BEGIN { printf \"%.3f\", $stored / $logical }")
    echo "$1: $stored of $logical bytes are stored: $SHARE"
}

holds() { awk "BEGIN { exit !($1) }"; }

start_server sharing --keyspace "pods,listen-client-urls=unix://$WORK/pods.sock" \
    --keyspace "bench,listen-client-urls=unix://$WORK/bench.sock"
write_kubeconfig
start_apiserver "unix://$SOCKET" --etcd-servers-overrides="/pods#unix://$WORK/pods.sock" --etcd-compaction-interval=0
start_controllers
make_nodes 20
for count in "${REPLICAS[@]}"; do deployment "web-$count" "$count"; done | kube apply -f - >/dev/null
await_rollouts
for tag in 2 3; do
    kube set image deployment --all "proxy=example.test/proxy:$tag" >/dev/null
    await_rollouts
done
stop_components

share "the control plane" "$SOCKET" "$WORK/pods.sock"
whole=$SHARE
share "its pods" "$WORK/pods.sock"
real=$SHARE

# As above, 274 pods are replaced twice.
"$TOOLS/ringbolt-bench" kube --endpoints="unix://$WORK/bench.sock" --nodes 1 --pods 274 --events 0 --pod-churn 55 \
    --duration 10s --compaction-interval 0 --keep-keys >"$WORK/bench.txt" 2>&1 || fail "kube: $(tail "$WORK/bench.txt")"
share "ringbolt-bench kube" "$WORK/bench.sock"
holds "$whole <= $STORED_SHARE_MAX" || fail "more than $STORED_SHARE_MAX is stored"
holds "$SHARE * $FACTOR_MAX >= $real && $SHARE <= $real * $FACTOR_MAX" || fail "the benchmark's pods are unlike real ones"
stop_server
