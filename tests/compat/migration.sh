#!/usr/bin/env bash
# The move of a store into member/ may be killed at any step, and the next start finishes it.
# Sourced by the suite `compat`, after fixture.sh and tests/lib/strace.sh.

migration_step() { # the last step that the data directory shows
    local data=$ROOT/data
    if [ -e "$data/member/ringbolt" ]; then echo marker-moved
    elif [ -e "$data/member/keyspaces" ]; then echo keyspaces-moved
    elif grep -qx 'ringbolt data 8' "$data/ringbolt"; then echo marker-raised
    elif [ -e "$data/member" ]; then echo member-made
    else echo untouched
    fi
}

expect_migrated() { # expect_migrated FIXTURE WHEN: a start serves what was recorded, from member/ alone
    start_fixture "$1/flags"
    dump "$WORK/opened"
    diff -ru "$1/expected" "$WORK/opened" || fail "$1 has other contents $2"
    kill_server
    [ "$(ls -A "$ROOT/data")" = member ] || fail "$2 there are: $(ls -A "$ROOT/data")"
    [ -f "$ROOT/data/member/snap" ] || fail "$2 nothing keeps etcd out"
}

kill_migrations() { # kill_migrations FIXTURE SYSCALL: at its first use, at its second, and so on
    local n status
    for ((n = 1; ; n++)); do
        unpack_fixture "$1"
        kill_at "$2" $n
        BIN=$WORK/killed launch_fixture "$1/flags"
        wait_for 60 "the kill or the start" started_or_ended "$ROOT/log" 2>/dev/null
        if ready_line "$ROOT/log"; then
            kill_server
            break
        fi
        status=0
        wait "$SERVER_PID" 2>/dev/null || status=$?
        [ $status = 137 ] || fail "a start exited with $status: $(tail -n 3 "$ROOT/log")"
        migration_step >>"$WORK/steps"
        expect_migrated "$1" "after a kill at $2 $n"
    done
    echo "$1: killed $((n - 1)) starts at $2"
}

check_migration() {
    local fixture step
    can_trace kills || return 0
    for fixture in "$FIXTURES"/{layout5-stopped,layout1-killed}; do
        : >"$WORK/steps"
        kill_migrations "$fixture" rename
        kill_migrations "$fixture" fsync
        for step in member-made marker-raised keyspaces-moved marker-moved; do
            grep -qx $step "$WORK/steps" || fail "$fixture: no kill came after the step $step"
        done
    done
}
