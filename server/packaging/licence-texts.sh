#!/usr/bin/env bash
# Collects licence files. Many have the same text, so each text is printed once, under a number. Sourced.

declare -A NUMBER_OF
TEXTS=()

licence_files() { # licence_files FOLDER: checksums and paths, also those of bundled libraries
    (cd "$1" && find . -type f -regextype posix-extended ! -name '*.rs' ! -name '*.go' \
        -iregex '.*/((un)?licen[cs]e|copying|copyright|notice|patents)[^/]*' -printf '%P\0' |
        sort -z | xargs -0r sha256sum)
}

has_own_licence() { grep -qE '^[0-9a-f]+  [^/]+$' <<<"$1"; } # has_own_licence OUTPUT_OF_LICENCE_FILES

list_texts() { # list_texts FOLDER OUTPUT_OF_LICENCE_FILES: prints the number of each, and adds it to TEXTS
    local sum file
    while read -r sum file; do
        [ -n "$sum" ] || continue
        if [ -z "${NUMBER_OF[$sum]:-}" ]; then
            TEXTS+=("$1/$file")
            NUMBER_OF[$sum]=${#TEXTS[@]}
        fi
        echo "    $file: text ${NUMBER_OF[$sum]}"
    done <<<"$2"
}

print_texts() {
    local index
    for index in "${!TEXTS[@]}"; do
        printf '\n\n======== text %d ========\n\n' $((index + 1))
        cat "${TEXTS[index]}"
    done
}
