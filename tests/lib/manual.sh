#!/usr/bin/env bash
# Lets a test run what the manual prints. MANUAL names the folder of another release's manual.

manual_block() { # manual_block PAGE HEADING [N [LANGUAGE]]: prints the Nth such block below that heading
    awk -v heading="$2" -v wanted="${3:-1}" -v language="${4:-sh}" '
        /^```/ { in_block = !in_block; prints = in_section && $0 == "```" language && ++count == wanted; next }
        !in_block && sub(/^#+ /, "") { gsub(/`/, ""); in_section = $0 == heading }
        prints' "${MANUAL:-docs/manual}/$1" | grep '' || fail "the manual has no block: $*"
}

# Most blocks run only in the full tier. This finds a moved section without running them.
check_manual_references() {
    local references page heading
    references=$(git grep -ohP "\b(manual|run)_block \K[a-z-]+\.md ('[^']+'|\"[^\"\$]+\"|\w+)" -- tests)
    while read -r page heading; do
        heading=${heading#[\'\"]}
        heading=${heading%[\'\"]}
        sed -nE 's/`//g; s/^#+ //p' "docs/manual/$page" | grep -xF "$heading" >/dev/null ||
            fail "a test runs a block below '$heading', but $page has no such heading"
    done <<<"$references"
}
