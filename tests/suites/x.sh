#!/usr/bin/env bash
# The body of ./x: set-up, build, run, and the list of suites with their times.
set -euo pipefail

source tests/suites/needs.sh
source tests/lib/table.sh
source tests/lib/tier.sh
source tests/lib/lanes.sh
source tests/lib/resume.sh

mapfile -t BASIC_SUITES < <(suites_with TIER_OF basic)
mapfile -t CI_SUITES < <(suites_with TIER_OF ci)
RESULTS=${RESULTS_DIR:-target/results}
BIN=target/server/ringbolt

say() { printf '\n== %s\n' "$*"; }

die() { echo "$*" >&2; exit 1; }

setup() { # setup [check]: what a build needs; `check` installs nothing
    local missing version least
    missing=$(packages_of cc git)
    if [ -n "$missing" ]; then
        [ $# = 0 ] && can_install || die "missing: $missing. Install with: sudo apt-get install $missing"
        # shellcheck disable=SC2086
        install_packages $missing
    fi
    least=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    version=$(cargo --version 2>/dev/null | cut -d' ' -f2) || true
    [ -n "$version" ] || die "cargo is missing: install Rust $least or newer with rustup, then run this again"
    not_older "$least" "$version" ||
        die "Rust is $version; $least or newer is needed: rustup update stable, and select it if rustup show names another"
}

need_go() { has_toolchain go || die "$MISSING"; } # the peers are built with it

needs_of() { sed "s/full:$(by_tier '[^ ]*' '')//g" <<<"${NEEDS_OF[$1]}"; } # needs_of SUITE: in this tier

setup_tests() { # setup_tests [SUITE...]: what suites need beyond that; one whose needs are not met says so
    local missing name
    missing=$(packages_of curl openssl g++ perl mkfs.ext4 mkfs.xfs setpriv mount etcdctl shellcheck man xz \
        jq sqlite3 zstd zip)
    for name in "$@"; do
        # shellcheck disable=SC2046
        missing="$missing $(packages_of $(needs_of "$name"))"
    done
    missing=$(echo "$missing" | xargs)
    if [ -n "$missing" ] && can_install; then
        # shellcheck disable=SC2086
        install_packages $missing || echo "apt-get could not install all of: $missing"
    elif [ -n "$missing" ]; then
        echo "some suites will be skipped; they need: sudo apt-get install $missing"
    fi
    for name in go python3 node; do
        has_toolchain $name || echo "some suites will be skipped; $MISSING"
    done
    if command -v rustup >/dev/null && ! { cargo fmt --version && cargo clippy --version; } >/dev/null 2>&1; then
        rustup component add rustfmt clippy || true
    fi
}

publish() { # publish PROGRAM FOLDER: makes it available as target/server/PROGRAM
    local from=$2/$1 to=target/server/$1
    mkdir -p target/server
    [ "$from" -ef "$to" ] || ln -f "$from" "$to" 2>/dev/null || install "$from" "$to"
}

publish_all() { # publish_all FOLDER PROGRAM...
    local program
    for program in "${@:2}"; do publish "$program" "$1"; done
    [ ! -e $BIN ] || ln -sf ringbolt target/server/etcd
}

build() { # build quick|release PROGRAM...: leaves them in target/server
    local profile=$1 folder
    shift
    say "building"
    case $profile in
        quick) folder=target/debug; quick_cargo build "${@/#/--bin=}" ;;
        release) folder=target/release; cargo build --locked --release --workspace "${@/#/--bin=}" ;;
        *) die "X_PROFILE is $profile; set it to quick or release" ;;
    esac
    publish_all $folder "$@"
}

tell_of_quick_build() { # tell_of_quick_build COMMAND
    [ "${X_PROFILE:-quick}" = release ] || echo "This is a quick build. To measure speed: X_PROFILE=release $1"
}

run_tool() { # run_tool PROGRAM [ARGUMENT...]: in the caller's directory, with only its output on stdout
    local program=$PWD/target/server/$1 server=()
    # These commands start the server that is beside the program.
    [[ "$1 ${2:-}" != @("ringbolt-bench compare"|"ringbolt-measures "*) ]] || server=(ringbolt)
    { setup; build "${X_PROFILE:-quick}" "$1" "${server[@]}"; } >&2
    [ "$1" != ringbolt-bench ] || tell_of_quick_build "./x bench" >&2
    cd "${X_CALLER:-.}"
    exec "$program" "${@:2}"
}

