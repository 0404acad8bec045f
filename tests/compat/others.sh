#!/usr/bin/env bash
# Further members beside a fixture's server. Member N, 1 or 2, has its files in $WORK/otherN.
# Sourced after fixture.sh.

OTHER_PIDS=()
PEER_URLS=("http://127.0.0.1:"{$((CLIENT_PORT + 1)),$((CLIENT_PORT + 2)),$((CLIENT_PORT + 3))})

peer_url() { echo "${PEER_URLS[$1]}"; } # peer_url N: 0 is the fixture

start_other() { # start_other N [flags]: does not wait until it is ready
    local home=$WORK/other$1 second=()
    [[ $BIN = */etcd ]] || second=("--keyspace=second,listen-client-urls=unix://$home/second.sock")
    mkdir -p "$home"
    "$BIN" --name="other$1" --data-dir="$home/data" \
        --listen-client-urls="unix://$home/sock" --advertise-client-urls="unix://$home/sock" \
        --listen-peer-urls="$(peer_url "$1")" --initial-advertise-peer-urls="$(peer_url "$1")" \
        "${second[@]}" "${@:2}" >"$home/log" 2>&1 &
    OTHER_PIDS+=($!)
}

kill_others() {
    local pid
    for pid in "${OTHER_PIDS[@]}"; do
        kill -9 "$pid"
        wait "$pid" 2>/dev/null || true
    done
    OTHER_PIDS=()
}
