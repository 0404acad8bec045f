#!/usr/bin/env bash
# The body of ./x run --members COUNT: runs a cluster on 127.0.0.1 until Ctrl-C.
#
#   local-cluster.sh BINARY COUNT [FLAG...]
#
# Every member gets the FLAGs. The first one serves clients on BASE_PORT (default 2379) and peers on
# the next port; each further member's ports are 10 higher. Data and logs are in CLUSTER_DIR. The
# others keep running when a member is killed, and on a terminal, Enter starts that member again.
set -euo pipefail

binary=$1
count=${2:-}
directory=${CLUSTER_DIR:-cluster-$count.ringbolt}
# The members record each other's addresses, so a cluster must keep the ports of its first start.
first_port=$(cat "$directory/base-port" 2>/dev/null) || true
base_port=${BASE_PORT:-${first_port:-2379}}
pids=()
leader=
bold='' faint='' red='' plain=''
if [[ -t 1 && -z ${NO_COLOR:-} && ${TERM:-} != dumb ]]; then
    bold=$'\e[1m' faint=$'\e[2m' red=$'\e[31m' plain=$'\e[0m'
fi

die() { # die PROBLEM NEXT_STEP...
    local label=Next step
    echo "${red}error:$plain $1"
    for step in "${@:2}"; do
        row "$label" "$step"
        label=
    done
    exit "${status:-1}"
} >&2

client_port() { echo $((base_port + 10 * ($1 - 1))); }

client_url() { echo "http://127.0.0.1:$(client_port "$1")"; }

peer_url() { echo "http://127.0.0.1:$(($(client_port "$1") + 1))"; }

stop_all() { # one at a time, so that each leader has a successor
    trap '' INT TERM HUP
    local pid
    for pid in $(jobs -pr); do
        kill "$pid" 2>/dev/null || true
        wait "$pid" 2>/dev/null || true
    done
    [ -z "${is_ready:-}" ] || event "stopped; the data stays in $directory" 2>/dev/null || true
}

start_member() { # start_member NUMBER [FLAG...]
    local number=$1
    shift
    "$binary" --name="m$number" --data-dir="$directory/m$number" --initial-cluster="$initial_cluster" \
        --listen-client-urls="$(client_url "$number")" --advertise-client-urls="$(client_url "$number")" \
        --listen-peer-urls="$(peer_url "$number")" --initial-advertise-peer-urls="$(peer_url "$number")" \
        "$@" >>"$directory/m$number.log" 2>&1 &
    pids[number]=$!
}

any_is_starting() { # exits if a member has ended
    local number failure result=1
    for number in "${!pids[@]}"; do
        if ! kill -0 "${pids[number]}" 2>/dev/null; then
            failure=$(print_failure "$directory/m$number.log")
            [[ $failure != *'address already in use'* ]] ||
                die "m$number did not start: ${failure%%;*}" "stop the program that has this port" "$(other_ports)"
            die "m$number did not start: $failure" "see its log, $directory/m$number.log"
        fi
        answers "$number" || result=0
    done
    return "$result"
}

other_ports() { # a folder belongs to its ports, so other ports need another folder
    local port=$((base_port % 60000 + 1000))
    echo "or run: BASE_PORT=$port CLUSTER_DIR=port-$port.ringbolt ./x run --members $count"
}

print_failure() { # print_failure LOG: why a member has ended, without the JSON around it
    local failed='"level":"fatal"|"msg":"failed to verify flags"'
    local error='s/.*"error":"(([^"\\]|\\.)*)".*/\1/; s/\\(["\\])/\1/g'
    # A usage error is not JSON, and its cause comes first.
    grep -E "$failed" "$1" | tail -n 1 | sed -E "$error" || head -n 1 "$1"
}

responds_with() { # responds_with NUMBER PATH PATTERN: whether that member's response has such a line
    (
        exec 3<>"/dev/tcp/127.0.0.1/$(client_port "$1")" || exit
        printf 'GET %s HTTP/1.0\r\n\r\n' "$2" >&3
        timeout --foreground 1 grep -q "$3" <&3
    ) 2>/dev/null
}

answers() { responds_with "$1" /version ^HTTP/; } # a member serves clients only once it has a leader

leads() { responds_with "$1" /metrics '^etcd_server_is_leader 1$'; }

find_leader() { # prints the number of the leader, if there is one
    local number
    for number in "${!pids[@]}"; do
        if leads "$number"; then
            echo "$number"
            return
        fi
    done
}

row() { printf '  %s%-6s%s  %s\n' "$faint" "$1" "$plain" "$2"; }

event() { printf '%s%(%H:%M:%S)T%s  %s\n' "$faint" -1 "$plain" "$1"; }

