#!/usr/bin/env bash
# Prints the licences of the crates that are linked into the programs of the packages.
#   notices.sh TARGET      a Rust target, such as x86_64-unknown-linux-gnu
set -euo pipefail
export LC_ALL=C

TARGET=${1:?usage: notices.sh TARGET}
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source server/packaging/licence-texts.sh
declare -A MANIFEST_OF

# Lines of "NAME vVERSION|LICENCE|REPOSITORY". Cargo unifies features over the workspace, so the
# trees of the packaged programs are cut out of the whole one.
linked_crates() {
    cargo tree --locked --workspace --target "$TARGET" --edges normal,no-proc-macro --no-dedupe \
        --prefix depth --format ' {p}|{l}|{r}' |
        awk '$1 == "0" { is_packaged = $2 ~ /^ringbolt-(server|admin|bench|tuning)$/ }
            is_packaged && NF && $2 !~ /^ringbolt-/ { sub(/^[0-9]+ /, ""); print }' | sort -u
}

find_manifests() { # fills MANIFEST_OF, by the name of the crate's folder
    local manifests manifest folder
    manifests=$(cargo metadata --locked --format-version 1 --filter-platform "$TARGET" |
        grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4)
    while IFS= read -r manifest; do
        folder=${manifest%/*}
        MANIFEST_OF[${folder##*/}]=$manifest
    done <<<"$manifests"
}

describe() { # describe NAME VERSION LICENCE REPOSITORY: adds the crate's texts to TEXTS
    # `cargo vendor` leaves the version out of a folder's name.
    local manifest=${MANIFEST_OF[$1-$2]:-${MANIFEST_OF[$1]:?the source of $1 $2 was not found}}
    local files authors
    printf '\n%s %s\n    Licence: %s\n' "$1" "$2" "${3:-see its files}"
    [ -z "$4" ] || echo "    Source: $4"
    files=$(licence_files "${manifest%/*}")
    list_texts "${manifest%/*}" "$files"
    if ! has_own_licence "$files"; then
        authors=$(awk '/^authors = /, /\]$/' "$manifest" | sed -n 's/^[^"]*"\(.*\)".*/\1/p' | paste -sd ';')
        [ -z "$authors" ] || echo "    Authors: $authors"
        echo "    The crate has no licence file of its own; the standard text of its licence applies."
    fi
}

crates=$(linked_crates)
find_manifests
cat <<TEXT
Third-party software in Ringbolt

The programs are linked statically with the crates below, which are unmodified, and with the Rust
standard library (MIT OR Apache-2.0). The texts of the crates' licences follow the list.
TEXT
while IFS='|' read -r crate licence repository; do
    read -r name version _ <<<"$crate"
    describe "$name" "${version#v}" "$licence" "$repository"
done <<<"$crates"
print_texts
