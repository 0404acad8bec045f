#!/usr/bin/env bash
# Three members serve every series that etcd's stock dashboards and our own use, with real values.
# Under the same calls, they count what the members of a real etcd cluster count.
# The full tier also tests the rules with promtool, and the dashboard with a real Prometheus.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24880}
source tests/suites/lib.sh
need curl jq openssl
peers etcd
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/lib/secured.sh
source tests/suites/monitoring/counts.sh

RULES=server/packaging/monitoring/alerts.yaml
DASHBOARD=server/packaging/monitoring/dashboard.json
EXPIRY=ringbolt_certificate_expiry_timestamp_seconds
QUOTA_BYTES=2000000
PEERS_OVER=tls

scrape() { local n; for n in "$@"; do curl -fsS "$(client_url "$n")/metrics"; done; } # scrape N...

total() { # total TEXT N...: the sum of the series that start with TEXT
    scrape "${@:2}" | TEXT=$1 awk 'index($0, ENVIRON["TEXT"]) == 1 { sum += $NF } END { printf "%.0f\n", sum }'
}

has_total() { [ "$(total "$1" "${@:3}")" = "$2" ]; }

expect_total() { wait_for "$PATIENCE" "$1 to be $2" has_total "$@"; } # expect_total TEXT VALUE N...

is_counted() { [ "$(total "$1" 1 2 3)" -gt 0 ]; }

expect_counted() { wait_for "$PATIENCE" "$1 to be counted" is_counted "$1"; }

start_members() { # the certificate of m3 expires tomorrow
    pki_ca "$PKI" ca
    pki_cert "$PKI" ca m1 m1 IP:127.0.0.1
    pki_cert "$PKI" ca m2 m2 IP:127.0.0.1
    PKI_DAYS=1 pki_cert "$PKI" ca m3 m3 IP:127.0.0.1
    FLAGS=(--peer-cert-file="$PKI/m{n}.crt" --peer-key-file="$PKI/m{n}.key" --peer-client-cert-auth
        --peer-trusted-ca-file="$PKI/ca.crt" --metrics=extensive --quota-backend-bytes="$QUOTA_BYTES"
        "--limit=/limited/,keys=10")
    start_cluster 1 2 3
}

refuse_promotion() {
    at 1 member promote 123 || true
    is_counted 'etcd_server_learner_promote_failures{Reason="membership: ID not found"}'
}

pause_leader() { # for three heartbeat intervals
    find_leader 1 2 3 || return
    kill -STOP "${PIDS[LEADER]}"
    sleep 0.3
    kill -CONT "${PIDS[LEADER]}"
    is_counted etcd_server_heartbeat_send_failures_total
}

check_values() {
    put 1 key value
    wait_for "$PATIENCE" "a lease" at 1 lease grant 1
    answer 2 endpoint hashkv >/dev/null
    expect_counted etcd_mvcc_hash_rev_duration_seconds_count
    wait_for "$PATIENCE" "a refused promotion to be counted" refuse_promotion
    expect_total etcd_debugging_auth_revision 1 2
    change_auth role add reader
    expect_total etcd_debugging_auth_revision 2 2
    expect_counted etcd_debugging_server_lease_expired_total
    wait_for "$PATIENCE" "a late heartbeat to be counted" pause_leader
}

expect_expiry() { # expect_expiry N FLAG NAME: member N reports the end of that certificate
    local end
    end=$(openssl x509 -in "$PKI/$3.crt" -noout -enddate)
    expect_total "$EXPIRY{file=\"$PKI/$3.crt\",flag=\"$2\"" "$(date -d "${end#*=}" +%s)" "$1"
}

check_certificates() {
    expect_expiry 3 peer-cert-file m3
    expect_expiry 3 peer-trusted-ca-file ca
    # A renewed certificate replaces the series. Its subject must not break the text format.
    PKI_DAYS=90 pki_cert "$PKI" ca m2 $'a"} 1\nb' IP:127.0.0.1
    expect_expiry 2 peer-cert-file m2
    scrape 2 >"$WORK/metrics"
    grep -qF 'a\"} 1' "$WORK/metrics" || fail "no escaped subject: $(grep "^$EXPIRY" "$WORK/metrics")"
    ! grep '^b' "$WORK/metrics" || fail "a subject has added a line to /metrics"
}

check_fullness() { # every member warns, although only one has taken the writes
    local n
    for n in 1 2; do head -c $((QUOTA_BYTES * 42 / 100)) /dev/zero | at 1 put "part-$n" >/dev/null; done
    for n in 1 2 3; do expect_log $n 'nearly full.*"resource":"quota","fullness":0.84,"advice"'; done
    scrape 2 >"$WORK/metrics"
    for n in 'quota"} 0.84' memory disk; do
        grep -qF "ringbolt_fullness_ratio{resource=\"$n" "$WORK/metrics" || fail "no fullness: $n"
    done
    "$ADMIN" top --endpoints="$(client_url 1)" --interval=100ms >"$WORK/top"
    grep -q 'quota 84 %' "$WORK/top" || fail "$(cat "$WORK/top")"
}

fill_quota() {
    head -c $((QUOTA_BYTES / 2)) /dev/zero | at 1 put large || true
    is_counted etcd_debugging_server_alarms
}

check_names() { # some series exist only under an alarm
    local missing ours
    wait_for "$PATIENCE" "a NOSPACE alarm" fill_quota
    scrape 1 2 | sed -E '/^#/d; s/ [^ ]+$//; s/="([^"\\]|\\.)*"//g' | sort -u >"$WORK/served"
    missing=$(grep -v '^#' tests/suites/monitoring/stock.txt | grep -vxFf "$WORK/served" || true)
    [ -z "$missing" ] || fail "etcd's dashboards need: $missing"
    ours=$({ cat $RULES; jq -r '.. | .expr?, .query? | strings' $DASHBOARD; } |
        grep -oE '\b(etcd|grpc_server|os|process|ringbolt)_[a-z_]+' | grep -v ^ringbolt_backup_ | sort -u)
    missing=$(grep -vxFf <(cut -d '{' -f 1 "$WORK/served") <<<"$ours" || true)
    [ -z "$missing" ] || fail "our dashboard or rules need: $missing"
    echo "served: $(grep -vc '^#' tests/suites/monitoring/stock.txt) stock series, $(wc -l <<<"$ours") metrics of our files"
}

PEERS_OVER=tcp check_counts
start_members
check_values
check_certificates
check_fullness
echo "the counters follow their events, and the expiry follows a renewed certificate"
if is_quick; then
    check_names
else
    source tests/suites/monitoring/prometheus.sh
    find_prometheus
    check_rules
    start_prometheus
    check_panels
    check_names
    check_alerts
fi
