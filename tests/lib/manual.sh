#!/usr/bin/env bash
# Lets a test run what the manual prints. MANUAL names the folder of another release's manual.
# A PAGE is relative to that folder.

manual_block() { # manual_block PAGE HEADING [N [LANGUAGE]]: prints the Nth such block below that heading
    awk -v heading="$2" -v wanted="${3:-1}" -v language="${4:-sh}" '
        /^```/ { in_block = !in_block; prints = in_section && $0 == "```" language && ++count == wanted; next }
        !in_block && sub(/^#+ /, "") { gsub(/`/, ""); in_section = $0 == heading }
        prints' "${MANUAL:-docs/manual}/$1" | grep '' || fail "the manual has no block: $*"
}

# Most blocks run only in the full tier. This finds a moved section without running them.
# It skips the lines that read another release's manual.
check_manual_references() {
    local references page heading language
    references=$(git grep -ohP "MANUAL=.*(*SKIP)(*FAIL)|\b(manual|run)_block \K[a-z./-]+\.md ('[^']+'|\"[^\"\$]+\"|\w+)( 1 yaml)?" -- tests)
    while read -r page heading; do
        language='sh'
        [[ $heading != *' 1 yaml' ]] || language=yaml heading=${heading% 1 yaml}
        heading=${heading#[\'\"]}
        heading=${heading%[\'\"]}
        manual_block "$page" "$heading" 1 "$language" >/dev/null
    done <<<"$references"
}
