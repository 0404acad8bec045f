#!/usr/bin/env bash
# Lets a test run what the manual prints.

manual_block() { # manual_block PAGE TEXT: prints the page's first code block that has this text
    awk -v text="$2" '
        /^```/ { if (index(block, text)) { printf "%s", block; exit } in_block = !in_block; block = ""; next }
        in_block { block = block $0 "\n" }' "docs/manual/$1.md" | grep '' || fail "$1.md has no block with '$2'"
}
