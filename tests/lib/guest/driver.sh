#!/usr/bin/env bash
# What the suites with guests share on the host: the packages, and running a step. Sourced after lib.sh.
source tests/lib/guest/machine.sh

check_parts() { # check_parts PART...: each is in ALL_PARTS
    local part
    for part in "$@"; do
        [[ " ${ALL_PARTS[*]} " == *" $part "* ]] || fail "there is no part '$part'; choose from: ${ALL_PARTS[*]}"
    done
}

build_packages() { # sets PACKAGES
    need dpkg-deb strip readelf
    if [ -z "${BIN_DIR:-}" ]; then
        local program folder=${BIN%/*}
        if [ -z "${OURS:-}" ]; then
            build_tools ringbolt-admin ringbolt-bench ringbolt-tuning
            folder=$TOOLS
        fi
        BIN_DIR=$WORK/programs
        mkdir "$BIN_DIR"
        ln -sr "$BIN" "$BIN_DIR/ringbolt"
        for program in admin bench tuning; do ln -sr "$folder/ringbolt-$program" "$BIN_DIR"; done
    fi
    export PACKAGES=$WORK/packages
    BIN_DIR=$BIN_DIR OUT_DIR=$PACKAGES GZIP_LEVEL=1 MAINTAINER_EMAIL=suite@example.org \
        bash server/packaging/build.sh >/dev/null
}

send_manual() { # and what every step needs
    send_to_guest /root tests/lib/guest/steps.sh tests/lib/manual.sh
    send_to_guest /root/docs docs/manual
}

run_step() { # run_step STEP SCRIPT...: a function of these scripts in the guest, or a reboot
    local began=$SECONDS
    if [ "$1" = reboot ]; then
        reboot_guest
    elif ! in_guest "exec 2>&1; $(printf 'source %s; ' steps.sh "${@:2}") $1" >"$WORK/step" 2>&1; then
        in_guest 'journalctl -n 30; systemctl list-jobs; systemctl --failed
            tail -n 5 /run/awaited /var/log/pods/*/*/*.log' 2>&1 | cut -c 1-400 || true
        FAILURE_LOG=$WORK/step fail "${1//_/ }"
    fi
    echo "${1//_/ }: $((SECONDS - began)) s"
    [ "$1" = reboot ] || sed -n 's/^report: /    /p' "$WORK/step"
}
