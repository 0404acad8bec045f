#!/usr/bin/env bash
# What all steps share. They run in the guest, whose agent ends a step that takes too long.
# shellcheck source=tests/lib/manual.sh
source manual.sh

set -E
trap 'echo "${BASH_SOURCE[0]-}:$LINENO: $BASH_COMMAND" >&2' ERR

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

same() { [ "$2" = "$3" ] || fail "$1: expected '$2', got '$3'"; } # same WHAT EXPECTED ACTUAL

run_block() { # run_block PAGE HEADING [N]: EDIT is a sed script for what the reader would change
    local commands
    commands=$(manual_block "$@" | sed -E "${EDIT:-}")
    bash -exc "$commands"
}

# await COMMAND...: its output is then in /run/awaited. On a busy host, the attempts take at most half of the time.
await() {
    local began
    echo "waiting for: $*"
    until began=$SECONDS && "$@" >/run/awaited 2>&1; do sleep $((3 + SECONDS - began)); done
}

report() { echo "report: $*"; } # a line that the suite prints beside the step's time
