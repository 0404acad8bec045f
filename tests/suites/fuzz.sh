#!/usr/bin/env bash
# Fuzz targets: everything that reads foreign bytes, instrumented so that the fuzzer sees which code
# an input reaches. A panic, a hang or growth of memory is a failure.
#   fuzz.sh                          some seconds for each target
#   fuzz.sh --inputs 10000000 [TARGET...]  so many inputs each; the corpus stays in target/fuzzing
#   fuzz.sh --seconds 600 [TARGET...]      the same by time
#   fuzz.sh --replay TARGET FILE     one input again, as a failure prints it
# FUZZ_JOBS (2) fuzzers run at a time. Where they outnumber the targets, several share the corpus and
# the inputs of one.
set -euo pipefail
source tests/suites/lib.sh

TARGETS=(requests files bbolt http2 hpack grpc messages config http1 tokens gateway etcd_log patch
    etcd_link certificates client_hello)
KEPT=$PWD/target/fuzzing          # corpora and what failed
RSS_MB_MAX=256                    # twice what any target needs: what grows is a failure
INPUT_SECONDS_MAX=20              # the slowest seed needs a hundredth of it
SECONDS_EACH=${FUZZ_SECONDS:-13}
JOBS=${FUZZ_JOBS:-2}
HOST=$(rustc -vV | sed -n 's/^host: //p')

build() { # build TARGET...: instrumented, and the seeds
    local names=()
    for name in "$@"; do names+=(--bin "fuzz-$name"); done
    # `--target` tells what is fuzzed from build scripts and macros, which no fuzzer is linked to.
    RUSTC_WRAPPER=$PWD/tests/fuzz/instrument RUSTFLAGS="--cfg instrumented" \
        cargo build -q --locked --profile fuzz --target "$HOST" -p ringbolt-fuzz --features libfuzzer "${names[@]}"
    build_tools seeds
    "$TOOLS/seeds" "$KEPT" >/dev/null
}

binary() { echo "target/$HOST/fuzz/fuzz-$1"; }

fuzz() { # fuzz TARGET.PART OPTION...: its log in $WORK/TARGET.PART
    local target=${1%.*} log=$WORK/$1 status=0
    shift
    mkdir -p "$KEPT/found/$target" "$KEPT/failed"
    # The first directory takes what is found, the second is only read. Of inputs that reach as much
    # the quick ones are bred from more often: a corpus drifts towards the slowest otherwise.
    "$(binary "$target")" -print_final_stats=1 -rss_limit_mb=$RSS_MB_MAX -timeout=$INPUT_SECONDS_MAX \
        -detect_leaks=0 -entropic_scale_per_exec_time=1 -max_len="$(longest "$target")" \
        -dict="$KEPT/$target.words" -artifact_prefix="$KEPT/failed/$target-" "$@" \
        "$KEPT/found/$target" "$KEPT/$target" >"$log" 2>&1 || status=$?
    echo $status >"$log.status"
}

longest() { # longest TARGET: bytes of an input
    case $1 in
        http2) echo 32768 ;;
        requests | http1 | gateway | etcd_link | client_hello) echo 2048 ;;
        files) echo 512 ;;
        *) echo 4096 ;;
    esac
}

judge() { # judge TARGET.PART: one line, or what failed and how to see it again
    local target=${1%.*} log=$WORK/$1 failed
    if [ "$(cat "$log.status")" != 0 ]; then
        tail -n 60 "$log"
        failed=$(sed -n 's/.*Test unit written to //p' "$log" | tail -n 1)
        fail "$target: ${failed:-no input was kept}; again: bash tests/suites/fuzz.sh --replay $target ${failed:-FILE}"
    fi
    local inputs rate mb first last units
    inputs=$(sed -n 's/^stat::number_of_executed_units: *//p' "$log")
    rate=$(sed -n 's/^stat::average_exec_per_sec: *//p' "$log")
    mb=$(sed -n 's/^stat::peak_rss_mb: *//p' "$log")
    first=$(sed -n 's/^#[0-9]*\tINITED cov: \([0-9]*\).*/\1/p' "$log")
    last=$(sed -n 's/.* cov: \([0-9]*\).*/\1/p' "$log" | tail -n 1)
    units=$(grep -c $'\tNEW ' "$log" || true)
    printf '%-12s %9s inputs, %6s/s, coverage %s -> %s by %s new inputs, %s MB\n' \
        "$target" "$inputs" "$rate" "$first" "$last" "$units" "$mb"
    [ "${last:-0}" -gt 60 ] || fail "$target: coverage of ${last:-0}: is it instrumented?"
}

fuzz_all() { # fuzz_all OPTION TARGET...
    local option=$1 target part run runs=()
    shift
    local parts=$((JOBS > $# ? JOBS / $# : 1))
    [[ $option != -runs=* ]] || option=-runs=$(((${option#*=} + parts - 1) / parts))
    for target in "$@"; do
        for part in $(seq $parts); do runs+=("$target.$part"); done
    done
    for run in "${runs[@]}"; do
        while [ "$(jobs -rp | wc -l)" -ge "$JOBS" ]; do wait -n || true; done
        fuzz "$run" "$option" &
    done
    wait
    for run in "${runs[@]}"; do judge "$run"; done
}

need cc g++
option=-max_total_time=$SECONDS_EACH
case ${1:-} in
    --replay)
        build "$2"
        exec "$(binary "$2")" -rss_limit_mb=$RSS_MB_MAX -timeout=$INPUT_SECONDS_MAX "$3" ;;
    --inputs) option=-runs=$2; shift 2 ;;
    --seconds) option=-max_total_time=$2; shift 2 ;;
    -*) fail "no option $1" ;;
esac
if [ "$option" = "-max_total_time=$SECONDS_EACH" ]; then
    # A short run is mostly building: what is built sooner looks at more.
    export CARGO_PROFILE_FUZZ_OPT_LEVEL=1 CARGO_PROFILE_FUZZ_CODEGEN_UNITS=16 CARGO_PROFILE_FUZZ_DEBUG=false
fi
[ $# -gt 0 ] || set -- "${TARGETS[@]}"
build "$@"
fuzz_all "$option" "$@"
