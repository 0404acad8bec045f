#!/usr/bin/env bash
# Hostile clients from outside, each against the limit that holds it off, while a quiet client puts:
# floods, bombs, slow and silent readers, garbage, smuggling, TLS handshakes, and 19 000 connections.
#   hostile.sh [ATTACK…]   only the named attacks
set -euo pipefail
source tests/suites/lib.sh
build_tools harness
alone=(rapid-reset made-you-reset continuation settings settings-windows ping window-update empty-data padding
    header-list hpack-bomb open-streams garbage smuggling slow-loris slow-reader nested-txn huge-keys gzip-bomb
    handshake-storm handshake-stall handshake-size)
crowds=(fill slow-listers silent-listers silent-txns)
# What they make a server grow by shows only in one that has not grown before.
fresh=(small-change large-events large-gets silent-watchers idle-streams idle-connections idle-watchers)

budget=--memory-budget=536870912 # the default with 8 GiB

attack() { # attack TITLE FLAGS ATTACK...
    echo "-- $1"
    "$TOOLS/harness" hostile --server "$BIN" --directory "$WORK/$1" --flags "$2" "${@:3}"
}

if [ $# -gt 0 ]; then
    attack chosen "$budget" "$@"
    exit
fi
if is_quick; then
    attack untimed --io-engine=auto --untimed rapid-reset continuation ping hpack-bomb garbage smuggling nested-txn
    exit
fi
find_engines
attack "${ENGINES[0]}" "$budget --io-engine=${ENGINES[0]}" "${alone[@]}" "${crowds[@]}"
[ "${ENGINES[0]}" = epoll ] || attack epoll --io-engine=epoll "${alone[@]}"
attack small-budget --memory-budget=134217728 many-watches
attack many-streams --memory-budget=134217728 many-streams
# Calls of connections on another shard meet the same limits.
four_shards="--shards=4 --home-connections=1"
attack stalled-uploads "--memory-budget=67108864 $four_shards" stalled-uploads
attack four-shards "$budget $four_shards" rapid-reset slow-reader "${crowds[@]}"
for name in "${fresh[@]}"; do
    attack "$name" "$budget --io-engine=${ENGINES[0]}" "$name"
    attack "$name-four-shards" "$budget $four_shards" "$name"
done
# Above, the values of these attacks are shared.
for name in large-events large-gets silent-watchers; do
    attack "$name-whole" "$budget --share-values=false" "$name"
    attack "$name-whole-four-shards" "$budget --share-values=false $four_shards" "$name"
done
