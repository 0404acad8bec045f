#!/usr/bin/env bash
# Kills the server before a chosen system call. Sourced after lib.sh.

can_trace() { # can_trace WHAT: otherwise reports it as not checked
    strace -o /dev/null true 2>/dev/null || { not_checked "$1, for which strace is needed"; return 1; }
}

kill_at() { # kill_at SYSCALL N: $WORK/killed is the server, killed at that call's Nth use by a thread
    printf '#!/bin/sh\nexec strace -D -f -o /dev/null -e "trace=/^%s" -e "inject=/^%s:signal=KILL:when=%s" "%s" "$@"\n' \
        "$1" "$1" "$2" "$BIN" >"$WORK/killed"
    chmod +x "$WORK/killed"
}
