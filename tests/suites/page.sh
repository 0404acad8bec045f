#!/usr/bin/env bash
# The status page in headless Chromium: on a single member, and on a cluster under load through the
# kill of its leader, the loss of its quorum, and the death and return of the member itself.
# This script operates the servers, and tests/suites/page/steps.js checks what the page shows.
# With PICTURES=DIRECTORY, it waits until the plots are filled and saves a screenshot of each state.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-27340}
source tests/suites/lib.sh
need chromium curl jq
peers etcd
source tests/lib/members.sh
source tests/lib/clients.sh
use_page_tools || skip "$MISSING"

WRITES=100 READS=200 WATCHERS=3
HOSTILE_NAME=$'<img src=x onerror=alert(1)>"}\\n\xe2\x80\xae&amp;'
HOSTILE_NAME_SHOWN='<img src=x onerror=alert(1)>"}\n\u{202e}&amp;'
METRICS_URL=http://127.0.0.1:$CLIENT_PORT
EVENTS_URL=unix://$WORK/events.sock

# Chromium ends when this process does, because it is controlled through a pipe.
coproc BROWSER { TMPDIR=$WORK PATIENCE=$PATIENCE exec node tests/suites/page/steps.js "$(command -v chromium)"; }

browser() { # browser STEP [ARGUMENT...]
    local IFS=$'\t' reply=
    echo "$*" >&"${BROWSER[1]}"
    read -r reply <&"${BROWSER[0]}" || true
    [ "$reply" = ok ] || fail "the page, at the step '$1'"
    echo "ok: $1"
}

close_browser() { # so that it no longer writes to $WORK when that is removed
    local input=${BROWSER[1]} pid=$BROWSER_PID
    exec {input}>&-
    wait "$pid"
}

expect_page() { # expect_page CURL_ARGUMENT...
    curl -fsS --max-time "$PATIENCE" "$@" >"$WORK/page"
    grep -q '<title>Ringbolt</title>' "$WORK/page" || fail "no page at $*"
}

single_member() {
    local revision
    launch 4 --initial-cluster="$(initial_cluster 4)" --quota-backend-bytes=1048576 \
        --listen-metrics-urls="unix://$WORK/metrics.sock" \
        --keyspace="events,listen-client-urls=$EVENTS_URL,quota-backend-bytes=1048576"
    await_ready 4
    expect_page --unix-socket "$WORK/metrics.sock" http://localhost/ui
    expect_page --http2-prior-knowledge "$(client_url 4)/ui"
    browser open "$(client_url 4)/ui/"
    browser idle
    browser gateway "$(client_url 4)" $WRITES

    wait_for "$PATIENCE" "the quota to fill" fill_quota "$(client_url 4)"
    revision=$(at 4 endpoint status -w json | jq '.[0].Status.header.revision')
    browser full "$revision"
    at 4 compaction --physical "$revision" >/dev/null
    browser compacted
    at 4 alarm disarm >/dev/null
    browser disarmed

    wait_for "$PATIENCE" "the other keyspace to fill" fill_quota "$EVENTS_URL"
    browser keyspaceFull
    kill_members 4
}

fill_quota() { # fill_quota URL
    [[ $(head -c 90000 /dev/urandom | etcdctl --endpoints="$1" put key 2>&1) == *'space exceeded'* ]]
}

cluster_under_load() {
    FLAGS=(--initial-cluster="$(initial_cluster 1 2 3)")
    FLAGS+=(--election-timeout=2000) # so that m3 stays the leader on a busy machine
    launch 1 --listen-metrics-urls="$METRICS_URL"
    launch 2
    launch 3
    await_ready 1 2 3
    make_leader 3 1 2 3
    node tests/suites/page/load.js "$(client_url 1)" $WRITES $READS $WATCHERS &
    local load=$!
    browser open "$METRICS_URL/ui"
    browser healthy m3 "$(id_of 1 1)|$(id_of 1 2)|$(id_of 1 3)"
    browser schemes
    browser scripted "$(client_url 1)"
    browser traffic $WRITES $READS $WATCHERS

    kill_members 3
    browser leaderKilled
    kill_members 2
    browser noQuorum
    kill "$load"
}

death_and_return() {
    kill -STOP "${PIDS[1]}"
    browser silent "timed out"
    kill_members 1
    browser silent "connection failed"

    # Without its WAL, the member waits for its peers, and only its metrics port answers.
    rm "$WORK"/m1/data/member/keyspaces/default/*.wal
    launch 1 --listen-metrics-urls="$METRICS_URL"
    browser starting
    expect_page "$METRICS_URL/ui"
    launch 2
    launch 3 --name="$HOSTILE_NAME"
    await_ready 1 2 3
    browser returned "$HOSTILE_NAME_SHOWN"
}

single_member
cluster_under_load
death_and_return
close_browser
