#!/usr/bin/env bash
# The part of the suite `monitoring` that makes the same calls to three members of ours (1 to 3) and of etcd (4 to 6).
# After each call, every series that both serve must have changed by the same amount on the corresponding member.
# The first member of a cluster leads, and the second takes the calls. docs/reference/metrics.md has the differences.

# These depend on the time, on the storage or on the size of ids.
UNCOMPARED='_bucket\{|_sum(\{|$)|^etcd_(disk|snap)_|^etcd_network_peer_|_size_|grpc_sent_bytes|slow_|heartbeat_send'
UNCOMPARED+='|open_read_transactions|pending_events|snap_save|compaction_(last|pause)'
# etcd counts the end of a stream as a message, and the code depends on how etcdctl exits.
UNCOMPARED+='|^grpc_server_(msg_received|handled)_total.*bidi_stream'
# Patterns for the calls that show a deliberate difference.
ERROR='msg_sent_total|request_duration'
READ_ONLY='request_duration.*Txn'
OWN_READS='mvcc_range_total'
JSON='client_grpc_received'
NO_ENTRY='proposals_(applied|committed)|apply_duration'

scrape_both() { # prints "MEMBER SERIES VALUE", without the ids in the labels
    local n urls=()
    for n in 1 2 3 4 5 6; do urls+=("$(client_url "$n")/metrics"); done
    curl -fsS -w 'next\n' "${urls[@]}" | UNCOMPARED=$UNCOMPARED awk '
        /^next$/ { member++ }
        /^(etcd|grpc_server)_/ { value = $NF; sub(/ [^ ]+$/, ""); gsub(/ /, "_")
            gsub(/(To|From|Local|Remote|server_id)="[0-9a-f]*"/, "")
            if ($0 !~ ENVIRON["UNCOMPARED"]) print member + 1, $0, value }'
}

