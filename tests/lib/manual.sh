#!/usr/bin/env bash
# Lets a test run what the manual prints. MANUAL names the folder of another release's manual.

manual_block() { # manual_block PAGE HEADING [N [LANGUAGE]]: prints the Nth such block below that heading
    awk -v heading="$2" -v wanted="${3:-1}" -v language="${4:-sh}" '
        /^```/ { in_block = !in_block; prints = in_section && $0 == "```" language && ++count == wanted; next }
        !in_block && sub(/^#+ /, "") { gsub(/`/, ""); in_section = $0 == heading }
        prints' "${MANUAL:-docs/manual}/$1" | grep '' || fail "the manual has no block: $*"
}
