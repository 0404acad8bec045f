#!/usr/bin/env bash
# The part of the suite `monitoring` that needs Prometheus. Three members are running.

PROMETHEUS=127.0.0.1:$((CLIENT_PORT + 8))

find_prometheus() { # unpacks Debian's package, because installing it would start a service
    local folder=$PEERS_DIR/prometheus package
    PATH=$PATH:$folder/usr/bin
    if ! hash prometheus promtool 2>/dev/null && hash apt-get 2>/dev/null; then
        mkdir "$WORK/packages"
        # Before Debian 13, promtool is part of prometheus.
        for package in prometheus promtool; do
            (cd "$WORK/packages" && apt-get download -qq $package 2>/dev/null) || continue
            mkdir -p "$folder"
            dpkg-deb --extract "$WORK/packages/$package"_*.deb "$folder"
        done
    fi
    need prometheus promtool
}

check_rules() {
    promtool check rules "$RULES"
    promtool test rules tests/suites/monitoring/alerts-test.yaml
}

start_prometheus() { # with the packaged rules, which fire after two seconds instead of minutes
    sed 's/^\( *for:\) .*/\1 2s/' "$RULES" >"$WORK/alerts.yaml"
    cat >"$WORK/prometheus.yaml" <<YAML
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: ringbolt
    static_configs: [{targets: [$(endpoints 1 2 3 | sed 's|http://||g')]}]
YAML
    prometheus --config.file="$WORK/prometheus.yaml" --storage.tsdb.path="$WORK/tsdb" \
        --web.listen-address="$PROMETHEUS" >"$WORK/prometheus.log" 2>&1 &
    wait_for "$PATIENCE" "Prometheus to be ready" curl -fsS "http://$PROMETHEUS/-/ready"
}

query() { curl -fsS "http://$PROMETHEUS/api/v1/query" --data-urlencode "query=$1"; }

has_data() { query "$1" | jq -e '.data.result | any(.value[1] != "NaN")'; }

has_data_under_load() { # one call that succeeds and one that fails
    at 1 put key value
    at 2 get key --rev=1000000 || true
    has_data "$1"
}

check_panels() {
    local queries expression
    # Grafana would fill in these variables.
    queries=$(jq -r '.panels[].targets[]?.expr | gsub("\\$job"; "ringbolt") | gsub("\\$instance"; ".*")
        | gsub("\\$__rate_interval"; "1m")' "$DASHBOARD")
    while IFS= read -r expression; do
        wait_for "$PATIENCE" "data for $expression" has_data_under_load "$expression"
    done <<<"$queries"
    echo "Prometheus has data for all $(wc -l <<<"$queries") queries of the dashboard"
}

fires() { # fires ALERT N...: for exactly these members
    local found
    found=$(query "ALERTS{alertname=\"$1\", alertstate=\"firing\"}" |
        jq -r '[.data.result[].metric | "http://" + .instance] | unique | join(",")')
    [ "$found" = "$(endpoints "${@:2}")" ]
}

expect_alert() { wait_for "$PATIENCE" "$1 to fire for the members: ${*:2}" fires "$@"; }

check_alerts() { # the NOSPACE alarm is active
    wait_for "$PATIENCE" "RingboltAlarm to fire" has_data 'ALERTS{alertname="RingboltAlarm", alertstate="firing"}'
    expect_alert RingboltCertificateExpiring 3
    pki_cert "$PKI" ca m3 m3 IP:127.0.0.1
    expect_alert RingboltCertificateExpiring
    expect_alert RingboltMemberDown
    stop_members 2
    expect_alert RingboltMemberDown 2
    expect_alert RingboltPeerUnreachable 1 3
    stop_members 3
    expect_alert RingboltNoLeader 1
    echo "alerts fire for an alarm, an expiring certificate, a stopped member and a lost quorum"
}
