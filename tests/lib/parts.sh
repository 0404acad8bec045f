#!/usr/bin/env bash
# Runs the parts of a suite side by side, because they mostly wait. Sourced after lib.sh.

# The result goes into a file, because the shell forgets that of a child whose PID is used again.
run_part() { # run_part PART: as a background job
    bash "$0" "$1" >"$WORK/$1.out" 2>&1 &
    trap 'kill $!; wait' TERM
    if wait $!; then touch "$WORK/$1.passed"; fi
}

# side_by_side AT_ONCE PORTS PART...: runs the suite's script once for each part, with its own work
# directory and PORTS ports above $CLIENT_PORT. The output of failed parts comes last.
side_by_side() {
    local at_once=$1 ports=$2 parts=("${@:3}") failed=() part i
    # SIGTERM, so that each part ends its own servers.
    trap 'kill $(jobs -pr) 2>/dev/null; wait; exit 130' INT TERM
    for i in "${!parts[@]}"; do
        while [ "$(jobs -pr | wc -l)" -ge "$at_once" ]; do sleep 0.1; done
        CLIENT_PORT=$((CLIENT_PORT + ports * i)) run_part "${parts[i]}" &
    done
    wait
    for part in "${parts[@]}"; do
        if [ -e "$WORK/$part.passed" ]; then
            echo "== $part: passed"
            cat "$WORK/$part.out"
        else
            failed+=("$part")
        fi
    done
    for part in "${failed[@]}"; do
        echo "== $part: FAILED"
        cat "$WORK/$part.out"
    done
    [ ${#failed[@]} = 0 ] || fail "${failed[*]}"
}
