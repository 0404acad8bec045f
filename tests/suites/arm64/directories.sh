#!/usr/bin/env bash
# Part of the suite `arm64`: each architecture opens what the other left at a kill, and finds the same
# keys, hash and leases. The directory has a checkpoint, a WAL, and values that are stored as patches.
#   directories.sh SERVER_FOR_ARM64
set -euo pipefail
source tests/suites/lib.sh
peers etcd
source tests/lib/members.sh
build_client
build_tools ringbolt-bench

declare -A SERVER_OF=([x86_64]=$BIN [arm64]=$1)

has_checkpoint() { [ -n "$(find "$WORK/m1/data" -name '*.checkpoint')" ]; }

write_some() {
    local lease
    "$TOOLS/ringbolt-bench" put --endpoints="$(client_url 1)" --total=200 --key-space-size=20 \
        --val-size=4000 --values=similar --keep-keys
    lease=$(at 1 lease grant 3600 | cut -d ' ' -f 2)
    at 1 put --lease="$lease" "leased/$lease" $'\x80\xff'
    at 1 compact $(($(revision_of 1) - 100))
} >/dev/null

state() {
    contents 1 | sha256sum
    answer 1 endpoint hashkv -w fields | grep '^"Hash"'
    answer 1 lease list | sort
}

hand_over() { # hand_over ARCHITECTURE
    write_some
    state >"$WORK/before"
    kill_members 1
    BIN=${SERVER_OF[$1]} restart 1
    state >"$WORK/after"
    diff "$WORK/before" "$WORK/after" || fail "$1 finds other data"
}

there_and_back() { # there_and_back FROM TO
    rm -rf "$WORK/m1"
    BIN=${SERVER_OF[$1]} start_cluster 1
    write_some
    "$WORK/client" import -endpoint "$(client_url 1)" -rounds 800 -size 100000
    at 1 del --range import/00000020 import0 >/dev/null
    wait_for "$PATIENCE" "a checkpoint" has_checkpoint
    hand_over "$2"
    hand_over "$1"
    stop_members 1
    echo "a directory of $1 opens on $2, and again on $1"
}

there_and_back x86_64 arm64
there_and_back arm64 x86_64
