#!/usr/bin/env bash
# Checks that programs load on RHEL 9, which has glibc 2.34. Sourced after lib.sh.
#
# The linker binds each function to its newest version, so only a build with the glibc of Debian 12 or
# an older one can pass in full. Versions that Debian 12 lacks are due to this machine, not to the code.

GLIBC_NEEDED_MAX=2.34
GLIBC_OF_DEBIAN=2.36

check_glibc() { # check_glibc PROGRAM...
    local program versions version symbols
    for program in "$@"; do
        versions=$(LC_ALL=C readelf --version-info "$program" | sed -n 's/.*Name: GLIBC_\([0-9][0-9.]*\).*/\1/p' | sort -Vu)
        [ -n "$versions" ] || fail "$program names no version of glibc"
        for version in $versions; do
            ! not_older "$version" $GLIBC_NEEDED_MAX || continue
            if not_older "$version" $GLIBC_OF_DEBIAN; then
                symbols=$(readelf --dyn-syms --wide "$program" | grep -o "[^ ]*@GLIBC_$version" | xargs)
                fail "${program##*/} needs a glibc above $GLIBC_NEEDED_MAX for $symbols"
            fi
            not_checked "${program##*/} on glibc $GLIBC_NEEDED_MAX: this machine links it with $version; build on Debian 12"
            break
        done
    done
}
