#!/usr/bin/env bash
# The steps of upgrades from earlier releases. Their packages are in /root.
source tests/suites/guest/systemd/common.sh

NEW=$(dpkg-deb --field target/package/*.deb Version)
INSTALLED_MANUAL=/usr/share/doc/ringbolt/manual

install_old_release() { # install_old_release VERSION: in place of any other, and without data
    dpkg --purge ringbolt
    rm -rf /var/lib/ringbolt{,-backup}
    # With io_uring, a start of 0.1.0 or 0.2.0 can hang on a machine as slow as this one.
    mkdir -p /run/systemd/system/{ringbolt,peer}.service.d
    printf '%s\n' '[Service]' SystemCallFilter=~io_uring_setup SystemCallErrorNumber=EPERM |
        tee /run/systemd/system/{ringbolt,peer}.service.d/epoll.conf
    dpkg --install "ringbolt_$1.deb"
}

expect_release() { # expect_release VERSION: it is installed and runs
    same "the package" "$1" "$(dpkg-query -Wf '${Version}' ringbolt)"
    cmp /usr/bin/ringbolt "/proc/$(property MainPID)/exe" || fail "another server than that of $1 runs"
}

upgrade_from_0.1.0() {
    install_old_release 0.1.0
    systemctl enable --now ringbolt
    put before-upgrade saved
    run_block upgrade.md Upgrade
    expect_release "$NEW"
    expect_usual_paths before-upgrade saved
    systemctl enable --now ringbolt-backup
    expect_backup_of after-upgrade
}

upgrade_with_runner() { # upgrade_with_runner VERSION
    install_old_release "$1"
    systemctl enable --now ringbolt ringbolt-backup
    expect_backup_of before-upgrade
    run_block upgrade.md Upgrade
    expect_release "$NEW"
    expect_usual_paths before-upgrade saved
    expect_backup_of after-upgrade
}

upgrade_from_0.2.0() { upgrade_with_runner 0.2.0; }

upgrade_from_0.3.0() { upgrade_with_runner 0.3.0; }

upgrade_from_0.4.0() { upgrade_with_runner 0.4.0; }

upgrade_from_0.5.0() { upgrade_with_runner 0.5.0; }

abandon_the_upgrade() {
    EDIT='s|apt install [^ ]*|apt install --allow-downgrades ./ringbolt_0.5.0.deb|' run_block upgrade.md Upgrade
    expect_release 0.5.0
    expect_usual_paths after-upgrade saved
    expect_backup_of after-return
}

upgrade_after_conversion_by_0.4.0() { # writes nothing, so that the conversion can still be undone
    local n
    install_old_release 0.4.0
    install_etcd
    for n in 1 2 3; do
        MANUAL=$INSTALLED_MANUAL run_block moving-from-debian-etcd.md "Moving from Debian's etcd.service" $n
    done
    test -d /var/lib/ringbolt/member.etcd
    run_block upgrade.md Upgrade
    expect_release "$NEW"
    expect_usual_paths from etcd
    test -d /var/lib/ringbolt/member/member.etcd
}

undo_conversion_by_0.4.0() {
    run_block moving-from-debian-etcd.md "Back to Debian's etcd"
    systemctl enable --now etcd
    same "Ringbolt's state" inactive "$(property ActiveState)"
    expect_value from etcd
    dpkg --purge etcd-server
}

upgrade_without_quorum() {
    install_old_release 0.2.0
    lose_quorum
    systemctl start ringbolt-backup
    systemctl stop ringbolt
    systemctl start --no-block ringbolt
    await has_logged 'chose io engine'
    same "the old unit's state" activating "$(property ActiveState)"
    dpkg --force-confold --install target/package/*.deb
    expect_release "$NEW"
    expect_no_quorum
    expect_active ringbolt-backup
}

upgrade_after_old_move() {
    local n
    install_old_release 0.2.0
    install_etcd
    for n in 1 2; do
        MANUAL=$INSTALLED_MANUAL run_block moving-from-etcd.md "From Debian's etcd.service" $n
    done
    put after move
    bash -exc "$(manual_block upgrade.md Upgrade | grep -v 'config check')"
    expect_release "$NEW"
    expect_value from etcd
    expect_value after move
}

adopt_usual_paths() {
    run_block moving-from-debian-etcd.md 'If the service reads etcd.env'
    add_dependent_unit
    expect_active dependent
    expect_usual_paths after move
}
