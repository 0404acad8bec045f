#!/usr/bin/env bash
# The steps of the move from Debian's etcd.service.
source tests/suites/guest/systemd/common.sh

install_both() { # etcd has settings in its file and in a drop-in, and a stale store in its default directory
    mkdir /etc/systemd/system/etcd.service.d
    printf '%s\n' '[Service]' ExecStart= 'ExecStart=/usr/bin/etcd --quota-backend-bytes 123456789' \
        >/etc/systemd/system/etcd.service.d/override.conf
    install_etcd
    echo 'ETCD_LISTEN_METRICS_URLS="http://127.0.0.1:2381"' >>/etc/default/etcd
    echo 'ETCD_DATA_DIR=/var/lib/etcd/live' >>/etc/default/etcd
    put from 'the stale store'
    systemctl restart etcd
    put from etcd
    add_dependent_unit
    dpkg --install ringbolt_*.deb
}

expect_etcd_settings() {
    same "the quota" 123456789 "$(curl -fsS 127.0.0.1:2381/metrics |
        awk '$1 == "etcd_server_quota_backend_bytes" { printf "%d", $2 }')"
}

move_from_etcd() {
    local n
    for n in 1 2 3; do run_block moving-from-debian-etcd.md "Moving from Debian's etcd.service" $n; done
    systemctl start dependent
    ! pgrep -ax etcd || fail "etcd still runs"
    expect_usual_paths from etcd
    expect_etcd_settings
}

go_back_to_etcd() {
    run_block moving-from-debian-etcd.md "Back to Debian's etcd"
    systemctl enable --now etcd dependent
    same "Ringbolt's state" inactive "$(property ActiveState)"
    expect_value from etcd
    expect_etcd_settings
}

other_pages_apply() {
    run_block backup.md 'As a service'
    expect_backup_of after-move
    run_block upgrade.md Upgrade
    systemctl stop ringbolt
    run_block backup.md 'A copy of the directory'
    same "copies of the store" 2 "$(compgen -G '/var/backups/ringbolt-*/member/keyspaces/default' | wc -l)"
    systemctl start dependent
    expect_value after-move saved
}

etcd_package_disturbs_nothing() {
    local before
    before=$(property InvocationID && property InvocationID dependent)
    dpkg --install /opt/etcd-server/etcd-server_*.deb
    ! pgrep -ax etcd || fail "an update of etcd-server has started etcd"
    dpkg --purge etcd-server
    expect_active ringbolt dependent
    same "the units' invocations" "$before" "$(property InvocationID && property InvocationID dependent)"
}

dependent_unit_returns() {
    await_boot
    expect_active ringbolt dependent
    expect_value from etcd
}