check_names() { # check_names SUITE...: before a long build
    for name in "$@"; do
        [[ " ${SUITES[*]} " == *" $name "* ]] || { echo "no suite $name; there are: ${SUITES[*]}" >&2; exit 2; }
    done
}

build_all() { # build_all PEER...: the server, and these peers beside it
    local start=$SECONDS
    if [ $# -gt 0 ]; then
        bash tests/suites/peers.sh "$@" >"$RESULTS/peers.log" 2>&1 &
    fi
    # Link-time optimization uses one core per program, so programs are built together.
    if [ "$GROUP" = basic ]; then
        say "building"
        # The unit tests compile later, while these tests wait for their servers.
        test_cargo test --no-run --test='*'
        publish_all target/debug ringbolt
    elif is_quick; then
        say "building"
        test_cargo build --bins --bench='*'
        publish_all target/debug ringbolt ringbolt-admin
        export TOOLS_ARE_BUILT=1
    elif [ "$*" = all ]; then
        cargo build --locked --release --workspace --bins
        build release ringbolt ringbolt-admin
        export TOOLS_ARE_BUILT=1
    else
        build release ringbolt ringbolt-admin
    fi
    # A suite whose peer is missing builds it again, and tells why it cannot.
    wait || true
    echo "built in $((SECONDS - start))s"
}

execute_suite() { # execute_suite NAME: leaves its output, and its exit code and times, in files
    local status=0 took user system TIMEFORMAT='%0R %0U %0S'
    ! restore_result "$1" || return 0
    # The shell ignores SIGINT in a background job, and so would the suite's servers.
    { time nice -n "${NICENESS:-0}" env --default-signal=INT bash "tests/suites/$1.sh" >"$RESULTS/$1.log" 2>&1; } \
        2>"$STATUSES/$1.time" || status=$?
    read -r took user system < <(tail -n 1 "$STATUSES/$1.time")
    echo "$status $took $((user + system))" >"$STATUSES/$1.status"
    keep_result "$1" $status
    [ -z "$GROUP" ] || printf '%s%s ' "$1" "$([[ $status == @(0|77) ]] || echo :FAILED)"
}

list_panics() { # list_panics LOG: the first messages, which backtraces and later tests push out of its tail
    awk '/^thread .* panicked at / && ++count <= 10 { left = 8 }
        /^(stack backtrace:|note: run with|$)/ { left = 0 }
        left-- > 0 { print substr($0, 1, 400) }' "$1"
}

run_suite() { # run_suite NAME: its output in a file, one line here
    local name=$1 status took cpu
    printf '%-14s ' "$name"
    [ -n "$GROUP" ] || execute_suite "$name"
    if ! read -r status took cpu 2>/dev/null <"$STATUSES/$name.status"; then
        echo "FAILED  its lane ended early"
        FAILED=$((FAILED + 1))
        return
    fi
    case $status in
        0) echo "passed  ${took}s, CPU ${cpu}s"; list_failed_attempts "$name"; PASSED=$((PASSED + 1)) ;;
        77) echo "skipped ${took}s: $(tail -n 1 "$RESULTS/$name.log")"; SKIPPED=$((SKIPPED + 1)) ;;
        *) echo "FAILED  ${took}s, CPU ${cpu}s (exit $status): $RESULTS/$name.log"
           { tail -n 40 "$RESULTS/$name.log"; list_panics "$RESULTS/$name.log"; } | sed 's/^/    /'
           FAILED=$((FAILED + 1)) ;;
    esac
    sed -n 's/^\(test [^ ]* \.\.\. [a-z]*\)\?not checked: /    not checked: /p' "$RESULTS/$name.log"
}

list_unchecked() {
    echo "not checked: etcd and its clients beside Ringbolt, the three tools, the packages, longer simulations,"
    echo "    and the tests of tests/suites/slow/tests.txt"
    echo "    ./x test ci    runs those ${#CI_SUITES[@]} suites. It needs Go, Python and Node.js, and as root it installs the rest"
    echo "    ./x test all   runs all ${#SUITES[@]} at full length, also with Kubernetes and power cuts"
}

