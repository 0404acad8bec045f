#!/usr/bin/env bash
# The samples of an installed package, run as processes: the backup runner's unit, the TLS cluster, and
# both ways to keep etcd's settings. No systemd runs; tests/suites/guest.sh has one.
#   services.sh ROOT   the directory that the .deb is installed in
set -euo pipefail
ROOT=$1
OURS=$ROOT/usr/bin/ringbolt ADMIN=$ROOT/usr/bin/ringbolt-admin
source tests/suites/lib.sh
peers etcd
source tests/lib/members.sh

EXAMPLES=$ROOT/usr/share/doc/ringbolt/examples
UNITS=$ROOT/usr/lib/systemd/system

# Starts the last ExecStart of a unit with its variables, and with /etc and /var below $WORK.
start_unit() { # start_unit N FILE
    sed -En -e 's/^Environment=//p' -e 's/^EnvironmentFile=-?/. /p' -e "s|^ExecStart=/usr/|exec @ROOT@/usr/|p" "$2" |
        sed -E "s#( |=|//)/(etc|var)/#\\1$WORK/\\2/#; s/%H/$(hostname)/; s#@ROOT@#$ROOT#" >"$WORK/unit.$1"
    spawn "$1" env -i sh -ae "$WORK/unit.$1"
}

check_cluster() {
    local n
    mkdir -p "$WORK/etc/ringbolt/tls"
    sed -n "s|^#   sh certificate.sh|sh $EXAMPLES/certificate.sh|p" "$EXAMPLES/cluster.yaml" |
        sed 's/192\.0\.2\./127.0.0./' | env -C "$WORK/etc/ringbolt/tls" sh -e 2>"$WORK/output" || fail "$(cat "$WORK/output")"
    for n in 1 2 3; do
        sed -E -e "/^initial-cluster:|allowed-cn/! { s/m1/m$n/; s/192\.0\.2\.1/192.0.2.$n/ }" \
            -e "s|,https://127.0.0.1:2379||; s|192\.0\.2\.[123]:2379|127.0.0.1:$((CLIENT_PORT + 2 * n))|" \
            -e "s|192\.0\.2\.([123]):2380|127.0.0.\1:$((CLIENT_PORT + 1))|g; s|192\.0\.2\.([123]):2381|127.0.0.\1:$CLIENT_PORT|" \
            -e "s| /etc/| $WORK/etc/|; s| /var/lib/ringbolt| $WORK/m$n/data|" "$EXAMPLES/cluster.yaml" >"$WORK/m$n.yaml"
        spawn "$n" "$BIN" --config-file="$WORK/m$n.yaml"
    done
    await_ready 1 2 3
    sed -e "s|^#ETCDCTL|ETCDCTL|; s|127.0.0.1:2379|$(endpoints 1 2 3)|; s|:2382|:$((CLIENT_PORT + 8))|" \
        -e "s|=/etc/|=$WORK/etc/|; s|///var/|//$WORK/var/|" "$EXAMPLES/backup.env" >"$WORK/etc/ringbolt/backup.env"
    mkdir -p "$WORK/var/lib/ringbolt-backup"
    start_unit 4 "$UNITS/ringbolt-backup.service"
    wait_for "$PATIENCE" "the backup runner" curl -fs "http://127.0.0.1:$((CLIENT_PORT + 8))/healthz"
    wait_for "$PATIENCE" "a full backup" compgen -G "$WORK/var/lib/ringbolt-backup/full/*"
    (set -a; eval "$(grep -E '^ETCDCTL_(CA|CERT|KEY)' "$WORK/etc/ringbolt/backup.env")"; put 2 sample value)
    kill "${PIDS[4]}"
    await_exit 4 0
    "$ADMIN" backup log --from="file://$WORK/var/lib/ringbolt-backup" 2>/dev/null | grep ' sample$' >/dev/null ||
        fail "the backup lacks a write"
    stop_members 1 2 3
}

dry_run() { # as in the manual
    env ETCD_NAME="$(hostname)" ETCD_DATA_DIR="$1" \
        sh -ac ". $WORK/etc/ringbolt/etcd.env; $BIN convert --dry-run -- \$DAEMON_ARGS" >"$WORK/output" 2>&1
}

