#!/usr/bin/env bash
# The steps of upgrades from release 0.2.0, whose package is in old/.
source tests/guest/systemd/common.sh

server_checksum() { cksum <"/proc/$(property MainPID)/exe"; }

install_old_release() { # in place of any other, and without data
    dpkg --purge ringbolt
    rm -rf /var/lib/ringbolt{,-backup}
    # With io_uring, a start of 0.2.0 can hang on a machine as slow as this one.
    mkdir -p /run/systemd/system/{ringbolt,peer}.service.d
    printf '%s\n' '[Service]' SystemCallFilter=~io_uring_setup SystemCallErrorNumber=EPERM |
        tee /run/systemd/system/{ringbolt,peer}.service.d/epoll.conf
    dpkg --install old/*.deb
    cksum </usr/bin/ringbolt >old/checksum
}

expect_new_server() { # the version may be the same
    same "the running server" "$(cksum </usr/bin/ringbolt)" "$(server_checksum)"
    [ "$(server_checksum)" != "$(<old/checksum)" ] || fail "the old server is still installed"
}

upgrade_by_the_manual() {
    install_old_release
    systemctl enable --now ringbolt ringbolt-backup
    expect_backup_of before-upgrade
    run_block install.md Upgrade
    expect_new_server
    expect_usual_paths before-upgrade saved
    expect_backup_of after-upgrade
}

upgrade_without_quorum() {
    install_old_release
    lose_quorum
    systemctl start ringbolt-backup
    systemctl stop ringbolt
    systemctl start --no-block ringbolt
    await has_logged 'chose io engine'
    same "the old unit's state" activating "$(property ActiveState)"
    dpkg --force-confold --install ringbolt_*.deb
    expect_new_server
    expect_no_quorum
    expect_active ringbolt-backup
}

upgrade_after_old_move() {
    local n
    install_old_release
    install_etcd
    for n in 1 2; do
        MANUAL=/usr/share/doc/ringbolt/manual run_block moving-from-etcd.md "From Debian's etcd.service" $n
    done
    put after move
    bash -exc "$(manual_block install.md Upgrade | grep -v 'config check')"
    expect_new_server
    expect_value from etcd
    expect_value after move
}

adopt_usual_paths() {
    run_block moving-from-etcd.md 'If the service reads etcd.env'
    add_dependent_unit
    expect_active dependent
    expect_usual_paths after move
}
