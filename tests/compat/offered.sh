#!/usr/bin/env bash
# The promise about interfaces: everything in offered/ is used once, and must answer as listed.
# Sourced by the suite `compat`, after fixture.sh and others.sh.

OFFERED=tests/compat/offered
HOME_DIR=$WORK/offered # {root} in the lists
declare -A URL=([client]=http://127.0.0.1:$CLIENT_PORT [peer]=http://127.0.0.1:$((CLIENT_PORT + 1))
    [http]=http://127.0.0.1:$((CLIENT_PORT + 2)) [metrics]=http://127.0.0.1:$((CLIENT_PORT + 3)))

rows() { # rows LIST: its lines without comments, with the placeholders filled in
    local text kind
    text=$(grep -v '^#' "$OFFERED/$1.txt")
    for kind in "${!URL[@]}"; do text=${text//"{$kind}"/${URL[$kind]}}; done
    text=${text//'{root}'/$HOME_DIR}
    text=${text//'{endpoint}'/127.0.0.1:$CLIENT_PORT}
    text=${text//'{port}'/$((CLIENT_PORT + 4))}
    echo "${text//'{uid}'/$UID}"
}

fetch() { curl -sS --noproxy '*' --max-time 60 "$@"; }

expect_exit() { # expect_exit CODE TEXT COMMAND...: it ends with CODE, and its output contains TEXT
    local status=0 output
    output=$(timeout 120 "${@:3}" 2>&1 </dev/null) || status=$?
    [ "$status" = "$1" ] || fail "${*:3}: exit code $status, not $1: $(tail -n 3 <<<"$output")"
    # The log repeats the command line, which must not count.
    [ "$2" = - ] || grep -v '"msg":"Running: "' <<<"$output" | grep -F -- "$2" >/dev/null ||
        fail "${*:3}: no \"$2\" in: $(tail -n 3 <<<"$output")"
}

# ---- Flags, variables and YAML keys

nested_yaml() { # lines "a.b.c VALUE" on standard input as nested maps
    LC_ALL=C sort | awk '{
        count = split($1, part, "."); indent = ""; path = ""
        for (i = 1; i < count; i++) {
            path = path "." part[i]
            if (!seen[path]++) print indent part[i] ":"
            indent = indent "  "
        }
        print indent part[count] ": " $2
    }'
}

yaml_keys() { rows flags | awk '$4 != "-" { print ($4 == "=" ? $1 : $4), $5 }'; }

variables() { # variables PREFIX: NAME=VALUE for each flag that has a variable of that prefix
    rows flags | awk -v prefix="$1" '$3 ~ prefix {
        name = toupper($1); gsub("-", "_", name); print prefix "_" name "=" ($2 == "-" ? "" : $2)
    }'
}

serve_configured() { # serve_configured COMMAND...: it starts a server, and the values have their effect
    local log=$HOME_DIR/log at=("$ETCDCTL" --dial-timeout=60s --command-timeout=60s)
    rm -rf "$HOME_DIR/data" "$HOME_DIR/second"
    : >"$log"
    "$@" >>"$log" 2>&1 &
    SERVER_PID=$!
    wait_for 60 "a server with every setting" started_or_ended "$log"
    ready_line "$log" || fail "no start with every setting: $(cat "$log")"
    "${at[@]}" --endpoints="${URL[client]}" member list | grep -F ", offered, ${URL[peer]}, ${URL[client]}," >/dev/null ||
        fail "name or advertised URLs have no effect"
    "${at[@]}" --endpoints="unix://$HOME_DIR/sock" endpoint status -w json | grep '"dbSizeQuota":123456789' >/dev/null ||
        fail "quota-backend-bytes has no effect"
    "${at[@]}" --endpoints="unix://$HOME_DIR/second.sock" endpoint status -w json | grep '"dbSizeQuota":23456789' >/dev/null ||
        fail "keyspace has no effect"
    [ "$(stat -c %a "$HOME_DIR/sock")" = 640 ] || fail "unix-socket-mode has no effect"
    [ -d "$HOME_DIR/data/member/keyspaces/default" ] || fail "data-dir has no effect"
    grep -q '"io-engine":"epoll"' "$log" || fail "io-engine has no effect"
}

check_flags() {
    local flags
    mapfile -t flags < <(rows flags | awk '{ print "--" $1 "=" ($2 == "-" ? "" : $2) }')
    serve_configured "$BIN" "${flags[@]}"
    check_routes http metrics
    stop_server
    echo "${#flags[@]} flags"
}

check_variables() {
    local prefix given name first
    for prefix in ETCD RINGBOLT; do
        # An empty variable counts as unset, so each gets a value. The server names those it reads,
        # and then refuses the raft timing. Fifty at a time: the log samples equal messages.
        mapfile -t given < <(variables $prefix | sed 's/=$/=x/')
        for ((first = 0; first < ${#given[@]}; first += 50)); do
            env "${given[@]:first:50}" "${prefix}_HEARTBEAT_INTERVAL=0" "${prefix}_ELECTION_TIMEOUT=0" timeout 60 "$BIN" || true
        done >"$HOME_DIR/log" 2>&1
        for name in "${given[@]%%=*}"; do
            grep -q "recognized and used.*\"$name\"" "$HOME_DIR/log" || fail "$name is not read"
        done
        echo "${#given[@]} variables of $prefix"
    done
    mapfile -t given < <(variables RINGBOLT)
    serve_configured env "${given[@]}" "$BIN"
    stop_server
}

check_yaml() {
    local file=$HOME_DIR/config.yml key prefix
    yaml_keys | nested_yaml >"$file"
    serve_configured "$BIN" --config-file="$file"
    stop_server
    # An unknown key would start too. A known one is refused by name when its value has the wrong
    # type. The two other keys make sure that no server starts, whatever is ignored.
    while read -r key _; do
        { printf '%s\n' "heartbeat-interval 0" "election-timeout 0" | grep -v "^$key "; echo "$key [[1]]"; } | nested_yaml >"$file"
        timeout 60 "$BIN" --config-file="$file" >"$HOME_DIR/log" 2>&1 </dev/null && fail "$key takes a list of lists"
        grep -q "failed to verify flags.*${key##*.}" "$HOME_DIR/log" || fail "the YAML key $key is not read"
    done < <(yaml_keys)
    for prefix in ETCD RINGBOLT; do
        expect_exit 1 missing.yml env "${prefix}_CONFIG_FILE=$HOME_DIR/missing.yml" "$BIN" --heartbeat-interval=0
    done
    echo "$(yaml_keys | wc -l) YAML keys"
}

# ---- Routes, methods and metrics

check_routes() { # check_routes KIND...: the routes of these kinds of port
    local kind method path status text got
    while read -r kind method path status text; do
        [[ " $* " == *" $kind "* ]] || continue
        got=$(fetch -X "$method" -w '\n%{http_code}' "${URL[$kind]}$path")
        [[ ${got##*$'\n'} == "$status" && $got == *"$text"* ]] ||
            fail "$method $path on the $kind port: expected $status $text, got: $(tail -n 3 <<<"$got")"
    done < <(rows routes)
    echo "routes of: $*"
}

check_methods() {
    local method hex status pid file=$HOME_DIR/grpc call
    while read -r method hex status; do
        hex=${hex#-}
        printf '%b' "$(printf '00%08x%s' $((${#hex} / 2)) "$hex" | sed 's/../\\x&/g')" >"$file.request"
        rm -f "$file.response"
        call=(curl -sSN --noproxy '*' --max-time 60 --http2-prior-knowledge -H content-type:application/grpc
            -H te:trailers --data-binary "@$file.request" -D "$file.head" -o "$file.response" "${URL[client]}/$method")
        if [ "$status" = open ]; then
            "${call[@]}" &
            pid=$!
            wait_for 60 "a message of $method" test -s "$file.response"
            kill $pid
            wait $pid || true
        else
            "${call[@]}"
            grep -qE "^grpc-status: $status\b" "$file.head" || fail "$method: not status $status: $(grep ^grpc- "$file.head")"
        fi
    done < <(rows methods)
    echo "$(rows methods | wc -l) gRPC methods"
}

served_metrics() { # served_metrics URL...: the name and type of each metric, and the label names of each series
    fetch "${@/%//metrics}" |
        sed -E 's/^# TYPE //; /^#/d; /^[^ {]+ (counter|gauge|histogram|summary|untyped)$/b; s/ [^ ]+$//; s/="[^"]*"//g' |
        LC_ALL=C sort -u
}

serves_metrics() { # serves_metrics LIST URL...: or $HOME_DIR/missing.txt has those that are not served
    served_metrics "${@:2}" >"$HOME_DIR/metrics" || true
    ! must rows "$1" | grep -vxFf "$HOME_DIR/metrics" >"$HOME_DIR/missing.txt"
}

check_metrics() { # check_metrics LIST URL...: some series appear only after their first event
    local until=$((SECONDS + 30))
    until serves_metrics "$@"; do
        [ $SECONDS -lt $until ] || fail "not in /metrics: $(cat "$HOME_DIR/missing.txt")"
        sleep 0.2
    done
    echo "$(rows "$1" | grep -c ' ') $1"
}

check_cluster_metrics() { # a member and a learner that talk over TLS, and a backup of them
    local PEER_URLS=("https://127.0.0.1:"{$((CLIENT_PORT + 1)),$((CLIENT_PORT + 2))})
    local first=first=${PEER_URLS[0]} backup=127.0.0.1:$((CLIENT_PORT + 4)) pid
    start_server first --peer-auto-tls --listen-peer-urls="$(peer_url 0)" \
        --initial-advertise-peer-urls="$(peer_url 0)" --initial-cluster="$first" \
        --keyspace="second,listen-client-urls=unix://$WORK/first/second.sock"
    "$ADMIN" backup run --endpoints="${URL[client]}" --to="file://$HOME_DIR/backups" \
        --listen-metrics="$backup" >"$HOME_DIR/backup.log" 2>&1 &
    pid=$!
    wait_for 60 "a learner to be added" \
        "$ETCDCTL" --endpoints="${URL[client]}" member add other1 --learner --peer-urls="$(peer_url 1)"
    start_other 1 --peer-auto-tls --initial-cluster="$first,other1=$(peer_url 1)" \
        --initial-cluster-state=existing --listen-metrics-urls="${URL[metrics]}"
    wait_for 60 "the learner" ready_line "$WORK/other1/log"
    wait_for 60 "/healthz of the backup" fetch -f "http://$backup/healthz"
    check_metrics cluster-metrics "${URL[client]}" "${URL[metrics]}" "http://$backup"
    kill $pid
    wait $pid || true
    kill_others
    kill_server
}

# ---- Exit codes, the other programs and ./x

start_line() { # start_line DATA_DIR CLIENT_PORT: sets LINE to a command that starts a server
    local client=http://127.0.0.1:$2 peer=http://127.0.0.1:$(($2 + 1))
    LINE=("$BIN" --name=offered --data-dir="$1" --listen-client-urls="$client" --advertise-client-urls="$client"
        --listen-peer-urls="$peer" --initial-advertise-peer-urls="$peer")
}

check_exits() { # the data directory of a stopped server is in $HOME_DIR/data
    local code text words status=0
    echo 'name: [' >"$HOME_DIR/broken.yml"
    mkdir -p "$HOME_DIR/of-etcd/member/snap" "$HOME_DIR/of-etcd/member/wal" "$HOME_DIR/later"
    echo data | tee "$HOME_DIR/of-etcd/member/snap/db" >"$HOME_DIR/of-etcd/member/wal/0000000000000000-0000000000000000.wal"
    echo 'ringbolt data 999' >"$HOME_DIR/later/ringbolt"
    mv "$HOME_DIR/data" "$HOME_DIR/damaged"
    dd if=/dev/zero of="$HOME_DIR/damaged/member/keyspaces/default/mark" bs=4096 count=2 conv=notrunc status=none
    start_line "$HOME_DIR/data" "$CLIENT_PORT"
    while read -r code text words; do
        read -ra words <<<"$words"
        if [[ ${words[0]} == recover || ${words[0]} == config ]]; then
            expect_exit "$code" "$text" "$BIN" "${words[@]}"
        else
            expect_exit "$code" "$text" "${LINE[@]}" "${words[@]}"
        fi
    done < <(rows exits)
    expect_exit 1 ETCD_NAME env ETCD_NAME=other "${LINE[@]}"
    ln -s "$(realpath "$BIN")" "$HOME_DIR/etcd"
    expect_exit 0 'etcd Version: 3.' "$HOME_DIR/etcd" --version
    # stop_server checks SIGTERM. A shell starts its background jobs with SIGINT ignored.
    : >"$HOME_DIR/log"
    env --default-signal=INT "${LINE[@]}" >>"$HOME_DIR/log" 2>&1 &
    SERVER_PID=$!
    wait_for 60 "a server to interrupt" ready_line "$HOME_DIR/log"
    kill -INT $SERVER_PID
    wait $SERVER_PID || status=$?
    [ $status = 130 ] || fail "SIGINT ends the server with $status"
    echo "exit codes"
}

program() { # program NAME: its path
    case $1 in
        ringbolt) echo "$BIN" ;;
        ringbolt-admin) echo "$ADMIN" ;;
        *) echo "$BIN_DIR/$1" ;;
    esac
}

check_commands() {
    local row words flag help
    while read -r row; do
        read -ra words <<<"${row%% -*}"
        help=$("$(program "${words[0]}")" "${words[@]:1}" --help 2>&1) || fail "${words[*]}: $help"
        for flag in -${row#* -}; do
            [[ $help =~ [^a-z-]${flag}[^a-z0-9-] ]] || fail "${words[*]} has no flag $flag"
        done
    done < <(rows commands)
    echo "$(rows commands | wc -l) commands with their flags"
}

check_beside_server() { # what needs a running server, all at once: each waits for some seconds
    local code text words path pids=() pid
    start_line "$HOME_DIR/other" "$CLIENT_PORT"
    expect_exit 1 'address already in use' "${LINE[@]}" &
    pids+=($!)
    start_line "$HOME_DIR/data" "$CLIENT_PORT" # with ports of its own, it would wait for the directory
    expect_exit 1 'in use by another process' "${LINE[@]}" &
    pids+=($!)
    while read -r code text words; do
        read -ra words <<<"$words"
        path=$(program "${words[0]}")
        [ -x "$path" ] || fail "no $path: build it, or set BIN_DIR or ADMIN"
        if [ "${words[1]:-}" = load ]; then
            # One at a time: the loads share keys, and an update fails if another load writes its key.
            expect_exit "$code" "$text" "$path" "${words[@]:1}"
            continue
        fi
        expect_exit "$code" "$text" "$path" "${words[@]:1}" &
        pids+=($!)
    done < <(rows tools)
    for pid in "${pids[@]}"; do wait "$pid" || exit 1; done
    echo "a busy port, a data directory in use, the commands of the four programs"
}

check_x() { # in a copy that finds no toolchain, a known command gets as far as asking for one
    local tree=$WORK/tree words status output x
    mkdir -p "$tree/tests" "$tree/path"
    cp x Cargo.toml "$tree"
    cp -r tests/suites tests/lib "$tree/tests"
    for words in awk bash cat cut date dirname echo env getconf grep head id ln mkdir mktemp nproc rm sed sort tail tr uname wc xargs; do
        ln -s "$(type -P "$words")" "$tree/path"
    done
    x=(env -i HOME="$tree" PATH="$tree/path" "$tree/x")
    while read -ra words; do
        status=0
        output=$("${x[@]}" "${words[@]}" 2>&1 </dev/null) || status=$?
        [[ $status != 2 && $output == *missing* ]] || fail "./x ${words[*]} ends with $status: $output"
    done < <(rows x)
    output=$(rows x | sed -n 's/^test //p' | grep -vwFf <("${x[@]}" suites | grep -oE '[a-z0-9]+') || true)
    [ -z "$output" ] || fail "./x suites does not list: $output"
    expect_exit 2 './x test' "${x[@]}" no-such-command
    expect_exit 2 no-such-suite "${x[@]}" test no-such-suite
    echo "commands of ./x"
}

check_settings() {
    mkdir -p "$HOME_DIR"
    check_flags
    check_variables
    check_yaml
    check_commands
    check_x
}

check_serving() {
    start_server offered --metrics=extensive --limit=/limited/,keys=9
    check_routes client peer
    check_methods
    check_metrics metrics "${URL[client]}"
    "$ETCDCTL" --endpoints="${URL[client]}" --dial-timeout=60s --command-timeout=60s alarm disarm >/dev/null
    check_beside_server
    stop_server
    check_exits
    check_cluster_metrics
}