durability() { # durability [FLAG...]
    case $("$binary" config check "$@" 2>/dev/null | sed -n 's/^ *fsync .* //p') in
        memory) echo "memory: all data is lost when the last member ends" ;;
        unsafe-no-fsync) echo "unsafe-no-fsync: a power loss can drop the latest writes" ;;
        safe) echo "safe: no acknowledged write is lost, even if the power fails" ;;
    esac
}

print_summary() { # print_summary [FLAG...]
    local number role version fsync
    version=$("$binary" --version | sed -n 's/^ringbolt Version: \([^ ]*\).*/\1/p')
    fsync=$(durability --data-dir="$directory/m1" "$@")
    echo "${bold}Ringbolt $version is ready, as a cluster of $count. Ctrl-C stops it.$plain"
    for number in "${!pids[@]}"; do
        role=follower
        [ "$number" != "$leader" ] || role=leader
        row "m$number" "$(printf '%-8s  status page %s/ui  pid %s' $role "$(client_url "$number")" "${pids[number]}")"
    done
    row Data "$directory (with each member's log, such as m1.log)"
    [ -z "$fsync" ] || row Fsync "$fsync"
    row Try "export ETCDCTL_ENDPOINTS=$endpoints"
    row '' "etcdctl put greeting hello"
    if [ -n "$leader" ] && [ "$count" -ge 3 ]; then
        row Then "kill the leader, and watch the others elect a new one:"
        row '' "kill -9 ${pids[leader]}"
    fi
    echo
}

has_keyboard() { # a job in the background would be stopped if it read from the terminal
    local fields
    [ -t 0 ] && read -ra fields <"/proc/$$/stat" && [ "${fields[4]}" = "${fields[7]}" ]
}

follow() { # follow [FLAG...]: reports ended members and new leaders, until all members have ended
    local number found hint
    while [ ${#pids[@]} -gt 0 ]; do
        hint=
        if has_keyboard; then
            hint="; press Enter to start it again"
            ! read -rs -t 0.5 || restart_members "$@"
        else
            sleep 0.5
        fi
        # The leader is looked up first, so that a leader's end is reported before its successor.
        [ -n "$leader" ] && leads "$leader" && found=$leader || found=$(find_leader)
        for number in "${!pids[@]}"; do
            kill -0 "${pids[number]}" || { unset 'pids[number]'; event "m$number has ended$hint"; }
        done
        [[ -z $found || -n ${pids[found]:-} ]] || continue # it has ended since it answered
        if [ -n "$found" ] && [ "$found" != "$leader" ]; then
            event "m$found is the leader (pid ${pids[found]})"
        elif [ -z "$found" ] && [ -n "$leader" ] && [ ${#pids[@]} -gt 0 ]; then
            event "${red}there is no leader$plain; an election needs $((count / 2 + 1)) of the $count members"
        fi
        leader=$found
    done
}

restart_members() { # restart_members [FLAG...]: starts those that have ended
    local number
    for number in $(seq "$count"); do
        [ -z "${pids[number]:-}" ] || continue
        start_member "$number" "$@"
        event "m$number is starting (pid ${pids[number]})"
    done
}

[[ $count =~ ^[1-9]$ ]] || status=2 die "--members needs a number from 1 to 9" "./x run --members 3"
[[ $base_port =~ ^[1-9][0-9]{0,4}$ ]] || status=2 die "BASE_PORT needs a port number" "set BASE_PORT=2379"
[ "$base_port" = "${first_port:-$base_port}" ] ||
    die "the cluster in $directory was started with BASE_PORT=$first_port, and must keep its ports" \
        "unset BASE_PORT" "or start a second cluster, with CLUSTER_DIR=port-$base_port.ringbolt"
shift 2

initial_cluster=
endpoints=
for number in $(seq "$count"); do
    initial_cluster+="${initial_cluster:+,}m$number=$(peer_url "$number")"
    endpoints+="${endpoints:+,}127.0.0.1:$(client_port "$number")"
    ! answers "$number" ||
        die "a server already answers at $(client_url "$number")" "stop that server" "$(other_ports)"
done

mkdir -p "$directory"
# Even a start that fails records the ports in some members, so a new folder gets its port at once.
# A folder that has members but no such file gets it only when the cluster is ready.
[ -e "$directory/m1" ] || echo "$base_port" >"$directory/base-port"
trap stop_all EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM
for number in $(seq "$count"); do
    : >"$directory/m$number.log"
    start_member "$number" "$@"
done
report_at=$((SECONDS + 4))
while any_is_starting; do
    sleep 0.1
    if [ $SECONDS -ge $report_at ]; then
        report_at=$((SECONDS + 5))
        event "waiting for the members to start; their logs are in $directory"
    fi
done

echo "$base_port" >"$directory/base-port"
leader=$(find_leader)
is_ready=1
print_summary "$@"
# The shell would report each killed member, with its whole command line.
follow "$@" 2>/dev/null
