#!/usr/bin/env bash
# The packages in a Debian 12 guest under qemu, by the manual's own blocks. Each part has its own guest.
#   guest.sh [service|move|upgrade|containers]...
# PACKAGES names a folder with packages that are already built, and BIN_DIR one with the programs.
set -euo pipefail
source tests/suites/lib.sh
source tests/lib/parts.sh
source tests/lib/releases.sh
source tests/lib/guest/driver.sh

ALL_PARTS=(containers service upgrade move)

run_steps() { # run_steps PART STEP...
    local step
    send_to_guest /root/tests/suites/guest tests/suites/guest/systemd
    send_to_guest /root/target/package "$PACKAGES"/*_amd64.deb
    for step in prepare_guest "${@:2}"; do run_step "$step" "tests/suites/guest/systemd/$1.sh"; done
}

check_containers() {
    local step
    build_client
    send_to_guest /root "$PACKAGES"/ringbolt-*-x86_64.oci.tar tests/suites/guest/containers.sh \
        tests/lib/guest/containerd.toml
    send_to_guest /usr/local/bin "$WORK/client"
    for step in import_image back_up_to_s3 fill_the_memory_limit restart_when_full clear_nospace; do
        run_step $step containers.sh
    done
}

check_service() {
    run_steps service install_and_try start_without_warning back_up reboot both_units_return \
        refusals_change_nothing listen_on_missing_address reboot address_comes_late \
        lose_quorum reboot nothing_waits_for_quorum regain_quorum remove_and_purge
}

check_move() {
    run_steps move install_both move_from_etcd go_back_to_etcd move_from_etcd other_pages_apply \
        etcd_package_disturbs_nothing reboot dependent_unit_returns
}

check_upgrade() {
    send_to_guest /root "$WORK"/ringbolt_*.deb
    run_steps upgrade upgrade_from_0.{1,2,3,4,5}.0 abandon_the_upgrade \
        upgrade_after_conversion_by_0.4.0 undo_conversion_by_0.4.0 \
        upgrade_without_quorum regain_quorum upgrade_after_old_move adopt_usual_paths
}

[ $# != 0 ] || set -- "${ALL_PARTS[@]}"
check_parts "$@"
build_guest_root
if [[ $* == *upgrade* ]]; then
    for release in "${!COMMIT_OF[@]}"; do copy_old_deb "${COMMIT_OF[$release]}" "$WORK/ringbolt_$release.deb"; done
fi
[ -n "${PACKAGES:-}" ] || build_packages
if [ $# = 1 ]; then
    boot_guest
    send_manual
    "check_$1"
    stop_guest
else
    side_by_side "$(nproc)" 0 "$@"
fi
