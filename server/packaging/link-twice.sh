#!/usr/bin/env bash
# The server's linker; see rustc-wrapper.sh. It links OUTPUT as rustc asks, and then links OUTPUT.static from
# the same object files. So the static server needs no compilation and no link-time optimization of its own.
#
# Many systems have no static glibc, so a failure of the second link only leaves its reason in OUTPUT.static.log.
set -euo pipefail

"$REAL_LINKER" "$@"

output='' previous='' arguments=()
for argument in "$@"; do
    if [ "$previous" = -o ]; then
        output=$argument.static
        arguments+=("$output")
    else
        case $argument in
            -pie) arguments+=(-static-pie) ;;
            -Wl,-Bdynamic | -lgcc_s) ;;
            *) arguments+=("$argument") ;;
        esac
    fi
    previous=$argument
done
# If the command line is too long, rustc passes it in a file.
[ -n "$output" ] || exit 0
# These libraries refer to each other.
arguments+=('-Wl,--start-group' -lgcc_eh -lgcc -lc '-Wl,--end-group')
"$REAL_LINKER" "${arguments[@]}" >"$output.log" 2>&1 || rm -f "$output"
