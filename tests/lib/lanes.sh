#!/usr/bin/env bash
# Runs a group of suites in lanes, because most suites wait for servers much of the time. Sourced by x.sh.
# tests/suites/table.txt puts the suites into the lanes. Each lane has its own range of CLIENT_PORT.

# The lanes of each group, with their niceness. Suites with time bounds have priority, and those that
# only compute take the time that is left.
declare -A LANES_OF=([basic]="a=0 b=10" [ci]="a=0 b=0 c=0 d=10" [all]="a=0 b=0 c=3 d=6 e=6")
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

suites_in_lane() { # suites_in_lane LANE SUITE...: those that $GROUP runs in it, in order
    local name place
    for name in "${@:2}"; do
        place=${QUICK_LANE_OF[$name]}
        [ "$GROUP" != all ] || place=${FULL_LANE_OF[$name]}
        [[ $place != "$1"* ]] || echo "${place#"$1"} $name"
    done | sort --stable --numeric-sort | cut -d' ' -f2
}

execute_lanes() { # execute_lanes SUITE...: those of $GROUP
    local lane names name port=$FIRST_LANE_PORT started=() rest=()
    # Ctrl-C has reached the suites already, and a second signal would cut their clean-up short.
    trap 'stop_lanes $(jobs -p)' INT
    trap 'stop_lanes $(descendants $$)' TERM HUP
    for lane in ${LANES_OF[$GROUP]}; do
        mapfile -t names < <(suites_in_lane "${lane%=*}" "$@")
        CLIENT_PORT=$port execute_lane "${lane#*=}" "${names[@]}" &
        started+=("${names[@]}")
        port=$((port + LANE_PORTS))
    done
    wait
    for name in "$@"; do
        [[ " ${started[*]} " == *" $name "* ]] || rest+=("$name")
    done
    execute_lane 0 "${rest[@]}" &
    wait
    trap - INT TERM HUP
    printf '\n\n'
}
