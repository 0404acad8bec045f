#!/usr/bin/env bash
# What the container steps share.

IMAGE=$(sed -n 's/^ *image: //p' static-pod.yaml)
export CONTAINERD_NAMESPACE=k8s.io
export ETCDCTL_DIAL_TIMEOUT=120s ETCDCTL_KEEPALIVE_TIME=600s

expect() { # expect OUTPUT COMMAND...
    local output
    output=$("${@:2}")
    [ "$output" = "$1" ] || fail "'${*:2}' prints '$output', not '$1'"
}

ctl() { etcdctl --command-timeout=120s "$@"; }

answer() { # answer ARGUMENT...: the output of a call that changes nothing, repeated if it times out
    until ctl "$@"; do sleep 3; done
}

value_of() { answer get --print-value-only "$1"; }

revision() { answer get none -w json | jq .header.revision; }

# verified_revision URL [ctr's flags]: the newest revision that the image's tool restores from that backup
verified_revision() {
    ctr run --rm "${@:2}" "$IMAGE" verify ringbolt-admin backup verify --from="$1" | awk 'NR == 2 { print $5 }'
}
