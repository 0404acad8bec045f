#!/usr/bin/env bash
# `ringbolt-admin status`, `top` and `ringbolt-tuning check` on real clusters of three members.
# Sourced after members.sh. A busy machine can delay any answer, so each verdict is waited for.

TUNING=${BIN_DIR:-$TOOLS}/ringbolt-tuning

# says EXIT_STATUS STATE MEMBERS COMMAND...: its exit status, and the verdict in its JSON. MEMBERS
# has the states of m1 to m3, and is empty for a command that does not list them.
says() {
    local code=0
    "${@:4}" --endpoints="$(client_url 1)" --json >"$WORK/said" 2>"$WORK/errors" || code=$?
    [ $code = "$1" ] && jq -e --arg state "$2" --arg members "$3" '.verdict.state == $state
        and ($members == "" or ([.members[].state] | join(", ")) == $members)' "$WORK/said"
}

await_verdict() { # await_verdict EXIT_STATUS STATE MEMBERS COMMAND...
    FAILURE_LOG=$WORK/said wait_for "$PATIENCE" "'${*:4}' to end with $1 and say $2 ($3)" says "$@"
}

all_agree() { # all_agree STATE MEMBERS EXIT_OF_STATUS EXIT_OF_TOP EXIT_OF_CHECK
    await_verdict "$3" "$1" "$2" "$ADMIN" status
    await_verdict "$4" "$1" "$2" "$ADMIN" top --interval=100ms
    await_verdict "$5" "$1" '' "$TUNING" check --top=0 --command-timeout=2s
    echo "status, top and check say $1: $2"
}

shows_write_latency() {
    "$ADMIN" top --endpoints="$(client_url 1)" --json |
        jq -e '.members | .[1].write_latency.mean_seconds > 0 and .[2].write_latency == null'
}

restart_alone() { # as after a power cut
    launch 1
    await_verdict 4 no_quorum 'waiting, down, down' "$ADMIN" status
    expect_log 1 'serving only snapshots'
    await_verdict 4 no_quorum 'waiting, down, down' "$ADMIN" status
    kill_members 1
}

check_outages() {
    local writer
    start_cluster 1 2 3
    all_agree healthy 'ok, ok, ok' 0 0 0
    fails_with 'not a peer URL' "$ADMIN" status --endpoints="$(peer_url 1)" --command-timeout=60s
    while at 2 put key value; do :; done &>/dev/null &
    writer=$!
    wait_for "$PATIENCE" "top to show the latency of m2's writes" shows_write_latency
    kill $writer
    kill -STOP "${PIDS[3]}"
    all_agree degraded 'ok, ok, hangs' 3 0 1
    kill_members 2 3
    all_agree no_quorum 'no leader, down, down' 4 4 1
    kill_members 1
    await_verdict 1 unknown '' "$ADMIN" status
    restart_alone
}

# Every member advertises the URL of m1, as members that advertise localhost do, and the user has no
# role. Without a quorum that user cannot even log in.
check_hidden_members() {
    rm -rf "$WORK"/m?
    # shellcheck disable=SC2034 # members.sh reads it
    FLAGS=(--advertise-client-urls="$(client_url 1)" --bcrypt-cost=4)
    start_cluster 1 2 3
    enable_auth /app/
    local -x ETCDCTL_USER="app:$APP_PASSWORD"
    await_verdict 0 healthy 'ok, runs, runs' "$ADMIN" status
    ETCDCTL_USER=app:wrong await_verdict 1 unknown '' "$ADMIN" status
    kill -STOP "${PIDS[3]}"
    await_verdict 3 degraded 'ok, runs, hangs' "$ADMIN" status
    kill_members 2 3
    await_verdict 4 no_quorum 'no leader, unreachable, unreachable' "$ADMIN" status
    kill_members 1
    echo "status judges members that it cannot reach, also without a login"
}
