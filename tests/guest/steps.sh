#!/usr/bin/env bash
# What all steps share. They run in the guest, whose agent ends a step that takes too long.
# shellcheck source=tests/lib/manual.sh
source manual.sh

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# await COMMAND...: its output is then in /run/awaited. On a busy host, the attempts take at most half of the time.
await() {
    local began
    echo "waiting for: $*"
    until began=$SECONDS && "$@" >/run/awaited 2>&1; do sleep $((3 + SECONDS - began)); done
}
