#!/usr/bin/env bash
# What the black-box suites share: a work directory, peers, starting and stopping servers.
# A suite sources this from the root of the tree. Everything it starts ends with it.

source tests/suites/needs.sh
source tests/lib/tier.sh

BIN=${OURS:-$PWD/target/server/ringbolt}
export ADMIN=${ADMIN:-$PWD/target/server/ringbolt-admin}
# On a disk: some systems keep /tmp in memory.
export TMPDIR=${TMPDIR:-/var/tmp}
WORK=$(mktemp -d "$TMPDIR/ringbolt-suite.XXXXXX") # mktemp puts its own letters there
CLIENT_PORT=${CLIENT_PORT:-23790}
SERVER_PID=

cleanup() {
    local pids failures=
    [ ! -e "$WORK/.failures" ] || failures=$(head -n 1 "$WORK/.failures")
    pids=$(jobs -p)
    [ -z "$pids" ] || kill -9 $pids 2>/dev/null || true
    wait 2>/dev/null || true
    [ -n "${KEEP_WORK:-}" ] || rm -rf "$WORK"
    [ -z "$failures" ] || { echo "$failures"; exit 1; }
}
trap cleanup EXIT
trap 'exit 130' INT TERM

skip() { echo "skipped: $*"; exit 77; }

not_checked() { echo "not checked: $*"; } # a part; ./x shows it beside the result

# In a subshell, such as $(...) or a pipeline, `exit` ends only that. The failure is therefore recorded
# for `cleanup`, unless the caller sets MAY_FAIL because it tries again.
fail() {
    [ -z "${FAILURE_LOG:-}" ] || tail -n 12 "$FAILURE_LOG" | cut -c1-400 >&2 || true
    [ $BASHPID = $$ ] || [ -n "${MAY_FAIL:-}" ] || echo "FAILED in a subshell: $*" >>"$WORK/.failures"
    echo "FAILED: $*" >&2
    exit 1
}

# must COMMAND...: for a check that expects no output, which a failed command would also pass.
must() { "$@" || fail "'$*' ended with $?"; }

fails_with() { # fails_with TEXT COMMAND...
    ! "${@:2}" >"$WORK/output" 2>&1 || fail "this has succeeded: ${*:2}"
    grep -qF -- "$1" "$WORK/output" || fail "'$1' is not in: $(cat "$WORK/output")"
}

need() { has_needs "$@" || skip "$MISSING"; } # need COMMAND...: or the suite is skipped

build_client() { # the Go client's checks, in $WORK/client
    need go
    # Go links a program again unless its output file is up to date, so all suites share one.
    mkdir -p target/go
    (flock 9 && go -C tests/go build -o ../../target/go/client . && install target/go/client "$WORK") 9>target/go/lock
}

has_peers() { # has_peers NAME...: builds them; false if this machine cannot get them
    local status=0
    bash tests/suites/peers.sh "$@" || status=$?
    [ $status = 0 ] || [ $status = 77 ] || fail "building $*"
    return $status
}

peers() { # peers NAME...: builds them, or skips the suite where that cannot be done
    has_peers "$@" || exit 77
    ETCDCTL=$PEERS_DIR/bin/etcdctl
}

wait_for() { # wait_for SECONDS WHAT COMMAND...: until the command succeeds
    local until=$((SECONDS + $1)) what=$2
    shift 2
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $until ] || fail "waited in vain for $what"
        sleep 0.1
    done
}

ready_line() { grep -q 'ready to serve client requests' "$1"; }

launch_server() { # launch_server NAME [flags]: data and log in $WORK/NAME, TCP and a socket file
    local name=$1
    shift
    mkdir -p "$WORK/$name"
    : >"$WORK/$name/log"
    "$BIN" --name="$name" --data-dir="$WORK/$name/data" \
        --listen-client-urls="http://127.0.0.1:$CLIENT_PORT,unix://$WORK/$name/sock" \
        --advertise-client-urls="http://127.0.0.1:$CLIENT_PORT" \
        --listen-peer-urls=http://127.0.0.1:$((CLIENT_PORT + 1)) \
        --initial-advertise-peer-urls=http://127.0.0.1:$((CLIENT_PORT + 1)) \
        --initial-cluster="$name=http://127.0.0.1:$((CLIENT_PORT + 1))" \
        "$@" >>"$WORK/$name/log" 2>&1 &
    SERVER_PID=$!
    SOCKET=$WORK/$name/sock
}

start_server() { # start_server NAME [flags]: as launch_server, and waits until it is ready
    launch_server "$@"
    wait_for 15 "the server $1 to be ready: $(tail -n 3 "$WORK/$1/log")" ready_line "$WORK/$1/log"
}

find_engines() { # sets ENGINES to the io engines that may be used here: containers often refuse io_uring
    local probe=$WORK/probe pid
    ENGINES=(uring epoll)
    mkdir -p "$probe"
    "$BIN" --io-engine=uring --data-dir="$probe/data" --listen-client-urls="unix://$probe/sock" \
        --advertise-client-urls="unix://$probe/sock" --listen-peer-urls="http://127.0.0.1:$((CLIENT_PORT + 1))" \
        >"$probe/log" 2>&1 &
    pid=$!
    local until=$((SECONDS + 15))
    until ready_line "$probe/log"; do
        [ $SECONDS -lt $until ] || fail "waited in vain for a server with io_uring"
        if ! kill -0 $pid 2>/dev/null; then
            grep -q 'io_uring is refused' "$probe/log" || fail "no start: $(tail -n 3 "$probe/log")"
            ENGINES=(epoll)
            [ -n "${CONFINED:-}" ] || not_checked "io_uring, which is refused here"
            return
        fi
        sleep 0.05
    done
    kill -9 $pid
    wait $pid 2>/dev/null || true
}

stop_server() { # a clean stop must end by the signal and within twenty seconds
    local status=0
    kill -TERM "$SERVER_PID"
    timeout 20 tail -s 0.1 --pid="$SERVER_PID" -f /dev/null || fail "a clean stop takes more than 20 s"
    wait "$SERVER_PID" || status=$?
    [ $status = 143 ] || fail "a clean stop ended with $status"
}

kill_server() {
    kill -9 "$SERVER_PID"
    wait "$SERVER_PID" 2>/dev/null || true
}
