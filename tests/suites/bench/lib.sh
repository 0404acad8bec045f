#!/usr/bin/env bash
# Runs ringbolt-bench, and checks its output and its report. Sourced by bench.sh and tail.sh.
# shellcheck disable=SC2034 # for the caller

BENCH=${BIN_DIR:-$TOOLS}/ringbolt-bench
ENDPOINT=127.0.0.1:$CLIENT_PORT
REPORT=$WORK/report.json

ended() { # ended EXPECTED ACTUAL: checks an exit code
    [ "$2" = "$1" ] || fail "exit code $2 instead of $1: $(tail -n 20 "$WORK/out")"
}

bench() { # bench EXIT_CODE ARGUMENT...: leaves the output in $WORK/out and the JSON in $REPORT
    local expected=$1 status=0
    shift
    rm -f "$REPORT"
    timeout -k 5 300 "$BENCH" "$@" --json "$REPORT" >"$WORK/out" 2>&1 || status=$?
    ended "$expected" $status
}

says() { # says PATTERN: the output has it in one line, or in a sentence that is wrapped
    grep -q -- "$1" "$WORK/out" || tr -s '\n ' ' ' <"$WORK/out" | grep -- "$1" >/dev/null ||
        fail "the output lacks '$1': $(tail -n 20 "$WORK/out")"
}

is_summary() { # is_summary: the output has at most 100 columns, and ends with the report's verdict
    local verdict
    verdict=$(jq -r '.verdict | gsub("µ"; "u")' "$REPORT")
    [[ $(tr '\n' ' ' <"$WORK/out") == *" $verdict " ]] || fail "the verdict is not last: $(tail "$WORK/out")"
    [ "$(wc -L <"$WORK/out")" -le 100 ] || fail "the output is too wide: $(cat "$WORK/out")"
}

holds() { # holds JQ_CONDITION: of the last report
    jq -e "$1" "$REPORT" >/dev/null || fail "not true: $1: $(tail -n 30 "$WORK/out")"
}

ctl() { "$ETCDCTL" --endpoints="unix://$SOCKET" "$@"; }

revision() { ctl get none -w json | jq .header.revision; }

is_beyond() { [ "$(revision)" -gt "$1" ]; }

has_keys() { [ -n "$(must ctl get --prefix /ringbolt-bench/ --keys-only --limit 1)" ]; }

expect_cleanup() { # only the key that the suite has put beside the benchmark's prefix is left
    [ "$(ctl get --prefix '' --keys-only | xargs)" = /ringbolt-bench0 ] || fail "keys are left, or lost"
    [ "$(ctl lease list)" = "found 0 leases" ] || fail "leases are left"
}
