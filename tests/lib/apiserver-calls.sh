#!/usr/bin/env bash
# Times patches and gets of a pod through a real kube-apiserver, for `ringbolt-bench compare script`.
#   apiserver-calls.sh COUNT   makes COUNT calls of each kind, after a fifth as many as a warm-up
# The apiserver talks to the last member in $ENDPOINTS, which in a cluster is a follower.
set -euo pipefail
source tests/suites/lib.sh
source tests/suites/kube.sh

COUNT=$1
WARM_UP=$((COUNT / 5))
PODS=https://127.0.0.1:$API/api/v1/namespaces/default/pods
FAILURE_LOG=$WORK/kube/apiserver.log

request() { # request NAME URL [CURL_OPTION...]: one request in the format of curl's configuration
    printf '%s\n' next "url = $2" "${@:3}" insecure fail 'noproxy = *' 'output = /dev/null' \
        'header = "Authorization: Bearer checktoken"' "write-out = \"$1 %{time_total}\\n\""
}

send() { tail -n +2 | curl --silent --show-error --fail-early --config -; } # on one connection

# With its annotation, the pod is about as large as a real one.
create_pod() {
    jq -nc --arg filler "$(openssl rand -hex 4000)" \
        '{metadata: {name: "timed", annotations: {$filler}}, spec: {containers: [{name: "app", image: "app"}]}}' >"$WORK/pod"
    request create "$PODS" 'header = "Content-Type: application/json"' "data = @$WORK/pod" | send
}

calls() {
    local n
    for ((n = 0; n < WARM_UP + COUNT; n++)); do
        request patch "$PODS/timed" 'request = PATCH' 'header = "Content-Type: application/merge-patch+json"' \
            "data = {\"metadata\":{\"labels\":{\"count\":\"$n\"}}}"
        request get "$PODS/timed"
    done
}

write_kubeconfig
# A private network namespace has no address that the apiserver could publish.
start_apiserver "http://${ENDPOINTS##*,}" --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --etcd-compaction-interval=5m
wait_for 30 "the namespace default" create_pod
calls >"$WORK/calls"
send <"$WORK/calls" >"$WORK/times" || fail "a call has failed"
tail -n $((2 * COUNT)) "$WORK/times"
