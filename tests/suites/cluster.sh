#!/usr/bin/env bash
# Clusters as an operator sees them: bootstrap, membership, recovery and bad input (tests/suites/cluster).
#   cluster.sh [SCENARIO...]   default: all. Those of ETCD_SCENARIOS also pass with OURS set to etcd.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24100}
source tests/suites/lib.sh
source tests/lib/parts.sh
need curl openssl xz
peers etcd

ETCD_SCENARIOS=(static_tcp static_unix force_new_cluster)
# These run with four shards and the default placement, as on a large machine.
TLS_SCENARIOS=(auto_promote even_voters)
RELAYED_SCENARIOS=(snapshot keyspaces damaged_wal memory "${TLS_SCENARIOS[@]}")
# The longest come first.
SCENARIOS=(missing_volumes old_copies_fork old_copies_catch_up restore_beside_survivor
    blank_voter kubeadm snapshot keyspaces auto_promote damaged_wal memory
    keyspace_volume keyspace_members "${ETCD_SCENARIOS[@]}" strangers even_voters)
is_quick || SCENARIOS=(long_absence "${SCENARIOS[@]}") # it writes 400 MB
if ! is_quick && [ "$(id -u)" = 0 ]; then
    SCENARIOS+=(hung_leader hung_disk_alone hung_follower_and_auth full_leader)
elif ! is_quick && [ $# = 0 ]; then
    not_checked "hung and full disks, which need root"
fi

relays() { # relays N: its home shard has no connection, not even this one
    local tls=()
    [ "$CLIENT_SCHEME" = http ] || tls=(--cacert "$PKI/ca.crt" --cert "$PKI/client.crt" --key "$PKI/client.key")
    curl -fsS "${tls[@]}" "$(client_url "$1")/metrics" | grep -x 'ringbolt_connections{place="home"} 0'
}

one_relays() { relays 1 || relays 2 || relays 3; }

if [ $# = 1 ]; then
    [[ " ${SCENARIOS[*]} " == *" $1 "* ]] || fail "no scenario $1; there are: ${SCENARIOS[*]}"
    source tests/lib/members.sh
    source tests/lib/pki.sh
    source tests/lib/secured.sh
    source tests/suites/cluster/bootstrap.sh
    source tests/suites/cluster/membership.sh
    source tests/suites/cluster/keyspaces.sh
    source tests/suites/cluster/recovery.sh
    source tests/suites/cluster/badinput.sh
    source tests/suites/cluster/accidents.sh
    source tests/suites/cluster/sick.sh
    [[ " ${TLS_SCENARIOS[*]} " != *" $1 "* ]] || use_mutual_tls
    if [[ " ${RELAYED_SCENARIOS[*]} " == *" $1 "* ]]; then
        RINGBOLT_SHARDS=4 "scenario_$1"
        wait_for "$PATIENCE" "a member to relay its connections" one_relays
    else
        "scenario_$1"
    fi
    exit
fi

# The files share one namespace, in which a later definition replaces an earlier one.
twice=$(grep -ho '^[a-z0-9_]*()' tests/suites/cluster/*.sh tests/suites/lib.sh tests/lib/{members,pki,secured}.sh | sort | uniq -d)
[ -z "$twice" ] || fail "defined twice: $twice"

[ $# = 0 ] || SCENARIOS=("$@")
side_by_side 6 10 "${SCENARIOS[@]}"
