#!/usr/bin/env bash
# Runs a whole tier in lanes, because most suites wait for servers much of the time. Sourced by x.sh.
# A lane is its niceness and then its suites, in order. Each lane has its own range of CLIENT_PORT.
# Suites that share any other port, or that install the same client, must be in the same lane.

QUICK_LANES=(
    "0 client compare compat package h2spec hostile badinput corruption crash admin tls load tuning snapshot"
    "0 cluster failover monitoring bench killed kine archive backup revert convert mixed"
    "0 unit"
    "10 lint sim"
)
# Suites with time bounds have priority, and those that only compute take the time that is left.
# The suites that are in no lane measure latency or emulate machines, so they run afterwards, one at a time.
FULL_LANES=(
    "0 package client compare h2spec badinput crash seccomp keyspaces controlplane sharing undelete replay tracing flood helm kubeha kubeadm moves envtest"
    "0 failover cluster mixed rotation network"
    "3 compat admin tls monitoring load bench snapshot convert killed kine archive backup revert differential powercut"
    "6 unit lint audit libraries patroni upgrade rolling corruption install fuzz"
    "6 sim planted"
)
LANE_PORTS=500
FIRST_LANE_PORT=27000

execute_lane() { # execute_lane NICENESS SUITE...
    local name
    for name in "${@:2}"; do NICENESS=$1 execute_suite "$name"; done
}

execute_lanes() { # execute_lanes SUITE...: those of the tier
    local lanes=("${FULL_LANES[@]}") words name i
    ! is_quick || lanes=("${QUICK_LANES[@]}")
    for i in "${!lanes[@]}"; do
        read -ra words <<<"${lanes[i]}"
        CLIENT_PORT=$((FIRST_LANE_PORT + LANE_PORTS * i)) execute_lane "${words[@]}" &
    done
    wait
    for name in "$@"; do
        [[ " ${lanes[*]} " == *" $name "* ]] || execute_suite "$name"
    done
    printf '\n\n'
}