check_from_etcd() {
    local old=$WORK/var/lib/etcd/default new=$WORK/var/lib/ringbolt/default
    printf '%s\n' "ETCD_LISTEN_CLIENT_URLS=$(client_url 1)" "ETCD_ADVERTISE_CLIENT_URLS=$(client_url 1)" \
        "DAEMON_ARGS=--listen-peer-urls=$(peer_url 1)" >"$WORK/etc/ringbolt/etcd.env"
    spawn 1 env ETCD_NAME="$(hostname)" ETCD_DATA_DIR="$old" \
        sh -ac ". $WORK/etc/ringbolt/etcd.env; exec $PEERS_DIR/bin/etcd \$DAEMON_ARGS"
    put 1 from etcd
    dry_run "$old" || fail "a valid start line fails beside a running etcd: $(cat "$WORK/output")"
    grep -q 'etcd is running' "$WORK/output" || fail "the dry run has missed a running etcd"
    ! ETCD_HEARTBEAT_INTERVAL=soon dry_run "$old" || fail "a wrong setting passes beside a running etcd"
    stop_members 1
    mkdir -p "$(dirname "$new")"
    mv -nT "$old" "$new"
    ! ETCD_HEARTBEAT_INTERVAL=soon dry_run "$new" || fail "the dry run has missed a wrong setting"
    dry_run "$new" || fail "$(cat "$WORK/output")"
    start_unit 1 "$EXAMPLES/from-etcd.conf"
    await_ready 1
    expect_value 1 from etcd
    stop_members 1
}

check_etcd_settings() { # with the certificates of check_cluster
    local tls=$WORK/etc/ringbolt/tls script=$EXAMPLES/etcd-settings.sh
    local -x ETCDCTL_CACERT=$tls/ca.crt ETCDCTL_CERT=$tls/root.crt ETCDCTL_KEY=$tls/root.key
    local -x PATH=${BIN%/*}:$PATH ETCD_FSYNC=memory # neither server reads this variable
    spawn 1 env ETCD_NAME="it's #1" ETCD_{,PEER_}CERT_FILE="$tls/m1.crt" ETCD_{,PEER_}KEY_FILE="$tls/m1.key" \
        ETCD_{LISTEN,ADVERTISE}_CLIENT_URLS="$(client_url 1)" ETCD_AUTO_COMPACTION_RETENTION=1 "$PEERS_DIR/bin/etcd" \
        --data-dir "$WORK/moved" --client-cert-auth --{,peer-}trusted-ca-file="$tls/ca.crt" -snapshot-count 500 \
        --listen-peer-urls="$(peer_url 1)" --peer-cert-allowed-cn=m1,m2 --log-outputs=stderr --cors='*' \
        --grpc-keepalive-timeout=30s --peer-skip-client-san-verification --socket-reuse-address
    put 1 from etcd
    bash "$script" "${PIDS[1]}" 2>/dev/null |
        sed "s|/var/lib/ringbolt|$WORK/moved|; s|/run/ringbolt|$WORK|" >"$WORK/moved.yaml"
    grep -qxF "  allowed-cn: ['m1', 'm2']" "$WORK/moved.yaml" || fail "a list is lost: $(cat "$WORK/moved.yaml")"
    grep -qxF "# Moved from $(realpath "$WORK/moved")" "$WORK/moved.yaml" || fail "etcd's directory is not named"
    ! grep ^fsync "$WORK/moved.yaml" || fail "an ignored variable has become a setting"
    stop_members 1
    spawn 1 "$BIN" --config-file="$WORK/moved.yaml"
    await_ready 1
    ! grep 'unknown keys' "$WORK/m1/log" || fail "the script has written unknown keys"
    expect_value 1 from etcd
    curl -fsS --unix-socket "$WORK/client.sock" localhost/version >/dev/null
    ! curl -ks "$(client_url 1)/version" || fail "a client needs no certificate after the move"
    [ "$(bash "$script" "${PIDS[1]}" | grep -ce '^data-dir: /var/lib/ringbolt$' -e ',unix:///run/ringbolt/' -e allowed-cn)" = 3 ] ||
        fail "a configuration file is not carried over"
    fails_with 'cannot read process 0' bash "$script" 0
    fails_with 'give the PID of etcd' bash "$script" $$
    stop_members 1
}

CLIENT_SCHEME=https check_cluster
check_from_etcd
is_quick || CLIENT_SCHEME=https check_etcd_settings
echo "the TLS cluster, the backup runner's unit and the drop-in for etcd's settings work"
