#!/usr/bin/env bash
# The steps from a fresh install to the purge.
source tests/suites/guest/systemd/common.sh

install_and_try() {
    run_block install.md 'Install and run' >tried
    grep -qx hello tried
    pidwait -x ringbolt || [ $? = 1 ] # 1: it has ended already
    same "the service after the install" "disabled inactive" "$(property UnitFileState) $(property ActiveState)"
}

start_without_warning() {
    run_block install.md 'Install as a service'
    await has_logged 'ready to serve client requests'
    # Slow requests and syncs come from the emulation.
    same warnings "" "$(server_log | grep -vE '"level":"info"|took too long|request stats|slow fdatasync' || true)"
    same "systemd's remarks" "" "$(systemd-analyze verify --man=no ringbolt{,-backup}.service 2>&1)"
    put greeting hello
    expect_usual_paths greeting hello
}

back_up() {
    run_block backup.md 'As a service'
    expect_backup_of before-reboot
}

both_units_return() {
    await_boot
    expect_active ringbolt ringbolt-backup
    expect_value greeting hello
    expect_backup_of after-reboot
}

has_restarted() { [ "$(property NRestarts)" -ge "$1" ]; }

refusals_change_nothing() {
    local before
    systemctl stop ringbolt-backup ringbolt
    before=$(data_checksums)
    sed -i.right 's|^data-dir: .*|&/wrong|' $CONFIG
    ! systemctl start ringbolt || fail "a refused start counts as a success"
    await has_restarted 2
    systemctl stop ringbolt
    same "the data after refusals" "$before" "$(data_checksums)"
    mv $CONFIG.right $CONFIG
}

listen_on_missing_address() { sed -i 's|^listen-client-urls: |&http://192.0.2.7:2379,|' $CONFIG; }

address_comes_late() {
    await_boot
    # Emulated starts may be too slow to reach a limit, so the setting is checked too.
    same "the start limit" 0 "$(property StartLimitIntervalUSec)"
    await has_restarted 6
    ip address add 192.0.2.7/32 dev lo
    await has_property ActiveState active
    expect_value greeting hello 192.0.2.7:2379
}

nothing_waits_for_quorum() {
    local before
    await_boot
    expect_no_quorum
    systemctl reload ringbolt
    await has_logged 'reloading files'
    before=$(property InvocationID)
    dpkg --install ringbolt_*.deb
    [ "$(property InvocationID)" != "$before" ] || fail "the package has not restarted the server"
    expect_no_quorum
}

remove_and_purge() {
    local before
    apt remove ringbolt
    ! pgrep -a ringbolt || fail "a program outlives its package"
    test -f $CONFIG
    before=$(data_checksums)
    apt purge ringbolt
    test ! -e $CONFIG
    same "links to the units" "" "$(find /etc/systemd -name 'ringbolt*')"
    same "the data after the purge" "$before" "$(data_checksums)"
    dpkg --install ringbolt_*.deb
    systemctl start ringbolt
    expect_value greeting hello
}
