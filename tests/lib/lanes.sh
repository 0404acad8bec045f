#!/usr/bin/env bash
# Runs a group of suites in lanes, because most suites wait for servers much of the time. Sourced by x.sh.
# A lane is its niceness and then its suites, in order. Each lane has its own range of CLIENT_PORT.
# Suites that share any other port, or that install the same client, must be in the same lane.

BASIC_LANES=("0 integration" "10 unit")
CI_LANES=(
    "0 client compare compat package h2spec hostile badinput corruption crash tuning"
    "0 cluster failover monitoring bench killed kine archive backup revert convert mixed"
    "0 slow tools admin tls load snapshot page tutorial"
    "10 sim lint"
)
# Suites with time bounds have priority, and those that only compute take the time that is left.
# The suites that are in no lane measure latency or emulate machines, so they run afterwards, one at a time.
FULL_LANES=(
    "0 package client compare h2spec badinput crash seccomp keyspaces controlplane sharing undelete replay tracing flood helm kubeha kubeadm moves envtest kubestorage"
    "0 failover cluster mixed rotation network"
    "3 compat admin tls monitoring page tutorial load bench snapshot convert killed kine archive backup revert differential powercut"
    "6 unit integration slow tools lint runner audit libraries patroni upgrade rolling corruption install fuzz"
    "6 model sim planted"
)
LANE_PORTS=500
FIRST_LANE_PORT=27000

execute_lane() { # execute_lane NICENESS SUITE...: as a background job
    local name
    # The trap runs once the suite has cleaned up, and before its exit code is taken for a result.
    trap 'exit 130' INT TERM HUP
    for name in "${@:2}"; do NICENESS=$1 execute_suite "$name"; done
}

descendants() { # descendants PID: each before its children
    local child children
    children=$(grep -lsx "PPid:.$1" /proc/[0-9]*/status | cut -d/ -f3) || true
    for child in $children; do
        echo "$child"
        descendants "$child"
    done
}

stop_lanes() { # stop_lanes PID...: signals these processes, and exits once all lanes have ended
    trap '' INT TERM HUP
    kill "$@" 2>/dev/null || true
    wait
    printf '\nThe run was interrupted.%s\n' "${KEPT:+ The same command resumes it.}"
    exit 130
}

execute_lanes() { # execute_lanes SUITE...: those of $GROUP
    local lanes=("${FULL_LANES[@]}") words name i rest=()
    case $GROUP in
        basic) lanes=("${BASIC_LANES[@]}") ;;
        ci) lanes=("${CI_LANES[@]}") ;;
    esac
    # Ctrl-C has reached the suites already, and a second signal would cut their clean-up short.
    trap 'stop_lanes $(jobs -p)' INT
    trap 'stop_lanes $(descendants $$)' TERM HUP
    for i in "${!lanes[@]}"; do
        read -ra words <<<"${lanes[i]}"
        CLIENT_PORT=$((FIRST_LANE_PORT + LANE_PORTS * i)) execute_lane "${words[@]}" &
    done
    wait
    for name in "$@"; do
        [[ " ${lanes[*]} " == *" $name "* ]] || rest+=("$name")
    done
    execute_lane 0 "${rest[@]}" &
    wait
    trap - INT TERM HUP
    printf '\n\n'
}
