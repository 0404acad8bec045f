#!/usr/bin/env bash
# The licences of glibc and libgcc, for the image and for the static server. Sourced.

knows_library_licences() {
    [ -n "${LIBRARY_LICENSES:-}" ] || { command -v dpkg-query >/dev/null && [ -d /usr/share/common-licenses ]; }
}

# Libraries come from the folder of the glibc that $LINKER uses. A compiler from outside the distribution
# has its own libgcc_s elsewhere, and no package would tell that file's licence and source.
find_library() { # find_library NAME: prints its path, or fails
    local glibc
    glibc=$("$LINKER" -print-file-name=libc.so.6)
    [[ $glibc == /* ]] && realpath -qe "$(dirname "$(realpath "$glibc")")/$1"
}

debian_packages() { # debian_packages LIBRARY...: dpkg may know /usr/lib/NAME as /lib/NAME
    local owners path
    owners=$(dpkg-query --search "$@" "${@#/usr}" 2>/dev/null) || true
    for path in "$@"; do
        grep -m 1 -F -e ": $path" -e ": ${path#/usr}" <<<"$owners" | cut -d ' ' -f 1 | sed 's/:$//' ||
            die "no package owns $path; set LIBRARY_LICENSES to a folder with the libraries' licences"
    done | sort -u
}

add_library_licences() { # add_library_licences FOLDER FOLDER_OF_COMMON_LICENCES LIBRARY...
    local packages package
    mkdir -p "$1"
    if [ -n "${LIBRARY_LICENSES:-}" ]; then
        cp -RL --no-preserve=mode "$LIBRARY_LICENSES" "$1/libraries"
        return
    fi
    packages=$(debian_packages "${@:3}")
    for package in $packages; do
        install -D -m 0644 -t "$1/${package%:*}" "/usr/share/doc/${package%:*}/copyright"
        # The GPL and the LGPL ask that the source of these exact files can be found.
        dpkg-query --show --showformat='Source package: ${source:Package} ${source:Version}\n' \
            "$package" >"$1/${package%:*}/source"
    done
    # The copyright files refer to these texts.
    install -D -m 0644 -t "$2" /usr/share/common-licenses/{,L}GPL*
}