run_suites() {
    local PASSED=0 FAILED=0 SKIPPED=0
    STATUSES=$(mktemp -d) # of this run alone
    trap 'rm -rf "$STATUSES"' EXIT
    say "suites"
    [ -z "$GROUP" ] || execute_lanes "$@"
    for name in "$@"; do
        run_suite "$name"
    done
    echo
    [ "$GROUP" != basic ] || list_unchecked
    report_commit
    echo "took ${SECONDS}s"
    echo "$PASSED passed, $FAILED failed, $SKIPPED skipped"
    [ "$SKIPPED" = 0 ] || [ "${SKIPS:-}" != fail ] || die "with SKIPS=fail, a skipped suite fails the run"
    [ "$FAILED" = 0 ]
}

run_tests() { # run_tests [ci | all | SUITE...]
    local chosen=("$@") peers=() GROUP=''
    case "$*" in
        '') export TIER=quick; chosen=("${BASIC_SUITES[@]}"); GROUP=basic ;;
        ci) export TIER=quick; chosen=("${CI_SUITES[@]}"); peers=(etcd h2spec); GROUP=ci
            export GOGC=400 ;; # thousands of etcdctl calls then end before their first collection
        all) export TIER=full; chosen=("${SUITES[@]}"); peers=(all); GROUP=all ;;
        *) export TIER=${TIER:-full} ;;
    esac
    check_names "${chosen[@]}"
    if [ "$GROUP" = basic ]; then
        setup check
    else
        say "setting up"
        setup
        [ "$*" != all ] || find_kept_results
        setup_tests "${chosen[@]}"
    fi
    mkdir -p "$RESULTS"
    [ "$*" = audit ] || build_all "${peers[@]}" # the audit runs none of our programs
    check_built_commit
    run_suites "${chosen[@]}"
}

compare() { # compare [FLAG...] [WORKLOAD...]: the three servers, with ringbolt-bench
    local defaults=() pair
    setup
    need_go
    say "building etcd and kine"
    bash tests/suites/peers.sh etcd kine || die "etcd and kine could not be built"
    build release ringbolt ringbolt-bench
    mkdir -p "$RESULTS"
    for pair in "etcd=$PEERS_DIR/bin/etcd" "kine=$PEERS_DIR/bin/kine" "directory=$RESULTS" \
        "html=$RESULTS/compare.html" "json=$RESULTS/compare.json"; do
        [[ " $* " == *" --${pair%%=*}"[\ =]* ]] || defaults+=("--$pair")
    done
    [ $# != 0 ] || set -- kube --nodes 500 # the README's traffic, for longer than the tool's default
    say "comparing"
    exec target/release/ringbolt-bench compare "${defaults[@]}" "$@"
}

case ${1:-} in
    run) [ "${2:-}" != dev ] || run_tool ringbolt "${@:2}" # its command needs stdout and the caller's directory
        shift; setup; build "${X_PROFILE:-quick}" ringbolt
        tell_of_quick_build "./x run"; echo
        case ${1:-} in
            --members) exec bash server/local-cluster.sh "$BIN" "${@:2}" ;;
            --members=*) exec bash server/local-cluster.sh "$BIN" "${1#*=}" "${@:2}" ;;
            --member | --member=*) die "there is no flag --member; for a cluster, run: ./x run --members 3" ;;
            *) RINGBOLT_INTERACTIVE=true exec "$BIN" "$@" ;; # on a terminal, the log is for people
        esac ;;
    admin | bench | tuning) run_tool "ringbolt-$1" "${@:2}" ;;
    measures) X_PROFILE=release run_tool ringbolt-measures "${@:2}" ;;
    test) shift; run_tests "$@" ;;
    compare) shift; compare "$@" ;;
    package) setup; bash server/packaging/build.sh ;;
    suites) printf '%s\n' "${SUITES[@]}" ;;
    setup) setup
        if [ "${2:-}" = all ]; then setup_tests "${SUITES[@]}"; else setup_tests "${BASIC_SUITES[@]}"; fi ;;
    peers) shift; setup; need_go; bash tests/suites/peers.sh "${@:-all}" ;;
    *) sed -En '2,$s/^#( |$)//p' x; exit 2 ;;
esac
