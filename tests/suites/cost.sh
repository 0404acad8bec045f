#!/usr/bin/env bash
# Instructions of the server for each call, without the kernel's: the same in every run, however busy
# the machine is. For changes that no timing shows. Needs valgrind.
#   cost.sh                 a table of the usual calls
#   cost.sh put 8 125       one line: what, connections, calls at once on each
#   cost.sh event 10 100    the same for one event to one watcher: connections, streams on each
#   cost.sh --functions put 8 125   by function, for callgrind_annotate
set -euo pipefail
source tests/suites/lib.sh

need valgrind
BINARY=target/counted/cost
# What the server's tasks do. The simulated disk and the clients are left out.
# No pattern may match a function that another match calls, because that turns the counting off.
TASKS=('*connection::Connection::serve_as*' '*connection::writer::write::*' '*Replica>::run::*' '*wal::group_commit::run_completions*'
    '*respond_to_writes::*' '*services::watch::watch::*')

count() { # count OUTPUT ROUNDS WHAT CONNECTIONS STREAMS: instructions of so many rounds
    local output=$1 rounds=$2 options=()
    shift 2
    for task in "${TASKS[@]}"; do options+=("--toggle-collect=$task"); done
    valgrind --tool=callgrind --callgrind-out-file="$output" "${options[@]}" "$BINARY" "$@" "$rounds" 2>&1 |
        sed -n 's/.*Collected : *//p'
}

line() { # line WHAT CONNECTIONS STREAMS
    local calls=$(($2 * $3)) rounds short long
    rounds=$((4000 / calls + 2))
    short=$(count "$WORK/short" $rounds "$@")
    long=$(count "$WORK/long" $((3 * rounds)) "$@")
    printf '%-5s %4d x %-4d %7d instructions a call\n' "$1" "$2" "$3" $(((long - short) / (2 * rounds * calls)))
}

cargo build -q --locked --profile counted -p ringbolt-fuzz --bin cost
case ${1:-} in
    --functions)
        shift
        count target/cost.callgrind $((8000 / ($2 * $3) + 2)) "$@"
        echo "callgrind_annotate --inclusive=yes target/cost.callgrind" ;;
    '')
        line put 1 1
        line put 8 125
        line put 100 1
        line get 1 1
        line get 100 1
        line event 10 100 ;;
    *) line "$@" ;;
esac