counts_agree() { # counts_agree IGNORED: or $WORK/differences says what has changed differently since $WORK/before
    scrape_both >"$WORK/after" || return
    IGNORED=$1 awk '
        function family(series) { sub(/\{.*/, "", series); return series }
        { change[$2, $1] += FILENAME ~ /after$/ ? $3 : -$3; all[$2]; if ($1 <= 3) ours[family($2)] }
        FILENAME ~ /after$/ && $2 == "etcd_server_proposals_applied_total" { applied[$1] = $3 }
        END {
            for (n = 1; n <= 6; n++) if (!(n in applied) || applied[n] != applied[n <= 3 ? 1 : 4]) print "m" n " lags"
            for (series in all) for (n = 1; n <= 3; n++) {
                if (!(family(series) in ours) || series ~ ENVIRON["IGNORED"]) continue
                if (change[series, n] != change[series, n + 3])
                    print series, "of m" n ":", change[series, n] + 0, "but in etcd", change[series, n + 3] + 0
            }
        }' "$WORK/before" "$WORK/after" >"$WORK/differences"
    [ ! -s "$WORK/differences" ]
}

count_elections() { awk '/leader_changes_seen/ && $1 % 3 == 1 { sum += $3 } END { print sum }' "$1"; }

# An election changes who counts what, and may fail a call. The comparison then has to start again.
is_disturbed() { [ "$(count_elections "$WORK/after")" -gt "$ELECTIONS" ]; }

step() { # step [-x IGNORED] FUNCTION ARGUMENT...: calls the function for each cluster, with its second member first
    local ignored='^$' until=$((SECONDS + PATIENCE)) n
    [ "$1" != -x ] || { ignored=$2; shift 2; }
    ! is_disturbed || return 0
    for n in 2 5; do "$1" "$n" "${@:2}" >>"$WORK/calls" 2>&1 || true; done
    until counts_agree "$ignored" || is_disturbed; do
        [ $SECONDS -lt $until ] || fail "after '$*': $(sort "$WORK/differences")"
        sleep 0.05
    done
    cp "$WORK/after" "$WORK/before"
}

txn() { printf '%b\n\n' "${@:2}" | at "$1" txn; } # txn N COMPARES SUCCESS FAILURE

post() { curl -sS "$(client_url "$1")/v3/$2" -d "$3"; } # post N PATH JSON

get_route() { curl -sS "$(client_url "$1")/$2"; }

watch() { "$ETCDCTL" --endpoints="$(client_url "$1")" watch "${@:2}" & WATCHERS+=($!); }

has_count() { scrape_both | grep -xF "$1 $2 $3"; } # has_count N SERIES VALUE

await_count() { wait_for "$PATIENCE" "$2 of m$1 to be $3" has_count "$@"; }

start_watch() { watch "$1" "${@:3}"; await_count "$1" etcd_debugging_mvcc_watcher_total "$2"; } # N TOTAL ARGUMENT...

end_watches() { kill "${WATCHERS[@]}"; await_count "$1" etcd_debugging_mvcc_watch_stream_total 0; }

let_lease_expire() {
    post "$1" lease/grant '{"ID": 9, "TTL": 1}'
    await_count "$1" etcd_debugging_lease_revoked_total 2
}

hand_over() { at $(($1 - 1)) move-leader "$(id_of "$1" "$1")"; }

count_keys() {
    step at put a 1
    step at put a 2 --prev-kv
    step at put a --ignore-value
    step at put b 1
    step at put c 1
    step -x "$ERROR" at put a 1 --lease=99
    step at get a
    step at get a --consistency=s
    step at get a z
    step at get a z --stream
    step -x "$ERROR|$OWN_READS" at get a --rev=999
    step at del missing
    step at del b d --prev-kv
}

count_transactions() {
    local put='{"request_put": {"key": "bg=="}}' get='{"request_range": {"key": "YQ=="}}' holds='mod("a") > "0"'
    local compare='{"key": "YQ==", "target": "MOD", "result": "GREATER", "mod_revision": 0}'
    step txn "$holds" 'put a 3' 'get a'
    step txn 'mod("a") = "0"' 'put a 3' 'get a'
    step txn "$holds\n$holds" 'put a 3\nget a\ndel c' 'get a'
    step -x "$READ_ONLY" txn "$holds" 'get a' 'get b'
    step -x "$JSON" post kv/txn "{\"success\": [$put, $get]}"
    step -x "$JSON" post kv/txn '{"success": [{"request_put": {"key": "YQ==", "prev_kv": true}}]}'
    step -x "$JSON" post kv/txn '{"success": [{"request_put": {"key": "YQ==", "ignore_value": true}}]}'
    step -x "$JSON" post kv/txn '{"success": [{"request_delete_range": {"key": "bg==", "prev_kv": true}}]}'
    step -x "$JSON" post kv/txn "{\"success\": [{\"request_txn\": {\"success\": [$put]}}]}"
    step -x "$JSON" post kv/txn "{\"compare\": [$compare],
        \"success\": [$get, {\"request_txn\": {\"compare\": [$compare], \"success\": [$put, $get]}}]}"
}

count_leases() {
    step post lease/grant '{"ID": 7, "TTL": 600}'
    step -x "$ERROR" post lease/grant '{"ID": 7, "TTL": 600}'
    step at put l1 1 --lease=7
    step at put l2 1 --lease=7
    step at lease keep-alive --once 7
    step at lease keep-alive --once 8
    step at lease timetolive 7
    step at lease revoke 7
    step -x "$ERROR" at lease revoke 7
    step -x 'request_duration.*LeaseRevoke' let_lease_expire
}

count_watches() {
    WATCHERS=()
    step start_watch 1 a
    step start_watch 2 a z --rev=2
    step at put a 4
    step end_watches
}

count_maintenance() {
    step -x "$OWN_READS" at compaction 8 --physical
    step at endpoint hashkv
    step at alarm list
    step at member list
    step at role add reader
    step -x "$NO_ENTRY" at role list
    step -x "$OWN_READS|_duration" get_route health
    step -x "$OWN_READS|_duration" get_route readyz
    ELECTIONS=$((ELECTIONS + 2))
    step -x 'client_grpc_received|client_requests|MemberList' hand_over
}

launch_either() { # launch_either N: ours or etcd
    local first=$(($1 <= 3 ? 1 : 4)) BIN=$BIN
    [ "$1" -le 3 ] || BIN=$PEERS_DIR/bin/etcd
    launch "$1" --initial-cluster="$(initial_cluster "$first" $((first + 1)) $((first + 2)))"
}

check_replay() { # a member counts the write that it has missed, and none that it has counted before its stop
    local n
    for n in 3 6; do
        stop_members "$n"
        put $((n - 2)) missed 1
        launch_either "$n"
        await_ready "$n"
        expect_value "$n" missed 1
        await_count "$n" etcd_mvcc_put_total 1
    done
}

compare_counts() { # sets ELECTIONS, for is_disturbed
    local n
    for n in 1 2 3 4 5 6; do launch_either "$n"; done
    await_ready 1 2 3 4 5 6
    make_leader 1 1 2 3
    make_leader 4 4 5 6
    for n in 1 2 3 4 5 6; do await_count "$n" 'etcd_cluster_version{cluster_version="3.7"}' 1; done
    for n in 1 2 3 4 5 6; do expect_value "$n" none ''; done
    scrape_both | tee "$WORK/before" >"$WORK/after"
    ELECTIONS=$(count_elections "$WORK/after")
    count_keys
    count_transactions
    count_leases
    count_watches
    count_maintenance
    is_disturbed || check_replay
    kill_members 1 2 3 4 5 6
    rm -r "$WORK"/m[1-6]
}

check_counts() {
    local attempt
    for attempt in 1 2 3; do
        compare_counts
        is_disturbed || break
        [ "$attempt" -lt 3 ] || fail "elections have disturbed three comparisons with etcd"
    done
    grep -qx '3 etcd_mvcc_put_total 15' "$WORK/after" || fail "not all calls were made: $(cat "$WORK/calls")"
    echo "$(grep -c '^1 ' "$WORK/after") series change as in etcd"
}
